"""Non-blocking sockets with mutual TLS between members of a swarm: TLS 1.3 only, and the swarm's own CA only.

Their send queues are short, so that control frames need not wait for bulk data.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import MalformedData, PeerError, printable
from p2pmods.protocol.identity.certificate import Certificate, mint, node_id_of
from p2pmods.protocol.wire.tls import TlsMachine, refuse_cuts

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.config.values import Address
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.protocol.identity.swarm import Swarm


ALPN: Final = "p2pmods/1"
_PREFIX: Final = ".link-"
_SUFFIX: Final = ".pem"


@dataclass(frozen=True, slots=True)
class Contexts:
    """TLS contexts for accepted and for dialled connections."""

    server: ssl.SSLContext
    client: ssl.SSLContext


def contexts(swarm: Swarm, key: Ed25519PrivateKey, directory: Path) -> Contexts:
    """The TLS contexts of the node with this `key` in `swarm`.

    OpenSSL reads keys from files only, so the key is in `directory` while this runs, with mode 0600. Raises OSError.
    """
    certificate = mint(swarm, key)
    for left_over in directory.glob(f"{_PREFIX}*{_SUFFIX}"):  # by a process that was killed in here
        left_over.unlink(missing_ok=True)
    descriptor, name = tempfile.mkstemp(_SUFFIX, _PREFIX, directory)  # 0600
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(certificate.chain_pem + certificate.key_pem)
        server = _context(ssl.PROTOCOL_TLS_SERVER, certificate, name)
        client = _context(ssl.PROTOCOL_TLS_CLIENT, certificate, name)
    finally:
        with contextlib.suppress(FileNotFoundError):
            Path(name).unlink()
    server.num_tickets = 0  # no session resumption: every link proves both keys
    return Contexts(server, client)


def _context(protocol: ssl._SSLMethod, certificate: Certificate, file: str) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)  # has no trusted CAs yet, unlike create_default_context
    refuse_cuts(context)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # peers are identified by the certificate's key, not by name
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=certificate.ca_pem.decode("ascii"))
    context.load_cert_chain(file)
    context.set_alpn_protocols([ALPN])
    return context


def peer_of(tls: ssl.SSLObject, address: str) -> str:
    """The peer's node id after the handshake. `address` is for errors. Raises PeerError when it is no peer."""
    if tls.selected_alpn_protocol() != ALPN:
        raise PeerError(address, "it is in this swarm but uses an incompatible protocol")
    try:
        return node_id_of(tls.getpeercert(binary_form=True) or b"")
    except MalformedData as error:
        raise PeerError(address, str(error)) from error


def reason_of(error: OSError) -> str:
    """Why a connection failed, in words for the user."""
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
    return error.strerror or str(error)


READ_SIZE: Final = 256 << 10
_UNSENT: Final = 64 << 10  # bytes that the kernel queues beyond those in flight
# For Windows, which has no such option: the whole send buffer, and so the most that a link sends in a round trip.
_SEND_BUFFER: Final = 128 << 10


async def connect(endpoint: Endpoint | Address) -> socket.socket:
    """A connected TCP socket. Raises OSError."""
    family = socket.AF_INET6 if ":" in endpoint.host else socket.AF_INET
    with trio.socket.socket(family, socket.SOCK_STREAM) as connecting:
        await connecting.connect((endpoint.host, endpoint.port))
        sock = socket.socket(family, socket.SOCK_STREAM, fileno=connecting.detach())
    sock.setblocking(False)
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def keep_queue_short(sock: socket.socket) -> None:
    """Let the kernel queue 64 KiB, not megabytes, ahead of a control frame."""
    with contextlib.suppress(OSError):
        if hasattr(socket, "TCP_NOTSENT_LOWAT"):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, _UNSENT)
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER)


class SecureSocket:
    """TLS over a socket. `buffer` is a scratch buffer for reads that all sockets of a thread may share."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, *, server_side: bool, buffer: bytearray) -> None:
        self.sent = self.received = 0  # bytes on the network
        self._sock = sock
        self._tls = TlsMachine(context, server_side=server_side)
        self._buffer = buffer
        self._unsent = memoryview(b"")
        keep_queue_short(sock)

    @property
    def tls(self) -> ssl.SSLObject:
        return self._tls.object

    @property
    def here(self) -> str:
        """The local address; empty once the socket is closed."""
        try:
            return str(self._sock.getsockname()[0]).removeprefix("::ffff:")
        except OSError:
            return ""

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent) or self._tls.has_output

    async def handshake(self) -> None:
        """Do the TLS handshake. Raises OSError, which includes ssl.SSLError."""
        while not self._tls.handshake():
            await self._send_waiting()
            await self._receive_some()
        await self._send_waiting()

    async def receive(self) -> bytes:
        """Plaintext that has arrived, at most 256 KiB; empty at the end, clean or not. Raises OSError."""
        text = memoryview(self._buffer)
        while True:
            try:
                count = self._tls.decrypt_into(text)
            except ssl.SSLEOFError:
                return b""
            if count or self._tls.has_ended:
                return bytes(text[:count])
            await self._receive_some()

    def encrypt(self, text: bytes) -> None:
        """Queue plaintext for `send`. Raises ssl.SSLError."""
        self._tls.write(text)

    def send(self) -> bool:
        """Send as much as the kernel takes; False when some is left. Raises OSError."""
        while self._unsent or self._tls.has_output:
            if not self._unsent:
                self._unsent = memoryview(self._tls.to_send())
            try:
                sent = self._sock.send(self._unsent)
            except BlockingIOError:
                return False
            self.sent += sent
            self._unsent = self._unsent[sent:]
        return True

    async def wait_writable(self) -> None:
        await trio.lowlevel.wait_writable(self._sock)

    def end(self) -> None:
        """Shut down the sending side."""
        with contextlib.suppress(OSError):
            self._sock.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close the socket. May be called again."""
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

    async def _send_waiting(self) -> None:
        while not self.send():
            await self.wait_writable()
