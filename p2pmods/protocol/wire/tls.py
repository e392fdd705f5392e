"""Sans-I/O TLS: converts between the encrypted bytes on a socket and plaintext.

The standard library's `SSLSocket` returns one record (16 KiB) per call. `TlsMachine` decrypts all the records from
one socket read at once.
"""

from __future__ import annotations

import ssl
from typing import Final, cast

# With OpenSSL 3, Python 3.10 and early 3.11 releases (as in Debian 12) set this option by default.
_IGNORE_UNEXPECTED_EOF: Final = getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)


def reject_truncation(context: ssl.SSLContext) -> None:
    """Make an unexpected EOF an error in `context`. Otherwise an attacker could truncate the received data."""
    context.options &= ~_IGNORE_UNEXPECTED_EOF


def _raise_if_truncated(error: ssl.SSLError) -> None:
    """Raise SSLEOFError if `error` is an unexpected EOF, even on the Python releases that report it differently."""
    reason = getattr(error, "reason", None)  # absent on errors from the Windows and macOS trust stores
    if reason == "UNEXPECTED_EOF_WHILE_READING" and not isinstance(error, ssl.SSLEOFError):
        raise ssl.SSLEOFError(*error.args) from error


class TlsMachine:
    """One side of a TLS connection. After the handshake, `object` provides the peer's certificate."""

    def __init__(
        self, context: ssl.SSLContext, *, server_side: bool = False, server_hostname: str | None = None
    ) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.object = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_side, server_hostname=server_hostname
        )
        self.has_ended = False  # the peer has signaled the end of the stream
        self._has_failed = False

    def handshake(self) -> bool:
        """Advance the handshake. Return True if it is complete, or False if more data must be exchanged.

        Raises ssl.SSLError, which is an SSLEOFError if the connection was truncated.
        """
        try:
            self.object.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            _raise_if_truncated(error)
            raise
        return True

    def receive(self, data: bytes | memoryview) -> None:
        """Add bytes from the socket. Empty `data` signals EOF."""
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    def decrypt_into(self, buffer: memoryview) -> int:
        """Decrypt as much as possible into `buffer`, and return the number of bytes.

        A result of 0 means that more input is needed or, if `has_ended` is set, that the stream has ended. Raises
        ssl.SSLError, which is an SSLEOFError if the connection was truncated.
        """
        count = 0
        try:
            while count < len(buffer) and self._can_read():
                size = cast("int", self.object.read(len(buffer) - count, buffer[count:]))
                if not size:
                    self.has_ended = True
                    break
                count += size
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.has_ended = True
        except ssl.SSLError as error:
            self._has_failed = True
            if not count:  # otherwise the next call raises it
                _raise_if_truncated(error)
                raise
        return count

    def _can_read(self) -> bool:
        """Return False if a read would only raise SSLWantReadError, which costs more than reading a record."""
        return bool(self._incoming.pending or self._incoming.eof or self._has_failed or self.object.pending())

    @property
    def has_input(self) -> bool:
        """Whether there are received bytes that have not been decrypted yet."""
        return self._incoming.pending > 0

    def write(self, plaintext: bytes) -> None:
        """Encrypt `plaintext`, which must not be empty. Raises ssl.SSLError."""
        self.object.write(plaintext)

    @property
    def has_output(self) -> bool:
        return self._outgoing.pending > 0

    def to_send(self) -> bytes:
        """Remove and return the encrypted bytes to write to the socket."""
        return self._outgoing.read()
