"""Puts the private modules of this machine's projects into Go's module cache, if `go` gets them from Git.

`go` never requests such a module from the node, so the node's copy would not help a plain `go build` in an outage.

Go's cache has room for one content of each version, and every project shares it. The node may therefore do only what
an early `go mod download` would have done:

- It adds a file only with the hash that a project's go.sum has, in the working tree or the fetched upstream of the
  current branch, and only if none of those disagree about the version.
- It never restores a version that the user has deleted, and never creates a cache.
- It takes back the files that no go.sum lists any longer, unless `go` has used them; see `cache_remover.py`.
- Projects without that go.sum line get the file too, so it must satisfy the `signers` and `need` settings.

`go list -m all` also reads the `.info` file of each selected version, which is added if the real one is known.

The user may run `go` right after `git switch`, so a change to a working tree starts a round at once. But the user may
also only glance at an old commit. If a tag has moved, that commit's content could then break the current branch
for good, because `go` unpacks a zip before it checks go.sum. So a version with several known contents waits until the
working trees have *settled*.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import structlog
import trio

from p2pmods.base.concurrency.backoff import Backoff
from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.supervision import call_soon, open_tasks
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import P2pmodsError, StoreError, describe_error
from p2pmods.builds.projects.change_detector import ChangeDetector
from p2pmods.builds.projects.go_cache.added_files import is_claimed, new_addition
from p2pmods.builds.projects.go_cache.cache_writer import CacheBeingCleaned, CacheWriter, read_chunks
from p2pmods.builds.projects.go_cache.clone_hints import CloneHints
from p2pmods.builds.sessions.client_process import is_cleaning_module_cache
from p2pmods.config.policy.marks import VersionRefused
from p2pmods.config.state.off_record import is_off
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.protocol.replication.needs import Need
from p2pmods.store.module_cache import is_placeholder_file

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.builds.projects.go_cache.cache_history import CacheHistory, CacheRecord
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.retention.inventory import Inventory
    from p2pmods.builds.replication.cache_collector import CacheCollector
    from p2pmods.builds.replication.cache_needs import CacheNeeds, NeededVersion
    from p2pmods.builds.replication.cache_observer import CacheObserver
    from p2pmods.builds.replication.cache_remover import CacheRemover
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.builds.replication.urgent_copies import UrgentCopies
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gocmd.arguments import GoCommand
    from p2pmods.go.gocmd.settings import GoSettings
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.gomod.patterns import Patterns
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store

log = structlog.get_logger()

# Any `go clean` on the machine interrupts a round, and most take only a moment.
CLEAN_BACKOFF: Final = Backoff(0.25)


class _Gap(NamedTuple):
    """The `files` of one version that may be added to `cache`, with their hashes.

    `needs_info` means that `go list -m all` would request its `info` file.
    """

    cache: ModuleCache
    record: CacheRecord
    info: FileKey
    files: Mapping[FileKey, str]
    needs_info: bool

    @property
    def hashes(self) -> dict[FileKey, str | None]:
        """All files to add, in the order of writing."""
        return {**({self.info: None} if self.needs_info else {}), **self.files}


@dataclass(slots=True)
class _Plan:
    """The `gaps` that a round fills, and the files of working trees that the store is `lacking` for further ones.

    `has_deferred` means that a version waits for the working trees to settle.
    """

    gaps: list[_Gap] = field(default_factory=list)
    lacking: dict[Need, tuple[PrivateLists, ...]] = field(default_factory=dict)
    has_deferred: bool = False


class CacheFiller:
    """A background task that works in rounds.

    The `observer` records what the caches have, the `remover` deletes the added files that are no longer listed, the
    `collector` stores the rest, and then this class adds what the caches lack. `copies` gets the files that only
    teammates have.
    """

    def __init__(
        self,
        projects: Projects,
        inventory: Inventory,
        store: Store,
        *,
        observer: CacheObserver,
        collector: CacheCollector,
        remover: CacheRemover,
        copies: UrgentCopies,
        gate: CopyGate,
        go_settings: GoSettings,
        limits: ProjectLimits,
    ) -> None:
        self._projects = projects
        self._inventory = inventory
        self._store = store
        self._observer = observer
        self._collector = collector
        self._remover = remover
        self._copies = copies
        self._gate = gate
        self._go_settings = go_settings
        self._limits = limits
        self._trees = ChangeDetector()
        self._hints = CloneHints(store.data)
        self._is_due = trio.Event()  # set by the changes that wait neither for a poll nor for a build
        self._settled_at = -math.inf
        self._has_deferred = False
        self._has_tree_changed = False  # since the last round began
        self._has_used_git = False  # whether a command has, since the hints were last added
        self._uses_git = False  # whether any command would, as of the last round
        self._patterns: set[Patterns] = set()  # those of the last round
        self._private_changes = 0
        self._private_changes_seen = 0
        projects.on_git_download.append(self._on_git_download)
        store.kept.on_change.append(self._count_private_changes)

    def _wake(self) -> None:
        self._is_due.set()

    def _on_git_download(self, _command: GoCommand) -> None:
        self._has_used_git = True
        self._settled_at = -math.inf  # The user has done more than glance.
        self._wake()

    def _on_tree_change(self) -> None:
        self._settled_at = trio.current_time() + self._limits.follow_interval
        self._has_tree_changed = True
        self._wake()

    def _on_project_change(self, token: trio.lowlevel.TrioToken, _modules: Iterable[ModuleVersion]) -> None:
        """A new project's first build may have just failed. Runs in a worker thread."""
        if self._uses_git:
            with suppress(trio.RunFinishedError):
                call_soon(token, self._wake)

    def _count_private_changes(self, keys: Iterable[FileKey]) -> None:
        """A round looks at every project, so the download of a public file must not cause one."""
        paths = (key.module.path for key in keys)
        if any(patterns.matches(path) for path in paths for patterns in self._patterns):
            self._private_changes += 1

    async def run(self) -> None:
        """Do a round whenever something has changed, until canceled."""
        history = await trio.to_thread.run_sync(self._observer.open_history)
        if history.with_additions():  # The user may have switched branches while the node was stopped.
            self._wake()
        on_project_change = partial(self._on_project_change, trio.lowlevel.current_trio_token())
        with self._projects.on_changed.subscribed(on_project_change):
            async with open_tasks() as tasks:
                tasks.start_soon(self._trees.run, self._on_tree_change)
                tasks.start_soon(self._copies.run, self._wake)
                tasks.start_soon(self._remover.run, self._wake)
                await self._do_rounds(history, tasks)

    async def _do_rounds(self, history: CacheHistory, tasks: Tasks) -> None:
        state: object = None
        interruptions = 0  # in a row
        while True:
            with trio.move_on_after(CLEAN_BACKOFF.delay(interruptions) if interruptions else math.inf):
                await self._wait_for_change(state)
            self._is_due = trio.Event()
            self._private_changes_seen = self._private_changes
            state = self._state()
            try:
                await self._do_round(history, tasks)
                if await self._observer.have_caches_changed():  # The new go.mod files may require more versions.
                    await self._do_round(history, tasks)
            except (OSError, StoreError, CacheBeingCleaned) as error:
                state = None  # The next turn tries again.
                interruptions = interruptions + 1 if isinstance(error, CacheBeingCleaned) else 0
            else:
                interruptions = 0

    async def _wait_for_change(self, state: object) -> None:
        """Wait for a reason to do a round.

        Go's cache may have the only copy of a file, and a command may be about to need a new private one. So those
        changes wait for no build.
        """
        while True:
            with trio.move_on_at(next_tick(self._limits.poll_interval)):
                await self._is_due.wait()
            has_new_files = self._private_changes != self._private_changes_seen
            has_settled = self._has_deferred and self._is_settled()
            if self._is_due.is_set() or has_new_files or has_settled or await self._observer.have_caches_changed():
                return
            if state != self._state():
                events: list[Attempt[object]] = [Attempt(self._gate.wait_for_builds, 0), Attempt(self._is_due.wait)]
                await race(events)
                return

    def _is_settled(self) -> bool:
        return trio.current_time() >= self._settled_at

    def _state(self) -> object:
        review = time.monotonic() // self._limits.reread_interval
        settings = self._go_settings.current()[0], is_off(self._store.data)
        return self._projects.version, self._store.revision, settings, review

    async def _do_round(self, history: CacheHistory, tasks: Tasks) -> None:
        """Raises OSError if the history cannot be saved, StoreError or CacheBeingCleaned."""
        has_tree_changed, self._has_tree_changed = self._has_tree_changed, False
        caches = await self._observer.look(history)
        self._patterns = {patterns for wanted in caches for patterns in wanted.patterns}
        if is_off(self._store.data):
            caches = []
        else:
            await self._remover.remove(history, caches, has_tree_changed=has_tree_changed)
        self._uses_git = any(wanted.uses_git() for wanted in caches)
        self._trees.watch(self._observer.tree_files(caches) + self._remover.watched)
        for wanted in caches:
            await self._collector.collect(wanted)
        plan = await trio.to_thread.run_sync(self._plan, history, caches, self._is_settled(), abandon_on_cancel=True)
        await trio.to_thread.run_sync(self._record_additions, history, plan.gaps)
        self._has_deferred = plan.has_deferred
        self._copies.request(plan.lacking)
        try:
            for gap in plan.gaps:
                await self._add(gap)
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(history.save)
        if undated := [gap for gap in plan.gaps if gap.needs_info and str(gap.info) not in gap.record.files]:
            tasks.start_soon(self._copy_infos, undated)
        has_used_git, self._has_used_git = self._has_used_git, False
        await trio.to_thread.run_sync(self._add_hints, history, caches, has_used_git, abandon_on_cancel=True)

    def _plan(self, history: CacheHistory, caches: Iterable[CacheNeeds], is_settled: bool) -> _Plan:
        """Blocks."""
        plan = _Plan()
        for wanted in caches:
            if wanted.cache.exists():
                self._plan_cache(plan, history, wanted, is_settled=is_settled)
        return plan

    def _plan_cache(self, plan: _Plan, history: CacheHistory, wanted: CacheNeeds, *, is_settled: bool) -> None:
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
            lacking = [need for need in missing if need not in kept and version.is_checked_out]
            lacks_content = bool(missing) and len(missing) == len(version.needs)
            may_add_info = bool(files) or not (lacks_content or deleted)
            needs_info = version.is_selected and info in absent and may_add_info
            if needs_info and (self._store.kept.has_several_contents(module) or self._has_other_copy(version)):
                needs_info = False  # The stored file may describe the other content.
            if not (files or lacking or needs_info) or not self._is_allowed(cache, version):
                continue
            plan.lacking |= dict.fromkeys(lacking, version.private)
            if files and not is_settled and self._has_moved(wanted, module):
                plan.has_deferred = True
            elif files or needs_info:
                plan.gaps.append(_Gap(cache, record, info, files, needs_info))

    def _has_moved(self, wanted: CacheNeeds, module: ModuleVersion) -> bool:
        """Return whether the store or a commit shows that the version has had several contents."""
        version = wanted.versions[module]
        return self._has_other_copy(version) or wanted.is_disputed_by_a_commit(version.needs)

    def _has_other_copy(self, version: NeededVersion) -> bool:
        return any(self._store.kept.hashes(need.key) - {need.h1} for need in version.needs)

    def _is_trusted(self, need: Need) -> bool:
        return self._store.satisfies_signers(need.key, need.h1)

    def _is_allowed(self, cache: ModuleCache, version: NeededVersion) -> bool:
        if any(self._store.refusal(need.key) for need in version.needs):
            return False
        return not any(cache.contradicts(need.key, need.h1) for need in version.needs)

    def _record_additions(self, history: CacheHistory, gaps: Iterable[_Gap]) -> None:
        """Save what is about to be added, except to the versions that are already the user's. Blocks."""
        for gap in gaps:
            added = gap.record.added
            for key, h1 in gap.hashes.items():
                if key not in added or added[key].h1 != (h1 or ""):
                    added[key] = new_addition(gap.cache, key, h1)
                if is_claimed(gap.cache, key, added):
                    del added[key]
        history.save()

    async def _copy_infos(self, undated: list[_Gap]) -> None:
        """Get `.info` files for the next round. A silent teammate must not hold up that round."""
        new = [gap.info.module for gap in undated if gap.files]

        def count_stored() -> int:
            return sum(self._store.has(gap.info) for gap in undated)

        with suppress(OSError, StoreError):
            before = await trio.to_thread.run_sync(count_stored)
            was_asked = await self._copies.copy_infos(new, [gap.info.module for gap in undated])
            if was_asked and await trio.to_thread.run_sync(count_stored) > before:
                self._wake()

    async def _add(self, gap: _Gap) -> None:
        try:
            for key, h1 in gap.hashes.items():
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
        addition = gap.record.added.get(key)  # Without one, the file stays for good.
        modified = addition.modified if addition else None
        if not writer.add(key, read_chunks(path), gap.files.get(key), modified=modified):
            return
        gap.record.files.add(str(key))
        self._store.on_read.notify([key])
        if key.kind is FileKind.ZIP:
            self._store.savings.expect_unpacking(key, gap.cache.unpacked(key.module))

    def _add_hints(self, history: CacheHistory, caches: Iterable[CacheNeeds], has_used_git: bool) -> None:
        """Make Git's errors say what to do, for every private module that the node may have. Blocks."""
        open_writer = partial(CacheWriter, is_cleaning=is_cleaning_module_cache, may_create=False)
        if has_used_git:  # That command may have created the cache again.
            self._hints.forget_stubs()
        self._hints.upgrade(open_writer)
        for wanted in caches:
            if not wanted.uses_git():
                continue
            paths = self._store.kept.paths_by_hash()
            paths.update(module.path for module in wanted.versions)
            paths.update(Need(name).path for name in history.record(wanted.cache).files)
            direct = [path for path in paths if any(patterns.matches(path) for patterns in wanted.patterns)]
            with suppress(OSError):  # The next round tries again.
                self._hints.add(wanted.cache, open_writer(wanted.cache), direct)

    async def _find_copy(self, key: FileKey, h1: str | None) -> Path | None:
        with suppress(VersionRefused):
            file = await (self._store.get(key) if h1 is None else self._store.get_by_hash(key, h1))
            if file is not None and not is_placeholder_file(key, file.path):
                return file.path
        return None
