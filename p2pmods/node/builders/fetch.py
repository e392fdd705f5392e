"""Builds the objects that find files and version lists for clients."""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from p2pmods.builds.projects.reports import users_of
from p2pmods.builds.projects.retention.used_files import UsedFiles
from p2pmods.config.privacy.privacy import current_decision
from p2pmods.config.settings.network_policy import Purpose
from p2pmods.proxy.fetch.cache_contents import LocalFiles
from p2pmods.proxy.fetch.delta import Deltas
from p2pmods.proxy.fetch.fetcher import Fetcher
from p2pmods.proxy.fetch.in_memory import FilesInMemory
from p2pmods.proxy.fetch.moved_tags import MovedTagCheck
from p2pmods.proxy.fetch.peers.blind_lookup import BlindLookups
from p2pmods.proxy.fetch.peers.by_hash import LocalByHash
from p2pmods.proxy.fetch.peers.client import PeerFetcher
from p2pmods.proxy.fetch.peers.head_start import DelayAccount
from p2pmods.proxy.fetch.peers.metadata_for_peers import PeerMetadataCache
from p2pmods.proxy.fetch.peers.private_modules import PrivateModuleFetcher
from p2pmods.proxy.fetch.peers.unsigned_versions import UnsignedVersions
from p2pmods.proxy.fetch.prefetch import Prefetcher
from p2pmods.proxy.fetch.recent_failures import RecentFailures
from p2pmods.proxy.fetch.sources import Peers, Sources
from p2pmods.proxy.fetch.upstream_block_check import UpstreamBlockCheck
from p2pmods.proxy.fetch.version_cooldown import Cooldown
from p2pmods.proxy.fetch.version_lists import VersionLists
from p2pmods.proxy.fetch.withdrawals import Withdrawals

if TYPE_CHECKING:
    from p2pmods.node.builders.bucket import BucketBuilder
    from p2pmods.node.builders.core import CoreParts, NodeContext
    from p2pmods.node.builders.ingest import IngestParts
    from p2pmods.node.builders.sumdb import SumdbParts
    from p2pmods.node.builders.upstream import UpstreamParts
    from p2pmods.proxy.fetch.interfaces import Archive, OptionalSource
    from p2pmods.store.module_cache import ModuleCache


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchParts:
    """The result of `build_fetch`."""

    fetcher: Fetcher
    version_lists: VersionLists
    prefetcher: Prefetcher
    cooldown: Cooldown
    peers: Peers | None  # None if the settings turn off all meshes
    local_files: LocalFiles
    failures: RecentFailures
    used_files: UsedFiles
    block_check: UpstreamBlockCheck
    withdrawals: Withdrawals
    moved_tags: MovedTagCheck
    archive: Archive | None


def build_fetch(
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    sumdb: SumdbParts,
    ingest: IngestParts,
    bucket: BucketBuilder | None,
) -> FetchParts:
    """Build the fetcher and the objects around it."""
    store, limits = context.store, context.limits
    peers = _build_peers(context, core, upstream, sumdb, ingest)
    for_peers = None if peers is None else peers.metadata_cache
    in_memory = FilesInMemory(store, ingest.write_behind, ingest.unchecked_zips, ingest.deferred_proofs, for_peers)
    local_files = LocalFiles(store, ingest.module_cache, in_memory.copies)
    withdrawals = Withdrawals(store, local_files, core.alarms, lambda module: users_of(module, core.projects.all()))
    core.projects.on_changed.append(withdrawals.update_alarms)
    block_check = UpstreamBlockCheck(
        store,
        upstream.client,
        withdrawals,
        ingest.prover,
        context.background,
        privacy=core.privacy,
        limits=limits.policy,
    )
    optional: list[OptionalSource] = []
    archive = None
    if bucket is not None:
        optional, archive = bucket.build_sources(ingest, block_check)
    sources = Sources(
        store=store,
        in_memory=in_memory,
        local_files=local_files,
        local_by_hash=LocalByHash(
            store, ingest.module_cache, upstream.client, ingest.ingester, ingest.prover, in_memory.checked
        ),
        upstream=upstream.client,
        deltas=_build_deltas(context, ingest, peers),
        peers=peers,
        optional=optional,
        archive=archive,
        prover=ingest.prover,
        ingester=ingest.ingester,
        write_behind=ingest.write_behind,
        block_check=block_check,
        nursery=context.background,
        limits=limits.search,
    )
    return _build_clients_of(sources, withdrawals, context, core, upstream, sumdb)


