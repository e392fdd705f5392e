"""The queue of module versions that a seed (an always-on node that keeps copies) has been asked to replicate."""

from __future__ import annotations

import heapq
import itertools
import math
from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.protocol.directory.limits import SeedLimits


@dataclass(frozen=True, slots=True)
class QueuedVersion:
    """A module version to copy: always its metadata, and its zip if `with_zip` is set."""

    module: ModuleVersion
    with_zip: bool

    @property
    def file_keys(self) -> tuple[FileKey, ...]:
        """The files to look up in the directory in order to find providers."""
        mod, archive = FileKey(self.module, FileKind.MOD), FileKey(self.module, FileKind.ZIP)
        return (mod, archive) if self.with_zip else (mod,)


@dataclass(slots=True)
class _Entry:
    """A queued module version."""

    with_zip: bool
    peer: str
    queued_at: float  # when it was queued, in Unix time
    retry_delay: float  # seconds to wait after the next failure


class CopyQueue:
    """A bounded queue of copies, with retries, that can be saved and restored.

    In all methods, `now` is monotonic time and `unix_time` is wall-clock time, which stays valid across a restart.
    """

    def __init__(self, limits: SeedLimits) -> None:
        self._limits = limits
        self._entries: dict[ModuleVersion, _Entry] = {}
        self._due: list[tuple[float, int, ModuleVersion]] = []  # a heap of the entries that are not in progress
        self._count_by_peer: Counter[str] = Counter()
        self._tie_breakers = itertools.count()

    def __len__(self) -> int:
        return len(self._entries)

    def put(self, key: FileKey, peer: str, *, now: float, unix_time: float) -> bool:
        """Queue a `.mod` file or zip at the request of `peer`.

        Return False if its version is not queued yet, and the queue or the peer's quota is full.
        """
        with_zip = key.kind is FileKind.ZIP
        known = self._entries.get(key.module)
        if known is not None:
            known.with_zip |= with_zip
            return True
        if (
            len(self._entries) >= self._limits.max_queued
            or self._count_by_peer[peer] >= self._limits.max_queued_per_peer
        ):
            return False
        self._entries[key.module] = _Entry(with_zip, peer, unix_time, self._limits.first_retry_delay)
        self._count_by_peer[peer] += 1
        self._push(key.module, now + self._limits.first_try_delay)
        return True

    def next(self, *, now: float) -> QueuedVersion | None:
        """Return a copy that is due, or None. It is not returned again before a call to `done` or `failed`."""
        if not self._due or self._due[0][0] > now:
            return None
        _, _, module = heapq.heappop(self._due)
        return QueuedVersion(module, self._entries[module].with_zip)

    def done(self, copy: QueuedVersion, *, now: float) -> None:
        """Remove a copy that succeeded or is not wanted, unless its zip has been requested in the meantime."""
        entry = self._entries[copy.module]
        if entry.with_zip and not copy.with_zip:
            self._push(copy.module, now)
            return
        del self._entries[copy.module]
        self._count_by_peer[entry.peer] -= 1
        self._count_by_peer += Counter()  # drops the counts that are zero

    def failed(self, copy: QueuedVersion, *, now: float, unix_time: float) -> None:
        """Schedule a retry of a copy that no peer provided, or drop it if it has been queued for too long."""
        entry = self._entries[copy.module]
        has_failed_often = entry.retry_delay >= self._limits.max_retry_delay  # The clock alone may be wrong.
        if has_failed_often and unix_time - entry.queued_at > self._limits.queue_ttl:
            self.done(QueuedVersion(copy.module, with_zip=True), now=now)
            return
        self._push(copy.module, now + entry.retry_delay)
        entry.retry_delay = min(entry.retry_delay * 2, self._limits.max_retry_delay)

    def next_timer(self) -> float:
        """Return the time at which the next copy is due, or math.inf if none is scheduled."""
        return self._due[0][0] if self._due else math.inf

    def entries(self) -> list[tuple[FileKey, float]]:
        """Return every queued file with the Unix time at which it was queued, in the form that `restore` accepts."""
        kinds = {True: FileKind.ZIP, False: FileKind.MOD}
        return [(FileKey(module, kinds[entry.with_zip]), entry.queued_at) for module, entry in self._entries.items()]

    def restore(self, entries: Iterable[tuple[FileKey, float]], *, now: float) -> None:
        """Queue the entries that were saved when the node stopped. They do not count toward any peer's quota."""
        for key, queued_at in itertools.islice(entries, self._limits.max_queued):
            if key.module not in self._entries:
                self._entries[key.module] = _Entry(
                    key.kind is FileKind.ZIP, "", queued_at, self._limits.first_retry_delay
                )
                self._push(key.module, now + self._limits.first_try_delay)

    def _push(self, module: ModuleVersion, at: float) -> None:
        heapq.heappush(self._due, (at, next(self._tie_breakers), module))
