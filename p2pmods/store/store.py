"""`Store`, the interface to the node's cached module files and to its records about them.

Files are stored in the layout of Go's module cache, and a SQLite index records the hashes, source and evidence of
each. The store also keeps marks (records that a version must not be served), upstream responses for use in an outage,
and the queue of files that need a proof. Its `alarms`, `traffic` and `counts` have modules of their own. The package
docstring defines these terms.

Every method may be called from any thread. Methods documented as blocking read or sync files, so call them in a
worker thread; the others are quick. When the disk is full or failing, commits raise StoreError but reads continue to
work.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.locked_bounded_dict import LockedBoundedDict
from p2pmods.base.errors import HashMismatch, MalformedData, StoreChanged, StoreError, ZipRefused
from p2pmods.base.util.listeners import Listeners
from p2pmods.config.policy.marks import Mark, MarkState
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.alarms import AlarmRecords
from p2pmods.store.commit import Committer, Content
from p2pmods.store.core import StoreCore
from p2pmods.store.corruption_checks import FileVerifier
from p2pmods.store.counts import StoreCounts
from p2pmods.store.datadir import fs, lifecycle
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.datadir.vanished import VanishedZips
from p2pmods.store.eviction_and_withdrawal import Evictor, Withdrawer
from p2pmods.store.files.manifests import COPY_SUFFIX, ManifestFiles
from p2pmods.store.files.quarantine import quarantined_files
from p2pmods.store.files.sumdb import FROZEN_FILE
from p2pmods.store.files.temp import TempFile
from p2pmods.store.files.witnesses import WitnessFiles
from p2pmods.store.free_space import low_space_message, using_reserved_space
from p2pmods.store.index.audit_rotation import rotate_audit
from p2pmods.store.index.bucket_queue import BucketQueue
from p2pmods.store.index.upstream_verdicts import Verdicts
from p2pmods.store.index.zip_checks import ZipChecks
from p2pmods.store.kept import KeptFiles
from p2pmods.store.linked_zips import LinkedZips
from p2pmods.store.module_cache import ModuleCache, ModuleCacheScanner
from p2pmods.store.pinned import PinnedFiles
from p2pmods.store.savings import Savings
from p2pmods.store.scrubber import Scrubber
from p2pmods.store.traffic import TrafficRecorder
from p2pmods.store.trust.evidence import Pin, SourceKind
from p2pmods.store.trust.file_verification import admit
from p2pmods.store.types import CachedVersion, RefusedFile, RemoveReport, StoredFile, StoredZip, evidence_strength
from p2pmods.store.zip_linker import ZipLinker

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
    from pathlib import Path

    from p2pmods.config.policy.rules import Rules
    from p2pmods.store.datadir.lifecycle import Lock
    from p2pmods.store.limits import StoreLimits
    from p2pmods.store.trust.evidence import Evidence, Source
    from p2pmods.store.trust.file_verification import ExpectedHash, VerifiedFile
    from p2pmods.store.trust.manifest import Signers

__all__ = ["Store", "StoredFile"]

_MAX_LOGGED_EVENTS: Final = 250  # recent refusals and private uploads, which are not logged again


class Store:
    """The module files and records in one data directory. Only one process can have it open at a time.

    Create one with `Store.open`.
    """

    def __init__(self, core: StoreCore, lock: Lock, uploads_private: bool) -> None:
        self._core = core
        self.policy = core.marks  # the marks and rules, which decide whether a version may be used
        self.refusal = core.marks.refusal
        self.check_allowed = core.marks.check
        self.marks = core.marks.lookup
        self.all_marks = core.marks.all
        self._generation_rules = self.rules  # the rules that `generation` has accounted for
        self.verdicts = Verdicts(core.database, core.clock, core.limits)
        self.vanished = VanishedZips(core.layout)
        self.zip_checks = ZipChecks(core, self.vanished)
        self.bucket_queue = BucketQueue(core.database, includes_unproven=uploads_private)
        self.file_rows = core.rows  # for queries; files are added and removed through this class
        self.side_tables = core.side_tables  # likewise for queries
        self.upstream_lists = core.upstream_lists
        self.audit = core.audit  # for events that do not change the store
        self.traffic = TrafficRecorder(core, self.verdicts, self.zip_checks)
        self._lock = lock
        self.limits = core.limits
        self._verifier = FileVerifier(core)
        self.pinned = PinnedFiles(core)  # only for code that creates or promotes them; see `kept`
        self.kept = KeptFiles(core, self.pinned)
        self.pages = core.pages
        self._committer = Committer(core, self._verifier, self.pinned)
        self._withdrawer = Withdrawer(core, self.pinned)
        self._evictor = Evictor(core, self.traffic.requested)
        self.evict = self._evictor.evict
        self.evictable_zip = core.rows.evictable_zip
        scrubber = Scrubber(core, self._verifier, self.pinned)
        self.scrub = scrubber.scrub
        self.suspend_lost = scrubber.suspend_lost
        self._limiter = trio.CapacityLimiter(core.limits.max_verify_threads)
        self.savings = Savings(core.counters, core.unused_files)
        self.manifests = ManifestFiles(core.layout)
        self.copied_manifests = ManifestFiles(core.layout, COPY_SUFFIX)
        self.witnesses = WitnessFiles(core.layout, core.side_tables)
        self.unreadable = core.unreadable
        self.on_damaged = core.on_damaged
        self.alarms = AlarmRecords(core, self._withdrawer)
        self.on_read: Listeners[[Iterable[FileKey]]] = Listeners()  # gets the files that are served or copied
        self.linked = LinkedZips(core, self.pinned, self.kept)
        self.linker = ZipLinker(core, self.pinned, self.linked, self.vanished)
        self.counts = StoreCounts(core, self.pinned, self.linked, self.savings, self.alarms)
        self._logged_refusals: LockedBoundedDict[tuple[FileKey, str], None] = LockedBoundedDict(_MAX_LOGGED_EVENTS)
        self._logged_uploads: LockedBoundedDict[tuple[FileKey, str], None] = LockedBoundedDict(_MAX_LOGGED_EVENTS)

    @classmethod
    def open(
        cls,
        data: Path,
        *,
        clock: Callable[[], float] = time.time,
        limits: StoreLimits,
        rules: Callable[[], Rules],
        signers: Callable[[], Signers],
        uploads_private: bool = False,
        original: Path | None = None,
    ) -> Store:
        """Create or open the store in the directory `data`. Raises StoreError, with a hint for the user.

        `rules` and `signers` return those in effect. They are called before each use, from any thread. A parallel
        node's store also reads the files of the `original` directory.
        """
        layout = Layout(data, original)
        lifecycle.prepare(layout)
        lock = lifecycle.lock(layout)
        try:
            lifecycle.clear_tmp(layout)
            return cls(StoreCore(layout, clock, limits, rules, signers), lock, uploads_private)
        except BaseException:
            lock.release()
            raise

    def close(self) -> None:
        """Save the counters, close the index and release the lock. It is safe to call this more than once."""
        if self._lock.is_locked:
            with suppress(StoreError):
                self.traffic.flush()
            self.pinned.save_uses()
            for path in self._core.file_proxy.postponed.copy():
                with self._core.path_lock(path):
                    self._core.update_file_proxy(path)
            self._core.database.close()
            self._lock.release()

    @property
    def data(self) -> Path:
        return self._core.layout.data

    @property
    def original(self) -> Path | None:
        """The data directory of which this one is a snapshot, if the store is a parallel node's."""
        return self._core.layout.original

    @property
    def modules(self) -> Path:
        """The directory to use with `GOPROXY=file://`."""
        return self._core.layout.modules

    @property
    def generation(self) -> int:
        """A number that increases whenever a served file may be invalid, so that response caches must be cleared."""
        if (rules := self.rules) is not self._generation_rules:
            self._generation_rules = rules
            self._core.generation += 1
        return self._core.generation

    @property
    def revision(self) -> int:
        """Like `generation`, but also increases when a file that is kept by its hash arrives, is synced or goes."""
        return self.generation + self.pinned.changes

    @property
    def rules(self) -> Rules:
        """The `deny` and `allow` rules that are in effect. The versions that they deny count as marked."""
        return self._core.marks.rules()

    def check_disk(self) -> str | None:
        """Test whether the disk accepts writes. Return None if it does, or else the reason. Blocks briefly."""
        self._core.check_disk()
        return self._core.disk_error or self.low_space_message()

    def is_frozen(self, database: str) -> bool:
        """Return whether this checksum database has signed conflicting logs, so that its new data is not trusted."""
        return (self._core.layout.sumdb / database / FROZEN_FILE).exists()

    def low_space_message(self) -> str | None:
        """Return a message if the disk is so low on space that new files should not be cached, else None."""
        return low_space_message(self._core.layout.data)

    def rotate_log(self) -> bool:
        """Compact the audit log if it is large enough, and return whether it was. Blocks. Raises StoreError."""
        return rotate_audit(self._core)

    # Reading

    def get_nowait(self, key: FileKey) -> StoredFile | None:
        """Return the file if its status is unchanged since it was last verified.

        Returns None if it is not in the store, is a synthesized `.info`, or the index cannot be read. Raises
        trio.WouldBlock if the file must be verified first, in which case the caller should use `get`. Raises
        VersionRefused if it must not be served.
        """
        self._core.marks.check(key)
        try:
            row = self._core.rows.get(key)
        except StoreError as error:
            self._core.disk_error = str(error)
            return None
        try:
            status = os.lstat(row.path if row is not None else self._core.layout.file_name(key))
        except OSError:
            if row is None:
                return None
            raise trio.WouldBlock from None  # The file is gone. `get` will drop its row.
        if row is None or fs.fingerprint(status) != row.fingerprint or key in self.unreadable:
            raise trio.WouldBlock  # The file has changed, or a crash prevented its row from being written.
        if row.synthesized:
            return None
        self.traffic.record_request(key)
        return row

    async def get(self, key: FileKey) -> StoredFile | None:
        """Return the file, verifying it again in a worker thread if its status has changed.

        Returns None, without a trio checkpoint, when `get_nowait` would. Also returns None if the file turns out to
        be gone or corrupt, or if a disk failure prevents the check. Raises VersionRefused if it must not be
        served.
        """
        try:
            stored = self.get_nowait(key)
        except trio.WouldBlock:
            stored = await trio.to_thread.run_sync(self._verify_or_none, key, limiter=self._limiter)
            if stored is not None:
                self.traffic.record_request(key)
        else:
            if stored is not None:
                await trio.lowlevel.checkpoint()
        return stored

    async def get_by_hash(self, key: FileKey, h1: str) -> StoredFile | None:
        """Like `get`, but return only the content with this hash, which may be stored or pinned."""
        stored = await self.get(key)
        if stored is not None and stored.h1 == h1:
            return stored
        return await trio.to_thread.run_sync(self.pinned.find, key, h1)

    def _verify_or_none(self, key: FileKey) -> StoredFile | None:
        try:
            return self._verifier.verify(key)
        except StoreError as error:
            self._core.disk_error = str(error)
            return None

    def find_damaged(self, files: Sequence[StoredFile]) -> dict[FileKey, str]:
        """Verify stored or pinned `files`, remove the corrupt ones, and return why each failed. Blocks."""
        damaged = {file.key: reason for file in files if file.is_pinned and (reason := self.pinned.find_damage(file))}
        return damaged | self._verifier.find_damaged(file for file in files if not file.is_pinned)

    def scanner(self, module_cache: ModuleCache) -> ModuleCacheScanner:
        """Return a scanner that indexes Go's module cache, so its files can be counted, given proofs and offered."""
        return ModuleCacheScanner(self._core, module_cache)

    def forget_module_cache(self) -> None:
        """Drop the module cache from the index, after the user has disabled its use. Raises StoreError."""
        self._core.rows.forget_module_cache(self.limits.page_size)

    def open_file(self, stored: StoredFile) -> int:
        """Open `stored` for reading and return the descriptor, which the caller must close.

        Raises StoreChanged if the file has changed since it was verified, or StoreError if it cannot be opened.
        """
        try:
            descriptor, status = fs.open_regular(stored.path)
        except (FileNotFoundError, NotADirectoryError):
            raise StoreChanged(f"{stored.key} is no longer in the cache") from None
        except OSError as error:
            raise fs.store_error("open", stored.path, error) from error
        if not self._is_verified(stored, fs.fingerprint(status)):
            os.close(descriptor)
            raise StoreChanged(f"{stored.key} has changed since it was verified")
        self.on_read.notify([stored.key])
        return descriptor

    def _is_verified(self, stored: StoredFile, fingerprint: str) -> bool:
        """Return whether a file has the content of `stored`, which may have been looked up before it was linked."""
        if fingerprint == stored.fingerprint:
            return True
        with suppress(StoreError):
            row = self._core.rows.get(stored.key)
            return row is not None and (row.sha256, row.fingerprint) == (stored.sha256, fingerprint)
        return False

    def read_file(self, stored: StoredFile) -> bytes:
        descriptor = self.open_file(stored)
        try:
            return fs.pread(descriptor, 0, stored.size)
        except OSError as error:
            raise fs.store_error("read", stored.path, error) from error
        finally:
            os.close(descriptor)

    def signed_h1(self, key: FileKey) -> str | None:
        """Return the file's hash in the version's accepted manifest, or else in that of its copy, if trusted."""
        found = (files.read(key.module) for files in (self.manifests, self.copied_manifests))
        trusted = (signed for signed in found if signed and self._core.signers().accepts(signed))
        return next(filter(None, (signed.manifest.h1(key.kind) for signed in trusted)), None)

    def is_still_trusted(self, stored: StoredFile) -> bool:
        """Return whether `stored` may still be served. A file backed only by signatures needs enough trusted ones."""
        signers = self._core.signers()
        return not stored.evidence or evidence_strength(stored.evidence, signers, stored.key.module.path) > 0

    def satisfies_signers(self, key: FileKey, h1: str) -> bool:
        """Return whether `signers` and `need` allow this content for a client whose go.sum does not list it."""
        signers = self._core.signers()
        if not signers.allowed or self.signed_h1(key) == h1:
            return True
        row = self._core.rows.get(key)
        if row is None or row.h1 != h1:
            return False
        without_pins = tuple(item for item in row.evidence if not isinstance(item, Pin))
        return evidence_strength(without_pins, signers, key.module.path) > 0

    def signed_copy(self, key: FileKey) -> StoredFile | None:
        """Return the pinned file whose hash a trusted manifest lists. This does not count as its use. Blocks."""
        h1 = self.signed_h1(key)
        return None if h1 is None or self.refusal(key) else self.pinned.find(key, h1)

    def recorded_copies(self, key: FileKey, *, is_scan: bool = False) -> list[StoredFile]:
        """Return `rows_for(key)` and the pinned copies, which must not be served by name. Raises StoreError."""
        pinned = self.pinned.copies_of(key)  # These are read first, because they may move into the store.
        return [*self.rows_for(key, is_scan=is_scan), *pinned]

    def readable_copies(self, key: FileKey) -> list[StoredFile]:
        """Return `recorded_copies` for `open_file`, or nothing if the file is refused. Blocks. Raises StoreError."""
        copies = [] if self.marks(key) else self.recorded_copies(key)
        found = (self.pinned.find(key, file.h1) if file.is_pinned and file.h1 else file for file in copies)
        return [file for file in found if file is not None]

    def received_files(self, is_wanted: Callable[[str], bool]) -> list[StoredFile]:
        """Return the wanted paths' files that came from others, and rest on a signature or a go.sum. Blocks."""
        files = [file for file in self.pinned.all_files() if is_wanted(file.key.module.path)]
        for path in filter(is_wanted, self.counts.unproven_by_path()):
            files += self.file_rows.signed(path)
        return [file for file in files if file.source.kind.is_untrusted]

    def trusted_kinds(self, path: str) -> dict[str, set[FileKind]]:
        """Return the kinds of file of each version that a client can get without a go.sum, unless refused. Blocks."""
        found: dict[str, set[FileKind]] = {}
        for file in self.pinned.files_of_path(path):  # These come first, because they may move into the store.
            if file.h1 == self.signed_h1(file.key):
                found.setdefault(file.key.module.version, set()).add(file.key.kind)
        distrusted = {key.module.version for key in self.distrusted(path)}
        for held in self.versions(path):
            if held.version not in distrusted:
                found.setdefault(held.version, set()).update(kind for kind in FileKind if getattr(held, kind.value))
        return found

    def distrusted(self, path: str) -> set[FileKey]:
        """Return the stored files of the module `path` that fail `is_still_trusted`. Blocks. Raises StoreError."""
        signers = self._core.signers()
        signed = (
            self._core.rows.signed(path) if signers.allowed or signers.required > 1 or signers.removed(path) else ()
        )
        return {row.key for row in signed if not self.is_still_trusted(row)}

    def indexed_copies(self, key: FileKey, *, is_scan: bool = False) -> list[StoredFile]:
        """Return `rows_for(key)`, or nothing if the file is refused."""
        return [] if self._core.marks.lookup(key) else self.rows_for(key, is_scan=is_scan)

    def rows_for(self, key: FileKey, *, is_scan: bool = False) -> list[StoredFile]:
        """Return the index rows of `key` in the store and the module cache. The files may never have been checked.

        Set `is_scan` when reading many rows, so that they do not stay in memory.
        """
        rows = (self._core.rows.get(key, is_scan=is_scan), self._core.rows.get(key, in_module_cache=True))
        return [row for row in rows if row is not None and not row.synthesized]

    def has_rows(self, module: ModuleVersion) -> bool:
        """Return whether the index lists any file of `module`, even a pinned one. Raises StoreError."""
        return bool(self.side_tables.pinned(module)) or self.file_rows.has_version(module)

    def has(self, key: FileKey) -> bool:
        """Return whether `filter_stored` would include `key`. A `get` that follows reuses the query."""
        row = None if self._core.marks.lookup(key) else self._core.rows.get(key)
        return row is not None and not row.synthesized and key not in self.unreadable and self.is_still_trusted(row)

    def filter_stored(self, keys: Iterable[FileKey]) -> set[FileKey]:
        """Return the keys that the store can serve. Blocks in proportion to their number. Raises StoreError."""
        stored = self._core.rows.filter_stored([key for key in keys if not self._core.marks.lookup(key)])
        return stored.difference(self.unreadable.copy(), *map(self.distrusted, {key.module.path for key in stored}))

    def filter_kept(self, keys: Collection[FileKey]) -> set[FileKey]:
        """Like `filter_stored`, but include the keys that can be served only to a client with the right hash."""
        paths = set(self.side_tables.pinned_paths())
        candidates = (key for key in keys if key.module.path in paths and not self.refusal(key))
        return set(filter(self.pinned.copies_of, candidates)) | self.filter_stored(keys)

    def filter_unproven(self, modules: Iterable[ModuleVersion]) -> set[FileKey]:
        """Return the `.mod` files and zips of `modules` that are in the store or the module cache without any proof.

        Blocks in proportion to the number of modules. Raises StoreError.
        """
        return self._core.rows.filter_unproven([module for module in modules if not self._core.marks.lookup(module)])

    def proven_page(self, after: FileKey | None, *, in_module_cache: bool) -> tuple[list[StoredFile], FileKey | None]:
        """Return the next page of files that have a proof, from either the store or the module cache.

        Also returns the key to pass as `after` for the following page, or None at the end. Blocks briefly. Raises
        StoreError.
        """
        page = self._core.rows.page(after, self.limits.page_size, in_module_cache=in_module_cache)
        proven = [row for row in page if row.proven and not self._core.marks.lookup(row.key)]
        return proven, page[-1].key if page else None

    def guest_files(self, path: str) -> set[FileKey]:
        """Return the files of a module that only the guests of `p2pmods share` have requested. Raises StoreError."""
        return {key for key in self.file_rows.guest_files(path) if key not in self.traffic.requested}

    def imported_versions(self, path: str, source_urls: Sequence[str]) -> list[str]:
        """Return the versions of `path` whose trusted zips were published or imported. Raises StoreError.

        Reading a public version from one of the node's own sources, at `source_urls`, is a download and does not
        count.
        """
        imported = self.file_rows.imported_versions(path, source_urls)
        distrusted = {key.module.version for key in self.distrusted(path)} if imported else set()
        return [version for version in imported if version not in distrusted]

    def versions(self, path: str) -> list[CachedVersion]:
        """Return the versions of a module path that have files in the store, in semver order."""
        return self._core.file_proxy.versions(path)

    # Writing

    def temp(self) -> TempFile:
        """Create a temporary file to download into. Raises StoreError only if it cannot be created anywhere.

        A file that is created while the disk is low on space cannot be committed.
        """
        return TempFile(self._core.layout.tmp, self.low_space_message())

    def commit(self, verified: VerifiedFile, content: Content, *, is_replaceable: bool = False) -> StoredFile:
        """Store a verified file and return its row. Blocks.

        `content` is a TempFile, bytes, or a path in the module cache, which is linked or copied. A TempFile is
        consumed on success; if this raises, the caller still owns it. A file that `is_replaceable` can be downloaded
        again, so it needs no slow flush.

        If the store already has the same file, the new evidence is added to it. If it has different contents with
        evidence that is at least as strong, that file is kept and returned. To republish a removed version, commit
        all of its files and then call `lift_tombstone`.

        Raises StoreError (for example if the disk is full, leaving nothing behind), HashMismatch if `content` is not
        what was verified, VersionRefused.
        """
        return self._committer.commit(verified, content, is_replaceable=is_replaceable)

    def is_replaceable(self, verified: VerifiedFile, is_public: Callable[[str], bool]) -> bool:
        """Return whether the upstream can be expected to serve the file again. Its proof may arrive later."""
        module = verified.key.module
        has_vanished = f"{module}.zip" in self.vanished.names()
        return not has_vanished and (verified.proven or is_public(module.path))

    def promote_pinned(self, pinned_file: StoredFile, expected: ExpectedHash) -> None:
        """Move a pinned file into the store, now that `expected` makes it valid for every client. Blocks.

        A file that does not match `expected` is recorded as refused, and quarantined if it is corrupt. The file stays
        pinned if the store keeps other content for its version. Raises StoreError, VersionRefused.
        """
        try:
            checked, _ = self.pinned.check(pinned_file.key, pinned_file.path)
            verified = admit(checked, pinned_file.source, [expected])
            with using_reserved_space(), self.temp() as temp:
                with fs.stream_regular(pinned_file.path) as stream:
                    while part := stream.read(fs.CHUNK_SIZE):
                        temp.write(part)
                stored = self.commit(verified, temp)
        except (MalformedData, ZipRefused, HashMismatch) as error:
            self.refuse(pinned_file.key, pinned_file.source, str(error))
            self.pinned.find_damage(pinned_file)
        except OSError as error:
            raise fs.store_error("read", pinned_file.path, error) from error
        else:
            if stored.h1 == pinned_file.h1:
                self.pinned.discard(pinned_file, "moved into modules/")

    def add_evidence(self, file: StoredFile | FileKey, *evidence: Evidence) -> StoredFile | None:
        """Add `evidence` to a file and return its new row. A FileKey refers to the copy in the store.

        Returns None if the file is gone or its contents were replaced. Raises StoreError.
        """
        row = self._core.rows.get(file) if isinstance(file, FileKey) else file
        return None if row is None or not row.sha256 else self._committer.merge(row, evidence)

    def refuse(self, key: FileKey, source: Source, reason: str) -> None:
        """Record in the audit log, and for `p2pmods why`, that a file offered as `key` was refused.

        A file in the module cache is recorded only once per reason, because it stays there and peers can request it
        endlessly.
        """
        if source.kind is SourceKind.MODULE_CACHE:
            if (key, reason) in self._logged_refusals:
                return
            self._logged_refusals[key, reason] = None
        self._core.audit.refused(key, source, reason)
        with suppress(StoreError):
            self._core.side_tables.add_refusal(RefusedFile(key, source, reason))

    def log_upload(self, key: FileKey, node: str) -> None:
        """Record in the audit log that a private file was uploaded to `node`, unless that was done recently."""
        if (key, node) not in self._logged_uploads:
            self._logged_uploads[key, node] = None
            self._core.audit.uploaded(key, node)

    # Eviction and withdrawal

    def zips_page(self, after: FileKey | None) -> tuple[list[StoredZip], FileKey | None]:
        """Return the next page of zips that are candidates for eviction.

        Also returns the key to pass as `after` for the following page, or None at the end. Blocks briefly. Raises
        StoreError.
        """
        page = self._core.rows.evictable_zips(after, self.limits.page_size)
        return page, page[-1].key if page else None

    def drop_info(self, key: FileKey, reason: str) -> None:
        """Delete a stored `.info` file, so that a better one can take its place. Blocks. Raises StoreError."""
        with self._core.path_lock(key.module.path):
            row = self._core.rows.get(key)
            if row is not None:
                fs.remove(self._core.layout.file(key))
                if not row.synthesized:
                    self._core.audit.evicted(row, reason)
                self._core.forget([row])

    def evict_pinned(self, file: StoredFile, reason: str, *, last_used: float | None = None) -> int:
        """Remove one of `pinned.all_files`, and return the number of bytes freed. Blocks. Raises StoreError.

        Returns 0 and keeps the file if it arrived or was requested recently, or was replaced after it was listed. A
        caller that has judged `pinned.last_used` itself passes that time, so that only a later use counts.

        The version's last file takes its `.info` and its copied manifest along. An accepted manifest always stays.
        """
        module = file.key.module
        with self._core.path_lock(module.path):
            freed = self.pinned.evict(file, reason, last_used)
            if freed is None:
                return 0
            rows = [row for kind in (FileKind.MOD, FileKind.ZIP) for row in self.rows_for(FileKey(module, kind))]
            rows += self.pinned.rows_for(module)
            if not rows:
                self.witnesses.remove(module)
            if all(row.in_module_cache for row in rows):
                self.copied_manifests.remove(module)
                self.drop_info(FileKey(module, FileKind.INFO), reason)
            return freed

    def roll_back(self, files: Iterable[VerifiedFile]) -> None:
        """Remove those of `files` that were committed, after the rest of their version failed to commit. Blocks."""
        for verified in files:
            self._evictor.roll_back(verified)

    def quarantine(self, key: FileKey, reason: str) -> None:
        """Move a stored file into quarantine. Raises StoreError if that fails."""
        with self._core.path_lock(key.module.path):
            row = self._core.rows.get(key)
            if row is not None:
                self._core.quarantine(row, reason)

    def poison(self, key: FileKey, reason: str) -> None:
        """Stop serving the version of `key`, because two authoritative hashes for that file conflict.

        All files of the version are quarantined. The mark takes effect even if this raises StoreError.
        """
        self._withdrawer.withdraw(Mark(key.module, MarkState.POISONED, key.kind.value, reason, self._core.clock()))

    def remove(self, module: ModuleVersion) -> RemoveReport:
        """Remove all files of `module` and leave a tombstone, which takes effect even if this raises StoreError."""
        try:
            stored = self._withdrawer.remove(module)
        finally:
            self.manifests.remove(module)
            self.copied_manifests.remove(module)
            self.witnesses.remove(module)
            sizes = self.pinned.remove(module)
            for path in quarantined_files(self._core.layout, module):
                with fs.as_store_error("remove", path), suppress(FileNotFoundError):
                    fs.unlink(path)
        return RemoveReport(module, stored.files + len(sizes), stored.bytes + sum(sizes))

    def lift_tombstone(self, module: ModuleVersion, may_lift: Callable[[], bool] = lambda: True) -> bool:
        """Remove the tombstone because the user wants `module` again. Return False if there was none."""
        return self._withdrawer.lift(module, MarkState.REMOVED, may_lift)

    def withdraw(self, module: ModuleVersion, state: MarkState, reason: str) -> None:
        """Stop serving a version that the upstream refuses. `state` is one of UPSTREAM_STATES. Blocks.

        Malware is quarantined. A blocked zip stays on disk, because the block may be a mistake. The mark takes effect
        even if this raises StoreError.
        """
        self._withdrawer.withdraw(Mark(module, state, FileKind.ZIP.value, reason, self._core.clock()))

    def add_mark(self, mark: Mark) -> None:
        """Withdraw a version for the reason that another store has recorded. Blocks. Raises StoreError."""
        self._withdrawer.withdraw(mark)

    def reinstate(self, mark: Mark) -> None:
        """Remove a mark that `withdraw` set. Blocks briefly. Raises StoreError."""
        self._withdrawer.lift(mark.module, mark.state)

    def record_versions(self, path: str, versions: Iterable[str]) -> None:
        """Record the canonical versions that an upstream listed for `path`, for `UpstreamLists.highest`.

        Raises StoreError.
        """
        if self._core.upstream_lists.record_versions(path, versions):
            with self._core.path_lock(path):
                self._core.update_file_proxy(path)

    # The proof queue, which consists of the rows of `files` that have no proof

    def unproven_due(
        self,
        limit: int,
        wanted: Callable[[str], bool] = lambda _path: True,
        cached: frozenset[str] | None = None,
        spared: Container[str] = (),
    ) -> list[ModuleVersion]:
        """Return up to `limit` versions that are due for a lookup; see `FileRows.unproven_due`. Raises StoreError."""
        return self._core.rows.unproven_due(limit, self._core.clock(), wanted, cached, spared)

    def postpone_proofs(self, seconds: Mapping[ModuleVersion, float]) -> None:
        """Exclude each module from `unproven_due` for the given number of seconds. Raises StoreError."""
        now = self._core.clock()
        self._core.rows.postpone({module: now + wait for module, wait in seconds.items()})
