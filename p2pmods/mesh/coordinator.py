"""Passes events between the protocol state machines of one node, so that they agree on its role and its peers.

The role is director or leaf; see `p2pmods.mesh.membership`. This module uses no clock and no socket, so the
simulations run it unchanged.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.protocol.directory.messages import Renew
from p2pmods.protocol.membership.actions import Joined
from p2pmods.protocol.roles.discovery_effort import DiscoveryEffort, DiscoveryPolicy

if TYPE_CHECKING:
    from p2pmods.mesh.links.admission import LinkTable
    from p2pmods.protocol.directory.advertiser import Advertiser
    from p2pmods.protocol.directory.home import LeaseHome
    from p2pmods.protocol.directory.home_selection import ClaimContext
    from p2pmods.protocol.directory.leaf_index import LeafIndex
    from p2pmods.protocol.directory.providers import ProviderRecords
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.protocol.membership.actions import Event
    from p2pmods.protocol.roles.machine import Roles

MEETING_TTL: Final = 600.0  # seconds after which a new link to a known node counts as meeting it again
# nodes whose last link time is remembered
MAX_MET_NODES: Final = 1024


@dataclass(slots=True)
class Coordinator:
    """Keeps a node's directory state machines, link table and discovery effort consistent with its role.

    Call `reconcile` after any other method, and after any call to `roles`.
    """

    roles: Roles
    links: LinkTable[Any]
    claims: ClaimContext
    home: LeaseHome
    providers: ProviderRecords
    advertiser: Advertiser
    leaves: LeafIndex
    discovery_effort: DiscoveryEffort = field(default_factory=DiscoveryEffort)
    _discovery_policy: DiscoveryPolicy = field(init=False)
    _last_linked: BoundedDict[str, float] = field(init=False)  # when the latest link to each node was opened

    def __post_init__(self) -> None:
        self._discovery_policy, self._last_linked = DiscoveryPolicy(self.claims.node), BoundedDict(MAX_MET_NODES)

    def on_network_changed(self, endpoints: tuple[Endpoint, ...], flags: int, *, now: float) -> None:
        """Handle a start, a resume from sleep or a network change, after which the node has these addresses."""
        self._last_linked.clear()
        self._discovery_policy.network_changed()
        self.roles.network_changed(endpoints, flags, now=now)

    def on_mdns_hint(self, node: str) -> None:
        """Record that `node` announced itself over mDNS."""
        self._discovery_policy.heard(node, self.roles.view)

    def needs_no_dial(self, node: str) -> bool:
        """Return whether discovery can skip `node`: it is linked, or is a known director and there are enough
        links.
        """
        return self.links.find(node) is not None or self.discovery_effort.skips(node, self.roles.view)

    def on_linked(self, node: str, *, now: float) -> bool:
        """Handle a new link, whichever side dialed. Return whether it counts as meeting a new node."""
        is_new = now - self._last_linked.get(node, -math.inf) >= MEETING_TTL
        self._last_linked[node] = now
        self.claims.cold_start.on_connected()
        self.advertiser.on_connected(node)
        if is_new:
            self.claims.cold_start.member_found(now=now)
            self.roles.on_connected(node, now=now)
        return is_new

    def on_unlinked(self, node: str, *, now: float) -> None:
        """Handle the end of the last link to `node`."""
        self.leaves.forget(node, now=now)
        self.roles.lost(node, now=now)

    def on_membership_events(self, events: list[Event], *, now: float) -> None:
        """Handle events from the membership protocol."""
        if any(isinstance(event, Joined) for event in events):
            self.claims.cold_start.member_found(now=now)
        self.providers.apply_events(events, now=now)
        self.roles.apply_events(events, now=now)

    def on_notice(self, notice: object, *, now: float) -> bool:
        """Handle a notice that is about to be sent to a home. Return whether the caller must call `reconcile`.

        A leaf that renews a lease refreshes its list of directors, because a home that it does not know of would
        grant the lease again.
        """
        if is_due := isinstance(notice, Renew) and self.roles.view.via_directors is not None:
            self.roles.refresh(now=now)
        return is_due

    def reconcile(self, *, now: float) -> bool:
        """Apply the node's current role and view of the directors to the other state machines.

        Return whether the view has changed, in which case the directory's timers have changed too.
        """
        roles, rendezvous = self.roles, self.claims.rendezvous
        view, previous = roles.view, rendezvous.view
        self.advertiser.record, self.links.pinned = roles.record.raw, frozenset(roles.required_links)
        self.discovery_effort = self._discovery_policy.effort(view, self.links.peer_count)
        if view == previous:
            return False
        rendezvous.set_view(view)
        self.advertiser.directors_changed()
        self.home.directors_changed(previous.directors, now=now)
        self.links.adapt_timeouts(is_crowded=view.is_crowded, is_leaf=not roles.is_director)
        self.claims.receive_rate.set_crowded(is_crowded=view.is_crowded)
        if view.via_directors is not None and self.claims.node in previous.directors:
            self.links.close_idle(0.0, now=now)  # Its leaves then move to another director immediately.
        return True
