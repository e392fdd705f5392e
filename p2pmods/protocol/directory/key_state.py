"""A home's state for each key: its lease, the complaints that await a response, and the fetchers that failed.

`home.py` explains these terms.
"""

from __future__ import annotations

import heapq
import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from p2pmods.protocol.directory.bans import SHORT_BAN_DURATION, BanList
from p2pmods.protocol.directory.claim_pacing import ClaimPacer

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
class PendingClaim:
    """A claim that has not been answered yet: the request `call_id`, sent by or on behalf of `claimant`.

    `is_authentic` is True if it came from the claimant itself or from one of the key's homes, and False if some other
    director forwarded it.
    """

    call_id: int
    claimant: str
    claim: Claim
    is_authentic: bool = True


@dataclass(slots=True)
class KeyState:
    """A home's state for one key."""

    key: bytes
    lease: Lease | None = None
    rival: Lease | None = None  # a second fetcher's lease; one of the two is stopped at a later renewal
    # Complaints that wait until enough others arrive, or until `complaint_deadline`.
    complaining: list[PendingClaim] = field(default_factory=list)
    complaint_deadline: float = math.inf
    # The fetchers that failed with this key.
    failed_fetchers: BanList = field(default_factory=lambda: BanList(duration=SHORT_BAN_DURATION))
    released_token: bytes = b""  # the token of the most recently released lease
    pacer: ClaimPacer = field(default_factory=ClaimPacer)

    def is_idle(self, now: float) -> bool:
        """Return whether the state contains nothing worth keeping."""
        return not (self.lease or self.complaining or self.failed_fetchers.banned(now=now))


class KeyStates:
    """The states of up to `max_keys` keys, and the bans on fetchers that apply to all keys.

    `gets_renewals(key, home)` reports whether this node receives the renewals of a lease that `home` granted.
    """

    def __init__(self, gets_renewals: Callable[[bytes, str], bool], fetcher_bans: BanList, max_keys: int) -> None:
        self._max_keys = max_keys
        self._gets_renewals = gets_renewals
        self.fetcher_bans = fetcher_bans
        self.timers = KeyTimers()
        self._states: dict[bytes, KeyState] = {}

    def __len__(self) -> int:
        return len(self._states)

    def find(self, key: bytes) -> KeyState | None:
        return self._states.get(key)

    def get_or_create(self, key: bytes, *, now: float) -> KeyState | None:
        """Return the state of `key`, creating it if necessary, or None if the table is full.

        If the key's lease has expired, it is ended first.
        """
        state = self._states.get(key)
        if state is None:
            if len(self._states) >= self._max_keys:
                return None
            state = self._states[key] = KeyState(key)
        self.expire_lease(state, now=now)
        self.timers.set_no_later(key, now + SHORT_BAN_DURATION)
        return state

    def expire_lease(self, state: KeyState, *, now: float) -> None:
        """End the key's lease if it has expired."""
        if state.lease is not None and state.lease.expires_at <= now:
            self.fail(state, now=now)

    def fail(self, state: KeyState, *, now: float) -> None:
        """End the key's lease as failed. The rival lease, if any, takes its place.

        A fetcher that had renewed the lease gets no lease for this key for a minute. It gets none for other keys
        either, unless it was merely slow. It is not banned if its renewals may be going to other homes.
        """
        lease, state.lease, state.rival = state.lease, state.rival, None
        if lease is None or not lease.is_confirmed:
            return
        if self._gets_renewals(state.key, lease.terms.home):  # otherwise it may be renewing at other homes
            state.failed_fetchers.ban(lease.terms.fetcher, now=now)
            if not lease.is_advancing(now):
                self.fetcher_bans.ban(lease.terms.fetcher, now=now)

    def release(self, state: KeyState) -> None:
        """End the key's lease without counting a failure. The rival lease, if any, takes its place."""
        if state.lease is not None:
            state.released_token = state.lease.terms.token
        state.lease, state.rival = state.rival, None

    def schedule(self, state: KeyState) -> None:
        """Set the key's timer to the expiry of its lease or its complaint deadline, whichever comes first."""
        soonest = min(state.lease.expires_at if state.lease else math.inf, state.complaint_deadline)
        if soonest < math.inf:
            self.timers.set_no_later(state.key, soonest)

    def drop_if_idle(self, state: KeyState, *, now: float) -> None:
        """Drop the state if it is idle, and otherwise schedule another check."""
        if state.is_idle(now):
            self._states.pop(state.key, None)
        else:
            self.schedule(state)
            self.timers.set_no_later(state.key, now + SHORT_BAN_DURATION)

    def may_fetch(self, state: KeyState, node: str, *, now: float) -> bool:
        """Return whether `node` may get a lease: it has not failed recently, with this key or another."""
        return not (state.failed_fetchers.is_banned(node, now=now) or self.fetcher_bans.is_banned(node, now=now))

    def forget_failures(self, *, now: float) -> None:
        """Lift the bans on fetchers that apply to individual keys."""
        for state in self._states.values():
            state.failed_fetchers.unban_all(now=now)

    def clear(self) -> list[PendingClaim]:
        """Forget all keys, and return the claims that still await a response."""
        waiting = [pending for state in self._states.values() for pending in state.complaining]
        self._states.clear()
        self.timers.clear()
        return waiting
