"""The sequenced log in which a node sends changes to its cached files to one home. See `advertiser.py`."""

from __future__ import annotations

import itertools
import math
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.messages import (
    MAX_DELTAS,
    MAX_LEAVES,
    Advert,
    AdvertAck,
    DirectorAdvert,
    Holding,
    LeafAdvert,
    LeafFiles,
)
from p2pmods.protocol.wire.codec import part

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.protocol.directory.limits import DirectoryLimits

_BATCH_DELAY: Final = 0.1  # seconds between an acknowledgment and the next advert, so that changes are batched


@part
class LeafHolding(Holding):
    """A file that one of this director's leaves has. `record` is the leaf's signed record."""

    record: bytes


class AdvertLog:
    """The sending side of the advertisements to one home.

    Only one advert is in flight at a time, and it is retransmitted until the home acknowledges it. Changes that occur
    in the meantime are queued, keeping only the latest for each key.
    """

    def __init__(self, home: str, limits: DirectoryLimits, *, is_via_director: bool = False) -> None:
        """Set `is_via_director` if `home` is really a leaf's director, which passes the adverts on to the homes."""
        self._limits = limits
        self._message_type, self._max_keys = (
            (LeafAdvert, limits.max_keys_per_leaf) if is_via_director else (Advert, limits.max_keys_per_peer)
        )
        self.home = home
        self.is_unanswered = False  # the home did not respond to the last advert
        self._queued: dict[bytes, Holding | None] = {}  # queued changes by key; None means removed
        self._advertised: set[bytes] = set()  # keys that the home will list for this node once the queue is sent
        self._unacknowledged: dict[bytes, Holding | None] | None = None  # the batch to send or retransmit
        self._is_in_flight = False
        self._sequence = 0
        self._is_started = False
        self._not_before = 0.0
        self._retry_delay = self._limits.first_retry_delay

    def put(self, key: bytes, holding: Holding | None) -> None:
        """Queue a change: `key` was added, or removed if `holding` is None.

        A removal is dropped if the key was never advertised. An addition is dropped if it would exceed the number of
        keys that the home accepts from one node.
        """
        if holding is None and key in self._advertised:
            self._advertised.remove(key)
        elif holding is None or (key not in self._advertised and len(self._advertised) >= self._max_keys):
            return
        else:
            self._advertised.add(key)
        self._queued[key] = holding

    def restart(self, holdings: Iterable[Holding]) -> None:
        """Start a new log that contains `holdings`, up to the number of keys that the home accepts."""
        self._queued = {holding.key: holding for holding in itertools.islice(holdings, self._max_keys)}
        self._advertised = set(self._queued)
        self._unacknowledged = None
        self._is_started = False

    def probe(self) -> None:
        """Schedule an advert even if nothing has changed, to find out whether the home still has this log."""
        if self._unacknowledged is None:
            self._unacknowledged = {}

    @property
    def size(self) -> int:
        """An upper bound on the number of changes in the next advert."""
        return min(len(self._queued if self._unacknowledged is None else self._unacknowledged), MAX_DELTAS)

    def next_advert(self, session: bytes, record: bytes) -> Advert:
        """Return the next advert to send. The same advert is returned until it has been acknowledged."""
        if self._unacknowledged is None:
            self._unacknowledged = self._next_batch()
        self._is_in_flight = True
        by_holder: dict[bytes, list[Holding]] = {}
        for holding in filter(None, self._unacknowledged.values()):
            holder = holding.record if isinstance(holding, LeafHolding) else b""
            by_holder.setdefault(holder, []).append(
                Holding(holding.key, holding.sha256, holding.size) if holder else holding
            )
        removed = tuple([key for key, holding in self._unacknowledged.items() if holding is None])
        common = session, self._sequence, not self._is_started, record, tuple(by_holder.pop(b"", ())), removed
        leaves = tuple([LeafFiles(leaf, tuple(holdings)) for leaf, holdings in by_holder.items()])
        return DirectorAdvert(*common, leaves) if leaves else self._message_type(*common)

    def _next_batch(self) -> dict[bytes, Holding | None]:
        batch, leaves = {}, set()
        for key, holding in list(itertools.islice(self._queued.items(), MAX_DELTAS)):
            batch[key] = self._queued.pop(key)
            if isinstance(holding, LeafHolding):
                leaves.add(holding.record)
                if len(leaves) == MAX_LEAVES:
                    break
        return batch

    def acknowledge(self, response: AdvertAck, *, now: float) -> bool:
        """Process the home's response. Return False if it rejected the advert; the caller must then call
        `restart`.
        """
        self._is_in_flight = self.is_unanswered = False
        if response.next_sequence != self._sequence + 1:
            self._back_off(now)
            return False
        self._sequence += 1
        self._is_started, self._unacknowledged = True, None
        self._not_before, self._retry_delay = now + _BATCH_DELAY, self._limits.first_retry_delay
        return True

    def failed(self, *, now: float) -> None:
        """Schedule a retransmission because the home did not respond."""
        self._is_in_flight, self.is_unanswered = False, True
        self._back_off(now)

    def next_timer(self) -> float:
        """Return the earliest time for the next advert, or math.inf if there is nothing to send."""
        if self._is_in_flight or (not self._queued and self._unacknowledged is None):
            return math.inf
        return self._not_before

    def _back_off(self, now: float) -> None:
        self._not_before = now + self._retry_delay
        self._retry_delay = min(self._retry_delay * 2, self._limits.max_retry_delay)
