"""Builds the node's clients for the checksum database."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from p2pmods.node.parallel_records import save_sumdb_key
from p2pmods.proxy.ingest.peer_sumdb import AnonymousUpstream, MemorySumdbCache, PeerSumdbClient
from p2pmods.sources.sumdb_client.client import CachingSumdbClient, SumdbPeering, SumdbStorage
from p2pmods.sources.sumdb_client.interface import NoSumdb
from p2pmods.store.files.sumdb import SumdbFiles

if TYPE_CHECKING:
    from p2pmods.node.builders.core import CoreParts, NodeContext
    from p2pmods.node.builders.upstream import UpstreamParts
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.sources.sumdb_client.upstream_source import LogCopy


@dataclass(frozen=True, slots=True, kw_only=True)
class SumdbParts:
    """The result of `build_sumdb`."""

    client: SumdbClient  # for this node's own builds
    for_peers: PeerSumdbClient | None  # looks up records anonymously on behalf of peers; None with GOSUMDB=off


def build_sumdb(context: NodeContext, core: CoreParts, upstream: UpstreamParts, copy: LogCopy | None) -> SumdbParts:
    """Build the checksum database clients, or a stub if GOSUMDB is off."""
    config, setting = context.config, context.config.sumdb
    if setting is None:
        return SumdbParts(client=NoSumdb(), for_peers=None)

    if context.store.original is not None:
        save_sumdb_key(config.data, setting.verifier_key)
    on_alarm = partial(core.alarms.database_forked, setting.name)
    files = SumdbFiles(config.data, setting.name, clock=upstream.clock.latest, original=context.store.original)
    memory_cache = MemorySumdbCache(files.root, context.limits.for_peers.max_cache_bytes)
    client = CachingSumdbClient(
        setting.verifier_key,
        storage=SumdbStorage(
            data=config.data,
            gopath=config.gopath,
            module_cache=config.module_cache,
            files=files,
            writes=core.deferred_writes,
            memory_cache=memory_cache,
            copy=copy,
        ),
        source=upstream.client,
        url=setting.url,
        nursery=context.background,
        on_alarm=on_alarm,
        peering=SumdbPeering(
            peers=core.swarms.sumdb_peers,
            privacy=core.privacy,
            source_for_heads=AnonymousUpstream(upstream.client),
            public_peers=core.swarms.may_serve_strangers,
            has_many_downloaders=core.peer_activity.has_many_downloaders,
        ),
        track_growth=lambda: context.rules.cooldown()[0] > 0,
        network=core.network,
        limits=context.limits.sumdb,
    )
    for_peers = PeerSumdbClient(
        client,
        setting.verifier_key,
        memory_cache,
        data=config.data,
        upstream=upstream.client,
        url=setting.url,
        nursery=context.background,
        on_alarm=on_alarm,
        peering=SumdbPeering(
            peers=core.swarms.sumdb_peers,
            privacy=core.privacy,
            has_many_downloaders=core.peer_activity.has_many_downloaders,
        ),
        limits=context.limits.for_peers,
    )
    return SumdbParts(client=client, for_peers=for_peers)