def _build_clients_of(
    sources: Sources,
    withdrawals: Withdrawals,
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    sumdb: SumdbParts,
) -> FetchParts:
    """Build the objects that request files and version lists from `sources`."""
    failures = RecentFailures(time.time)
    fetcher = Fetcher(sources, failures)
    cooldown = Cooldown(
        context.rules.cooldown,
        sumdb.client,
        fetcher,
        upstream.client,
        privacy=core.privacy,
        clock=upstream.clock.earliest,
        limits=sources.limits,
    )
    version_lists = VersionLists(sources, fetcher, failures, cooldown, core.privacy)
    return FetchParts(
        fetcher=fetcher,
        version_lists=version_lists,
        prefetcher=_build_prefetcher(context, core, sources, fetcher, version_lists),
        cooldown=cooldown,
        peers=sources.peers,
        local_files=sources.local_files,
        failures=failures,
        used_files=_build_used_files(context, core, sources.local_files.module_cache),
        block_check=sources.block_check,
        withdrawals=withdrawals,
        archive=sources.archive,
        moved_tags=MovedTagCheck(sources, fetcher, version_lists.history, upstream.vcs, core.alarms, core.privacy),
    )


def _build_used_files(context: NodeContext, core: CoreParts, module_cache: ModuleCache | None) -> UsedFiles:
    def is_sharing() -> bool:
        return core.replicates and bool(core.swarms.replicating_teams())

    is_wanted = is_sharing if core.keeps_projects else None
    return UsedFiles(context.config.data, core.projects, module_cache, time.time, context.limits.projects, is_wanted)


def _build_deltas(context: NodeContext, ingest: IngestParts, peers: Peers | None) -> Deltas | None:
    if not context.config.delta_downloads:
        return None
    caches = [context.store.modules]
    if ingest.module_cache is not None:
        caches.append(ingest.module_cache.download)
    return Deltas(
        caches=caches,
        prover=ingest.prover,
        ingester=ingest.ingester,
        limits=context.limits.delta,
        peer_downloads=lambda: 0 if peers is None else peers.fetcher.awaited_downloads,
    )


def _build_peers(
    context: NodeContext, core: CoreParts, upstream: UpstreamParts, sumdb: SumdbParts, ingest: IngestParts
) -> Peers | None:
    """Build the sources that are other nodes, or return None if the settings turn off all meshes."""
    if not context.config.mesh or sumdb.for_peers is None:
        return None
    limits = context.limits.search
    fetcher = PeerFetcher(
        ingest.ingester,
        sumdb.client,
        ingest.prover,
        ingest.stream_prover,
        core.swarms.meshes,
        wait_resumed=core.swarms.wait_nearby_resumed,
        activity=core.peer_activity,
        limits=limits,
    )
    metadata_cache = PeerMetadataCache(
        ingest.module_cache, upstream.client, sumdb.for_peers, fetcher, nursery=context.background
    )
    unsigned = UnsignedVersions(context.store, core.signers, core.alarms)
    private_modules = PrivateModuleFetcher(ingest.ingester, ingest.manifests, unsigned, fetcher.meshes, limits=limits)
    delay_account = DelayAccount(context.background, context.limits.head_start)
    return Peers(
        delay_account=delay_account,
        fetcher=fetcher,
        private_modules=private_modules,
        metadata_cache=metadata_cache,
        blind_lookups=BlindLookups(sumdb.client, sumdb.for_peers, core.privacy, context.background),
    )


def _build_prefetcher(
    context: NodeContext,
    core: CoreParts,
    sources: Sources,
    fetcher: Fetcher,
    version_lists: VersionLists,
) -> Prefetcher:
    may_prefetch = partial(core.network.may_download, Purpose.PREFETCH)
    preparations = [sources.upstream.connect_early]
    if (database := context.config.sumdb) is not None:

        async def connect_to_sumdb() -> None:
            if not current_decision().is_sumdb_off:
                await sources.upstream.connect_to_sumdb(database.name, url=database.url)

        preparations.append(connect_to_sumdb)
    return Prefetcher(
        sources, fetcher, version_lists, preparations=preparations, privacy=core.privacy, may_fetch=may_prefetch
    )
