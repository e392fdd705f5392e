"""The store of module files: on disk in GOMODCACHE layout, with an index of what is known about each.

Methods that say "blocks" read or sync files: call them in a worker thread. All others are quick. Every method may be
called from any thread. When the disk is full or failing, commits raise StoreError while reading goes on.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import HashMismatch, MalformedData, StoreChanged, StoreError, ZipRefused
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.commit import Committer, Content
from p2pmods.store.core import StoreCore
from p2pmods.store.datadir import fs, prepare
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.eviction import Evictor, Withdrawer
from p2pmods.store.files.manifests import ManifestFiles
from p2pmods.store.files.temp import TempFile
from p2pmods.store.index.audit_rotation import rotate_audit
from p2pmods.store.index.side_tables import Mark, WithdrawnState
from p2pmods.store.ledger import Ledger
from p2pmods.store.limits import StoreLimits
from p2pmods.store.module_cache import ModuleCache, ModuleCacheScanner
from p2pmods.store.pinned import PinnedFiles
from p2pmods.store.space import using_reserve
from p2pmods.store.types import Alarm, HeldVersion, HeldZip, RefusedBytes, RemoveReport, StoredFile, rank
from p2pmods.store.verification import FileVerifier, Scrubber, ScrubReport
from p2pmods.trust.evidence import SourceKind
from p2pmods.trust.files import admit
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from pathlib import Path

    from p2pmods.store.datadir.prepare import Lock
    from p2pmods.store.index.database import Row
    from p2pmods.trust.evidence import Evidence, Source
    from p2pmods.trust.files import Statement, VerifiedFile
    from p2pmods.trust.manifest import Signers

__all__ = ["Store", "StoredFile"]

_NOTED: Final = 10_000  # refusals, and receivers of private files, that need not be recorded again


class Store(Ledger):
    """One data directory, opened by one process at a time."""

    def __init__(self, core: StoreCore, lock: Lock) -> None:
        """Use `Store.open`."""
        super().__init__(core)
        self._lock = lock
        self.limits = core.limits
        self._verifier = FileVerifier(core)
        self._committer = Committer(core, self._verifier)
        self._withdrawer = Withdrawer(core)
        self._evictor = Evictor(core, self._requested)
        self._scrubber = Scrubber(core, self._verifier)
        self._limiter = trio.CapacityLimiter(core.limits.verifiers)
        self.pinned = PinnedFiles(core.layout, core.notes, core.limits.pinned_bytes)
        self.manifests = ManifestFiles(core.layout)
        self._noted: BoundedDict[tuple[FileKey, str], None] = BoundedDict(_NOTED)
        self._receivers: BoundedDict[tuple[FileKey, str], None] = BoundedDict(_NOTED)

    @classmethod
    def open(cls, data: Path, *, clock: Callable[[], float] = time.time, limits: StoreLimits | None = None) -> Store:
        """Create or open the store in directory `data`. Raises StoreError, whose text says what to do."""
        layout = Layout(data)
        prepare.prepare(layout)
        lock = prepare.lock(layout)
        try:
            prepare.sweep(layout)
            return cls(StoreCore(layout, clock, limits or StoreLimits()), lock)
        except BaseException:
            lock.release()
            raise

    def close(self) -> None:
        """Save the counters and release the lock. May be called again."""
        if self._lock.is_locked:
            super().close()
            self._lock.release()

    @property
    def data(self) -> Path:
        return self._core.layout.data

    @property
    def modules(self) -> Path:
        """The directory for `GOPROXY=file://…`."""
        return self._core.layout.modules

    @property
    def generation(self) -> int:
        """Grows whenever a served file may have become invalid: then caches of answers must be emptied."""
        return self._core.generation

    def look_at_disk(self) -> str | None:
        """Blocks a little: test whether the disk takes writes (again); None if so, else the reason."""
        self._core.look_at_disk()
        return self._core.trouble or self.shortage()

    def rotate_log(self) -> bool:
        """Blocks: compact audit.jsonl if it is due; False when it is not. Raises StoreError."""
        return rotate_audit(self._core)

    # Reading

    def get_nowait(self, key: FileKey) -> StoredFile | None:
        """The file, if its status is unchanged since its last verification; None when it is not in the store.

        Raises trio.WouldBlock when it must be verified first (call `get`), Poisoned and Tombstoned.
        """
        self._core.marks.check(key)
        try:
            row = self._core.rows.get(key)
        except StoreError as error:
            self._core.trouble = str(error)
            return None
        try:
            status = os.lstat(row.path if row is not None else self._core.layout.file_name(key))
        except OSError:
            if row is None:
                return None
            raise trio.WouldBlock from None  # the file is gone: `get` drops its row
        if row is None or fs.fingerprint(status) != row.fingerprint:
            raise trio.WouldBlock  # written by a process that died before its row, or changed since
        if row.synthesised:
            return None
        self._requested[key] = self._core.clock()
        return row

    async def get(self, key: FileKey) -> StoredFile | None:
        """The file, verified again in a thread if its status has changed. Raises Poisoned and Tombstoned.

        None when it is not in the store (returned without a checkpoint), or was damaged: then it is in quarantine
        now.
        """
        try:
            found = self.get_nowait(key)
        except trio.WouldBlock:
            found = await trio.to_thread.run_sync(self._verify_or_none, key, limiter=self._limiter)
            if found is not None:
                self._requested[key] = self._core.clock()
        else:
            if found is not None:
                await trio.lowlevel.checkpoint()
        return found

    def _verify_or_none(self, key: FileKey) -> StoredFile | None:
        try:
            return self._verifier.verify(key)
        except StoreError as error:
            self._core.trouble = str(error)
            return None

    def find_damaged(self, files: Iterable[StoredFile]) -> dict[FileKey, str]:
        """Blocks: verify these files; the damaged ones, which are in quarantine now, and why."""
        return self._verifier.find_damaged(files)

    async def scrub(self) -> ScrubReport:
        """Verify, slowly, every file that was not read for `limits.scrub_age`. Raises StoreError.

        Finds corruption that changed no status, and adds files that a killed process left without a row.
        """
        return await self._scrubber.scrub()

    def scanner(self, module_cache: ModuleCache) -> ModuleCacheScanner:
        """A scanner that indexes the user's module cache, so that its files can be counted, proven and offered."""
        return ModuleCacheScanner(self._core, module_cache)

    def forget_module_cache(self) -> None:
        """Drop the module cache from the index, as the user turned it off. Raises StoreError."""
        self._core.rows.forget_module_cache(self.limits.page)

    def open_file(self, stored: StoredFile) -> int:
        """A descriptor to read `stored`; the caller closes it.

        Raises StoreChanged when the file changed since it was verified, StoreError when it cannot be opened.
        """
        try:
            descriptor, status = fs.open_regular(stored.path)
        except (FileNotFoundError, NotADirectoryError):
            raise StoreChanged(f"{stored.key} is no longer in the cache") from None
        except OSError as error:
            raise fs.store_error("open", stored.path, error) from error
        if fs.fingerprint(status) != stored.fingerprint:
            os.close(descriptor)
            raise StoreChanged(f"{stored.key} has changed since it was verified")
        return descriptor

    def trust(self, signers: Signers) -> None:
        """Whose signatures on private modules count from now on."""
        self._core.signers = signers

    def still_counts(self, stored: StoredFile) -> bool:
        """Whether it may be served: what only signatures vouch for needs enough that count today."""
        return not stored.evidence or rank(stored.evidence, self._core.signers) > 0

    def held(self, key: FileKey) -> list[StoredFile]:
        """The index rows of `key` in the store and the module cache. The files are not checked, maybe never were.

        Empty for poisoned and removed modules.
        """
        if self._core.marks.of(key):
            return []
        rows = (self._core.rows.get(key), self._core.rows.get(key, in_module_cache=True))
        return [row for row in rows if row is not None and not row.synthesised]

    def which_held(self, keys: Iterable[FileKey]) -> set[FileKey]:
        """Those of `keys` that are in the store. Blocks, longer for more keys. Raises StoreError."""
        return self._core.rows.which_held([key for key in keys if not self._core.marks.of(key)])

    def which_unproven(self, modules: Iterable[ModuleVersion]) -> set[FileKey]:
        """The `.mod`s and zips of these that are in the store or the module cache, and have a proof in neither.

        Blocks, as `which_held`. Raises StoreError.
        """
        return self._core.rows.which_unproven([module for module in modules if not self._core.marks.of(module)])

    def watch(self, on_change: Callable[[Iterable[FileKey]], None] | None) -> None:
        """Call `on_change` with the keys of every changed row, of the store or the module cache, from any thread."""
        self._core.rows.on_change = on_change

    def proven_page(self, after: FileKey | None, *, in_module_cache: bool) -> tuple[list[StoredFile], FileKey | None]:
        """Blocks a little: the next proven files of one place, and the key to continue after (None at the end).

        Raises StoreError.
        """
        page = self._core.rows.page(after, self.limits.page, in_module_cache=in_module_cache)
        proven = [row for row in page if row.proven and not self._core.marks.of(row.key)]
        return proven, page[-1].key if page else None

    def pages(self) -> Iterator[list[StoredFile]]:
        """Every file in the store (not in the module cache), in order. Blocks a little for each page.

        Raises StoreError.
        """
        page = self._core.rows.page(None, self.limits.page)
        while page:
            yield page
            page = self._core.rows.page(page[-1].key, self.limits.page)

    def search(self, text: str, limit: int) -> tuple[int, list[Row]]:
        """As FileRows.search. Blocks."""
        return self._core.rows.search(text, limit)

    def published(self) -> list[str]:
        """As FileRows.published. Blocks. Raises StoreError."""
        return self._core.rows.published()

    def versions(self, path: str) -> list[HeldVersion]:
        """The versions of a module path with files in the store, in semver order."""
        return self._core.file_proxy.versions(path)

    # Writing

    def temp(self) -> TempFile:
        """A new temporary file to write into. Raises StoreError only when no disk of this machine takes it.

        During a `shortage` the file cannot be committed.
        """
        return TempFile(self._core.layout.tmp, self.shortage())

    def commit(self, verified: VerifiedFile, content: Content) -> StoredFile:
        """Blocks: store a file. `content` is a TempFile, bytes, or a path in the module cache (linked or copied).

        This consumes a TempFile, unless it raises: then the caller still owns it. If the store has the same file, the
        new evidence is added to that; if it has other bytes with evidence at least as good, these stay and are
        returned. Raises StoreError (disk full, …: nothing is left behind), HashMismatch when `content` is not what
        was verified, Poisoned, Tombstoned. Who publishes a removed version calls `allow` once all its files are here.
        """
        return self._committer.commit(verified, content)

    def adopt_pinned(self, kept: StoredFile, statement: Statement) -> None:
        """Blocks: move a file of `pinned` into the store, as `statement` proves it for everybody. Raises as `commit`.

        One that is damaged is removed.
        """
        try:
            checked, _ = self.pinned.check(kept.key, kept.path)
            verified = admit(checked, kept.source, [statement])
            with using_reserve(), self.temp() as temp:
                with fs.stream_regular(kept.path) as stream:
                    while part := stream.read(fs.WINDOW):
                        temp.write(part)
                self.commit(verified, temp)
        except (MalformedData, ZipRefused, HashMismatch) as error:
            self.refuse(kept.key, kept.source, str(error))
        except OSError as error:
            raise fs.store_error("read", kept.path, error) from error
        fs.remove(kept.path)

    def add_evidence(self, held: StoredFile | FileKey, *evidence: Evidence) -> StoredFile | None:
        """Add `evidence` to a file; a key means the file in the store. Returns the new row. Raises StoreError.

        None when the file is gone or was replaced by other bytes.
        """
        row = self._core.rows.get(held) if isinstance(held, FileKey) else held
        return None if row is None or not row.sha256 else self._committer.merge(row, evidence)

    def refuse(self, key: FileKey, source: Source, reason: str) -> None:
        """Record that a file for `key` was refused, in the audit log and for the command `why`.

        One in the module cache once for each reason: it lies there, and others may ask for it without end.
        """
        if source.kind is SourceKind.MODULE_CACHE:
            if (key, reason) in self._noted:
                return
            self._noted[key, reason] = None
        self._core.audit.refused(key, source, reason)
        with suppress(StoreError):
            self._core.notes.add_refusal(RefusedBytes(key, source, reason))

    def refusals(self, module: ModuleVersion) -> list[RefusedBytes]:
        return self._core.notes.refusals(module)

    def all_refusals(self) -> list[RefusedBytes]:
        """Of every module, oldest first. Blocks."""
        return self._core.notes.all_refusals()

    def log_given(self, key: FileKey, node: str) -> None:
        """Record in the audit log, once, that the node `node` got a private file, or some of it."""
        if (key, node) not in self._receivers:
            self._receivers[key, node] = None
            self._core.audit.given(key, node)

    def receivers(self, module: ModuleVersion) -> dict[str, float]:
        """Blocks: the nodes that got private files of this version from here, or some of one, and when first."""
        return self._core.audit.receivers(module)

    # Taking out of service

    def zips_page(self, after: FileKey | None) -> tuple[list[HeldZip], FileKey | None]:
        """Blocks a little: the next zips to choose from for eviction, and the key to continue after (None at the
        end).

        Raises StoreError.
        """
        page = self._core.rows.zips(after, self.limits.page)
        return page, page[-1].key if page else None

    def zip(self, key: FileKey) -> HeldZip | None:
        """Blocks a little: one zip as in `zips_page`, or None. Raises StoreError."""
        return self._core.rows.zip(key)

    def evict(self, found: HeldZip, reason: str) -> int:
        """Blocks a little: remove a zip from the store (not from the module cache) to make room; the bytes freed.

        0 when it stays, because it was requested or changed since it was listed. Open descriptors stay readable.
        Raises StoreError when it cannot be removed.
        """
        return self._evictor.evict(found, reason)

    def take_back(self, files: Iterable[VerifiedFile]) -> None:
        """Blocks: remove those of `files` that were committed, as others that belong to them could not be."""
        for verified in files:
            self._evictor.take_back(verified)

    def quarantine(self, key: FileKey, reason: str) -> None:
        """Move a file of the store into quarantine. Raises StoreError when that fails."""
        with self._core.stripe(key.module.path):
            row = self._core.rows.get(key)
            if row is not None:
                self._core.quarantine(row, reason)

    def poison(self, key: FileKey, reason: str) -> None:
        """Stop serving the version of `key`, as two authorities contradict each other about that file.

        All files of the version go into quarantine. Raises StoreError; the mark is in force even then.
        """
        self._withdrawer.withdraw(
            Mark(key.module, WithdrawnState.POISONED, key.kind.value, reason, self._core.clock())
        )

    def absolve(self, module: ModuleVersion) -> bool:
        """Remove the poison mark, as a person decided. False when there was none."""
        return self._withdrawer.lift(module, WithdrawnState.POISONED)

    def acknowledge(self, alarms: Sequence[Alarm]) -> None:
        """A person has looked at these: show them no more, and allow the poisoned versions again.

        Blocks a little for each. Raises StoreError.
        """
        for alarm in alarms:
            if alarm.poisoned is not None:
                self.absolve(alarm.poisoned)
        self._core.notes.put_alarms([replace(alarm, acknowledged=True) for alarm in alarms])
        for alarm in alarms:
            self._core.audit.alarm("acknowledged", alarm.id)

    def remove(self, module: ModuleVersion) -> RemoveReport:
        """Remove all files of `module` and leave a tombstone, which is in force even when this raises StoreError."""
        self.manifests.remove(module)
        return self._withdrawer.remove(module)

    def allow(self, module: ModuleVersion) -> bool:
        """Remove the tombstone, as the user wants `module` again. False when there was none."""
        return self._withdrawer.lift(module, WithdrawnState.REMOVED)

    def withdraw(self, module: ModuleVersion, state: WithdrawnState, reason: str) -> None:
        """Blocks: stop serving a version that the upstream refuses. `state` is one of UPSTREAM_STATES.

        Malware is moved into quarantine. A blocked zip stays on disk, because the block may be a mistake. Raises
        StoreError; the mark is in force even then.
        """
        self._withdrawer.withdraw(Mark(module, state, FileKind.ZIP.value, reason, self._core.clock()))

    def reinstate(self, mark: Mark) -> None:
        """Blocks a little: remove a mark that `withdraw` has set. Raises StoreError."""
        self._withdrawer.lift(mark.module, mark.state)

    def check_allowed(self, subject: ModuleVersion | FileKey) -> None:
        """Raises Poisoned or Tombstoned when `subject` must not be served, from the module cache either."""
        self._core.marks.check(subject)

    def marks(self, subject: ModuleVersion | FileKey) -> tuple[Mark, ...]:
        return self._core.marks.of(subject)

    def all_marks(self) -> list[Mark]:
        return self._core.marks.all()
