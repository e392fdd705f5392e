"""The store of module files: on disk in GOMODCACHE layout, with an index of what is known about each.

Methods that say "blocks" read or sync files: call them in a worker thread. All others are quick. Every method may be
called from any thread. When the disk is full or failing, commits raise StoreError while reading goes on.
"""

from __future__ import annotations

import itertools
import os
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.errors import HashMismatch, MalformedData, Poisoned, StoreChanged, StoreError, ZipRefused
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.commit import Committer, Content
from p2pmods.store.core import QUARANTINED, StoreCore
from p2pmods.store.datadir import fs, prepare
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.eviction import Evictor, Withdrawer
from p2pmods.store.files import quarantine
from p2pmods.store.files.manifests import ManifestFiles
from p2pmods.store.files.sumdb import FROZEN
from p2pmods.store.files.temp import TempFile
from p2pmods.store.index.audit_rotation import rotate_audit
from p2pmods.store.index.side_tables import Mark, WithdrawnState
from p2pmods.store.index.verdicts import Verdicts
from p2pmods.store.limits import StoreLimits
from p2pmods.store.module_cache import ModuleCache, ModuleCacheScanner
from p2pmods.store.pinned import PinnedFiles
from p2pmods.store.space import shortage_of, using_reserve
from p2pmods.store.types import (
    Alarm,
    Amount,
    FileTraffic,
    HeldVersion,
    HeldZip,
    RefusedBytes,
    RememberedAnswer,
    RemoveReport,
    StoredFile,
    rank,
)
from p2pmods.store.verification import FileVerifier, Scrubber, ScrubReport
from p2pmods.trust.evidence import SourceKind
from p2pmods.trust.files import admit
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

    from p2pmods.store.datadir.prepare import Lock
    from p2pmods.store.index.database import Row
    from p2pmods.trust.evidence import Evidence, Source
    from p2pmods.trust.files import Statement, VerifiedFile
    from p2pmods.trust.manifest import Signers

__all__ = ["Store", "StoreStatistics", "StoredFile"]

_NOTED: Final = 10_000  # refusals, and receivers of private files, that need not be recorded again
COUNTING: Final = 0.02  # largest share of time spent on counting the files of the module cache
MAX_FACTS: Final = 1 << 20  # bytes of an evidence.json or a note, which have a few thousand
_GIVEN: Final = "given"
_SOURCES: Final = frozenset(kind.value for kind in SourceKind)
_STORED_ZIPS: Final = "SELECT COUNT(*) FROM files WHERE kind = 'zip' AND place = 0"
# A rejected file in Go's module cache has a fingerprint but no hash.
_MODULE_CACHE_ZIPS: Final = (
    "SELECT COUNT(*) FROM files AS c WHERE place = 1 AND kind = 'zip' AND (sha256 != '' OR fingerprint = '') AND NOT"
    " EXISTS (SELECT 1 FROM files AS s WHERE (s.path, s.version, s.kind, s.place) = (c.path, c.version, 'zip', 0))"
)


def _no_traffic() -> dict[str, FileTraffic]:
    return {kind.value: FileTraffic() for kind in SourceKind}


@dataclass(frozen=True, slots=True)
class StoreStatistics:
    """The content of the store (without the module cache) and its traffic; by default, of an empty one.

    `traffic` and `given` are totals over all starts, `traffic_now` and `given_now` those since this start; the keys
    of traffic are `P2pmods-Source` values. `trouble` is the last disk or index error that was worked around, None
    after a successful commit.
    """

    modules: int = 0
    files: int = 0
    bytes: int = 0
    quarantined: int = 0
    alarms: tuple[Alarm, ...] = ()
    traffic: Mapping[str, FileTraffic] = field(default_factory=_no_traffic)
    given: FileTraffic = field(default_factory=FileTraffic)
    traffic_now: Mapping[str, FileTraffic] = field(default_factory=_no_traffic)
    given_now: FileTraffic = field(default_factory=FileTraffic)
    trouble: str | None = None
    traffic_today: Mapping[str, FileTraffic] = field(default_factory=_no_traffic)


