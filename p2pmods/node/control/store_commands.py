"""The queries and checks on a store that work with or without a running node."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeVar

import trio

from p2pmods.base.errors import StoreError
from p2pmods.node.control.store_reports import status_report

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from p2pmods.base.reports.build_cache import BuildCacheReport
    from p2pmods.base.reports.last_copies import LeaveReport
    from p2pmods.base.reports.modules import CompiledPackage, CooldownReport, DamagedFile
    from p2pmods.base.reports.projects import ProjectsSummary
    from p2pmods.base.reports.status import StatusReport
    from p2pmods.builds.projects.reports import ProjectReports
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile, Usage

T = TypeVar("T")


async def _no_cooldown(_module: ModuleVersion) -> None:
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class CompiledPackages:
    """The shared build cache as commands see it. The functions block, and their defaults describe an absent cache."""

    status: Callable[[], BuildCacheReport | None] = lambda: None
    find: Callable[[str], list[CompiledPackage]] = lambda _name: []  # by import path, or by PATH@VERSION
    remove_downloads: Callable[[], int] = lambda: 0


@dataclass(eq=False)
class StoreCommands:
    """A store as commands see it, with or without a running node.

    `privacy` is None if the settings cannot be read. Counts that depend on Go's module cache
    are unknown until `is_scanned()` is true. `build_status` assembles the status report around `store_status`.
    `upstream` returns None if the settings cannot be read. Only a running node passes the last three arguments;
    `PublicPaths` explains `is_withheld`.
    """

    store: Store
    local_files: LocalFiles
    projects: ProjectReports
    privacy: Privacy | None
    has_sumdb: bool
    in_module_cache: Callable[[], Usage | None]
    is_scanned: Callable[[], bool]
    build_status: Callable[[StoreCommands], StatusReport]
    compiled: CompiledPackages
    upstream: Callable[[], Upstream | None] = lambda: None
    writes_to_bucket: bool = False
    bucket_url: str | None = None
    cooldown_report: Callable[[ModuleVersion], Awaitable[CooldownReport | None]] = _no_cooldown
    is_withheld: Callable[[str], bool] = lambda _path: False
    spared: Callable[[], frozenset[str]] = frozenset  # see `Prover.spared`
    depart: Callable[[str], Awaitable[LeaveReport]] | None = None  # see `Departure`

    def __post_init__(self) -> None:
        self._project_threads = trio.CapacityLimiter(64)  # A blocked directory must not use up the store's threads.
        self.project_summary: ProjectsSummary | None = None  # as of the last `count_held`
        self._counted: tuple[int | None] | None = None  # the result of `count_held`, kept for the next `unproven`
        self._private: int | None = None  # the number of private modules at the last `count_held`
        self._denied: list[str] = []  # the denied ones among them

    def is_unverifiable(self, path: str) -> bool:
        """Return whether the node must not look up the module in the checksum database."""
        return self.privacy is not None and not self.privacy.may_ask_sumdb(path)

    def is_private(self, path: str) -> bool:
        """Return whether a pattern makes the module private. One that is only withheld may well be public."""
        return self.privacy is not None and self.privacy.is_named(path) and self.is_unverifiable(path)

    async def in_project_thread(self, work: Callable[[], T]) -> T:
        """Call a function that looks at a project's directory, and so may block indefinitely."""
        return await trio.to_thread.run_sync(work, limiter=self._project_threads, abandon_on_cancel=True)

    async def count_held(self) -> None:
        """Count the cache's contents in a thread, so that a report built right afterward does not block."""
        self._counted = await trio.to_thread.run_sync(self._count)

    def _count(self) -> tuple[int | None]:
        self.store.counts.refresh()
        with suppress(StoreError):
            self.project_summary = self.projects.summary()
        with suppress(StoreError):
            if self.is_scanned():
                paths = Counter(path for path, _ in self.store.counts.unproven_zips())
                self._private = sum(count for path, count in paths.items() if self.is_private(path))
        with suppress(StoreError):
            self._denied = self._find_denied()
        return (self._count_unproven(),)

    def _find_denied(self) -> list[str]:
        """Return the denied private versions whose zips are in the data directory. Only covered paths are read."""
        store, rules = self.store, self.store.rules
        if not rules:
            return []
        paths = filter(rules.covers, store.kept.paths_by_hash().union(store.counts.unproven_by_path()))
        modules = (module for path in filter(self.is_private, paths) for module in store.kept.zips(path))
        return sorted(str(module) for module in modules if rules.denial(module) is not None)

    def status(self) -> StatusReport:
        """Return `status --json`, except for `build_cache`, which has to be read in a thread."""
        return self.build_status(self)

    def store_status(self, disk_limit: int | None) -> StatusReport:
        """Return the status as far as the store alone can tell it. `disk_limit` is in bytes."""
        statistics, usage = (
            self.store.counts.statistics(),
            self._in_module_cache(),
        )  # These also refresh the zip counts.
        report = status_report(statistics, self.unproven(), disk_limit, usage, self.store.counts.zip_counts())
        report["held"]["private"] = self._private
        if self._denied:
            report["denied_private"] = self._denied
        if self.project_summary is not None:
            report["projects"] = self.project_summary
        return report

    def frozen(self) -> str | None:
        """Return the name of the checksum database if the node has frozen it. For a stopped node this is None."""
        return None

    def _in_module_cache(self) -> Usage | None:
        """Return the usage of the files that only Go's module cache has, or None until it has been scanned."""
        try:
            return self.in_module_cache() if self.is_scanned() else None
        except StoreError:
            return None

    def unproven(self) -> int | None:
        """Return the number of unverified public files, or None if it is not known yet or the store is unreadable."""
        counted, self._counted = self._counted, None
        return self._count_unproven() if counted is None else counted[0]

    def _count_unproven(self) -> int | None:
        if not self.is_scanned():
            return None
        try:
            counts = Counter(self.store.counts.unproven_by_path())
            if spared := self.spared():  # They are checked against go.sum, and no lookup is pending.
                counts -= Counter(name.rpartition("@")[0] for name in spared & self.store.file_rows.unproven_mods())
            return sum(
                count
                for path, count in counts.items()
                if not self.has_sumdb or not (self.is_withheld(path) or self.is_unverifiable(path))
            )
        except StoreError:
            return None

    def verify(self, modules: Sequence[ModuleVersion] | None) -> Iterator[tuple[int, list[DamagedFile]]]:
        """Read back the files of `modules`, or of all modules if it is None, one batch at a time.

        Each step blocks, and yields the number of files read and the damaged ones. Raises StoreError.
        """
        for page in self.store.kept.pages_to_verify(modules):
            for files in _batches(page, self.store.limits.verify_batch_bytes):
                bad = self.store.find_damaged(files)
                yield (
                    len(files),
                    [{"module": str(key.module), "file": key.kind.value, "reason": bad[key]} for key in bad],
                )


def _batches(files: list[StoredFile], max_bytes: int) -> Iterator[list[StoredFile]]:
    """Split `files`, in order, into batches of up to `max_bytes`. A larger file is a batch by itself."""
    batch: list[StoredFile] = []
    size = 0
    for file in files:
        if batch and size + file.size > max_bytes:
            yield batch
            batch, size = [], 0
        batch.append(file)
        size += file.size
    if batch:
        yield batch
