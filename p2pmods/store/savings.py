"""Counts the downloads that the node saved this machine.

The traffic counters cannot tell this. They count every file that is served, including those that `p2pmods get`
finds in the cache and those that `p2pmods check` reads, although neither replaces a download.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gomod.module import FileKind
from p2pmods.store.trust.evidence import SourceKind
from p2pmods.store.types import FileTraffic

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.store.index.counters import TrafficCounters
    from p2pmods.store.trust.evidence import Delta

MAX_UNDELIVERED: Final = 20_000  # files from `p2pmods get` that are remembered until a build requests them
MAX_COUNTED_DELTAS: Final = 1_000  # delta downloads that are remembered, so that clients that share one count once
_PEERS: Final = "saved-peers"
_CACHE: Final = "saved-cache"
_DELTAS: Final = "saved-deltas"
_CACHES: Final = (SourceKind.STORE, SourceKind.MODULE_CACHE)


@dataclass(frozen=True, slots=True)
class DailySavings:
    """The files from `peers` and from the `cache` on one day, and the bytes that `deltas` did not download."""

    peers: FileTraffic = field(default_factory=FileTraffic)
    cache: FileTraffic = field(default_factory=FileTraffic)
    deltas: FileTraffic = field(default_factory=FileTraffic)


class Savings:
    """The savings per day. They are saved with the traffic counters, and so survive a restart."""

    def __init__(self, counters: TrafficCounters) -> None:
        self._counters = counters
        self._undelivered: BoundedDict[FileKey, bool] = BoundedDict(MAX_UNDELIVERED)
        self._counted_deltas: BoundedDict[FileKey, Delta] = BoundedDict(MAX_COUNTED_DELTAS)

    def count_file(
        self, key: FileKey, source: SourceKind, size: int, delta: Delta | None = None, *, in_advance: bool = False
    ) -> None:
        """Count a file that a build would otherwise have downloaded, if it came from a peer, the cache or a delta.

        `in_advance` means that `p2pmods get` requested it. That download and the first build that uses the file
        replace a single download by `go`, so they count once.
        """
        if key.kind is FileKind.INFO:
            return  # The node may have made it up, or received it with another file.
        if source is SourceKind.PEER:
            self._counters.add(_PEERS, 1, size)
        elif source is SourceKind.UPSTREAM and delta is not None and self._counted_deltas.get(key) is not delta:
            self._counted_deltas[key] = delta
            self._counters.add(_DELTAS, 1, delta.saved)
        if source not in _CACHES:
            if in_advance:
                self._undelivered[key] = True
        elif not in_advance and not self._undelivered.pop(key, False):
            self._counters.add(_CACHE, 1, size)

    def today(self) -> DailySavings:
        """Return the savings since midnight, local time."""
        return DailySavings(*map(self._counters.today, (_PEERS, _CACHE, _DELTAS)))

    def deltas(self, *, since_start: bool) -> FileTraffic:
        """Return the number of delta downloads and the bytes that they saved, in this run or in all runs."""
        return (self._counters.since_start() if since_start else self._counters.total()).get(_DELTAS, FileTraffic())
