"""Builds the objects that verify files and write them to the store, and those that maintain the store."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from p2pmods.ingest.burst_detector import BurstDetector
from p2pmods.ingest.ingester import Intake
from p2pmods.ingest.manifests import Manifests
from p2pmods.ingest.prover import Proofs
from p2pmods.ingest.stream_prover import GateProofs
from p2pmods.ingest.write_behind import WriteBehind
from p2pmods.maintenance.disk_limit import DiskLimiter, is_cut_off, limit_on
from p2pmods.maintenance.tasks import Upkeep
from p2pmods.node import open_files
from p2pmods.store.module_cache import ModuleCache

if TYPE_CHECKING:
    from p2pmods.node.build_core import CoreParts, NodeContext
    from p2pmods.node.build_sumdb import SumdbParts
    from p2pmods.node.build_upstream import UpstreamParts


@dataclass(frozen=True, slots=True, kw_only=True)
class IngestParts:
    """The result of `build_ingest`."""

    ingester: Intake
    prover: Proofs
    stream_prover: GateProofs
    manifests: Manifests
    write_behind: WriteBehind
    burst: BurstDetector
    module_cache: ModuleCache | None  # None if the `module_cache` setting is off
    disk_limiter: DiskLimiter
    maintenance: Upkeep
    max_open_files: int  # the process's limit on file descriptors


def build_ingest(context: NodeContext, core: CoreParts, upstream: UpstreamParts, sumdb: SumdbParts) -> IngestParts:
    """Build the write path of the store. This raises the process's limit on open files."""
    config, store, background, limits = context.config, context.store, context.background, context.limits
    store.trust(core.signers)
    burst = BurstDetector()
    prover = Proofs(
        store,
        sumdb.client,
        core.alarms,
        core.unproven_deliveries,
        burst,
        is_public=lambda path: not core.privacy.no_sumdb.matches(path),
        record_home=core.swarms.record_home,
        nursery=background,
        limits=limits.proofs,
    )
    module_cache = ModuleCache(config.module_cache) if config.module_cache else None
    disk_limiter = DiskLimiter(
        store,
        partial(limit_on, config.disk_limit, config.data),
        is_cut_off=lambda: is_cut_off(upstream.client.statistics(), now=time.time()),
        locate=core.swarms.neighbours.locate,
        wait_calm=prover.wait_calm,
        clock=time.time,
        limits=limits.upkeep,
        module_cache=module_cache,
    )
    max_open_files = open_files.raise_limit()
    commits = replace(limits.commits, temporary=open_files.commits_for(max_open_files, limits.commits.temporary))
    write_behind = WriteBehind(
        store, background, burst, prover.committed, limits=commits, on_shortage=disk_limiter.wake
    )
    manifests = Manifests(store.manifests, core.signers, core.alarms, background)
    return IngestParts(
        ingester=Intake(store, prover, core.alarms, write_behind, manifests),
        prover=prover,
        stream_prover=GateProofs(prover, background, wait_calm=prover.wait_calm, limits=limits.proofs),
        manifests=manifests,
        write_behind=write_behind,
        burst=burst,
        module_cache=module_cache,
        disk_limiter=disk_limiter,
        maintenance=Upkeep(store, module_cache, prover, disk_limiter, limits=limits.upkeep),
        max_open_files=max_open_files,
    )
