"""Counts what the node did for this machine, and what it downloaded in the background to do so.

The traffic counters cannot tell this. They count every file that is served, including those that `p2pmods get`
finds in the cache and those that `p2pmods check` reads, although neither replaces a download.

A file often arrives long before a build needs it. Its first use is therefore credited to its origin: a teammate's
file has saved a download, and one that this node got from the upstream has not. Only later uses count for the cache.
`.info` files never count, because the node may have made them up.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import FileKind
from p2pmods.store.index.unused_files import Origin
from p2pmods.store.trust.evidence import SourceKind
from p2pmods.store.types import FileTraffic

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.store.index.counters import TrafficCounters
    from p2pmods.store.index.unused_files import UnusedFiles

RECENT_DAYS: Final = 30
_PEERS: Final = "saved-peers"
_CACHE: Final = "saved-cache"
_DELTAS: Final = "saved-deltas"
_BACKGROUND_PEERS: Final = "background-peers"
_BACKGROUND_UPSTREAM: Final = "background-upstream"
_OUTAGE_COMMANDS: Final = "outage-commands"
_CACHES: Final = (SourceKind.STORE, SourceKind.MODULE_CACHE)
_REMOTE: Final = (SourceKind.PEER, SourceKind.UPSTREAM, SourceKind.VCS, SourceKind.BUCKET)
_ALREADY_CREDITED: Final = Origin(SourceKind.STORE, 0)  # replaces the origin of a file that `p2pmods get` downloaded


@dataclass(frozen=True, slots=True)
class PeriodSavings:
    """The counts of one or more days."""

    peers: FileTraffic = field(default_factory=FileTraffic)
    cache: FileTraffic = field(default_factory=FileTraffic)
    deltas: FileTraffic = field(default_factory=FileTraffic)  # the bytes that delta downloads left out
    background_peers: FileTraffic = field(default_factory=FileTraffic)
    background_upstream: FileTraffic = field(default_factory=FileTraffic)
    outage_commands: int = 0


class Savings:
    """The savings per day. They are saved with the traffic counters, and so survive a restart."""

    def __init__(self, counters: TrafficCounters, unused: UnusedFiles) -> None:
        self._counters = counters
        self._unused = unused

    def record_download(self, key: FileKey, origin: Origin, *, in_background: bool) -> None:
        """Record that a file has arrived. It saves nothing until it is used."""
        if key.kind is FileKind.INFO or origin.source not in _REMOTE:
            return
        if in_background:
            name = _BACKGROUND_PEERS if origin.source is SourceKind.PEER else _BACKGROUND_UPSTREAM
            self._counters.add(name, 1, origin.size - (origin.delta.saved if origin.delta else 0))
        elif origin.source is SourceKind.BUCKET:
            return  # A command gets such a file before it is ingested; see `deferred_proofs.py`.
        self._unused.put(key, origin)

    def count_use(self, key: FileKey, source: SourceKind, size: int, *, in_advance: bool = False) -> Origin | None:
        """Count a file that a client got from `source`. Return its origin if that gets the credit.

        `in_advance` means that `p2pmods get` requested it. That download and the first build that uses the file
        replace a single download by `go`, so they count once.
        """
        if key.kind is FileKind.INFO or (in_advance and source in _CACHES):
            return None
        origin = self._unused.pop(key)
        if in_advance:
            self._unused.put(key, _ALREADY_CREDITED)
        if origin is None:
            if source in _CACHES:
                self._counters.add(_CACHE, 1, size)
        elif origin.source is SourceKind.PEER:
            self._counters.add(_PEERS, 1, size)
        elif origin.delta is not None:
            self._counters.add(_DELTAS, 1, origin.delta.saved)
        return None if origin == _ALREADY_CREDITED else origin

    def expect_unpacking(self, key: FileKey, directory: Path) -> None:
        """Record that the node has put a zip into Go's module cache. Blocks.

        `go` will not request it, so the only sign of its use is that `directory` appears.
        """
        origin = self._unused.get(key)
        if origin is not None and origin.source is SourceKind.PEER and not directory.exists():
            self._unused.put(key, origin._replace(unpacks_to=str(directory)))

    def count_if_unpacked(self, key: FileKey) -> Path | None:
        """Count the use that `expect_unpacking` waits for, or return the directory if it is still missing. Blocks."""
        origin = self._unused.get(key)
        if origin is None or not origin.unpacks_to:
            return None
        if not os.path.lexists(origin.unpacks_to):
            return Path(origin.unpacks_to)
        if self.count_use(key, origin.source, origin.size) is not None:
            self._counters.add(origin.source.value, 1, origin.size)
        return None

    def count_outage_command(self) -> None:
        """Count a command that got its modules while their source was down."""
        self._counters.add(_OUTAGE_COMMANDS, 1, 0)

    def last_days(self, days: int) -> PeriodSavings:
        """Return the counts of that many local calendar days, including today."""
        total = partial(self._counters.last_days, days=days)
        return PeriodSavings(
            peers=total(_PEERS),
            cache=total(_CACHE),
            deltas=total(_DELTAS),
            background_peers=total(_BACKGROUND_PEERS),
            background_upstream=total(_BACKGROUND_UPSTREAM),
            outage_commands=total(_OUTAGE_COMMANDS).files,
        )

    def deltas(self, *, since_start: bool) -> FileTraffic:
        """Return the number of delta downloads and the bytes that they saved, in this run or in all runs."""
        return (self._counters.since_start() if since_start else self._counters.total()).get(_DELTAS, FileTraffic())
