"""The port for peers: the same number for links (TCP) and membership (UDP), kept from run to run."""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.config.saved_port import read_port
from p2pmods.config.values import PEER_PORT, Address
from p2pmods.errors import UserError
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path


PORT_FILE: Final = "peer.port"  # in the data directory
BACKLOG: Final = 1024
TRIES: Final = 16  # free TCP ports tried until the same UDP port is free too


class CannotListenForPeers(UserError):
    """The address is in use or not this machine's. The message says what to do."""


@dataclass(frozen=True, slots=True)
class Sockets:
    """Bound, non-blocking sockets, the TCP ones listening, all on `port`. The caller closes them."""

    port: int
    tcp: tuple[socket.socket, ...]
    udp: tuple[socket.socket, ...]

    def close(self) -> None:
        for sock in (*self.tcp, *self.udp):
            sock.close()


def open_sockets(listen: Address | None, data: Path, ports: Sequence[int] = (PEER_PORT,)) -> Sockets:
    """Open the sockets on the configured address, None for all interfaces.

    Without a configured port it takes the last run's, else (if `listen` is None) one of `ports`, else a free one.

    Raises CannotListenForPeers.
    """
    if listen is not None and listen.port:
        return _open(listen.host, listen.port)
    host = listen.host if listen is not None else ""
    with contextlib.suppress(CannotListenForPeers):
        if saved := read_port(data / PORT_FILE):
            return _open(host, saved)
    for port in ports if listen is None else ():
        with contextlib.suppress(CannotListenForPeers):
            found = _open(host, port)
            _save_port(data, found.port)
            return found
    for attempt in range(TRIES):
        try:
            found = _open(host, 0)
        except CannotListenForPeers:
            if attempt == TRIES - 1:
                raise
        else:
            _save_port(data, found.port)
            return found
    raise AssertionError


def _open(host: str, port: int) -> Sockets:
    """An empty host means IPv4 and IPv6, of which the second may fail."""
    hosts = [host] if host else ["0.0.0.0", "::"]  # noqa: S104 - peers are other machines, and links are authenticated
    tcp: list[socket.socket] = []
    udp: list[socket.socket] = []
    for one in hosts:
        try:
            with contextlib.ExitStack() as stack:
                stream = stack.enter_context(_bound(one, port, socket.SOCK_STREAM))
                port = stream.getsockname()[1]
                datagram = stack.enter_context(_bound(one, port, socket.SOCK_DGRAM))
                stream.listen(BACKLOG)
                stack.pop_all()
        except OSError as error:
            if tcp:
                continue
            place = f"{one}:{port}" if port else one
            raise CannotListenForPeers(
                f"cannot listen for peers on {place}: {error.strerror or error}"
                "\nhint: choose another address with `--peer-listen`"
            ) from error
        tcp.append(stream)
        udp.append(datagram)
    return Sockets(port, tuple(tcp), tuple(udp))


def _bound(host: str, port: int, kind: socket.SocketKind) -> socket.socket:
    address = str(ipaddress.ip_address(socket.gethostbyname(host) if not _is_literal(host) else host))
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    sock = socket.socket(family, kind)
    try:
        sock.setblocking(False)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if kind == socket.SOCK_STREAM:
            _reuse(sock)
        sock.bind((address, port))
    except BaseException:
        sock.close()
        raise
    return sock


def _reuse(sock: socket.socket) -> None:
    """Let a restarted node reuse its port at once. On Windows this option would let other programs take it."""
    if not hasattr(socket, "SO_EXCLUSIVEADDRUSE"):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def _is_literal(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _save_port(data: Path, port: int) -> None:
    with contextlib.suppress(OSError):  # then the next run may get another port
        fs.write_whole(data / PORT_FILE, f"{port}\n".encode(), scratch=data / "tmp", is_synced=False)
