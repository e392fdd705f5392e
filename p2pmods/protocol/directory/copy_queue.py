"""The module versions that a seed was asked to copy and does not have yet: a bounded queue that survives restarts."""

from __future__ import annotations

import heapq
import itertools
import math
from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.protocol.directory.limits import SeedLimits

if TYPE_CHECKING:
    from collections.abc import Iterable


@dataclass(frozen=True, slots=True)
class Copy:
    """A module version to copy: its small files, and the zip when it is wanted too."""

    module: ModuleVersion
    with_zip: bool

    @property
    def names(self) -> tuple[FileKey, ...]:
        """The files whose providers have what is wanted."""
        mod, archive = FileKey(self.module, FileKind.MOD), FileKey(self.module, FileKind.ZIP)
        return (mod, archive) if self.with_zip else (mod,)


@dataclass(slots=True)
class _Waiting:
    with_zip: bool
    peer: str
    since: float  # Unix time
    retry: float


class CopyQueue:
    """`now` is monotonic; `at` is Unix time, which is still valid after a restart."""

    def __init__(self, limits: SeedLimits | None = None) -> None:
        self._limits = limits or SeedLimits()
        self._waiting: dict[ModuleVersion, _Waiting] = {}
        self._due: list[tuple[float, int, ModuleVersion]] = []  # a heap of those that are not being copied
        self._of_peer: Counter[str] = Counter()
        self._numbers = itertools.count()

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, key: FileKey, peer: str, *, now: float, at: float) -> bool:
        """`peer` asks for a copy of a `.mod` or zip. False when there is no room for it."""
        with_zip = key.kind is FileKind.ZIP
        known = self._waiting.get(key.module)
        if known is not None:
            known.with_zip |= with_zip
            return True
        if len(self._waiting) >= self._limits.waiting or self._of_peer[peer] >= self._limits.waiting_of_peer:
            return False
        self._waiting[key.module] = _Waiting(with_zip, peer, at, self._limits.first_retry)
        self._of_peer[peer] += 1
        self._push(key.module, now + self._limits.first_try)
        return True

    def next(self, *, now: float) -> Copy | None:
        """One that is due. It is not returned again until `done` or `failed`."""
        if not self._due or self._due[0][0] > now:
            return None
        _, _, module = heapq.heappop(self._due)
        return Copy(module, self._waiting[module].with_zip)

    def done(self, copy: Copy, *, now: float) -> None:
        """It is here, or not wanted. It leaves the queue, unless its zip was asked for meanwhile."""
        waiting = self._waiting[copy.module]
        if waiting.with_zip and not copy.with_zip:
            self._push(copy.module, now)
            return
        del self._waiting[copy.module]
        self._of_peer[waiting.peer] -= 1
        self._of_peer += Counter()  # drops counters that are zero

    def failed(self, copy: Copy, *, now: float, at: float) -> None:
        """No node provided it: retry later, or drop it in the end."""
        waiting = self._waiting[copy.module]
        if at - waiting.since > self._limits.kept:
            self.done(Copy(copy.module, with_zip=True), now=now)
            return
        self._push(copy.module, now + waiting.retry)
        waiting.retry = min(waiting.retry * 2, self._limits.last_retry)

    def next_timer(self) -> float:
        """When one is due; math.inf when none is."""
        return self._due[0][0] if self._due else math.inf

    def entries(self) -> list[tuple[FileKey, float]]:
        """All that wait, each with the Unix time since when: the input of `restore`."""
        kinds = {True: FileKind.ZIP, False: FileKind.MOD}
        return [(FileKey(module, kinds[one.with_zip]), one.since) for module, one in self._waiting.items()]

    def restore(self, entries: Iterable[tuple[FileKey, float]], *, now: float) -> None:
        """Queue again what waited when the node stopped; it counts for no peer."""
        for key, since in itertools.islice(entries, self._limits.waiting):
            if key.module not in self._waiting:
                self._waiting[key.module] = _Waiting(key.kind is FileKind.ZIP, "", since, self._limits.first_retry)
                self._push(key.module, now + self._limits.first_try)

    def _push(self, module: ModuleVersion, at: float) -> None:
        heapq.heappush(self._due, (at, next(self._numbers), module))
