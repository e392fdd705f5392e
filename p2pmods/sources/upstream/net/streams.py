"""TCP and TLS streams for the HTTP client, which read large chunks into a reused buffer.

trio's TLS stream returns one record (16 KiB) at a time, each in a new bytes object. Here, one read drains the
socket's buffer and returns all of the decrypted data as a single chunk.

A read costs about the same whatever its size, and a reader that keeps up with the network would wake for every
record. So a caller that knows how much is still to come says so, and the system wakes it once that has piled up.
"""

from __future__ import annotations

import mmap
import re
import socket
import ssl
import sys
from contextlib import suppress
from functools import cached_property
from typing import Final, Protocol

import trio

from p2pmods.base.errors import describe_error
from p2pmods.base.problems import LOG_IN_ADVICE, Code
from p2pmods.base.system.windows import winsock_message
from p2pmods.protocol.wire.tls import TlsMachine
from p2pmods.sources.upstream.net.certificate_names import is_for_other_host

READ_SIZE: Final = 256 << 10
BATCH_TIMEOUT: Final = 0.05  # seconds that a read waits for expected bytes before it settles for fewer
_MAX_TLS_RECORD: Final = (18 << 10) + 5  # bytes on the wire (RFC 5246, section 6.2.3)
_HAS_LOW_WATER_MARK: Final = sys.platform == "linux"  # Windows lacks SO_RCVLOWAT, and it is untested on macOS.
TCP_DEAD_TIMEOUT: Final = 10  # seconds without a TCP acknowledgment after which a connection is dropped
_KEEPALIVE_INTERVAL: Final = 3  # seconds between keepalive probes on an idle connection
_TCP_RXT_CONNDROPTIME: Final = 0x80  # macOS: TCP_USER_TIMEOUT in seconds, for which Python has no name
_TRIO_CONNECT_ERROR: Final = re.compile(r"Error connecting to \('([^']*)', (\d+)[^)]*\): (.+)")


class ConnectFailed(Exception):
    """The connection could not be established, because of TCP, TLS or a web proxy."""


class ProxyLoginRejected(ConnectFailed):
    """A web proxy has responded with 407, or a SOCKS proxy has rejected the password."""


class OtherHostCertificate(ssl.SSLCertVerificationError):
    """The certificate is for another host. That points to a captive portal, not to a proxy that inspects TLS."""

    verify_message = "the certificate is for another host"


class ConnectionLost(Exception):
    """The connection closed too early, or the other end violated the protocol."""


class Stream(Protocol):
    """A bidirectional byte stream, for one task at a time.

    After an error or a cancellation, only `close` may be called.
    """

    async def receive(self, expected: int = 0) -> memoryview:
        """Return the bytes that have arrived, or an empty view at EOF. Raises OSError or ssl.SSLError.

        `expected` is a number of bytes that are sure to come. The call may wait up to BATCH_TIMEOUT to return more of
        them at once. The view is valid only until the next call.
        """

    async def send(self, data: bytes) -> None:
        """Send all of `data`. Raises OSError or ssl.SSLError."""

    @property
    def server(self) -> str:
        """The IP address of the other end, or an empty string if the system no longer knows it."""

    def is_quiet(self) -> bool:
        """Return whether the stream is open and has no unread bytes."""

    def close(self) -> None:
        """Close the stream immediately, without a TLS close_notify. Safe to call more than once."""


