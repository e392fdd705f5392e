"""Verify stored files again when their status has changed, and all of them from time to time.

Damaged ones go into quarantine.
"""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.supervision import border, stop_if_cancelled
from p2pmods.errors import MalformedData, StoreError, ZipRefused
from p2pmods.gomod.info import MAX_INFO
from p2pmods.gomod.modfile import MAX_GO_MOD
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.gomod.paths import is_toolchain
from p2pmods.store.datadir import fs
from p2pmods.store.files.file_proxy import synthesised_info, synthesised_row
from p2pmods.store.files.quarantine import hash_file
from p2pmods.store.index.recovery import unknown_file, walk
from p2pmods.store.types import StoredFile
from p2pmods.trust.evidence import Source, SourceKind
from p2pmods.trust.files import CheckedFile, NeedsProof, VerifiedFile, admit, check_info, check_mod, check_zip

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from p2pmods.store.core import StoreCore


_NOT_THE_FILES_FAULT: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})


class FileVerifier:
    """Every method blocks while whole files are read: call it in a worker thread."""

    def __init__(self, core: StoreCore) -> None:
        self._core = core

    def verify(self, key: FileKey, *, thoroughly: bool = False) -> StoredFile | None:
        """The file, if its content is that of the commit; None when it is missing, or damaged and now in quarantine.

        `thoroughly` reads it even when its status has not changed. Raises StoreError when a failure of the disk or
        the index allows no verdict.
        """
        with self._core.stripe(key.module.path):
            row = self._core.rows.get(key)
            known = row or unknown_file(self._core.layout, key, self._core.clock())
            try:
                descriptor, status = fs.open_regular(known.path)
            except (FileNotFoundError, NotADirectoryError):
                self._core.forget([row] if row else [])
                return None
            except OSError as error:
                if error.errno in _NOT_THE_FILES_FAULT:
                    raise fs.store_error("open", known.path, error) from error
                self._core.quarantine(known, f"cannot be opened: {error.strerror}")
                return None
            try:
                if row is not None and not thoroughly and fs.fingerprint(status) == row.fingerprint:
                    return None if row.synthesised else row
                if known.sha256:
                    return self._compare(known, descriptor)
                return self._check_unknown(known, descriptor, status)
            finally:
                os.close(descriptor)

    def find_damaged(self, rows: Iterable[StoredFile]) -> dict[FileKey, str]:
        """Read files of the store whole; the damaged ones, which are in quarantine now, and why.

        A file that has left the store since `rows` was read is not damaged.
        """
        damaged: dict[FileKey, str] = {}
        moved: list[tuple[StoredFile, StoredFile]] = []
        for row in rows:
            status = _status_if_same(row)
            if status is None:
                reason = self._why_damaged(row.key)
                if reason is not None:
                    damaged[row.key] = reason
            elif fs.fingerprint(status) != row.fingerprint:
                moved.append((row, replace(row, fingerprint=fs.fingerprint(status), size=status.st_size)))
        if moved:
            try:
                self._core.rows.replace(moved)
            except StoreError as error:  # the index is read-only: the next request verifies them again
                self._core.trouble = str(error)
        return damaged

    def _why_damaged(self, key: FileKey) -> str | None:
        """Check again under the path's lock, which keeps others from replacing the file."""
        try:
            row = None if self._core.marks.of(key) else self._core.rows.get(key)
            if row is None or row.synthesised or self.verify(key, thoroughly=True) is not None:
                return None
        except StoreError as error:
            return str(error)
        return "corrupt; it was quarantined and will be downloaded again when needed"

    def _compare(self, row: StoredFile, descriptor: int) -> StoredFile | None:
        """Check that a file has the hash of its earlier verification, and store its new fingerprint."""
        before = os.fstat(descriptor)
        try:
            found = hash_file(descriptor)
        except OSError as error:
            self._core.quarantine(row, f"cannot be read: {error.strerror}")
            return None
        if found != row.sha256:
            self._core.quarantine(
                row, f"checksum mismatch: sha256 is {found}, but was {row.sha256} when it was cached"
            )
            return None
        # Store the status from before the read, so that a change during it leads to another verification.
        fingerprint = fs.fingerprint(before)
        if row.fingerprint == fingerprint:
            return None if row.synthesised else row
        try:
            fresh = self._core.rows.update(
                row.key, lambda now: replace(now, fingerprint=fingerprint, size=before.st_size)
            )
        except StoreError as error:  # the index is read-only: serve the file, and verify it again next time
            self._core.trouble = str(error)
            fresh = replace(row, fingerprint=fingerprint, size=before.st_size)
        return None if fresh is None or fresh.synthesised else fresh

    def _check_unknown(self, found: StoredFile, descriptor: int, status: os.stat_result) -> StoredFile | None:
        """Put a file without a recorded hash through all checks, as if it came from the module cache."""
        key, core = found.key, self._core
        source = Source(SourceKind.MODULE_CACHE, str(core.layout.modules), core.clock())
        try:
            if key.kind is FileKind.INFO and fs.pread(descriptor, 0, MAX_INFO) == synthesised_info(key.module):
                core.rows.put(synthesised_row(key, core.layout, synthesised_info(key.module), core.clock(), status))
                return None
            checked = check_file(key, status.st_size, descriptor)
            verified = admit(checked, source, (), require_proof=is_toolchain(key.module.path))
        except (MalformedData, ZipRefused, NeedsProof, OSError) as error:
            core.quarantine(found, f"not in the index, and failed verification: {error}")
            return None
        stored = stored_file(verified, found.path, status)
        try:
            core.rows.put(stored)
        except StoreError as error:
            core.trouble = str(error)
            return stored
        core.audit.entered(stored)
        core.publish(key.module.path)
        return stored


