"""Binds the peer port. Links (TCP) and membership (UDP) use the same number, which is kept between runs."""

from __future__ import annotations

import contextlib
import errno
import socket
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.util.addresses import parse_ip
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.saved_port import read_port
from p2pmods.config.values.values import PEER_PORT, Address
from p2pmods.mesh.links.confinement import ConfinedSocket, Confinement
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path


PORT_FILE: Final = DeclaredFile.PEER_PORT.file_name  # in the data directory
BACKLOG: Final = 1024
MAX_BIND_ATTEMPTS: Final = 16  # free TCP ports tried in search of one whose UDP port is free too


class CannotListenForPeers(UserError):
    """The address is in use or does not belong to this machine. The message includes a hint."""


@dataclass(frozen=True, slots=True)
class Sockets:
    """Non-blocking sockets bound to `port`, with the TCP ones listening. The caller closes them."""

    port: int
    tcp: tuple[socket.socket, ...]
    udp: tuple[socket.socket, ...]

    def duplicate(self) -> Sockets:
        """Return the same sockets with new descriptors, which keep the port bound after `close`. Raises OSError."""
        with contextlib.ExitStack() as stack:
            tcp = tuple(stack.enter_context(sock.dup()) for sock in self.tcp)
            udp = tuple(stack.enter_context(sock.dup()) for sock in self.udp)
            stack.pop_all()
        return Sockets(self.port, tcp, udp)

    def close(self) -> None:
        for sock in (*self.tcp, *self.udp):
            sock.close()


def open_sockets(
    listen: Address | None, data: Path, ports: Sequence[int] = (PEER_PORT,), confinement: Confinement | None = None
) -> Sockets:
    """Open the peer sockets on the configured address, or on all interfaces if `listen` is None.

    Without a configured port, try the previous run's port, then `ports` (only if `listen` is None), and then any free
    port. Raise CannotListenForPeers on failure.
    """
    if listen is not None and listen.port:
        return _open(listen.host, listen.port, confinement)
    host = listen.host if listen is not None else ""
    with contextlib.suppress(CannotListenForPeers):
        if saved := read_port(data / PORT_FILE):
            return _open(host, saved, confinement)
    for port in ports if listen is None else ():
        with contextlib.suppress(CannotListenForPeers):
            sockets = _open(host, port, confinement)
            save_port(data, sockets.port)
            return sockets
    for attempt in range(MAX_BIND_ATTEMPTS):
        try:
            sockets = _open(host, 0, confinement)
        except CannotListenForPeers:
            if attempt == MAX_BIND_ATTEMPTS - 1:
                raise
        else:
            save_port(data, sockets.port)
            return sockets
    raise AssertionError


def _open(host: str, port: int, confinement: Confinement | None) -> Sockets:
    """Bind TCP and UDP sockets. An empty host means both IPv4 and IPv6, and a failure of IPv6 is ignored."""
    # peers are other machines, and links are authenticated
    hosts = [host] if host else ["0.0.0.0", "::"]  # noqa: S104
    tcp: list[socket.socket] = []
    udp: list[socket.socket] = []
    for bind_host in hosts:
        try:
            with contextlib.ExitStack() as stack:
                stream = stack.enter_context(_bind(bind_host, port, socket.SOCK_STREAM, confinement))
                port = stream.getsockname()[1]
                datagram = stack.enter_context(_bind(bind_host, port, socket.SOCK_DGRAM, confinement))
                stream.listen(BACKLOG)
                stack.pop_all()
        except OSError as error:
            is_ipv6_only = confinement is not None and error.errno == errno.EADDRNOTAVAIL and bind_host != hosts[-1]
            if tcp or is_ipv6_only:
                continue
            address = f"{bind_host}:{port}" if port else bind_host
            raise CannotListenForPeers(
                f"cannot listen for peers on {address}: {error.strerror or error}"
                f"\nhint: choose another address with `{suggest('config set peer_listen HOST:PORT')}`"
            ) from error
        tcp.append(stream)
        udp.append(datagram if confinement is None else ConfinedSocket.take_over(datagram, confinement))
    return Sockets(port, tuple(tcp), tuple(udp))


def _bind(host: str, port: int, kind: socket.SocketKind, confinement: Confinement | None) -> socket.socket:
    address = str(parse_ip(host) or socket.gethostbyname(host))
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    sock = socket.socket(family, kind)
    try:
        sock.setblocking(False)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if kind == socket.SOCK_STREAM:
            _reuse(sock)
        if confinement is not None and address in ("0.0.0.0", "::"):  # noqa: S104
            confinement.bind(sock, port)
        else:
            if confinement is not None:
                confinement.restrict(sock)
            sock.bind((address, port))
    except BaseException:
        sock.close()
        raise
    return sock


def _reuse(sock: socket.socket) -> None:
    """Let a restarted node reuse its port immediately. On Windows, this option would let other programs take it."""
    if not hasattr(socket, "SO_EXCLUSIVEADDRUSE"):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def save_port(data: Path, port: int) -> None:
    """Make `port` the one that `open_sockets` tries first."""
    with contextlib.suppress(OSError):  # The next run may then get a different port.
        fs.write_atomic(data / PORT_FILE, f"{port}\n".encode(), scratch=data / "tmp", is_synced=False)
