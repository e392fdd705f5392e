"""What one home is told of a node's holdings: a numbered log, in batches, each sent until it is acknowledged."""

from __future__ import annotations

import itertools
import math
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.messages import (
    MAX_DELTAS,
    MAX_LEAVES,
    Advert,
    AdvertFor,
    Advertised,
    AdvertThrough,
    HeldBy,
    Holding,
)
from p2pmods.protocol.wire.codec import part

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.protocol.directory.limits import DirectoryLimits

_PAUSE: Final = 0.1  # seconds between an answer and the next advert, so that changes are batched


@part
class OfLeaf(Holding):
    """Not this node holds it, but its leaf with this signed record."""

    record: bytes


class AdvertLog:
    """What is advertised to one home, one advert at a time. Changes meanwhile wait, only the latest of each key."""

    def __init__(self, home: str, limits: DirectoryLimits, *, is_through: bool = False) -> None:
        """`is_through`: it is no home, but a director that tells the homes."""
        self._limits = limits
        self._kind, self._most = (AdvertThrough, limits.keys_of_leaf) if is_through else (Advert, limits.keys_of_peer)
        self.home = home
        self.is_unanswered = False  # the home did not answer the last advert
        self._waiting: dict[bytes, Holding | None] = {}
        self._advertised: set[bytes] = set()  # keys that the home knows as held, or will once all is sent
        self._unacknowledged: dict[bytes, Holding | None] | None = None  # sent, or to be sent again
        self._is_waiting_for_answer = False
        self._sequence = 0
        self._begun = False
        self._not_before = 0.0
        self._retry = self._limits.first_retry

    def put(self, key: bytes, holding: Holding | None) -> None:
        """Queue that `key` is held, or is not (None). Dropped if the home did not know, or would not keep it."""
        if holding is None and key in self._advertised:
            self._advertised.remove(key)
        elif holding is None or (key not in self._advertised and len(self._advertised) >= self._most):
            return
        else:
            self._advertised.add(key)
        self._waiting[key] = holding

    def begin_again(self, holdings: Iterable[Holding]) -> None:
        """The home needs a new log: queue everything."""
        self._waiting = {one.key: one for one in itertools.islice(holdings, self._most)}
        self._advertised = set(self._waiting)
        self._unacknowledged = None
        self._begun = False

    def check(self) -> None:
        """Send an advert even without a change: the answer tells whether the log is still known."""
        if self._unacknowledged is None:
            self._unacknowledged = {}

    @property
    def size(self) -> int:
        """The changes of the next advert, at most."""
        return min(len(self._waiting if self._unacknowledged is None else self._unacknowledged), MAX_DELTAS)

    def advert(self, session: bytes, record: bytes) -> Advert:
        """The next advert to send; the same again until it is acknowledged."""
        if self._unacknowledged is None:
            self._unacknowledged = self._next_batch()
        self._is_waiting_for_answer = True
        by_holder: dict[bytes, list[Holding]] = {}
        for held in filter(None, self._unacknowledged.values()):
            holder = held.record if isinstance(held, OfLeaf) else b""
            by_holder.setdefault(holder, []).append(Holding(held.key, held.sha256, held.size) if holder else held)
        removed = tuple([key for key, held in self._unacknowledged.items() if held is None])
        own = session, self._sequence, not self._begun, record, tuple(by_holder.pop(b"", ())), removed
        leaves = tuple([HeldBy(leaf, tuple(holdings)) for leaf, holdings in by_holder.items()])
        return AdvertFor(*own, leaves) if leaves else self._kind(*own)

    def _next_batch(self) -> dict[bytes, Holding | None]:
        batch, leaves = {}, set()
        for key, held in list(itertools.islice(self._waiting.items(), MAX_DELTAS)):
            batch[key] = self._waiting.pop(key)
            if isinstance(held, OfLeaf):
                leaves.add(held.record)
                if len(leaves) == MAX_LEAVES:
                    break
        return batch

    def acknowledge(self, answer: Advertised, *, now: float) -> bool:
        """The home answered. False when it did not accept the advert: call `begin_again`."""
        self._is_waiting_for_answer = self.is_unanswered = False
        if answer.wanted != self._sequence + 1:
            self._delay(now)
            return False
        self._sequence += 1
        self._begun, self._unacknowledged = True, None
        self._not_before, self._retry = now + _PAUSE, self._limits.first_retry
        return True

    def failed(self, *, now: float) -> None:
        """No answer came: retry later."""
        self._is_waiting_for_answer, self.is_unanswered = False, True
        self._delay(now)

    def next_timer(self) -> float:
        """When the next advert may go; math.inf while there is none to send."""
        if self._is_waiting_for_answer or (not self._waiting and self._unacknowledged is None):
            return math.inf
        return self._not_before

    def _delay(self, now: float) -> None:
        self._not_before = now + self._retry
        self._retry = min(self._retry * 2, self._limits.last_retry)
