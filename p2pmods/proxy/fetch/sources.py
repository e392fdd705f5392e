"""The places from which a node gets files, and the state that all of its searches share."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.base.errors import SourceError
from p2pmods.proxy.ingest.fetch_result import FetchResult

if TYPE_CHECKING:
    from collections.abc import Hashable, Sequence

    from p2pmods.base.concurrency.singleflight import SharedWork
    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.go.gomod.module import FileKey, FileKind
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.proxy.fetch.delta import Deltas
    from p2pmods.proxy.fetch.in_memory import FilesInMemory
    from p2pmods.proxy.fetch.interfaces import Archive, OptionalSource
    from p2pmods.proxy.fetch.limits import SearchLimits
    from p2pmods.proxy.fetch.peers.blind_lookup import BlindLookups
    from p2pmods.proxy.fetch.peers.by_hash import LocalByHash
    from p2pmods.proxy.fetch.peers.client import PeerFetcher
    from p2pmods.proxy.fetch.peers.head_start import DelayAccount
    from p2pmods.proxy.fetch.peers.metadata_for_peers import PeerMetadataCache
    from p2pmods.proxy.fetch.peers.private_modules import PrivateModuleFetcher
    from p2pmods.proxy.fetch.upstream_block_check import UpstreamBlockCheck
    from p2pmods.proxy.ingest.ingester import Ingester
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.proxy.ingest.write_behind import WriteBehind
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.store import Store

# What one attempt returns: the checked file, why its source failed, or None if the source has nothing to offer.
SourceOutcome = FetchResult | SourceError | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Peers:
    """The sources that are other nodes."""

    fetcher: PeerFetcher
    private_modules: PrivateModuleFetcher
    metadata_cache: PeerMetadataCache
    delay_account: DelayAccount
    blind_lookups: BlindLookups

    async def versions(self, path: str, kind: FileKind, query: str | None) -> list[str]:
        """Return the versions that peers have. The public swarm must first prove that a suspected path is public."""
        was_suspected = self.blind_lookups.is_only_suspected(path)
        found = await self.fetcher.versions(path, kind, query)
        public = next((mesh for mesh in self.fetcher.meshes() if mesh.policy.is_public), None)
        if found or public is None or not (was_suspected and has_waiting_client()):
            return found
        is_suspected = self.blind_lookups.is_only_suspected(path)  # Another request may have ended that meanwhile.
        if is_suspected and not await self.blind_lookups.is_public(public, path):
            return found
        return await self.fetcher.versions(path, kind, query)


@dataclass(slots=True, kw_only=True)
class Sources:
    """The sources of a node, and the objects that verify and store their files."""

    store: Store
    in_memory: FilesInMemory
    local_files: LocalFiles
    local_by_hash: LocalByHash
    upstream: Upstream
    deltas: Deltas | None  # None without `delta_downloads`
    peers: Peers | None  # None if the settings turn off all meshes
    optional: Sequence[OptionalSource]  # in the order in which they are tried
    archive: Archive | None
    prover: Prover
    ingester: Ingester
    write_behind: WriteBehind
    block_check: UpstreamBlockCheck
    nursery: Tasks
    limits: SearchLimits

    # The result of the leading search for each file, which other searches wait for. See `SharedSearch`.
    searches: dict[Hashable, SharedWork[FetchResult | None]] = field(init=False, default_factory=dict)
    # The results of the searches that have reached the upstream. A peer's request for metadata waits for them.
    downloads: dict[FileKey, SharedWork[FetchResult | None]] = field(init=False, default_factory=dict)
    # When a wait for a peer's download last timed out, on the trio clock.
    last_wait_timeout: float = field(init=False, default=-math.inf)
    last_early_lookup_failure: float = field(init=False, default=-math.inf)  # likewise; see `EarlyLookup`

    def team_for(self, path: str) -> Mesh | None:
        """Return the mesh of the team that shares the private module `path`, if there is one."""
        return None if self.peers is None else self.peers.private_modules.mesh_for(path)
