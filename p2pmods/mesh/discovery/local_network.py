"""Tells networks apart, and notices when this machine may have left one."""

from __future__ import annotations

import errno
import ipaddress
import select
import socket
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.system.gateways import Gateway, read_gateways
from p2pmods.base.system.linux import MachineEvents
from p2pmods.base.system.linux_links import read_links
from p2pmods.base.util.addresses import parse_ip
from p2pmods.config.state.nearby import MAX_MARKS, Network
from p2pmods.mesh.discovery.interfaces import PLACEHOLDERS, Interface, InterfaceKind, read_interfaces
from p2pmods.mesh.discovery.network_watch import POLL_INTERVAL, fingerprint

if TYPE_CHECKING:
    from collections.abc import Callable

MAX_UNWATCHED: Final = 8.0  # seconds without a check, as during sleep, after which the machine may be anywhere
_RECHECK_WITHOUT_EVENTS: Final = 0.25  # seconds for which a check holds on a system that reports no changes
_DISCARD_PORT: Final = 9
_MAX_NAME_SIZE: Final = 16  # IFNAMSIZ of Linux
_IP_BOUND_IF, _IPV6_BOUND_IF = 25, 125  # macOS


def elapsed_time() -> float:
    """Read a clock that keeps running during sleep, and that nobody can set."""
    # Python's monotonic clock stops on macOS, but the system's does not. Windows has only the former, which runs on.
    clock: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
    return time.monotonic() if clock is None else time.clock_gettime(clock)


@dataclass(frozen=True, slots=True)
class LinkState:
    """Changes with an interface's addresses, and on Linux also if it loses its carrier."""

    addresses: frozenset[object]
    index: int = 0
    carrier_changes: int = 0

    def has_reconnected_since(self, earlier: LinkState) -> bool:
        """Return whether the carrier was lost in between, which makes Linux forget the gateways' addresses."""
        return (self.index, self.carrier_changes) != (earlier.index, earlier.carrier_changes)


@dataclass(frozen=True, slots=True)
class Attachment:
    """An interface that is connected to a network."""

    interface: Interface
    gateways: tuple[Gateway, ...]
    link: LinkState

    def network(self, *, max_age: float = float("inf")) -> Network:
        """Describe the network, with the gateways that have responded in the last `max_age` seconds."""
        gateways = [gateway.hardware for gateway in self.gateways if gateway.hardware and gateway.age <= max_age]
        addresses = [address for address in self.interface.addresses if address.ip not in PLACEHOLDERS]
        routable = [address for address in addresses if not address.is_link_local]
        # Windows reports a temporary address with a prefix length of 128.
        subnets = [
            str(ip.network if ip.version == 4 else ipaddress.IPv6Network((int(ip), 64), strict=False))
            for ip in routable or addresses
        ]
        return Network(self.interface.name, frozenset(gateways[:MAX_MARKS]), frozenset(subnets[:MAX_MARKS]))

    def has_on_subnet(self, host: str) -> bool:
        address = parse_ip(host)
        return address is not None and any(address in own.network for own in self.interface.addresses)

    def check_restriction(self) -> None:
        """Raise OSError if sockets cannot be restricted to the interface, which needed root before Linux 5.7."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            _restrict(sock, self.interface)

    def resolve_gateways(self) -> None:
        """Make the system look up the gateways' hardware addresses, by sending each an empty datagram."""
        for gateway in self.gateways:
            is_ipv6 = ":" in gateway.host
            scope = (0, gateway.index) if is_ipv6 else ()
            family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
            with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as sock:
                sock.setblocking(False)
                _restrict(sock, self.interface)
                sock.sendto(b"", (gateway.host, _DISCARD_PORT, *scope))


def read_attachments(listen_host: str = "") -> list[Attachment]:
    """Return the connected LAN interfaces, starting with that of the default route. Raises OSError.

    If `listen_host` is a specific IP address, return only the interface that has it, of whatever kind.
    """
    links, interfaces, gateways = _read_link_states(), read_interfaces(), read_gateways()
    chosen = parse_ip(listen_host)
    if chosen is None or chosen.is_unspecified:
        usable = [interface for interface in interfaces if interface.is_used]
    else:
        usable = [interface for interface in interfaces if any(own.ip == chosen for own in interface.addresses)]
    ranks = {gateway.index: rank for rank, gateway in reversed(list(enumerate(gateways)))}
    usable.sort(
        key=lambda interface: (
            ranks.get(interface.index, len(gateways)),
            all(address.is_link_local for address in interface.addresses),
            interface.kind is not InterfaceKind.WIFI,
        )
    )
    return [
        Attachment(
            interface, tuple(item for item in gateways if item.index == interface.index), links[interface.name]
        )
        for interface in usable
        if interface.name in links
    ]


