"""How files leave the store: zips make room above its limit, and withdrawn versions are removed or poisoned.

Above high water zips leave, in the order of `in_order`, until low water is reached. A zip in use stays even then: a
full store costs room, but a zip that goes while a build reads it costs the build. An evicted zip leaves no mark, and
is fetched again like any miss.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.errors import StoreError
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.store.index.recovery import LIFT_EVENTS, unknown_file
from p2pmods.store.index.side_tables import Mark, WithdrawnState
from p2pmods.store.types import HeldZip, RemoveReport, StoredFile

if TYPE_CHECKING:
    from collections.abc import Collection, Container, Iterable

    from p2pmods.store.core import StoreCore
    from p2pmods.trust.files import VerifiedFile


HIGH_WATER: Final = 0.8  # parts of the limit
LOW_WATER: Final = 0.6


def is_above(held: int, limit: int) -> bool:
    """Whether a store with `held` bytes is above high water."""
    return held > limit * HIGH_WATER


def surplus(held: int, limit: int) -> int:
    """How many bytes to evict: those above low water, once high water is passed."""
    return held - int(limit * LOW_WATER) if is_above(held, limit) else 0


def in_order(zips: Iterable[HeldZip], *, now: float, in_use: float) -> list[HeldZip]:
    """The zips that may be evicted, in this order: those in the module cache too, then least recently used first, and
    last those from version control, which no mirror need have.

    A zip used within `in_use` seconds stays, and so does one used in the future: the clock may have been set back.
    """
    unused = [one for one in zips if now - one.used >= in_use]
    return sorted(unused, key=lambda one: (not one.is_cached, one.is_from_vcs, one.used, one.key))


def last_copies_last(ordered: Iterable[HeldZip], elsewhere: Collection[FileKey]) -> list[HeldZip]:
    """Move zips that are neither in the module cache nor `elsewhere` to the end: they could not be fetched again."""
    return sorted(ordered, key=lambda one: not (one.is_cached or one.key in elsewhere))


def enough(ordered: Iterable[HeldZip], size: int) -> list[HeldZip]:
    """The shortest prefix of `ordered` that has `size` bytes together, or all of it."""
    chosen = []
    for one in ordered:
        if size <= 0:
            break
        chosen.append(one)
        size -= one.size
    return chosen


class Evictor:
    """Evicts single zips. `requested` are files with recent requests that their rows may not show yet."""

    def __init__(self, core: StoreCore, requested: Container[FileKey]) -> None:
        self._core = core
        self._requested = requested

    def evict(self, found: HeldZip, reason: str) -> int:
        """See `Store.evict`. The file goes before its row: the next lookup drops a row without a file, but a file
        without a row would be taken in again."""
        core, key = self._core, found.key
        with core.stripe(key.module.path):
            row = core.rows.get(key)
            if row is None or not core.is_there() or self._is_wanted(found):
                return 0
            cached = self._cached(row)
            if found.is_cached and cached is None:
                return 0  # the copy in the module cache was a reason to evict, and is gone or changed
            try:
                fs.unlink(row.path)
            except (FileNotFoundError, NotADirectoryError):
                pass  # removed by somebody else
            except OSError as error:
                raise fs.store_error("remove", row.path, error) from error
            core.audit.evicted(row, reason)
            core.forget([row])
            if cached is not None:
                core.link_changed(cached.path, cached)
            return row.size

    def take_back(self, verified: VerifiedFile) -> None:
        """See `Store.take_back`. What was held before has another source; on a full disk a file may have no row."""
        core, key = self._core, verified.key
        with core.stripe(key.module.path), suppress(StoreError):
            row = core.rows.get(key)
            if row is None or row.source == verified.source:
                fs.remove(core.layout.file(key))
            if row is not None and row.source == verified.source:
                core.audit.evicted(row, "the other files of this version could not be cached")
                core.forget([row])

    def _is_wanted(self, found: HeldZip) -> bool:
        """Whether it was requested or changed since it was listed. `requested` is asked first, as an entry leaves it
        only once the row has the time."""
        return found.key in self._requested or self._core.rows.zip(found.key) != found

    def _cached(self, row: StoredFile) -> StoredFile | None:
        """The row of the same zip in the module cache, if that file is unchanged since its verification."""
        cached = self._core.rows.get(row.key, in_module_cache=True)
        if cached is None or cached.h1 != row.h1:
            return None
        try:
            return cached if fs.fingerprint(os.lstat(cached.path)) == cached.fingerprint else None
        except OSError:
            return None


class Withdrawer:
    """Sets the mark before removing files, so that nothing is served in between; the audit log gets it first."""

    def __init__(self, core: StoreCore) -> None:
        self._core = core

    def remove(self, module: ModuleVersion) -> RemoveReport:
        """See `Store.remove`."""
        core = self._core
        with core.stripe(module.path):
            is_noted = core.audit.marked("removed", module)
            mark, failure = Mark(module, WithdrawnState.REMOVED, "", "", core.clock()), None
            try:
                core.marks.add(mark)
            except StoreError as error:  # the disk may be full: retried below, once the files are gone
                failure = error
            core.generation += 1  # after the mark is in force, so that no cache of answers is filled again
            files = size = 0
            for key in _keys(module):
                path = core.layout.file(key)
                try:
                    length = path.lstat().st_size
                    fs.unlink(path)
                except (FileNotFoundError, NotADirectoryError):
                    continue
                except OSError as error:
                    raise fs.store_error("remove", path, error) from error
                files, size = files + 1, size + length
            if failure is None:
                core.drop_rows(module)
                core.publish(module.path)
            elif not core.add_mark_late(mark, is_noted=is_noted or core.audit.marked("removed", module)):
                raise failure
            return RemoveReport(module, files, size)

    def withdraw(self, mark: Mark) -> None:
        """See `Store.poison` and `Store.withdraw`."""
        core, module = self._core, mark.module
        with core.stripe(module.path):
            is_noted = core.audit.marked(mark.state.value, module, mark.kind, mark.reason)
            try:
                core.marks.add(mark)
            except StoreError:  # the disk may be full
                if not core.add_mark_late(mark, is_noted=is_noted):
                    raise
            finally:
                core.generation += 1  # after the mark is in force, so that no cache of answers is filled again
            for each in _keys(module) if mark.state is not WithdrawnState.BLOCKED else ():
                found = core.rows.get(each) or unknown_file(core.layout, each, core.clock())
                if found.path.exists():  # even without a row: file:// readers do not use the index
                    core.quarantine(found, f"{mark.state.value}: {mark.reason}")
            core.drop_rows(module)
            core.publish(module.path)

    def lift(self, module: ModuleVersion, state: WithdrawnState) -> bool:
        """Remove a mark; False when there was none. Raises StoreError."""
        core = self._core
        with core.stripe(module.path):
            lifted = core.marks.lift(module, state)
            if lifted:
                core.generation += 1
                core.audit.marked(LIFT_EVENTS[state], module)
            return lifted


def _keys(module: ModuleVersion) -> list[FileKey]:
    return [FileKey(module, kind) for kind in FileKind]
