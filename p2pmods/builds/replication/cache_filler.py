"""Puts the private modules of this machine's projects into Go's module cache, if `go` gets them from Git.

`go` never requests such a module from the node, so the node's copy would not help a plain `go build` in an outage.

Go's cache has room for one content of each version, and every project shares it. The node may therefore do only what
an early `go mod download` would have done:

- It adds a file only with the hash that a project's go.sum has, in the working tree or the fetched upstream of the
  current branch, and only if none of those disagree about the version.
- It never restores a version that the cache has had, and never creates a cache.
- Projects without that go.sum line get the file too, so it must satisfy the `signers` and `need` settings.

`go list -m all` also reads the `.info` file of each selected version, which is added if the real one is known.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import structlog
import trio

from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import P2pmodsError, StoreError, describe_error
from p2pmods.builds.projects.go_cache.cache_writer import CacheBeingCleaned, CacheWriter, read_chunks
from p2pmods.builds.sessions.client_process import is_cleaning_module_cache
from p2pmods.config.policy.marks import VersionRefused
from p2pmods.config.state.off_record import is_off
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.store.module_cache import is_placeholder_file

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping
    from pathlib import Path

    from p2pmods.builds.projects.go_cache.cache_history import CacheHistory, CacheRecord
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.retention.inventory import Inventory
    from p2pmods.builds.replication.cache_collector import CacheCollector
    from p2pmods.builds.replication.cache_needs import CacheNeeds, NeededVersion
    from p2pmods.builds.replication.cache_observer import CacheObserver
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.go.gocmd.settings import GoSettings
    from p2pmods.go.gomod.patterns import Patterns
    from p2pmods.protocol.replication.needs import Need
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store

log = structlog.get_logger()


class _Gap(NamedTuple):
    """The `files` of one version that may be added to `cache`, with their hashes.

    `needs_info` means that `go list -m all` would request its `info` file.
    """

    cache: ModuleCache
    record: CacheRecord
    info: FileKey
    files: Mapping[FileKey, str]
    needs_info: bool


class CacheFiller:
    """A background task that works in rounds.

    The `observer` records what the caches have, the `collector` stores that, and then this class adds what they lack.
    """

    def __init__(
        self,
        projects: Projects,
        inventory: Inventory,
        store: Store,
        *,
        observer: CacheObserver,
        collector: CacheCollector,
        copier: Copier | None,
        gate: CopyGate,
        go_settings: GoSettings,
        limits: ProjectLimits,
    ) -> None:
        self._projects = projects
        self._inventory = inventory
        self._store = store
        self._observer = observer
        self._collector = collector
        self._copier = copier
        self._gate = gate
        self._go_settings = go_settings
        self._limits = limits
        self._asked_at: dict[FileKey, float] = {}  # when the team was asked for each `.info` that is still missing
        self._downloaded = trio.Event()
        projects.on_git_download.append(lambda _command: self._downloaded.set())
        self._patterns: set[Patterns] = set()  # those of the last round
        self._private_changes = 0
        store.file_rows.on_change.append(self._count_private_changes)

    def _count_private_changes(self, keys: Iterable[FileKey]) -> None:
        """A round looks at every project, so the download of a public file must not cause one."""
        paths = (key.module.path for key in keys)
        if any(patterns.matches(path) for path in paths for patterns in self._patterns):
            self._private_changes += 1

    async def run(self) -> None:
        """Do a round whenever something has changed, until canceled."""
        history = await trio.to_thread.run_sync(self._observer.open_history)
        state: object = None
        while True:
            await self._wait_for_change(state)
            self._downloaded = trio.Event()
            state = self._state()
            try:
                await self._do_round(history)
                if await self._observer.have_caches_changed():  # The new go.mod files may require more versions.
                    await self._do_round(history)
            except (OSError, StoreError, CacheBeingCleaned):
                state = None  # The next turn tries again.

    async def _wait_for_change(self, state: object) -> None:
        """Wait for a reason to do a round. Go's cache may have the only copy, so its changes wait for no build."""
        while True:
            with trio.move_on_at(next_tick(self._limits.poll_interval)):
                await self._downloaded.wait()
            if self._downloaded.is_set() or await self._observer.have_caches_changed():
                return
            if state != self._state():
                events: list[Attempt[object]] = [
                    Attempt(self._gate.wait_for_builds, 0),
                    Attempt(self._downloaded.wait),
                ]
                await race(events)
                return

    def _state(self) -> object:
        review = time.monotonic() // self._limits.reread_interval
        settings = self._go_settings.current()[0], is_off(self._store.data)
        files = self._private_changes, self._store.revision
        return self._projects.version, files, settings, review

    async def _do_round(self, history: CacheHistory) -> None:
        """Raises OSError if the history cannot be saved, StoreError or CacheBeingCleaned."""
        caches = await self._observer.look(history)
        self._patterns = {patterns for wanted in caches for patterns in wanted.patterns}
        if is_off(self._store.data):
            caches = []
        for wanted in caches:
            await self._collector.collect(wanted)
        await trio.to_thread.run_sync(history.save)
        gaps = await trio.to_thread.run_sync(self._find_gaps, history, caches, abandon_on_cancel=True)
        await self._copy_infos(gaps)
        try:
            for gap in gaps:
                await self._add(gap)
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(history.save)

    def _find_gaps(self, history: CacheHistory, caches: Iterable[CacheNeeds]) -> list[_Gap]:
        """Blocks."""
        return [gap for wanted in caches if wanted.cache.exists() for gap in self._gaps_in(history, wanted)]

    def _gaps_in(self, history: CacheHistory, wanted: CacheNeeds) -> Iterator[_Gap]:
        cache = wanted.cache
        record = history.record(cache)
        disputed = wanted.disputed()
        for module, version in wanted.versions.items():
            absent = {key for kind in FileKind if not cache.has(key := FileKey(module, kind))}
            deleted = {key for key in absent if history.has_had(record, key)}
            info = FileKey(module, FileKind.INFO)
            if deleted - {info} or module in disputed:
                continue
            missing = sorted(need for need in version.needs if need.key in absent)
            kept = self._inventory.find(missing)
            files = {need.key: need.h1 for need in missing if need in kept and self._is_trusted(need)}
            lacks_content = bool(missing) and len(missing) == len(version.needs)
            may_add_info = bool(files) or not (lacks_content or deleted)
            needs_info = version.is_selected and info in absent and may_add_info
            if needs_info and self._store.kept.has_several_contents(module):
                needs_info = False  # The stored file may describe the other content.
            if (files or needs_info) and self._is_allowed(cache, version):
                yield _Gap(cache, record, info, files, needs_info)

    def _is_trusted(self, need: Need) -> bool:
        return self._store.satisfies_signers(need.key, need.h1)

    def _is_allowed(self, cache: ModuleCache, version: NeededVersion) -> bool:
        if any(self._store.refusal(need.key) for need in version.needs):
            return False
        return not any(cache.contradicts(need.key, need.h1) for need in version.needs)

    async def _copy_infos(self, gaps: Iterable[_Gap]) -> None:
        """Ask the team for the missing `.info` files. Often nobody has one, so it is asked only now and then."""
        now = time.monotonic()
        self._asked_at = {key: at for key, at in self._asked_at.items() if now - at < self._limits.reread_interval}
        due = {gap.info for gap in gaps if gap.needs_info and (gap.files or gap.info not in self._asked_at)}
        if due and self._copier is not None and self._gate.problem(for_others=False) is None:
            self._asked_at |= dict.fromkeys(due, now)
            await self._copier.copy_own_infos([key.module for key in due])

    async def _add(self, gap: _Gap) -> None:
        hashes: dict[FileKey, str | None] = {gap.info: None} if gap.needs_info else {}
        hashes |= gap.files
        try:
            for key, h1 in hashes.items():
                if (path := await self._find_copy(key, h1)) is not None:
                    await trio.to_thread.run_sync(self._write, gap, key, path)
        except CacheBeingCleaned:
            raise
        except (OSError, P2pmodsError) as error:  # `projects` and `check` report the files as missing.
            log.debug("failed to fill Go's module cache", module=str(gap.info.module), reason=describe_error(error))

    def _write(self, gap: _Gap, key: FileKey, path: Path) -> None:
        if gap.record.was_cleaned():
            raise CacheBeingCleaned
        writer = CacheWriter(gap.cache, is_cleaning_module_cache, may_create=False)
        if not writer.add(key, read_chunks(path), gap.files.get(key)):
            return
        gap.record.files.add(str(key))
        self._store.on_read.notify([key])
        if key.kind is FileKind.ZIP:
            self._store.savings.expect_unpacking(key, gap.cache.unpacked(key.module))

    async def _find_copy(self, key: FileKey, h1: str | None) -> Path | None:
        with suppress(VersionRefused):
            file = await (self._store.get(key) if h1 is None else self._store.get_by_hash(key, h1))
            if file is not None and not is_placeholder_file(key, file.path):
                return file.path
        return None
