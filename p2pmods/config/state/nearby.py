"""What `p2pmods nearby` saves: a membership of the public swarm that is limited to one network and ends by itself.

It is one key of swarms.json, which earlier releases ignore. They therefore stay out of the public swarm.
"""

from __future__ import annotations

import ipaddress
import math
from dataclasses import dataclass, replace
from typing import Any, Final

from p2pmods.config.values.values import Address, parse_peers

DEFAULT_DURATION: Final = 12 * 3600.0  # seconds
MAX_DURATION: Final = 30 * 86400.0  # seconds
CLOCK_TOLERANCE: Final = 5.0  # seconds by which time synchronization may set the clock back unnoticed
MAX_MARKS: Final = 16  # gateways, or subnets, of one network
# The prefixes of the virtual routers of VRRP, CARP, HSRP, GLBP and FortiGate clusters, which many networks have.
_COMMON_GATEWAYS: Final = (
    "00:00:5e:00:0",
    "00:00:0c:07:ac",
    "00:00:0c:9f:f",
    "00:05:73:a0:0",
    "00:07:b4",
    "00:09:0f:09",
)


@dataclass(frozen=True, slots=True)
class Network:
    """The marks by which a network is recognized. `gateways` has the hardware addresses of those that respond."""

    interface: str
    gateways: frozenset[str]
    subnets: frozenset[str]

    def matches(self, other: Network) -> bool:
        """Return whether `other` is the same network. Subnets count only if no gateway tells the two apart."""
        shares_subnet = not self.subnets.isdisjoint(other.subnets)
        if not self.gateways:
            return not other.gateways and self.interface == other.interface and shares_subnet
        common = self.gateways & other.gateways
        return any(shares_subnet or not gateway.startswith(_COMMON_GATEWAYS) for gateway in common)

    def with_gateways(self, gateways: frozenset[str]) -> Network:
        """Return the network with further gateways, unless it would then have too many."""
        merged = self.gateways | gateways
        return replace(self, gateways=merged) if len(merged) <= MAX_MARKS else self

    def to_json(self) -> dict[str, object]:
        return {"interface": self.interface, "gateways": sorted(self.gateways), "subnets": sorted(self.subnets)}

    @classmethod
    def from_json(cls, table: Any) -> Network:
        """Raises ValueError."""
        match table:
            case {"interface": str(interface), "gateways": list(gateways), "subnets": list(subnets)} if (
                max(len(gateways), len(subnets)) <= MAX_MARKS
            ):
                parsed = frozenset(str(ipaddress.ip_network(subnet)) for subnet in subnets)
                return cls(interface, frozenset(map(str, gateways)), parsed)
        raise ValueError("invalid network")


@dataclass(frozen=True, slots=True)
class Nearby:
    """A membership on `network` that ends at the Unix time `until`. `address` is a node to dial there.

    `checked` is a recent time at which it was in effect. An earlier time means that the clock has been set back.
    """

    network: Network
    until: float
    checked: float
    address: Address | None = None

    def has_ended(self, now: float) -> bool:
        """Return whether the time is up, or is unknown because the clock was set back while no node was running."""
        return not self.checked - CLOCK_TOLERANCE <= now < self.until

    def to_json(self) -> dict[str, object]:
        address = None if self.address is None else str(self.address)
        return {"network": self.network.to_json(), "until": self.until, "checked": self.checked, "address": address}

    @classmethod
    def from_json(cls, table: Any) -> Nearby | None:
        """Return None for anything invalid. That closes the node, and leaves the teams in the same file usable."""
        try:
            until, checked = float(table["until"]), float(table["checked"])
            address = None if table["address"] is None else parse_one_peer(table["address"])
            is_valid = math.isfinite(checked) and 0 < until - checked <= MAX_DURATION + CLOCK_TOLERANCE
            return cls(Network.from_json(table["network"]), until, checked, address) if is_valid else None
        except (KeyError, OverflowError, TypeError, ValueError):
            return None


def parse_one_peer(text: object) -> Address:
    """Parse a host, `HOST:PORT` or an IPv6 address. Raises ValueError."""
    match parse_peers([text]):
        case [address] if address.host:
            return address
    raise ValueError("expected a host or HOST:PORT")
