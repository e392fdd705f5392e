"""Builds the parts that write to a node's store and maintain it."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.fetch.local_files import HeldVersions
from p2pmods.ingest.write_behind import WriteBehind
from p2pmods.maintenance.disk_limit import DiskLimiter, is_cut_off, limit_on
from p2pmods.maintenance.tasks import Upkeep
from p2pmods.node import open_files
from p2pmods.store.module_cache import ModuleCache

if TYPE_CHECKING:
    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.config import Config
    from p2pmods.ingest.burst_detector import BurstDetector
    from p2pmods.ingest.prover import Proofs
    from p2pmods.node.limits import NodeLimits
    from p2pmods.node.swarms import Swarms
    from p2pmods.store.store import Store
    from p2pmods.upstream.goproxy_list import Upstream


class Storage:
    """The commit queue, eviction and background maintenance of the store, and the view of Go's module cache.

    Creating it raises the process's limit on open files to `max_open_files`, which bounds the commit queue.
    """

    def __init__(
        self,
        config: Config,
        store: Store,
        proofs: Proofs,
        burst: BurstDetector,
        upstream: Upstream,
        swarms: Swarms,
        background: Tasks,
        limits: NodeLimits,
    ) -> None:
        self._config = config
        self.max_open_files = open_files.raise_limit()
        self.module_cache = ModuleCache(config.module_cache) if config.module_cache else None
        self.holdings = HeldVersions(store, self.module_cache)
        self.disk_limiter = DiskLimiter(
            store,
            self.disk_limit,
            is_cut_off=lambda: is_cut_off(upstream.statistics(), now=time.time()),
            locate=swarms.neighbours.locate,
            wait_calm=proofs.wait_calm,
            clock=time.time,
            limits=limits.upkeep,
            module_cache=self.module_cache,
        )
        temporary = open_files.commits_for(self.max_open_files, limits.commits.temporary)
        self.write_behind = WriteBehind(
            store,
            background,
            burst,
            proofs.committed,
            limits=replace(limits.commits, temporary=temporary),
            on_shortage=self.disk_limiter.wake,
        )
        self.upkeep = Upkeep(store, self.module_cache, proofs, self.disk_limiter, limits=limits.upkeep)

    def disk_limit(self) -> int | None:
        """Return the size limit of the store in bytes, or None if it has none."""
        return limit_on(self._config.disk_limit, self._config.data)
