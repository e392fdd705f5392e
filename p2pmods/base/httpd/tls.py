"""The server side of TLS on a non-blocking socket.

OpenSSL reads and writes the socket itself, so a response is not copied through Python once it has been encrypted.
`TlsSocket` makes that socket fail like a plain one, which lets the rest of the server treat both alike.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.backoff import FailureLog
from p2pmods.base.errors import describe_error

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from _typeshed import ReadableBuffer

_HANDSHAKE_RECORD: Final = b"\x16"  # the first byte that a TLS client sends
# Handshakes that may compute in one turn of the event loop. Each takes about a millisecond, so without a limit a
# burst of connections would hold up every other request.
_HANDSHAKES_PER_TURN: Final = 16
# Bytes per send call. A call reports no progress until all of them are sent, so a slow client needs a limit.
_MAX_SEND_SIZE: Final = 256 << 10
_CORK: Final = getattr(socket, "TCP_CORK", None)
_WOULD_BLOCK: Final = (ssl.SSLWantReadError, ssl.SSLWantWriteError, BlockingIOError)
_DISCONNECTS: Final = (ssl.SSLEOFError, ssl.SSLSyscallError, ssl.SSLZeroReturnError)


class TlsSocket(ssl.SSLSocket):
    """A TLS connection that raises BlockingIOError and ConnectionError instead of SSLError.

    After a BlockingIOError, `send` must be called with the same bytes again, because some may have been sent.
    """

    _peeked = b""

    @property
    def has_buffered(self) -> bool:
        """Whether `recv` has bytes to return even if the socket is not readable."""
        return bool(self._peeked or self.pending())

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        """Return decrypted bytes. The only supported flag is MSG_PEEK."""
        try:
            data = self._peeked or super().recv(buflen)
        except _WOULD_BLOCK:
            raise BlockingIOError from None
        except OSError as error:
            raise ConnectionAbortedError from error
        self._peeked = data if flags & socket.MSG_PEEK else data[buflen:]
        return data[:buflen]

    def send(self, data: ReadableBuffer, flags: int = 0) -> int:  # MSG_MORE is only a hint
        try:
            return super().send(memoryview(data)[:_MAX_SEND_SIZE])
        except _WOULD_BLOCK:
            raise BlockingIOError from None
        except OSError as error:
            raise ConnectionAbortedError from error

    @contextlib.contextmanager
    def corked(self) -> Iterator[None]:
        """Combine the records of this block into full packets, on Linux. Otherwise each is sent by itself."""
        self._set_cork(True)
        try:
            yield
        finally:
            self._set_cork(False)

    def _set_cork(self, is_corked: bool) -> None:
        if _CORK is not None:
            with contextlib.suppress(OSError):
                self.setsockopt(socket.IPPROTO_TCP, _CORK, is_corked)

    def shutdown(self, how: int) -> None:
        """Send `close_notify` without waiting for the client's, and end TLS. `recv` then returns raw bytes."""
        with contextlib.suppress(OSError):
            self.unwrap()
        super().shutdown(how)


class TlsAcceptor:
    """Performs the handshakes of one server. `context` returns the settings and certificate for a new connection."""

    def __init__(self, context: Callable[[], ssl.SSLContext]) -> None:
        self._context = context
        self._turn = trio.Semaphore(_HANDSHAKES_PER_TURN)
        self._failure_log = FailureLog("TLS handshake failed")

    async def wrap(self, sock: socket.socket) -> TlsSocket | None:
        """Wait for the client's first byte, and return a socket that replaces `sock`, or None if that is not TLS."""
        while True:
            await trio.lowlevel.wait_readable(sock)
            with contextlib.suppress(BlockingIOError):
                first = sock.recv(1, socket.MSG_PEEK)
                break
        if not first:
            raise ConnectionResetError
        if first != _HANDSHAKE_RECORD:
            return None
        context = self._context()
        context.sslsocket_class = TlsSocket
        try:
            wrapped = context.wrap_socket(sock, server_side=True, do_handshake_on_connect=False)
        except OSError as error:  # The client has already reset the connection.
            raise ConnectionResetError from error
        assert isinstance(wrapped, TlsSocket)
        return wrapped

    async def handshake(self, sock: TlsSocket, client: str) -> None:
        """Complete the handshake, or raise ConnectionError. The caller enforces the deadline."""
        while True:
            async with self._turn:  # This is held until the next turn, because acquiring it yields.
                try:
                    return sock.do_handshake()
                except ssl.SSLWantReadError:
                    wait = trio.lowlevel.wait_readable
                except ssl.SSLWantWriteError:
                    wait = trio.lowlevel.wait_writable
                except OSError as error:
                    if isinstance(error, ssl.SSLError) and not isinstance(error, _DISCONNECTS):
                        self._failure_log.failed(_describe(error), client=client)
                    raise ConnectionAbortedError from error
            await wait(sock)


def _describe(error: ssl.SSLError) -> str:
    reason = (error.reason or "").lower().replace("_", " ") or describe_error(error)
    if "alert" in reason and ("certificate" in reason or "unknown ca" in reason):
        return (
            f"the client rejected the certificate ({reason})\n"
            "hint: check that it is valid for the host name in GOPROXY, and that the client trusts its issuer"
        )
    return reason