def _status_if_same(row: StoredFile) -> os.stat_result | None:
    """The file's status from before reading it; None unless it has the recorded hash."""
    try:
        descriptor, status = fs.open_regular(row.path)
    except OSError:
        return None
    try:
        return status if hash_file(descriptor) == row.sha256 else None
    except OSError:
        return None
    finally:
        os.close(descriptor)


def check_file(key: FileKey, size: int, descriptor: int) -> CheckedFile:
    """Run the checks for the file's kind. Raises MalformedData, ZipRefused, OSError."""
    match key.kind:
        case FileKind.INFO:
            return check_info(key, fs.pread(descriptor, 0, MAX_INFO + 1))
        case FileKind.MOD:
            return check_mod(key, fs.pread(descriptor, 0, MAX_GO_MOD + 1))
        case FileKind.ZIP:
            return check_zip(
                key, size, lambda offset, length: fs.pread(descriptor, offset, length), from_stranger=False
            )


def stored_file(verified: VerifiedFile, path: Path, status: os.stat_result) -> StoredFile:
    """The row of a file at `path` that was just verified."""
    checked = verified.file
    return StoredFile(
        key=checked.key,
        path=path,
        size=checked.size,
        sha256=checked.sha256,
        h1=checked.h1,
        source=verified.source,
        evidence=verified.evidence,
        fingerprint=fs.fingerprint(status),
    )


SMALLEST: Final = 64 << 10  # bytes that a smaller file counts as: opening it costs too
_BATCH: Final = 64


@dataclass(frozen=True, slots=True)
class ScrubReport:
    """Files and bytes read in one round, and how many of the files were damaged and are now in quarantine."""

    files: int
    bytes: int
    damaged: int


class Scrubber:
    """Finds silent disk corruption: reads every file whole from time to time, though its status never changed.

    The index remembers when each file was last read, and the oldest come first, so a node that runs an hour a day
    gets through all files too.
    """

    def __init__(self, core: StoreCore, verifier: FileVerifier) -> None:
        self._core = core
        self._verifier = verifier

    async def scrub(self) -> ScrubReport:
        """See `Store.scrub`. Raises StoreError.

        First checks the index, and adds files without a row: their process died between the rename and the row.
        """
        await trio.to_thread.run_sync(self._core.database.check)
        await trio.to_thread.run_sync(self._add_missing_rows)
        files = size = damaged = 0
        while batch := await trio.to_thread.run_sync(self._due):
            for stored in batch:
                sound = await trio.to_thread.run_sync(self._check, stored)
                files, size, damaged = files + 1, size + stored.size, damaged + (not sound)
                await trio.sleep(max(stored.size, SMALLEST) / self._core.limits.scrub_rate)
        return ScrubReport(files, size, damaged)

    def _due(self) -> list[StoredFile]:
        now, age = self._core.clock(), self._core.limits.scrub_age
        return self._core.rows.read_long_ago(_BATCH, now - age, now + age)

    def _check(self, stored: StoredFile) -> bool:
        """False when the file is no longer in the store."""
        _drop_from_page_cache(stored)
        found: StoredFile | None = stored
        failure = None
        with border("cache read", file=str(stored.key)):
            try:
                found = self._verifier.verify(stored.key, thoroughly=True)
            except StoreError as error:  # the disk's, so it concerns all files
                failure = error
        if failure is not None:
            raise failure
        self._core.rows.was_read(stored.key, self._core.clock())
        return found is not None or stored.synthesised

    def _add_missing_rows(self) -> None:
        core = self._core
        for key, _ in walk(core.layout.modules):
            stop_if_cancelled()
            if core.rows.get(key) is None and not core.marks.of(key):
                with border("cache read", file=str(key)), suppress(StoreError):
                    self._verifier.verify(key)
        for path in core.rows.paths():
            stop_if_cancelled()
            with core.stripe(path):
                core.publish(path)


def _drop_from_page_cache(stored: StoredFile) -> None:
    """Make the next read come from the disk, not from the kernel's cache."""
    if not hasattr(os, "posix_fadvise"):
        return
    with suppress(OSError):
        descriptor, _ = fs.open_regular(stored.path)
        try:
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        finally:
            os.close(descriptor)
