"""The topology, and what it obliges the nodes to do. This module does no I/O, and uses nothing from p2pmods."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from itertools import permutations
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

CONNECT_TIMEOUT: Final = 60.0  # seconds after a move
MAX_METERED_RATIO: Final = 1.1

Pair = frozenset[str]


class Rule(StrEnum):
    TWIN = "works like the twin"
    CONNECT = "connects within a minute"
    OUTAGE = "builds in an outage"
    METERED = "saves metered data"


class Lan(StrEnum):
    """A local network. Everyone on `HOTSPOT` has a phone of their own."""

    OFFICE = "office"
    HOME = "home"
    COTTAGE = "cottage"  # Another home, which uses the same addresses.
    HOTSPOT = "hotspot"


class Vpn(StrEnum):
    """Every client reaches the office. A routed client can also be reached, from there and by other clients."""

    ROUTED = "routed VPN"
    NAT = "VPN with NAT"


SUBNETS: Final[Mapping[Lan | Vpn, str]] = {
    Lan.OFFICE: "10.77.0",
    Lan.HOME: "192.168.1",
    Lan.COTTAGE: "192.168.1",
    Lan.HOTSPOT: "172.20.10",
    Vpn.ROUTED: "10.8.0",
    Vpn.NAT: "10.9.0",
}


@dataclass(frozen=True, slots=True)
class Position:
    """Where a laptop is while it is awake. A lease is the last byte of an address."""

    lan: Lan
    lease: int
    vpn: Vpn | None = None
    vpn_lease: int = 0

    def __str__(self) -> str:
        return f"{self.lan} {self.address}" + (f", {self.vpn} {self.vpn_address}" if self.vpn else "")

    @property
    def address(self) -> str:
        return f"{SUBNETS[self.lan]}.{self.lease}"

    @property
    def vpn_address(self) -> str:
        return f"{SUBNETS[self.vpn]}.{self.vpn_lease}" if self.vpn else ""

    @property
    def is_metered(self) -> bool:
        return self.lan is Lan.HOTSPOT

    def shares_lan(self, other: Position) -> bool:
        return self.lan is other.lan and self.lan is not Lan.HOTSPOT

    def reachable_addresses(self, other: Position) -> set[str]:
        """Return the addresses of `other` to which a laptop at this position can connect."""
        is_inside = self.lan is Lan.OFFICE or self.vpn is not None
        addresses = set()
        if self.shares_lan(other) or (is_inside and other.lan is Lan.OFFICE):
            addresses.add(other.address)
        if is_inside and other.vpn is Vpn.ROUTED:
            addresses.add(other.vpn_address)
        return addresses


@dataclass(frozen=True, slots=True)
class Socket:
    """One end of an established TCP connection, as its kernel reports it."""

    address: str
    port: int
    remote_address: str
    remote_port: int


@dataclass(slots=True)
class Oracle:
    """`positions` has the members that are awake. `met` has the addresses at which one member has met another."""

    positions: dict[str, Position] = field(default_factory=dict)
    met: dict[tuple[str, str], set[str]] = field(default_factory=dict)

    def move(self, moves: Mapping[str, Position | None]) -> None:
        self.positions = {name: position for name, position in {**self.positions, **moves}.items() if position}

    def owed(self) -> dict[Pair, str]:
        """Return the members that must connect, with the reason."""
        reasons = {}
        for (name, here), (other, there) in permutations(self.positions.items(), 2):
            if here.shares_lan(there):
                reasons[Pair((name, other))] = "mDNS reaches both"
            elif known := here.reachable_addresses(there) & self.met.get((name, other), set()):
                reasons[Pair((name, other))] = f"{name} has met {other} at {min(known)}"
        return reasons

    def observe(self, sockets: Mapping[str, Collection[Socket]]) -> set[Pair]:
        """Return the members that are connected, and remember where they have met.

        A socket outlives its network, so a connection needs both of its ends and a path between them.
        """
        connected = set()
        for (name, here), (other, there) in permutations(self.positions.items(), 2):
            far_ends = {(it.address, it.port, it.remote_port) for it in sockets[other]}
            for end in sockets[name]:
                is_current = end.address in (here.address, here.vpn_address)
                has_path = is_current and end.remote_address in here.reachable_addresses(there)
                if has_path and (end.remote_address, end.remote_port, end.port) in far_ends:
                    connected.add(Pair((name, other)))
                    self.met.setdefault((name, other), set()).add(end.remote_address)
        return connected

    def sources(self, name: str, connected: Collection[Pair]) -> list[str]:
        """Return the members that must serve `name` in an outage. An upload would break a metered member's limit."""
        return [it for it, there in self.positions.items() if Pair((name, it)) in connected and not there.is_metered]
