"""A seed's queue of the module versions that it has been asked to replicate."""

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
    """A module version to copy: always its metadata, and its zip if `with_zip` is set."""

    module: ModuleVersion
    with_zip: bool

    @property
    def names(self) -> tuple[FileKey, ...]:
        """The files to look up in the directory in order to find providers."""
        mod, archive = FileKey(self.module, FileKind.MOD), FileKey(self.module, FileKind.ZIP)
        return (mod, archive) if self.with_zip else (mod,)


@dataclass(slots=True)
class _Waiting:
    """A queued module version."""

    with_zip: bool
    peer: str
    since: float  # when it was queued, in Unix time
    retry: float  # seconds to wait after the next failure


class CopyQueue:
    """A bounded queue of copies, with retries, that can be saved and restored.

    In all methods, `now` is monotonic time and `unix_time` is wall-clock time, which stays valid across a restart.
    """

    def __init__(self, limits: SeedLimits | None = None) -> None:
        self._limits = limits or SeedLimits()
        self._waiting: dict[ModuleVersion, _Waiting] = {}
        self._due: list[tuple[float, int, ModuleVersion]] = []  # a heap of the entries that are not in progress
        self._of_peer: Counter[str] = Counter()
        self._numbers = itertools.count()

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, key: FileKey, peer: str, *, now: float, at: float) -> bool:
        """Queue a `.mod` file or zip at the request of `peer`. Return False if the queue or the peer's quota is
        full.
        """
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
        """Return a copy that is due, or None. It is not returned again before a call to `done` or `failed`."""
        if not self._due or self._due[0][0] > now:
            return None
        _, _, module = heapq.heappop(self._due)
        return Copy(module, self._waiting[module].with_zip)

    def done(self, copy: Copy, *, now: float) -> None:
        """Remove a copy that succeeded or is not wanted, unless its zip has been requested in the meantime."""
        entry = self._waiting[copy.module]
        if entry.with_zip and not copy.with_zip:
            self._push(copy.module, now)
            return
        del self._waiting[copy.module]
        self._of_peer[entry.peer] -= 1
        self._of_peer += Counter()  # drops the counts that are zero

    def failed(self, copy: Copy, *, now: float, at: float) -> None:
        """Schedule a retry of a copy that no peer provided, or drop it if it has been queued for too long."""
        entry = self._waiting[copy.module]
        if at - entry.since > self._limits.kept:
            self.done(Copy(copy.module, with_zip=True), now=now)
            return
        self._push(copy.module, now + entry.retry)
        entry.retry = min(entry.retry * 2, self._limits.last_retry)

    def next_timer(self) -> float:
        """Return the time at which the next copy is due, or math.inf if none is scheduled."""
        return self._due[0][0] if self._due else math.inf

    def entries(self) -> list[tuple[FileKey, float]]:
        """Return every queued file with the Unix time at which it was queued, in the form that `restore` accepts."""
        kinds = {True: FileKind.ZIP, False: FileKind.MOD}
        return [(FileKey(module, kinds[entry.with_zip]), entry.since) for module, entry in self._waiting.items()]

    def restore(self, entries: Iterable[tuple[FileKey, float]], *, now: float) -> None:
        """Queue the entries that were saved when the node stopped. They do not count toward any peer's quota."""
        for key, queued_at in itertools.islice(entries, self._limits.waiting):
            if key.module not in self._waiting:
                self._waiting[key.module] = _Waiting(
                    key.kind is FileKind.ZIP, "", queued_at, self._limits.first_retry
                )
                self._push(key.module, now + self._limits.first_try)

    def _push(self, module: ModuleVersion, at: float) -> None:
        heapq.heappush(self._due, (at, next(self._numbers), module))
