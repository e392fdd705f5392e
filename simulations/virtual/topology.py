"""Where nodes are: sites with an uplink and multicast of their own, and on them cables and access points."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from simulations.virtual.bandwidth import MBIT, Line
from simulations.virtual.conditions import LAN, Conditions

CABLE: Final = 1000 * MBIT
AIR: Final = Conditions(loss=0.01, least_delay=0.002, most_delay=0.02)  # what is left after Wi-Fi's own repeats
JAMMED: Final = Conditions(loss=0.02, least_delay=0.2, most_delay=1.0)  # air whose queues are full
FAR: Final = Conditions(loss=0.001, least_delay=0.02, most_delay=0.05)


@dataclass(slots=True, eq=False)
class Site:
    """`uplink` leads to the upstream and to the other sites. The dictionaries are ordered sets of node ids."""

    uplink: Line
    announcing: dict[str, None] = field(default_factory=dict)
    listening: dict[str, None] = field(default_factory=dict)
    air: Conditions = AIR


@dataclass(frozen=True, slots=True, eq=False)
class Place:
    """`access` is a cable, or the air of an access point, which all its stations share for both ways.

    `is_isolated`: the access point lets nothing pass but to the upstream.
    """

    site: Site
    access: Line
    is_wired: bool = True
    is_isolated: bool = False

    def conditions_to(self, other: Place) -> Conditions:
        if other.site is not self.site:
            return FAR
        return LAN if self.is_wired and other.is_wired else self.site.air

    def lines_from(self, other: Place | None) -> list[Line]:
        """What carries bytes from there to here; None is the upstream."""
        if other is None:
            return [self.access, self.site.uplink]
        return [
            self.access,
            other.access,
            *([] if other.site is self.site else [self.site.uplink, other.site.uplink]),
        ]
