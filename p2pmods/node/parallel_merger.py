"""Merges the directories of finished parallel nodes, so that later commands gain from their downloads.

`store/datadir/parallel.py` explains parallel nodes.
"""

from __future__ import annotations

import time
from contextlib import closing
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import P2pmodsError
from p2pmods.builds.projects.known.registry import Projects
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.config.policy.rules import Rules
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.datadir.parallel import created_at, is_finished, parallel_directories, remove_parallel
from p2pmods.store.merging import merge_store
from p2pmods.store.store import Store
from p2pmods.store.trust.manifest import Signers

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.node.builders.limits import NodeLimits
    from p2pmods.node.parallel_records import RecordMerger

# Seconds between the checks of a temporary node. A parallel node's command waits for the merge before it exits.
TEMPORARY_POLL_INTERVAL: Final = 0.2

log = structlog.get_logger()


class ParallelMerger:
    """Runs in the node that has the original directory open."""

    def __init__(
        self, store: Store, privacy: Privacy, projects: Projects, records: RecordMerger, limits: NodeLimits
    ) -> None:
        self._store = store
        self._privacy = privacy
        self._projects = projects
        self._records = records
        self._limits = limits

    async def run(self, interval: float, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Merge until canceled. The task counts as started once the directories from before are merged."""
        await self._merge_finished()
        task_status.started()
        while True:
            await trio.sleep_until(next_tick(interval))
            await self._merge_finished()

    async def _merge_finished(self) -> None:
        """A directory that cannot be merged is deleted too, like the cache of a job that has failed."""
        for directory in await trio.to_thread.run_sync(self._find_finished):
            with error_boundary("merging a parallel command's downloads"):
                try:
                    await self._merge(directory)
                except (P2pmodsError, OSError) as error:
                    log.warning("failed to keep the downloads of a parallel command", reason=str(error))
            await trio.to_thread.run_sync(remove_parallel, directory)

    def _find_finished(self) -> list[Path]:
        return list(filter(is_finished, parallel_directories(self._store.data)))

    async def _merge(self, directory: Path) -> None:
        if directory.is_symlink() or not Layout(directory).modules.is_dir():  # Its node never started.
            return
        # Without the privacy records, this node could send the new files' paths to a proxy.
        await trio.to_thread.run_sync(self._privacy.merge, directory)
        await self._records.merge(directory)
        await trio.to_thread.run_sync(self._merge_files, directory)
        await trio.to_thread.run_sync(self._merge_projects, directory)

    def _merge_files(self, directory: Path) -> None:
        with closing(Store.open(directory, limits=self._limits.store, rules=Rules, signers=Signers)) as other:
            merge_store(self._store, other, created_at(directory), self._privacy.counts_as_public)
            self._store.verdicts.merge(other.verdicts, created_at(directory))

    def _merge_projects(self, directory: Path) -> None:
        """Record the uses of projects, which protect the new files from eviction."""
        for project in Projects(directory, time.time, self._limits.projects).known():
            if project.at >= created_at(directory):
                mode = max(project.modes, key=lambda mode: mode.at, default=None)
                needs = Needs(project.listed, project.build) if project.listed else None
                self._projects.use(project.directory, project.settings, needs, mode)
