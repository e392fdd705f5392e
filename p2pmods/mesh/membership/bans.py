"""The peers that a mesh temporarily avoids. Bans are per role, because a poor home may still be a good provider."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.protocol.directory.bans import EXCLUDED_FOR, GRACE, Strikes

if TYPE_CHECKING:
    from collections.abc import Callable

UNKNOWN_FOR: Final = 3.0  # seconds; short, because the node may just be starting


class Penalties:
    """One ban list for each reason to avoid a peer.

    `node_id` is this node's ID. `linked` returns the nodes that currently have a link.
    """

    def __init__(self, own: str, linked: Callable[[], frozenset[str]]) -> None:
        self._linked = linked
        # Homes that did not respond or gave misleading answers. The next home is asked instead.
        self.homes = Strikes(own, self.out_of_reach, grace=GRACE)
        # Peers that sent nothing or a wrong file. They are not asked for zips.
        self.givers = Strikes(own, grace=GRACE)
        # Fetchers that let a lease from this home expire. They get no new lease.
        self.fetchers = Strikes(seconds=EXCLUDED_FOR)
        # Neighbors that a query could not reach. They are not dialed for the next query.
        self.unreached = Strikes(seconds=EXCLUDED_FOR)
        # Peers that accepted a request by hash and never responded. They are not asked again.
        self.mute = Strikes(seconds=EXCLUDED_FOR)
        # Peers that can neither dial this node nor be dialed. Their files are relayed by a director.
        self.apart = Strikes(seconds=EXCLUDED_FOR)
        # Nodes to which no director had a link. No introduction to them is requested.
        self.unknown = Strikes(seconds=UNKNOWN_FOR)
        self._lifted_when_back = (self.homes, self.givers, self.fetchers)
        self._all = (*self._lifted_when_back, self.unreached, self.mute, self.apart, self.unknown)

    def strike(self, node: str) -> None:
        """Ban a node that sent bad data, both as a provider and as a home."""
        for ban_list in (self.givers, self.homes):
            ban_list.strike(node, now=trio.current_time(), is_a_lie=True)

    def pardon(self, node: str) -> None:
        """Lift the bans on a node that has reconnected, because it may only have been unreachable."""
        for ban_list in self._lifted_when_back:
            ban_list.pardon(node, now=trio.current_time())

    def pardon_all(self) -> None:
        """Lift all bans except those for bad data.

        Call this after this node slept or lost its network or upstream, because the same may have happened to its
        peers.
        """
        for ban_list in self._all:
            ban_list.pardon_all(now=trio.current_time())

    def is_struck(self, node: str) -> bool:
        """Return whether `node` is banned as a provider."""
        return self.givers.has(node, now=trio.current_time())

    def out_of_reach(self) -> frozenset[str]:
        """Return the nodes in `needs_relay` that still have no link."""
        return self.apart.blamed(now=trio.current_time()) - self._linked()

    def absent(self) -> frozenset[str]:
        """Return the nodes in `unreachable` that still have no link."""
        return self.unreached.blamed(now=trio.current_time()) - self._linked()
