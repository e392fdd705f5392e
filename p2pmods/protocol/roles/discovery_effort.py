"""Decides how actively a node discovers peers: whether it uses mDNS, and how fast it dials.

Each network needs only a few nodes that answer mDNS queries, so most nodes in a large cluster stay quiet.
`machine.py` explains directors, leaves and crowd mode.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.roles.machine import LEAF_LINKS

if TYPE_CHECKING:
    from p2pmods.protocol.directory.rendezvous import View

ENOUGH_LINKS: Final = 16  # the number of peers that a node asks directly when the directory cannot help
MDNS_RESPONDERS: Final = 8  # directors on one network that answer mDNS queries
# A leaf in crowd mode stops using mDNS once it has heard this many directors. The number is lower because a network
# may have only a few.
MDNS_RESPONDERS_FOR_LEAVES: Final = 2
FAST_DIAL_INTERVAL: Final = 0.1  # seconds between dials while the node has few links
# Seconds between dials once the node has enough links. These let two separate groups on one network find each other.
SLOW_DIAL_INTERVAL: Final = 30.0
# Concurrent dials of announced nodes, once the node has three links. On a busy machine, more would slow each other
# down.
MAX_CONCURRENT_DIALS: Final = 2
MAX_HEARD: Final = 1024  # nodes that are remembered as heard through mDNS


@dataclass(frozen=True, slots=True)
class DiscoveryEffort:
    """How actively a node should discover peers.

    `announces` and `listens` say whether it advertises itself, and looks for others, through mDNS. `dial_interval` is
    the time in seconds between dials of discovered addresses, or math.inf for no dials. `max_concurrent_dials` limits
    the dials of announced nodes that are in flight.
    """

    announces: bool = True
    listens: bool = True
    dial_interval: float = FAST_DIAL_INTERVAL
    max_concurrent_dials: float = math.inf

    def skips(self, node: str, view: View) -> bool:
        """Return whether to skip dialing `node`. With enough links, a known director has nothing new to offer."""
        return self.dial_interval > FAST_DIAL_INTERVAL and node in view.directors


class DiscoveryPolicy:
    """Tracks the nodes that were heard through mDNS on this network, and derives the discovery effort from them.

    Only live directors count, because anyone can announce a name and a laptop that is closed sends no goodbye.
    """

    def __init__(self, node: str) -> None:
        self._node = node
        self._heard: set[str] = set()

    def heard(self, node: str, view: View) -> None:
        """Record that `node` announced itself through mDNS."""
        if len(self._heard) >= MAX_HEARD:  # the set accumulates every node that was ever heard
            self._heard &= view.directors
        self._heard.add(node)

    def network_changed(self) -> None:
        self._heard.clear()

    def effort(self, view: View, links: int) -> DiscoveryEffort:
        """Return the effort for a node with this view of the directors and this number of links."""
        local = view.directors & self._heard
        if view.via_directors:
            announces = len(local) < MDNS_RESPONDERS_FOR_LEAVES
            return DiscoveryEffort(announces, listens=announces, dial_interval=math.inf)
        preferred = [node for node in local if node < self._node] if self._node in view.directors else local
        announces = len(preferred) < MDNS_RESPONDERS or not links
        if self._node in view.directors and view.is_crowded:
            return DiscoveryEffort(announces, dial_interval=SLOW_DIAL_INTERVAL if announces else math.inf)
        dial_interval = FAST_DIAL_INTERVAL if links < ENOUGH_LINKS else SLOW_DIAL_INTERVAL
        return DiscoveryEffort(
            announces,
            dial_interval=dial_interval,
            max_concurrent_dials=math.inf if links < LEAF_LINKS else MAX_CONCURRENT_DIALS,
        )
