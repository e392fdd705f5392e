"""TLS without I/O: encrypted bytes from the socket go in, plain text comes out, and the other way round.

The standard library's `SSLSocket` returns one record (16 KiB) at a time. Here all records of one read from the socket
are decrypted at once.
"""

from __future__ import annotations

import ssl
from typing import Final, cast

# Python 3.10 and early releases of 3.11, as in Debian 12, set it by default with OpenSSL 3.
_CUT_IS_END: Final = getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)


def refuse_cuts(context: ssl.SSLContext) -> None:
    """Make a cut connection an error in `context`: else an attacker could truncate what is received."""
    context.options &= ~_CUT_IS_END


def _raise_cut(error: ssl.SSLError) -> None:
    """Raise SSLEOFError for a cut, also in those releases of Python, which do not."""
    reason = getattr(error, "reason", None)  # what the trust store of Windows or macOS refuses has none
    if reason == "UNEXPECTED_EOF_WHILE_READING" and not isinstance(error, ssl.SSLEOFError):
        raise ssl.SSLEOFError(*error.args) from error


class TlsMachine:
    """One side of a TLS connection; after the handshake, `object` has the other side's certificate."""

    def __init__(
        self, context: ssl.SSLContext, *, server_side: bool = False, server_hostname: str | None = None
    ) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.object = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_side, server_hostname=server_hostname
        )
        self.has_ended = False  # the other side said that nothing follows

    def handshake(self) -> bool:
        """True when it is done; else more must be sent and received.

        Raises ssl.SSLError; SSLEOFError when the connection was cut.
        """
        try:
            self.object.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            _raise_cut(error)
            raise
        return True

    def receive(self, data: bytes | memoryview) -> None:
        """Take bytes from the socket; empty when it ended."""
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    def decrypt_into(self, buffer: memoryview) -> int:
        """Decrypt as much as there is and fits, and return how many bytes; 0 when more must be received.

        Raises ssl.SSLError; SSLEOFError when the connection was cut.
        """
        count = 0
        try:
            while count < len(buffer):
                got = cast("int", self.object.read(len(buffer) - count, buffer[count:]))
                if not got:
                    self.has_ended = True
                    break
                count += got
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.has_ended = True
        except ssl.SSLError as error:
            if not count:  # else the next call raises it
                _raise_cut(error)
                raise
        return count

    @property
    def has_input(self) -> bool:
        """Whether received bytes are still to be decrypted."""
        return self._incoming.pending > 0

    def write(self, text: bytes) -> None:
        """Encrypt `text`, which must not be empty. Raises ssl.SSLError."""
        self.object.write(text)

    @property
    def has_output(self) -> bool:
        return self._outgoing.pending > 0

    def to_send(self) -> bytes:
        """The encrypted bytes to write to the socket."""
        return self._outgoing.read()
