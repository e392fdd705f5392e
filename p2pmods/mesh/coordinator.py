"""How the machines of one node follow each other. Has no clock and no socket, so simulations run it as it is."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from p2pmods.protocol.directory.messages import Renew
from p2pmods.protocol.membership.actions import Joined
from p2pmods.protocol.roles.discovery_effort import Looking, Neighbourhood
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from p2pmods.mesh.links.table import LinkTable
    from p2pmods.protocol.directory.adverts import Advertiser
    from p2pmods.protocol.directory.home import LeaseHome
    from p2pmods.protocol.directory.home_query import ClaimContext
    from p2pmods.protocol.directory.leaves import LeafHoldings
    from p2pmods.protocol.directory.providers import ProviderRecords
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.protocol.membership.actions import Event
    from p2pmods.protocol.roles.machine import Roles

MEET_AGAIN: Final = 600.0  # seconds after which a new link to a known node counts as a new meeting
MAX_MET: Final = 1024


@dataclass(slots=True)
class Wiring:
    """Call `settle` after any other method, and after any call of `roles`."""

    roles: Roles
    links: LinkTable[Any]
    claims: ClaimContext
    home: LeaseHome
    providers: ProviderRecords
    advertiser: Advertiser
    leaves: LeafHoldings
    looking: Looking = field(default_factory=Looking)
    _neighbourhood: Neighbourhood = field(init=False)
    _met: BoundedDict[str, float] = field(init=False)  # times of the last new links

    def __post_init__(self) -> None:
        self._neighbourhood, self._met = Neighbourhood(self.claims.node), BoundedDict(MAX_MET)

    def moved(self, endpoints: tuple[Endpoint, ...], flags: int, *, now: float) -> None:
        """The node has started, woken or changed its network, and has these addresses."""
        self._met.clear()
        self._neighbourhood.moved()
        self.roles.moved(endpoints, flags, now=now)

    def hinted(self, node: str) -> None:
        """Multicast DNS names it."""
        self._neighbourhood.heard(node, self.roles.view)

    def needs_no_dial(self, node: str) -> bool:
        return self.links.find(node) is not None or self.looking.skips(node, self.roles.view)

    def linked(self, node: str, *, now: float) -> bool:
        """There is a new link, whichever side dialled. Whether that counts as meeting a new node."""
        is_new = now - self._met.get(node, -math.inf) >= MEET_AGAIN
        self._met[node] = now
        self.claims.cold_start.linked()
        self.advertiser.linked(node)
        if is_new:
            self.claims.cold_start.newcomer(now=now)
            self.roles.met(node, now=now)
        return is_new

    def unlinked(self, node: str, *, now: float) -> None:
        self.leaves.forget(node, now=now)
        self.roles.lost(node, now=now)

    def heard(self, events: list[Event], *, now: float) -> None:
        """News of the membership."""
        if any(isinstance(event, Joined) for event in events):
            self.claims.cold_start.newcomer(now=now)
        self.providers.follow(events, now=now)
        self.roles.heard(events, now=now)

    def tells(self, notice: object, *, now: float) -> bool:
        """A notice goes to a home. Whether to `settle`: a home that a fetcher does not know would grant again."""
        if is_due := isinstance(notice, Renew) and self.roles.view.through is not None:
            self.roles.refresh(now=now)
        return is_due

    def settle(self, *, now: float) -> bool:
        """Let all follow the role. Whether the view has changed, and with it the timers of the directory."""
        roles, rendezvous = self.roles, self.claims.rendezvous
        view, before = roles.view, rendezvous.view
        self.advertiser.record, self.links.pinned = roles.record.raw, frozenset(roles.held)
        self.looking = self._neighbourhood.looking(view, self.links.peers)
        if view == before:
            return False
        rendezvous.see(view)
        self.advertiser.directors_changed()
        self.home.directors_changed(before.directors, now=now)
        self.links.be_frugal(is_crowded=view.is_crowded, is_leaf=not roles.is_director)
        self.claims.receive_rate.set_crowded(is_crowded=view.is_crowded)
        if view.through is not None and self.claims.node in before.directors:
            self.links.tidy(0.0, now=now)  # so that its leaves go to another director at once
        return True
