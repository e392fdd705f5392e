"""A home's state for each key: its lease, the complaints that await a response, and the fetchers that failed."""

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
    """One timer per key, set to the earliest time that was requested since it last fired."""

    def __init__(self) -> None:
        self._at: dict[bytes, float] = {}
        self._heap: list[tuple[float, bytes]] = []

    def set_no_later(self, key: bytes, at: float) -> None:
        """Set the timer for `key` to `at`, unless it is already due earlier."""
        if at < self._at.get(key, math.inf):
            self._at[key] = at
            heapq.heappush(self._heap, (at, key))

    def next(self) -> float:
        """Return the time at which the next timer fires, or math.inf if none is set."""
        while self._heap and self._at.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)  # stale: it was replaced by an earlier time, which has fired
        return self._heap[0][0] if self._heap else math.inf

    def due(self, now: float) -> list[bytes]:
        """Clear the timers that are due, and return their keys."""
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
    """A claim that has not been answered yet: the request `call_id`, sent by or on behalf of `claimant`.

    `is_authentic` is True if it came from the claimant itself or from one of the key's homes, and False if some other
    director forwarded it.
    """

    call: int
    claimant: str
    claim: Claim
    is_its_own: bool = True


@dataclass(slots=True)
class Case:
    """A home's state for one key."""

    key: bytes
    lease: Lease | None = None
    rival: Lease | None = None  # a second fetcher's lease; one of the two is stopped at a later renewal
    # Complaints that wait until enough others arrive, or until `complaint_deadline`.
    complaining: list[Pending] = field(default_factory=list)
    patience: float = math.inf
    # The fetchers that failed with this key.
    failed: Strikes = field(default_factory=lambda: Strikes(seconds=EXCLUDED_FOR))
    ended: bytes = b""  # the token of the most recently released lease
    turns: Turns = field(default_factory=Turns)

    def is_idle(self, now: float) -> bool:
        """Return whether the state contains nothing worth keeping."""
        return not (self.lease or self.complaining or self.failed.blamed(now=now))


class Cases:
    """The states of up to `max_keys` keys, and the bans on fetchers that apply to all keys.

    `gets_renewals(key, home)` reports whether this node receives the renewals of a lease that `home` granted.
    """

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
        """Return the state of `key`, creating it if necessary, or None if the table is full.

        If the key's lease has expired, it is ended first.
        """
        state = self._cases.get(key)
        if state is None:
            if len(self._cases) >= self._most:
                return None
            state = self._cases[key] = Case(key)
        self.lapse(state, now=now)
        self.timers.set_no_later(key, now + EXCLUDED_FOR)
        return state

    def lapse(self, case: Case, *, now: float) -> None:
        """End the key's lease if it has expired."""
        if case.lease is not None and case.lease.expires <= now:
            self.fail(case, now=now)

    def fail(self, case: Case, *, now: float) -> None:
        """End the key's lease as failed. The rival lease, if any, takes its place.

        A fetcher that had renewed the lease gets no lease for this key for a minute. It gets none for other keys
        either, unless it was merely slow.
        """
        lease, case.lease, case.rival = case.lease, case.rival, None
        if lease is None or not lease.is_firm:
            return
        if self._gets_renewals(case.key, lease.terms.home):  # otherwise it may be renewing at other homes
            case.failed.strike(lease.terms.fetcher, now=now)
            if not lease.is_advancing(now):
                self.excluded.strike(lease.terms.fetcher, now=now)

    def release(self, case: Case) -> None:
        """End the key's lease without counting a failure. The rival lease, if any, takes its place."""
        if case.lease is not None:
            case.ended = case.lease.terms.token
        case.lease, case.rival = case.rival, None

    def schedule(self, case: Case) -> None:
        """Set the key's timer to the expiry of its lease or its complaint deadline, whichever comes first."""
        soonest = min(case.lease.expires if case.lease else math.inf, case.patience)
        if soonest < math.inf:
            self.timers.set_no_later(case.key, soonest)

    def close_if_idle(self, case: Case, *, now: float) -> None:
        """Drop the state if it is idle, and otherwise schedule another check."""
        if case.is_idle(now):
            self._cases.pop(case.key, None)
        else:
            self.schedule(case)
            self.timers.set_no_later(case.key, now + EXCLUDED_FOR)

    def may_fetch(self, case: Case, node: str, *, now: float) -> bool:
        """Return whether `node` may get a lease: it has not failed recently, with this key or another."""
        return not (case.failed.has(node, now=now) or self.excluded.has(node, now=now))

    def reopen(self, *, now: float) -> None:
        """Lift the bans on fetchers that apply to individual keys."""
        for state in self._cases.values():
            state.failed.pardon_all(now=now)

    def clear(self) -> list[Pending]:
        """Forget all keys, and return the claims that still await a response."""
        waiting = [pending for state in self._cases.values() for pending in state.complaining]
        self._cases.clear()
        self.timers.clear()
        return waiting
