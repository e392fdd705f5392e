"""The peers that a mesh temporarily avoids. Bans are per role, because a poor home may still be a good provider.

`p2pmods.mesh.directory` explains the roles of home, provider and fetcher.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.protocol.directory.bans import NETWORK_CHANGE_GRACE, SHORT_BAN_DURATION, BadDataBans, BanList

if TYPE_CHECKING:
    from collections.abc import Callable

UNKNOWN_NODE_BAN_DURATION: Final = 3.0  # seconds; short, because the node may just be starting


class PeerBans:
    """One ban list for each reason to avoid a peer.

    `node_id` is this node's ID. `linked` returns the nodes that currently have a link. All meshes of a node share
    `bad_data`, so that a peer cannot escape its ban through another swarm or a restart of the mesh.
    """

    def __init__(
        self, node_id: str, linked: Callable[[], frozenset[str]], bad_data: BadDataBans | None = None
    ) -> None:
        self._linked = linked
        # Homes that did not respond or gave misleading answers. The next home is asked instead.
        self.homes = BanList(node_id, self.relay_only_nodes, grace=NETWORK_CHANGE_GRACE, bad_data=bad_data)
        # Peers that sent nothing or a wrong file. They are not asked for zips.
        self.providers = BanList(node_id, grace=NETWORK_CHANGE_GRACE, bad_data=bad_data)
        # Fetchers that let a lease from this home expire. They get no new lease.
        self.fetchers = BanList(duration=SHORT_BAN_DURATION)
        # Neighbors that a query could not reach. They are not dialed for the next query.
        self.unreachable = BanList(duration=SHORT_BAN_DURATION)
        # Peers that accepted a request by hash and never responded. They get no further such requests.
        self.unresponsive = BanList(duration=SHORT_BAN_DURATION)
        # Teammates that were online but did not finish a survey. They get little time for the next ones.
        self.stalled = BanList()
        # Peers that can neither dial this node nor be dialed. Their files are relayed by a director.
        self.needs_relay = BanList(duration=SHORT_BAN_DURATION)
        # Nodes to which no director had a link. No introduction to them is requested.
        self.unknown = BanList(duration=UNKNOWN_NODE_BAN_DURATION)
        self._lifted_on_reconnect = (self.homes, self.providers, self.fetchers, self.unreachable, self.stalled)
        self._all = (*self._lifted_on_reconnect, self.unresponsive, self.needs_relay, self.unknown)

    def ban(self, node: str) -> None:
        """Ban a node that sent bad data, both as a provider and as a home."""
        for ban_list in (self.providers, self.homes):
            ban_list.ban(node, now=trio.current_time(), sent_bad_data=True)

    def unban(self, node: str) -> None:
        """Lift a reconnected node's bans in all roles, because it may only have been unreachable.

        A ban for bad data stays; see `BanList.unban`.
        """
        for ban_list in self._lifted_on_reconnect:
            ban_list.unban(node, now=trio.current_time())

    def unban_all(self) -> None:
        """Lift all bans except those for bad data.

        Call this after this node slept or lost its network or upstream, because the same may have happened to its
        peers.
        """
        for ban_list in self._all:
            ban_list.unban_all(now=trio.current_time())

    def is_banned(self, node: str) -> bool:
        """Return whether `node` is banned as a provider."""
        return self.providers.is_banned(node, now=trio.current_time())

    def is_banned_for_bad_data(self, node: str) -> bool:
        return self.providers.is_banned_for_bad_data(node, now=trio.current_time())

    def relay_only_nodes(self) -> frozenset[str]:
        """Return the nodes in `needs_relay` that still have no link."""
        return self.needs_relay.banned(now=trio.current_time()) - self._linked()

    def unreachable_nodes(self) -> frozenset[str]:
        """Return the nodes in `unreachable` that still have no link."""
        return self.unreachable.banned(now=trio.current_time()) - self._linked()
