"""Counts the downloads that the node saved this machine.

The traffic counters cannot tell this. They count every file that is served, including those that `p2pmods get`
finds in the cache and those that `p2pmods check` reads, although neither replaces a download.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.gomod.module import FileKind
from p2pmods.store.types import FileTraffic
from p2pmods.trust.evidence import SourceKind
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from p2pmods.gomod.module import FileKey
    from p2pmods.store.index.counters import TrafficCounters

MAX_UNDELIVERED: Final = 20_000  # files from `p2pmods get` that are remembered until a build requests them
_PEERS: Final = "saved-peers"
_CACHE: Final = "saved-cache"
_CACHES: Final = (SourceKind.STORE, SourceKind.MODULE_CACHE)


@dataclass(frozen=True, slots=True)
class DailySavings:
    """The files from `peers` and from the `cache` on one day."""

    peers: FileTraffic = field(default_factory=FileTraffic)
    cache: FileTraffic = field(default_factory=FileTraffic)


class Savings:
    """The savings per day. They are saved with the traffic counters, and so survive a restart."""

    def __init__(self, counters: TrafficCounters) -> None:
        self._counters = counters
        self._undelivered: BoundedDict[FileKey, bool] = BoundedDict(MAX_UNDELIVERED)

    def count_file(self, key: FileKey, source: SourceKind, size: int, *, in_advance: bool = False) -> None:
        """Count a file that a build would otherwise have downloaded, if it came from a peer or the cache.

        `in_advance` means that `p2pmods get` requested it. That download and the first build that uses the file
        replace a single download by `go`, so they count once.
        """
        if key.kind is FileKind.INFO:
            return  # The node may have made it up, or received it with another file.
        if source is SourceKind.PEER:
            self._counters.add(_PEERS, 1, size)
        if source not in _CACHES:
            if in_advance:
                self._undelivered[key] = True
        elif not in_advance and not self._undelivered.pop(key, False):
            self._counters.add(_CACHE, 1, size)

    def today(self) -> DailySavings:
        """Return the savings since midnight, local time."""
        return DailySavings(self._counters.today(_PEERS), self._counters.today(_CACHE))
