"""Non-blocking sockets with mutual TLS between the members of a swarm.

Only TLS 1.3 and the swarm's own CA are accepted. Send queues are kept short, so that control frames do not wait
behind bulk data.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import MalformedData, PeerError, printable
from p2pmods.base.system.windows import winsock_message
from p2pmods.mesh.links.confinement import ConfinedSocket, Confinement, require_open
from p2pmods.protocol.identity.certificate import Certificate, issue_certificate, node_id_from_certificate
from p2pmods.protocol.wire.tls import TlsMachine, reject_truncation

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.config.values.values import Address
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.protocol.identity.swarm import Swarm


ALPN: Final = "p2pmods/1"
# The same protocol. A server selects this name to tell the client that the team has replaced the link's secret.
FORMER_SECRET_ALPN: Final = "p2pmods-former/1"  # noqa: S105 - a protocol name
# The same framing, on a link to a team's entrance, which needs no secret and carries only the team's document.
ENTRANCE_ALPN: Final = "p2pmods-team/1"
_PEEK_SIZE: Final = 2048  # bytes of a TLS ClientHello that are searched for the server name
_PREFIX: Final = ".link-"
_SUFFIX: Final = ".pem"


@dataclass(frozen=True, slots=True)
class TlsContexts:
    """The TLS contexts for accepted (`server`) and dialed (`client`) connections."""

    server: ssl.SSLContext
    client: ssl.SSLContext


def tls_contexts(swarm: Swarm, key: Ed25519PrivateKey, directory: Path) -> TlsContexts:
    """Create the TLS contexts of the node with this `key` in `swarm`.

    OpenSSL reads keys only from files, so the key is briefly written to `directory` with mode 0600. Raise OSError if
    that fails.
    """
    certificate = issue_certificate(swarm, key)
    for left_over in directory.glob(f"{_PREFIX}*{_SUFFIX}"):  # left by a process that was killed in this function
        left_over.unlink(missing_ok=True)
    descriptor, name = tempfile.mkstemp(_SUFFIX, _PREFIX, directory)  # mode 0600
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(certificate.chain_pem + certificate.key_pem)
        server = _context(ssl.PROTOCOL_TLS_SERVER, certificate, name, [ALPN])
        client = _context(ssl.PROTOCOL_TLS_CLIENT, certificate, name, [ALPN, FORMER_SECRET_ALPN])
    finally:
        with contextlib.suppress(FileNotFoundError):
            Path(name).unlink()
    server.num_tickets = 0  # Disable session resumption, so that every link authenticates both keys.
    return TlsContexts(server, client)


def _context(protocol: ssl._SSLMethod, certificate: Certificate, file: str, alpn: list[str]) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)  # Unlike create_default_context, this trusts no CA.
    reject_truncation(context)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # Peers are identified by the certificate's key, not by a name.
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=certificate.ca_pem.decode("ascii"))
    context.load_cert_chain(file)
    context.set_alpn_protocols(alpn)
    return context


def peer_node_id(tls: ssl.SSLObject, address: str) -> str:
    """Return the peer's node ID after the handshake. Raise PeerError, naming `address`, if it is not a valid peer."""
    if tls.selected_alpn_protocol() not in (ALPN, FORMER_SECRET_ALPN, ENTRANCE_ALPN):
        raise PeerError(address, "it is in this swarm but uses an incompatible protocol")
    try:
        return node_id_from_certificate(tls.getpeercert(binary_form=True) or b"")
    except MalformedData as error:
        raise PeerError(address, str(error)) from error


