"""A harness that drives one claim without a network."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2pmods.protocol.directory.actions import Ask
from p2pmods.protocol.directory.bans import BanList
from p2pmods.protocol.directory.claimant import Claimant
from p2pmods.protocol.directory.home_selection import ClaimContext, ColdStart, WantedZip
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.rendezvous import Rendezvous
from p2pmods.protocol.directory.slow_peer import ReceiveRate, SlowPeerLimits
from simulations.virtual.directory_cluster import CAN_VERIFY, MODULE
from tests.protocol.directory.parts import ANN, FIRST, KEY, SECOND, THIRD, of_type

if TYPE_CHECKING:
    from collections.abc import Iterable

    from simulations.virtual.directory_node import ClusterMember

LIMITS = SlowPeerLimits(claim_budget=90)


class ClaimDriver:
    """Drives one claim by the node Ann. By default it is made at second 10, long after her start at second 0."""

    def __init__(
        self,
        directors: Iterable[ClusterMember] = (FIRST, SECOND, THIRD),
        *,
        at: float = 10,
        started: float = 0,
    ) -> None:
        self.view = Rendezvous(node.id for node in directors)
        self.relay_only: frozenset[str] = frozenset()
        self.home_bans, self.provider_bans = BanList(ANN.id, lambda: self.relay_only), BanList(ANN.id)
        self.receive_rate = ReceiveRate(LIMITS)
        self.cold = ColdStart(started=started, limits=DirectoryLimits())
        self.round_trip = 0.01
        self.context = ClaimContext(
            ANN.id,
            self.view,
            self.home_bans,
            self.provider_bans,
            self.receive_rate,
            self.cold,
            lambda _: self.round_trip,
        )
        self.now = at
        self.claim = Claimant(WantedZip(KEY, MODULE, CAN_VERIFY, ANN.record), self.context, now=at)
        self.actions: list[Any] = []
        self._do(self.claim.handle_timer(now=at))

    def _do(self, actions: list[Any]) -> list[Any]:
        self.actions += actions
        return actions

    @property
    def last_ask(self) -> Ask:
        """The most recent request to a home."""
        return of_type(Ask, self.actions)[-1]

    def answer(self, message: object, *, after: float = 0.0) -> list[Any]:
        self.now += after
        return self._do(self.claim.answered(self.last_ask.ask_id, message, now=self.now))

    def time_out(self) -> list[Any]:
        self.now += 1
        return self._do(self.claim.unanswered(self.last_ask.ask_id, now=self.now))

    def wait(self, seconds: float) -> list[Any]:
        """Advance the time, and run the timers that become due."""
        end, actions = self.now + seconds, []
        while (at := self.claim.next_timer(now=self.now)) <= end:
            self.now = max(at, self.now)
            actions += self._do(self.claim.handle_timer(now=self.now))
        self.now = end
        return actions

    def receive(self, count: int = 100_000) -> None:
        self.claim.received(count, now=self.now)

    def lose(self) -> list[Any]:
        return self._do(self.claim.lost(now=self.now))