class TcpStream:
    """A plain TCP connection. It takes ownership of `sock`."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        _enable_keepalive(sock)
        self._sock = sock
        self._buffer = _new_buffer()
        self._awaits_reply = False

    async def receive(self, expected: int = 0) -> memoryview:
        if self._awaits_reply:  # It cannot have arrived yet.
            self._awaits_reply = False
        elif expected > _MAX_TLS_RECORD and _HAS_LOW_WATER_MARK:
            await self._wait_for_batch(min(expected, READ_SIZE))
            with suppress(BlockingIOError):
                return self._buffer[: self._sock.recv_into(self._buffer)]
        else:
            await trio.lowlevel.checkpoint_if_cancelled()
            with suppress(BlockingIOError):
                count = self._sock.recv_into(self._buffer)
                await trio.lowlevel.cancel_shielded_checkpoint()  # a fast sender must not starve other tasks
                return self._buffer[:count]
        while True:
            await trio.lowlevel.wait_readable(self._sock)
            with suppress(BlockingIOError):
                return self._buffer[: self._sock.recv_into(self._buffer)]

    async def _wait_for_batch(self, size: int) -> None:
        """Wait until `size` bytes have arrived, the connection has ended or BATCH_TIMEOUT has passed."""
        # The sender must be able to reach the mark without filling the receive window.
        self._set_low_water_mark(min(size, self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) // 4))
        with trio.move_on_after(BATCH_TIMEOUT):
            await trio.lowlevel.wait_readable(self._sock)
        self._set_low_water_mark(1)

    def _set_low_water_mark(self, size: int) -> None:
        with suppress(OSError):  # Some sandboxes lack the option.
            self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)

    async def send(self, data: bytes) -> None:
        self._awaits_reply = True
        rest = memoryview(data)
        while rest:
            try:
                rest = rest[self._sock.send(rest) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._sock)

    @cached_property
    def server(self) -> str:
        try:
            return str(self._sock.getpeername()[0])
        except OSError:
            return ""

    def is_quiet(self) -> bool:
        try:
            self._sock.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return True
        except OSError:
            return False
        return False

    def close(self) -> None:
        if self._sock.fileno() >= 0:
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()


class TlsStream:
    """A TLS connection over another stream, which is itself a TLS stream if there is an HTTPS web proxy."""

    def __init__(self, stream: Stream, context: ssl.SSLContext, server_hostname: str) -> None:
        self._stream = stream
        self._tls = TlsMachine(context, server_hostname=server_hostname)
        self._buffer = _new_buffer()

    async def handshake(self) -> None:
        """Perform the handshake. Raises OSError or ssl.SSLError, including for an untrusted certificate."""
        try:
            while not self._tls.handshake():
                await self._flush()
                await self._feed()
        except ssl.SSLCertVerificationError as error:
            if is_for_other_host(self._tls.object, error):
                raise OtherHostCertificate(*error.args) from None
            raise
        await self._flush()

    async def receive(self, expected: int = 0) -> memoryview:
        while True:
            count = self._tls.decrypt_into(self._buffer)
            if count or self._tls.has_ended:
                return self._buffer[:count]
            await self._flush()
            await self._feed(expected - _MAX_TLS_RECORD)  # Most of the next record may be here already.

    async def _feed(self, expected: int = 0) -> None:
        self._tls.receive(await self._stream.receive(expected))

    async def _flush(self) -> None:
        if self._tls.has_output:
            await self._stream.send(self._tls.to_send())

    async def send(self, data: bytes) -> None:
        self._tls.write(data)
        await self._flush()

    @property
    def server(self) -> str:
        return self._stream.server

    def is_quiet(self) -> bool:
        return not self._tls.has_input and self._stream.is_quiet()

    def close(self) -> None:
        self._stream.close()


def _new_buffer() -> memoryview:
    """Return a lazily allocated buffer of READ_SIZE bytes, because most connections carry only small files."""
    return memoryview(mmap.mmap(-1, READ_SIZE))


def _root_cause(error: BaseException) -> BaseException:
    while error.__cause__ is not None:
        error = error.__cause__
    return _root_cause(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


def certificate_code(error: BaseException) -> str:
    """Return the `Code` for an error that a server's certificate caused, or "" for any other."""
    if not isinstance(cause := _root_cause(error), ssl.SSLCertVerificationError):
        return ""
    if isinstance(cause, OtherHostCertificate):
        return Code.CERTIFICATE_OTHER_HOST
    is_untimely = getattr(cause, "verify_code", None) in (9, 10)  # X509_V_ERR_CERT_NOT_YET_VALID and _HAS_EXPIRED
    return Code.CERTIFICATE_DATES if is_untimely else Code.CERTIFICATE_UNTRUSTED


def connection_advice(error: BaseException) -> str:
    """Return what the user can do about a failed connection, or "" if `error` does not show that."""
    return LOG_IN_ADVICE if certificate_code(error) == Code.CERTIFICATE_OTHER_HOST else ""


def is_refusal(error: BaseException) -> bool:
    """Return whether `error` was caused by a host that refused the connection, and so has replied."""
    return isinstance(_root_cause(error), ConnectionRefusedError)


def root_cause_message(error: BaseException) -> str:
    """Return the message of the operating system or OpenSSL error that is the root cause of `error`."""
    error = _root_cause(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"TLS certificate verification failed: {getattr(error, 'verify_message', error)}"
    text = describe_error(TimeoutError() if isinstance(error, trio.TooSlowError) else error)
    if match := _TRIO_CONNECT_ERROR.fullmatch(text):  # trio prints the address as a Python tuple
        host, port, reason = match.groups()
        reason = winsock_message(error) or reason
        return f"cannot connect to {f'[{host}]' if ':' in host else host}:{port}: {reason.lower()}"
    return text


def _enable_keepalive(sock: socket.socket) -> None:
    """Configure TCP to detect an unreachable server within TCP_DEAD_TIMEOUT seconds.

    A read timeout cannot do this, because a live server may take minutes to respond.
    """
    system: str = sys.platform
    named = {
        "TCP_KEEPIDLE": TCP_DEAD_TIMEOUT,
        "TCP_KEEPALIVE": TCP_DEAD_TIMEOUT,  # its name on macOS
        "TCP_KEEPINTVL": _KEEPALIVE_INTERVAL,
        "TCP_KEEPCNT": 3,
        "TCP_USER_TIMEOUT": TCP_DEAD_TIMEOUT * 1000,
    }
    options = {getattr(socket, name): value for name, value in named.items() if hasattr(socket, name)}
    if system == "darwin":  # Keepalive probes are not sent while a request is unacknowledged.
        options[_TCP_RXT_CONNDROPTIME] = TCP_DEAD_TIMEOUT
    with suppress(OSError):  # macOS accepts no option after a reset, which the first read or write then reports.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in options.items():
            sock.setsockopt(socket.IPPROTO_TCP, option, value)