def _read_link_states() -> dict[str, LinkState]:
    """Return `Attachment.link` for each connected interface, by name. Raises OSError."""
    addresses: dict[str, set[object]] = {}
    for name, address, prefix_length in fingerprint():
        addresses.setdefault(name, set()).add((address, prefix_length))
    if sys.platform != "linux":
        return {name: LinkState(frozenset(own)) for name, own in addresses.items()}
    running = (link for link in read_links() if link.is_running and link.name in addresses)
    return {
        link.name: LinkState(frozenset(addresses[link.name]), link.index, link.carrier_changes) for link in running
    }


def _restrict(sock: socket.socket, interface: Interface) -> None:
    if sys.platform == "linux":
        # A link-local IPv6 address has already tied its socket to the interface, and only root may do that again.
        current = sock.getsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, _MAX_NAME_SIZE).rstrip(b"\0")
        if current != interface.name.encode():
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.name.encode())
    elif sys.platform == "darwin" and sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_BOUND_IF, interface.index)
    elif sys.platform == "darwin":
        sock.setsockopt(socket.IPPROTO_IP, _IP_BOUND_IF, interface.index)


class NetworkGuard:
    """A `Confinement` to `attachment`, which has just been recognized as `network`.

    It closes if the link changes, if another gateway appears in place of the known ones, if `is_over` is true, or if
    nothing calls `is_open` for a while. A gateway that merely stops responding leaves it open. Each send checks it,
    because after a sleep the timers of a mesh may run before anything has noticed the new network.
    """

    def __init__(self, attachment: Attachment, network: Network, is_over: Callable[[], bool]) -> None:
        self.interface = attachment.interface
        self.network = network  # gains the gateways that appear while the guard is open
        self._link = attachment.link
        self._is_over = is_over
        self._lock = threading.Lock()
        self._is_open = True
        self._events: MachineEvents | None = None
        with suppress(OSError):
            self._events = MachineEvents()
        self._checked_at = elapsed_time() - POLL_INTERVAL  # The link may have changed before the events were opened.

    @property
    def index(self) -> int:
        return self.interface.index

    def is_open(self) -> bool:
        with self._lock:
            self._is_open = self._is_open and not self._is_over() and self._is_still_attached()
            return self._is_open

    def _is_still_attached(self) -> bool:
        now = elapsed_time()
        age = now - self._checked_at
        if age > MAX_UNWATCHED:
            return False
        if self._events is None:
            if age < _RECHECK_WITHOUT_EVENTS:
                return True
        elif age < POLL_INTERVAL and not _is_readable(self._events):
            return True
        else:
            self._events.clear()
        self._checked_at = now
        try:
            link, gateways = _read_link_states().get(self.interface.name), read_gateways()
        except OSError:
            return False
        own = frozenset(gateway.hardware for gateway in gateways if gateway.index == self.index and gateway.hardware)
        has_other_gateway = bool(own and self.network.gateways) and own.isdisjoint(self.network.gateways)
        if link != self._link or has_other_gateway:
            return False
        self.network = self.network.with_gateways(own)
        return True

    def bind(self, sock: socket.socket, port: int = 0) -> None:
        self.restrict(sock)
        system: str = sys.platform
        if system != "win32":
            sock.bind(("", port))
            return
        # Windows uses an address only on the interface that has it.
        version = 6 if sock.family == socket.AF_INET6 else 4
        addresses = [own.ip for own in self.interface.addresses if own.version == version]
        if not addresses:
            raise OSError(errno.EADDRNOTAVAIL, f"the network has no IPv{version}")
        address = min(addresses, key=lambda ip: ip.is_link_local)
        scope = (0, self.index) if version == 6 and address.is_link_local else ()
        sock.bind((str(address), port, *scope))

    def restrict(self, sock: socket.socket) -> None:
        _restrict(sock, self.interface)

    def close(self) -> None:
        with self._lock:
            self._is_open = False
            if self._events is not None:
                self._events.close()


def _is_readable(events: MachineEvents) -> bool:
    poll = select.poll()
    poll.register(events, select.POLLIN)
    return bool(poll.poll(0))
