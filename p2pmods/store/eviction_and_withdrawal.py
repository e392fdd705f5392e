"""Remove files from the store: evict zips to free space, and withdraw versions that must not be served.

`deletion_rule.py` decides what to evict. An evicted zip is downloaded again like any cache miss.

A version that is removed, poisoned, blocked or withdrawn as malware gets a *mark*: a record that keeps it from being
served or stored again until the mark is lifted.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.base.errors import StoreError
from p2pmods.config.policy.marks import Mark, MarkState
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.store.index.recovery import LIFT_EVENTS, placeholder_row
from p2pmods.store.types import RemoveReport, StoredFile, StoredZip

if TYPE_CHECKING:
    from collections.abc import Callable, Container

    from p2pmods.store.core import StoreCore
    from p2pmods.store.pinned import PinnedFiles
    from p2pmods.store.trust.file_verification import VerifiedFile


class Evictor:
    """Evicts individual zips.

    `requested` contains the recently requested files whose request times may not be in the index yet.
    """

    def __init__(self, core: StoreCore, requested: Container[FileKey]) -> None:
        self._core = core
        self._requested = requested

    def evict(self, candidate: StoredZip, reason: str) -> int:
        """Remove a zip from the store, never from the module cache, and return the number of bytes freed.

        Returns 0 and keeps the zip if it was requested or changed after it was listed. Open descriptors stay
        readable. Blocks briefly. Raises StoreError if the zip cannot be removed.

        The file is deleted before its row. After a crash in between, the next lookup drops a row without a file,
        whereas a file without a row would be added to the store again.
        """
        core, key = self._core, candidate.key
        with core.path_lock(key.module.path):
            row = core.rows.get(key)
            if row is None or not core.is_modules_dir_intact() or self._was_used_or_changed(candidate):
                return 0
            cached = self._module_cache_copy(row)
            try:
                fs.unlink(core.layout.file(key))
            except (FileNotFoundError, NotADirectoryError):
                pass  # Someone else already removed it.
            except OSError as error:
                raise fs.store_error("remove", row.path, error) from error
            core.audit.evicted(row, reason)
            core.forget([row])
            if cached is not None:
                core.refresh_module_cache_fingerprint(cached.path, cached)
            return row.size

    def roll_back(self, verified: VerifiedFile) -> None:
        """Undo the commit of `verified`. See `Store.roll_back`.

        A file that was stored earlier has a different source and is left alone. On a full disk, the new file may have
        no row.
        """
        core, key = self._core, verified.key
        with core.path_lock(key.module.path), suppress(StoreError):
            row = core.rows.get(key)
            if row is None or row.source == verified.source:
                fs.remove(core.layout.file(key))
            if row is not None and row.source == verified.source:
                core.audit.evicted(row, "the other files of this version could not be cached")
                core.forget([row])

    def _was_used_or_changed(self, candidate: StoredZip) -> bool:
        """Return whether the zip was requested or changed after it was listed.

        `_requested` must be checked first, because an entry is removed from it only after the row has the new time.
        """
        if candidate.key in self._requested or (current := self._core.rows.evictable_zip(candidate.key)) is None:
            return True
        return replace(current, in_module_cache=candidate.in_module_cache) != candidate

    def _module_cache_copy(self, row: StoredFile) -> StoredFile | None:
        """Return the module cache's row for the same zip, if that file is unchanged since it was verified."""
        cached = self._core.rows.get(row.key, in_module_cache=True)
        if cached is None or cached.h1 != row.h1:
            return None
        try:
            return cached if fs.fingerprint(os.lstat(cached.path)) == cached.fingerprint else None
        except OSError:
            return None


class Withdrawer:
    """Takes module versions out of service, and puts them back.

    It writes the audit log first, then sets the mark, and only then removes files, so that nothing is served in
    between.
    """

    def __init__(self, core: StoreCore, pinned: PinnedFiles) -> None:
        self._core = core
        self._pinned = pinned

    def remove(self, module: ModuleVersion) -> RemoveReport:
        """Delete a version's files and leave a tombstone. See `Store.remove`."""
        core = self._core
        with core.path_lock(module.path):
            is_logged = core.audit.marked("removed", module)
            mark, failure = Mark(module, MarkState.REMOVED, "", "", core.clock()), None
            try:
                core.marks.add(mark)
            except StoreError as error:  # The disk may be full. Retry below, after deleting the files.
                failure = error
            core.generation += 1  # Only after the mark is in effect, so that no response cache is refilled.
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
                core.update_file_proxy(module.path)
            elif not core.retry_add_mark(mark, is_logged=is_logged or core.audit.marked("removed", module)):
                raise failure
            return RemoveReport(module, files, size)

    def withdraw(self, mark: Mark) -> None:
        """Set `mark` and, unless it is a block, quarantine the files. See `Store.poison` and `Store.withdraw`."""
        core, module = self._core, mark.module
        with core.path_lock(module.path):
            is_logged = core.audit.marked(mark.state.value, module, mark.kind, mark.reason)
            try:
                core.marks.add(mark)
            except StoreError:  # The disk may be full.
                if not core.retry_add_mark(mark, is_logged=is_logged):
                    raise
            finally:
                core.generation += 1  # Only after the mark is in effect, so that no response cache is refilled.
            if mark.state is not MarkState.BLOCKED:
                self._quarantine(module, f"{mark.state.value}: {mark.reason}")
            core.drop_rows(module)
            core.update_file_proxy(module.path)

    def _quarantine(self, module: ModuleVersion, reason: str) -> None:
        core = self._core
        for key in _keys(module):
            stored = core.rows.get(key) or placeholder_row(core.layout, key, core.clock())
            if stored.path.exists():  # Even if it has no row: file:// readers do not use the index.
                core.quarantine(stored, reason)
        self._pinned.quarantine_version(module, reason)

    def lift(self, module: ModuleVersion, state: MarkState, may_lift: Callable[[], bool] = lambda: True) -> bool:
        """Remove a mark, if `may_lift` agrees while no mark can change. Return False otherwise. Raises StoreError.

        A parallel node logs the request in either case, because the original may have a newer mark.
        """
        core = self._core
        with core.path_lock(module.path):
            lifted = may_lift() and core.marks.lift(module, state)
            if lifted:
                core.generation += 1
            if lifted or core.layout.original is not None:
                core.audit.marked(LIFT_EVENTS[state], module)
            return lifted


def _keys(module: ModuleVersion) -> list[FileKey]:
    return [FileKey(module, kind) for kind in FileKind]
