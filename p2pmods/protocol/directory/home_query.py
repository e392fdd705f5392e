"""Which home a claimant asks next, and how long it waits for the answer."""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.actions import Ask
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import IN_A_CROWD, MAX_AVOIDED, Ability, Claim

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.protocol.directory.bans import Strikes
    from p2pmods.protocol.directory.rendezvous import Rendezvous
    from p2pmods.protocol.directory.slow_peer import ReceiveRate


LEAST_TIMEOUT: Final = 1.0  # seconds for an answer once the link is up, or
ROUND_TRIPS: Final = 4  # round trips, if these take longer
LINK_UP: Final = 1.0  # seconds for opening the link


@dataclass(frozen=True, slots=True)
class ClaimContext:
    """What all claims of a node share. `round_trip` gives the seconds to a node, 0 if unknown."""

    node: str
    rendezvous: Rendezvous
    strikes: Strikes  # against homes
    givers: Strikes  # against fetchers; a node may be a poor home and a good fetcher
    receive_rate: ReceiveRate
    cold_start: ColdStart
    round_trip: Callable[[str], float]


@dataclass(frozen=True, slots=True)
class WantedZip:
    """A zip: its key and its path@version; and of this node: its ability and its signed record."""

    key: bytes
    module: str
    ability: Ability
    record: bytes


class HomeQuery:
    """Asks one home at a time; `home` is the one asked last."""

    def __init__(self, wanted: WantedZip, context: ClaimContext) -> None:
        self.home = ""
        self.urgent = False
        self._wanted = wanted
        self._context = context
        self._tried: list[str] = []
        self._useless: list[str] = []  # providers and fetchers that did not deliver
        self._providers: set[str] = set()  # the providers among them
        self._stalled: bytes | None = None
        self._numbers = itertools.count(1)
        self._ask: int | None = None

    def is_current(self, ask: int) -> bool:
        """Whether `ask` is the open question; if so it is closed."""
        if ask != self._ask:
            return False
        self.drop()
        return True

    def drop(self) -> None:
        """Close the open question: no answer is wanted."""
        self._ask = None

    @property
    def ask(self) -> int | None:
        """The number of the open question, if there is one."""
        return self._ask

    @property
    def stalled(self) -> bytes | None:
        """The token that the last question complained about."""
        return self._stalled

    def useless(self, nodes: list[str], *, are_providers: bool = False) -> None:
        """These did not deliver. A provider is named even to itself as a home, or it would offer itself again."""
        self._useless += nodes
        self._providers.update(nodes if are_providers else ())

    def not_reached(self) -> None:
        """The question did not reach the home asked last: another home, which may reach it, can pass it on."""
        if self.home in self._tried:
            self._tried.remove(self.home)

    def reset(self) -> None:
        """Every home may be asked again."""
        self._tried.clear()
        self._useless.clear()
        self._providers.clear()

    def next(self, stalled: bytes | None = None, *, urgent: bool = False, now: float) -> list[Ask]:
        """Ask the best home not asked yet; empty when there is none. `stalled`, `urgent`: see Claim."""
        struck = self._context.strikes.struck(now=now)
        rendezvous, key = self._context.rendezvous, self._wanted.key
        if rendezvous.view.is_crowded:  # where no fourth stands in, unless it knows that the three are gone
            homes = tuple(sorted(rendezvous.homes(key), key=struck.__contains__))
            if struck.issuperset(homes):
                homes += tuple([home for home in rendezvous.homes(key, frozenset(homes))[:1] if home not in struck])
        else:
            homes = rendezvous.homes(key, struck)
        fresh = [home for home in homes if home not in self._tried]
        if not fresh:
            return []
        self.home = fresh[0]
        return self._question(stalled, urgent, now)

    def confirm(self, token: bytes, *, now: float) -> list[Ask]:
        """Ask another home about a fetcher, but no fourth that stands in: it hears no renewals, and would grant."""
        struck = self._context.strikes.struck(now=now)
        homes = self._context.rendezvous.homes(self._wanted.key)
        has_other = any(home not in struck and home not in self._tried for home in homes)
        return self.next(token, now=now) if has_other else []

    def best(self, stalled: bytes | None, *, urgent: bool = True, now: float) -> list[Ask]:
        """Ask the best home, even if it was asked before: all who gave up on the same source meet there."""
        self._tried.clear()
        return self.next(stalled, urgent=urgent, now=now)

    def same(self, stalled: bytes | None, *, urgent: bool, now: float) -> list[Ask]:
        """Ask the home that was asked last once more."""
        if self.home in self._tried:
            self._tried.remove(self.home)
        return self._question(stalled, urgent, now)

    def repeat(self, *, now: float) -> list[Ask]:
        """Ask the next home the same question."""
        return self.next(self._stalled, urgent=self.urgent, now=now)

    def _question(self, stalled: bytes | None, urgent: bool, now: float) -> list[Ask]:
        self._stalled, self.urgent = stalled, urgent
        timeout = max(LEAST_TIMEOUT, ROUND_TRIPS * self._context.round_trip(self.home))
        self._ask = next(self._numbers)
        wanted, ability = self._wanted, self._wanted.ability
        if self._context.rendezvous.view.is_crowded:
            ability = Ability(ability.upstream, ability.flags | IN_A_CROWD, ability.success)
        claim = Claim(wanted.module, ability, wanted.record, self._avoid(now), stalled, urgent)
        self._tried.append(self.home)
        return [Ask(self._ask, self.home, claim, timeout)]

    def _avoid(self, now: float) -> tuple[str, ...]:
        blamed = self._context.strikes.blamed(now=now)
        homes = [home for home in self._context.rendezvous.homes(self._wanted.key) if home in blamed]
        avoid = dict.fromkeys([*self._tried, *homes, *self._useless])
        return tuple([node for node in avoid if node != self.home or node in self._providers][:MAX_AVOIDED])


class ColdStart:
    """The wait after a start or a change of network, until a node knows the directors and so agrees on homes.

    `may_meet` is False where there is nobody to wait for: no mesh, or `CI`.

    `started` is when the process started, `began` when other nodes could first reach it.
    """

    def __init__(
        self,
        *,
        started: float,
        began: float | None = None,
        may_meet: bool = True,
        limits: DirectoryLimits | None = None,
    ) -> None:
        self._limits = limits or DirectoryLimits()
        self._quiet_since = started if began is None else began
        self._may_meet = may_meet
        self._latest = started + self._limits.settling if may_meet else started
        self._has_lost_all = False  # it had links before its network changed, and has none yet

    def newcomer(self, *, now: float) -> None:
        """A new member was found."""
        self._quiet_since = max(self._quiet_since, now)

    def linked(self) -> None:
        """A link to some node is up."""
        self._has_lost_all = False

    def moved(self, *, now: float, was_alone: bool) -> None:
        """The node's network changed: it has to find everybody again, which may take a second try."""
        self._quiet_since = now
        self._latest = now + self._limits.settling if self._may_meet else now
        self._has_lost_all = not was_alone

    def settled_at(self) -> float:
        """When claims and fetches from upstream may begin."""
        return self._latest if self._has_lost_all else min(self._quiet_since + self._limits.quiet, self._latest)
