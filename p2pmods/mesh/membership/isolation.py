"""Detects a network that isolates its clients from each other, as public Wi-Fi often does.

A wired node can still reach every client, so each of them passes the dial-back and becomes a director. Yet they
cannot serve each other as homes. A client that finds itself isolated therefore stays a leaf of the wired node, its
*hub*, which becomes the home of every key and relays between the clients.

The evidence is an introduction that failed in both directions, so an ordinary LAN has no extra traffic. A node that
has links to more than a few peers is never isolated, whatever one of them tells it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.protocol.roles.machine import LEAF_LINKS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.directory.rendezvous import View
    from p2pmods.protocol.identity.records import Endpoint

MAX_CUT_OFF: Final = 512  # nodes in each of the two tables


class Isolation:
    """Which nodes on the LAN cannot connect to each other, from the view of a client and from that of a hub.

    `may_be_hub` says whether this node may rely on a linked director alone. `on_change` is called for new evidence.
    """

    def __init__(
        self,
        linked: Callable[[], frozenset[str]],
        view: Callable[[], View],
        *,
        is_on_local_subnet: Callable[[str], bool],
        may_be_hub: Callable[[str], bool],
        on_change: Callable[[], None],
    ) -> None:
        self._linked = linked
        self._view = view
        self._is_on_local_subnet = is_on_local_subnet
        self._may_be_hub = may_be_hub
        self._on_change = on_change
        # The nodes that this one cannot reach, each with the director that tried to introduce them.
        self._brokers: BoundedDict[str, str] = BoundedDict(MAX_CUT_OFF)
        # The linked nodes that this one failed to introduce to another, oldest first.
        self._clients: BoundedDict[str, None] = BoundedDict(MAX_CUT_OFF)

    def record_unreachable(self, node: str, endpoints: Iterable[Endpoint], broker: str) -> None:
        """Record that this node and `node`, which has these addresses, both reach `broker` but not each other."""
        is_on_lan = any(self._is_on_local_subnet(endpoint.host) for endpoint in endpoints)
        linked = self._linked()
        if is_on_lan and broker in linked and node not in linked:
            self._brokers[node] = broker
            self._on_change()

    def record_clients(self, first: str, second: str) -> None:
        """Record that these two nodes reach this one but not each other."""
        self._clients.update(dict.fromkeys(self._linked().intersection((first, second))))

    def on_linked(self, node: str) -> None:
        self._brokers.pop(node, None)

    def on_unlinked(self, node: str) -> None:
        """Forget what the link to `node` has shown, because either end may have moved."""
        self._clients.pop(node, None)
        for other in [other for other, broker in self._brokers.items() if broker == node]:
            del self._brokers[other]

    def hubs(self) -> tuple[str, ...]:
        """Return the directors through which this node reaches the LAN, or none if it is not isolated."""
        if not self._brokers:
            return ()
        view, linked = self._view(), self._linked()
        if view.is_crowded or len(linked) > LEAF_LINKS:
            return ()
        return tuple(filter(self._may_be_hub, sorted(view.directors.intersection(linked, self._brokers.values()))))

    def hub_for(self, node: str) -> str | None:
        """Return the director through which this node must reach `node`, or None if it may try directly.

        A director is worth a dial: it is wired, or the evidence came only from two machines with firewalls.
        """
        hubs = self.hubs()
        if not hubs or node in self._linked():
            return None
        is_untried_director = node in self._view().directors and node not in self._brokers
        return None if is_untried_director else hubs[0]

    def is_hub_link(self, peer: str) -> bool:
        """Return whether `peer` is a hub of this node or one of its clients."""
        return peer in self._clients or peer in self.hubs()

    def clients(self) -> list[str]:
        """Return the linked nodes that rely on this one to reach each other, oldest first."""
        return list(self._clients)