class Store:
    """One data directory, opened by one process at a time."""

    def __init__(self, core: StoreCore, lock: Lock) -> None:
        """Use `Store.open`."""
        self._core = core
        self._evidence = quarantine.Evidence(core.layout, core.limits)
        self.verdicts = Verdicts(core.database, core.clock, core.limits)
        self._requested: dict[FileKey, float] = {}
        self._flushed_at = core.clock()
        self._totals: tuple[int, tuple[int, int, int]] = (-1, (0, 0, 0))
        self._is_counted = False
        self._stored_zips = self._module_cache_zips = 0
        self._unproven: tuple[int, dict[str, int]] = (-1, {})
        self._in_module_cache: tuple[int, Amount] = (-1, Amount())
        self._count_again = 0.0  # monotonic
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
            with suppress(StoreError):
                self.flush()
            self._core.database.close()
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

    # Answers of upstreams

    def remember(self, path: str, query: str, answer: RememberedAnswer) -> None:
        """Save an upstream's answer to `query` ("list", "@latest", "main", …) about `path`. Raises StoreError."""
        self._core.upstream_lists.remember(path, query, answer)

    def recall(self, path: str, query: str) -> RememberedAnswer | None:
        """The last saved answer, however old. Raises StoreError."""
        return self._core.upstream_lists.recall(path, query)

    def saw(self, path: str, versions: Iterable[str]) -> None:
        """Record canonical versions that an upstream listed for `path`; see `highest`. Raises StoreError."""
        if self._core.upstream_lists.saw(path, versions):
            with self._core.stripe(path):
                self._core.publish(path)

    def highest(self, path: str) -> str | None:
        """The version that go would pick as the latest of all ever seen, or None. Raises StoreError."""
        return self._core.upstream_lists.highest(path)

    # Alarms

    def keep_contradiction(
        self, key: FileKey | str, statement: Mapping[str, Any], blobs: Mapping[str, bytes | Path]
    ) -> str | None:
        """Blocks: keep both sides of a contradiction about `key` for ever; returns a directory name below evidence/.

        `blobs` maps file names to contents, or to files to link or copy. The same contradiction is kept once. None
        when evidence/ is full. Raises StoreError.
        """
        core = self._core
        try:
            return self._evidence.keep(key, statement, blobs, core.clock())
        except OSError as error:
            raise fs.store_error("save evidence in", core.layout.evidence, error) from error

    def read_evidence(self, name: str) -> bytes | None:
        """The file `name` below evidence/. None when it is not there, or too large to be notes or facts."""
        try:
            with fs.stream_regular(self._core.layout.evidence / name) as file:
                data = file.read(MAX_FACTS + 1)
        except (OSError, ValueError):
            return None
        return data if len(data) <= MAX_FACTS else None

    def raise_alarm(self, alarm_id: str, text: str, evidence: str | None = None) -> None:
        """Show an alarm until a person acknowledges it; raising it again resets that. Raises StoreError."""
        self._core.audit.alarm("alarm", alarm_id, text, evidence)
        self._core.notes.put_alarms([Alarm(alarm_id, self._core.clock(), text, evidence, acknowledged=False)])

    def alarms(self) -> list[Alarm]:
        """All alarms ever raised, and one for each version that is poisoned now, oldest first. Raises StoreError."""
        alarms = self._core.notes.alarms()
        poisoned = [mark for mark in self._core.marks.all() if mark.state is WithdrawnState.POISONED]
        if not poisoned:
            return list(alarms)
        found = {alarm.id: alarm for alarm in alarms}
        for mark in poisoned:
            text = str(Poisoned(str(mark.module), mark.reason))
            alarm = Alarm(f"poisoned:{mark.module}", mark.at, text, None, acknowledged=False)
            found[alarm.id] = alarm
        return sorted(found.values(), key=lambda alarm: (alarm.since, alarm.id))

    def is_frozen(self, database: str) -> bool:
        """Whether this checksum database contradicted itself, so that nothing new of it is believed."""
        return (self._core.layout.sumdb / database / FROZEN).exists()

    # The queue of missing proofs: every row of `files` without a proof

    def unproven_due(self, limit: int, wanted: Callable[[str], bool] = lambda _path: True) -> list[ModuleVersion]:
        """At most `limit` module versions with a verified file that lacks a proof, of paths that are `wanted`.

        Includes files in the module cache. Raises StoreError.
        """
        return self._core.rows.unproven_due(limit, self._core.clock(), wanted)

    def postpone_proofs(self, seconds: Mapping[ModuleVersion, float]) -> None:
        """Leave `module` out of `unproven_due` for `seconds`. Raises StoreError."""
        now = self._core.clock()
        self._core.rows.postpone({module: now + wait for module, wait in seconds.items()})

    def unproven_by_path(self) -> dict[str, int]:
        """The number of `.mod`s and zips without a proof, in the store or the module cache, by module path.

        Private paths are included. Raises StoreError.
        """
        writes = self._core.database.writes
        if self._unproven[0] != writes:
            self._unproven = writes, self._core.rows.unproven_by_path()
        return self._unproven[1]

    def count_held(self) -> None:
        """Blocks, longer for a larger store: count the files, so that the next `statistics` and `in_module_cache` are
        quick. Never raises."""
        with suppress(StoreError):
            self._count_store()
            self._is_counted = True
            self.in_module_cache()

    def zip_counts(self) -> tuple[int, int]:
        """Return the number of zips in the store, and the number that only Go's module cache has.

        This does not query the index: the numbers are as of the last `statistics` and `in_module_cache`.
        """
        return self._stored_zips, self._module_cache_zips

    def _count_store(self) -> None:
        writes = self._core.database.writes
        if self._totals[0] != writes:
            self._stored_zips = self._count_rows(_STORED_ZIPS)
            self._totals = (writes, self._core.rows.totals())

    def _count_rows(self, sql: str) -> int:
        return int(self._core.database.query_separately(lambda connection: connection.execute(sql).fetchone()[0]))

    # Traffic

    def count(self, kind: SourceKind, size: int, files: int = 1) -> None:
        """Count `files` answers with `size` bytes in total from source `kind`."""
        self._core.counters.add(kind.value, files, size)
        self._flush_now_and_then()

    def count_given(self, size: int, files: int = 1) -> None:
        self._core.counters.add(_GIVEN, files, size)
        self._flush_now_and_then()

    def flush(self) -> None:
        """Blocks: save the counters, verdicts and request times. Raises StoreError."""
        for _ in range(0, len(self._requested) + 1, self._core.limits.flushed):
            self._flush_some()

    def _flush_some(self) -> bool:
        """Save the counters and some request times; True when there may be more."""
        self._core.counters.flush()
        self.verdicts.flush()
        requested = dict(itertools.islice(self._requested.copy().items(), self._core.limits.flushed))
        if requested:
            self._core.rows.touch(requested)
        for key, at in requested.items():  # only now that their rows have the times: see `Evictor`
            if self._requested.get(key) == at:
                self._requested.pop(key, None)
        return len(requested) == self._core.limits.flushed

    def _flush_now_and_then(self) -> None:
        if abs(self._core.clock() - self._flushed_at) <= self._core.limits.flush:  # the clock may be set back
            return
        try:
            if self._flush_some():
                return  # the next request continues
        except StoreError as error:
            self._core.trouble = str(error)
        self._flushed_at = self._core.clock()

    def shortage(self) -> str | None:
        """Return a message if the disk is so low on space that new files should not be cached, else None."""
        return shortage_of(self._core.layout.data)

    def statistics(self) -> StoreStatistics:
        """Never raises: a broken index shows as `trouble`."""
        core = self._core
        alarms: tuple[Alarm, ...] = ()
        try:
            alarms = tuple(self.alarms())
            is_counted, self._is_counted = self._is_counted, False
            if not is_counted:
                self._count_store()
        except StoreError as error:
            core.trouble = str(error)
        modules, files, size = self._totals[1]
        total = core.counters.total()
        return StoreStatistics(
            modules=modules,
            files=files,
            bytes=size,
            quarantined=total.get(QUARANTINED, FileTraffic()).files,
            alarms=alarms,
            traffic={name: total.get(name, FileTraffic()) for name in sorted(_SOURCES)},
            given=total.get(_GIVEN, FileTraffic()),
            traffic_now=self.traffic_now(),
            given_now=core.counters.now().get(_GIVEN, FileTraffic()),
            trouble=core.trouble or self.shortage(),
            traffic_today={name: core.counters.today(name) for name in _SOURCES},
        )

    def in_module_cache(self) -> Amount:
        """Files of the module cache that the store lacks, as last counted. Raises StoreError.

        During constant writes a large cache is not recounted each time, see COUNTING.
        """
        writes, now = self._core.database.writes, time.monotonic()
        if self._in_module_cache[0] != writes and now >= self._count_again:
            began = time.thread_time()
            self._module_cache_zips = self._count_rows(_MODULE_CACHE_ZIPS)
            self._in_module_cache = writes, self._core.rows.in_module_cache()
            self._count_again = now + (time.thread_time() - began) / COUNTING
        return self._in_module_cache[1]

    def traffic_now(self) -> dict[str, FileTraffic]:
        """`traffic_now` of `statistics`, which has to count what is held."""
        now = self._core.counters.now()
        return {name: now.get(name, FileTraffic()) for name in sorted(_SOURCES)}
