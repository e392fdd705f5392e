"""A home's state for each key: its lease, the claims that wait for an answer, and the fetchers that failed."""

from __future__ import annotations

import heapq
import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from p2pmods.protocol.directory.bans import EXCLUDED_FOR, Strikes
from p2pmods.protocol.directory.claim_pacing import Turns

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.protocol.directory.lease import Lease
    from p2pmods.protocol.directory.messages import Claim


class KeyTimers:
    """One timer per key, set to the earliest time asked for since it last fired."""

    def __init__(self) -> None:
        self._at: dict[bytes, float] = {}
        self._heap: list[tuple[float, bytes]] = []

    def set_no_later(self, key: bytes, at: float) -> None:
        """Fire for `key` at `at`, unless it is due before that anyway."""
        if at < self._at.get(key, math.inf):
            self._at[key] = at
            heapq.heappush(self._heap, (at, key))

    def next(self) -> float:
        """When the next timer fires; math.inf when none is set."""
        while self._heap and self._at.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)  # replaced by an earlier time, which has fired
        return self._heap[0][0] if self._heap else math.inf

    def due(self, now: float) -> list[bytes]:
        """The keys whose timers are due, each once; these are then no longer set."""
        found = []
        while self.next() <= now:
            _, key = heapq.heappop(self._heap)
            del self._at[key]
            found.append(key)
        return found

    def clear(self) -> None:
        self._at.clear()
        self._heap.clear()


@dataclass(frozen=True, slots=True)
class Pending:
    """An unanswered claim: the request `call` by or for `claimant`. `is_its_own`: it came from the claimant itself or
    from a home of the key, not from just any director."""

    call: int
    claimant: str
    claim: Claim
    is_its_own: bool = True


@dataclass(slots=True)
class Case:
    """The state of one key."""

    key: bytes
    lease: Lease | None = None
    rival: Lease | None = None  # a second fetcher, to be stopped when the first renews again
    complaining: list[Pending] = field(default_factory=list)  # until enough complain, or until `patience`
    patience: float = math.inf
    failed: Strikes = field(default_factory=lambda: Strikes(seconds=EXCLUDED_FOR))  # fetchers of this key
    ended: bytes = b""  # the token of the lease that was released last
    turns: Turns = field(default_factory=Turns)

    def is_idle(self, now: float) -> bool:
        """Whether there is nothing left to remember."""
        return not (self.lease or self.complaining or self.failed.blamed(now=now))


class Cases:
    """At most `most` cases by key, and the fetchers that failed with any key. `gets_renewals(key, home)`: whether
    renewals of a lease that `home` granted are sent here."""

    def __init__(self, gets_renewals: Callable[[bytes, str], bool], excluded: Strikes, most: int) -> None:
        self._most = most
        self._gets_renewals = gets_renewals
        self.excluded = excluded
        self.timers = KeyTimers()
        self._cases: dict[bytes, Case] = {}

    def __len__(self) -> int:
        return len(self._cases)

    def find(self, key: bytes) -> Case | None:
        return self._cases.get(key)

    def obtain(self, key: bytes, *, now: float) -> Case | None:
        """The case of `key`, created if need be, without an expired lease. None when there are too many."""
        case = self._cases.get(key)
        if case is None:
            if len(self._cases) >= self._most:
                return None
            case = self._cases[key] = Case(key)
        self.lapse(case, now=now)
        self.timers.set_no_later(key, now + EXCLUDED_FOR)
        return case

    def lapse(self, case: Case, *, now: float) -> None:
        """End the case's lease if it has expired."""
        if case.lease is not None and case.lease.expires <= now:
            self.fail(case, now=now)

    def fail(self, case: Case, *, now: float) -> None:
        """The case's lease ended without a result; its rival, if any, takes over.

        A fetcher that had renewed it gets no lease of this key for a minute, nor of others unless it was only slow.
        """
        lease, case.lease, case.rival = case.lease, case.rival, None
        if lease is None or not lease.is_firm:
            return
        if self._gets_renewals(case.key, lease.terms.home):  # else it may be renewing the lease elsewhere
            case.failed.strike(lease.terms.fetcher, now=now)
            if not lease.is_advancing(now):
                self.excluded.strike(lease.terms.fetcher, now=now)

    def release(self, case: Case) -> None:
        """The fetcher ended its lease, which counts as no failure here. Its rival takes over."""
        if case.lease is not None:
            case.ended = case.lease.terms.token
        case.lease, case.rival = case.rival, None

    def schedule(self, case: Case) -> None:
        """Set the timer to when the lease or the patience of the case ends."""
        soonest = min(case.lease.expires if case.lease else math.inf, case.patience)
        if soonest < math.inf:
            self.timers.set_no_later(case.key, soonest)

    def close_if_idle(self, case: Case, *, now: float) -> None:
        """Drop the case if it is idle; check again later otherwise."""
        if case.is_idle(now):
            self._cases.pop(case.key, None)
        else:
            self.schedule(case)
            self.timers.set_no_later(case.key, now + EXCLUDED_FOR)

    def may_fetch(self, case: Case, node: str, *, now: float) -> bool:
        """Whether `node` has not failed recently, with this key or another."""
        return not (case.failed.has(node, now=now) or self.excluded.has(node, now=now))

    def reopen(self, *, now: float) -> None:
        """Forget who failed with which key."""
        for case in self._cases.values():
            case.failed.pardon_all(now=now)

    def clear(self) -> list[Pending]:
        """Forget all cases, and return the claims that still wait for an answer."""
        waiting = [pending for case in self._cases.values() for pending in case.complaining]
        self._cases.clear()
        self.timers.clear()
        return waiting