def describe_connection_error(error: OSError) -> str:
    """Return a description of a connection error for the user."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"TLS certificate verification failed: the peer is not in this swarm ({error.verify_message})"
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    if isinstance(error, ssl.SSLEOFError | ConnectionError):
        return "connection closed by peer"
    if isinstance(error, ssl.SSLError) and error.reason == "WRONG_VERSION_NUMBER":
        return "not a peer port: the server does not use TLS"
    if isinstance(error, ssl.SSLError):
        return f"TLS error: {printable(error.reason or 'unknown cause')}"
    if (error.strerror or "").startswith("Error connecting to"):  # trio's prefix, with the address as a Python tuple
        return winsock_message(error) or str(error.strerror).rpartition("): ")[2]
    return error.strerror or str(error)


READ_SIZE: Final = 256 << 10
_MAX_UNSENT: Final = 64 << 10  # bytes that the kernel may queue beyond those in flight
# The size in bytes of the whole send buffer on Windows, which lacks TCP_NOTSENT_LOWAT. It is also the most that a
# link can send per round trip.
_SEND_BUFFER_SIZE: Final = 128 << 10
# A Python that was built for old glibc, such as conda-forge's, lacks the name although the kernel has the option.
_NOTSENT_LOWAT: Final[int | None] = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if sys.platform == "linux" else None)


async def connect(endpoint: Endpoint | Address, confinement: Confinement | None = None) -> socket.socket:
    """Return a TCP socket connected to `endpoint`. Raise OSError on failure."""
    family = socket.AF_INET6 if ":" in endpoint.host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as unconnected:
        if confinement is not None:
            require_open(confinement)
            confinement.bind(unconnected)
        connecting = trio.socket.socket(family, socket.SOCK_STREAM, fileno=unconnected.detach())
    with connecting:
        await connecting.connect((endpoint.host, endpoint.port))
        sock = socket.socket(family, socket.SOCK_STREAM, fileno=connecting.detach())
    sock.setblocking(False)
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock if confinement is None else ConfinedSocket.take_over(sock, confinement)


def keep_queue_short(sock: socket.socket) -> None:
    """Limit the data that the kernel queues ahead of a control frame to 64 KiB instead of megabytes."""
    with contextlib.suppress(OSError):
        if _NOTSENT_LOWAT is not None:
            sock.setsockopt(socket.IPPROTO_TCP, _NOTSENT_LOWAT, _MAX_UNSENT)
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_SIZE)


class SecureSocket:
    """A TLS connection over a non-blocking socket.

    `buffer` is scratch space for reads, which all sockets in a thread may share. A client sends `server_name`
    unencrypted, as the TLS server name (SNI).
    """

    def __init__(
        self,
        sock: socket.socket,
        context: ssl.SSLContext,
        *,
        server_side: bool,
        buffer: bytearray,
        server_name: str | None = None,
    ) -> None:
        self.received = 0  # bytes on the wire
        self._sock = sock
        self._tls = TlsMachine(context, server_side=server_side, server_hostname=server_name)
        self._buffer = buffer
        self._unsent = memoryview(b"")
        keep_queue_short(sock)

    @property
    def tls(self) -> ssl.SSLObject:
        return self._tls.object

    @property
    def local_host(self) -> str:
        """The local IP address, or "" once the socket is closed."""
        try:
            return str(self._sock.getsockname()[0]).removeprefix("::ffff:")
        except OSError:
            return ""

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent) or self._tls.has_output

    async def peek(self) -> bytes:
        """Return the first bytes that the client sent, without consuming them. Raise OSError."""
        while True:
            await trio.lowlevel.wait_readable(self._sock)
            with contextlib.suppress(BlockingIOError):
                return self._sock.recv(_PEEK_SIZE, socket.MSG_PEEK)

    def detach(self) -> socket.socket:
        """Return the connection for another owner, and close this object. Call this only before the handshake."""
        trio.lowlevel.notify_closing(self._sock)
        sock = socket.socket(fileno=self._sock.detach())
        sock.setblocking(False)
        return sock

    async def handshake(self) -> None:
        """Perform the TLS handshake. Raise OSError, which includes ssl.SSLError, on failure."""
        while not self._tls.handshake():
            await self._send_all()
            await self._receive_some()
        await self._send_all()

    async def receive(self) -> bytes:
        """Return up to 256 KiB of plaintext, or b"" at the end of the stream, clean or not. Raise OSError."""
        plaintext = memoryview(self._buffer)
        while True:
            try:
                count = self._tls.decrypt_into(plaintext)
            except ssl.SSLEOFError:
                return b""
            if count or self._tls.has_ended:
                return bytes(plaintext[:count])
            await self._receive_some()

    def encrypt(self, plaintext: bytes) -> None:
        """Encrypt `plaintext` and queue it for `send`. Raise ssl.SSLError on failure."""
        self._tls.write(plaintext)

    def send(self) -> bool:
        """Send as much as the kernel accepts, and return whether everything was sent. Raise OSError on failure."""
        while self._unsent or self._tls.has_output:
            if not self._unsent:
                self._unsent = memoryview(self._tls.to_send())
            try:
                sent = self._sock.send(self._unsent)
            except BlockingIOError:
                return False
            self._unsent = self._unsent[sent:]
        return True

    async def wait_writable(self) -> None:
        await trio.lowlevel.wait_writable(self._sock)

    def shutdown(self) -> None:
        """Shut down the sending side."""
        with contextlib.suppress(OSError):
            self._sock.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close the socket. This is idempotent."""
        if self._sock.fileno() >= 0:
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()

    async def _receive_some(self) -> None:
        while True:
            await trio.lowlevel.wait_readable(self._sock)
            with contextlib.suppress(BlockingIOError):
                size = self._sock.recv_into(self._buffer)
                break
        self.received += size
        self._tls.receive(memoryview(self._buffer)[:size])

    async def _send_all(self) -> None:
        while not self.send():
            await self.wait_writable()
