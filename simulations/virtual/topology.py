"""Network topology: sites, each with its own uplink and multicast domain, and their cables and access points."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from simulations.virtual.bandwidth import MBIT, Channel
from simulations.virtual.conditions import LAN, Conditions

CABLE: Final = 1000 * MBIT
# The loss that remains after Wi-Fi's own retransmissions.
WIFI: Final = Conditions(loss=0.01, min_delay=0.002, max_delay=0.02)
CONGESTED_WIFI: Final = Conditions(loss=0.02, min_delay=0.2, max_delay=1.0)  # Wi-Fi with full queues.
WAN: Final = Conditions(loss=0.001, min_delay=0.02, max_delay=0.05)


@dataclass(slots=True, eq=False)
class Site:
    """One site. `uplink` leads to the upstream and to the other sites. The dicts are ordered sets of node IDs."""

    uplink: Channel
    announcing: dict[str, None] = field(default_factory=dict)
    listening: dict[str, None] = field(default_factory=dict)
    # The current conditions on the site's Wi-Fi.
    air: Conditions = WIFI


@dataclass(frozen=True, slots=True, eq=False)
class Location:
    """Where a machine is connected.

    `access` is a cable, or an access point's channel, which all its stations share in both directions. If
    `is_isolated`, the access point allows traffic only to the upstream.
    """

    site: Site
    access: Channel
    is_wired: bool = True
    is_isolated: bool = False

    def conditions_to(self, other: Location) -> Conditions:
        if other.site is not self.site:
            return WAN
        return LAN if self.is_wired and other.is_wired else self.site.air

    def channels_from(self, other: Location | None) -> list[Channel]:
        """Return the channels that carry data from `other`, or from the upstream if it is None, to this location."""
        if other is None:
            return [self.access, self.site.uplink]
        return [
            self.access,
            other.access,
            *([] if other.site is self.site else [self.site.uplink, other.site.uplink]),
        ]
