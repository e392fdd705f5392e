"""Copies what the guests of `p2pmods share` lack from the node's peers, while they cannot use the upstream.

Nothing is served from here. A copy goes into the cache, and the rules for cached files decide whether a guest gets
it. All work runs as an offline command, so it reaches no proxy, version control or bucket, and needs no credentials.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.request_context import offline_command
from p2pmods.base.errors import SourceError, StoreError, SumdbError
from p2pmods.go.gomod.module import FileKind
from p2pmods.go.gomod.version_list import sort_versions
from p2pmods.node.api.routes import FileRoute, SumdbRoute
from p2pmods.node.api.sumdb import parse_lookup_name
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed

if TYPE_CHECKING:
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.features.workshops.limits import ShareLimits
    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.sources import Peers
    from p2pmods.proxy.fetch.version_cooldown import Cooldown
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.store.store import Store


class GuestPeers:
    """The node's peers as guests may use them: only for versions that the checksum database records."""

    def __init__(
        self,
        peers: Peers,
        fetcher: Fetcher,
        store: Store,
        cooldown: Cooldown,
        sumdb: SumdbClient,
        prover: Prover,
        privacy: Privacy,
        limits: ShareLimits,
    ) -> None:
        self._peers = peers
        self._fetcher = fetcher
        self._store = store
        self._cooldown = cooldown
        self._sumdb = sumdb
        self._prover = prover
        self._privacy = privacy
        self._timeout = limits.share_peer_timeout

    @property
    def is_alone(self) -> bool:
        return all(mesh.lookups.is_alone for mesh in self._peers.fetcher.meshes())

    async def versions(self, path: str) -> list[str]:
        """Return the public versions that may be used and whose zips peers have."""
        with offline_command(is_offline=True), suppress(StoreError), lag_tolerant_timeout(self._timeout):
            if await self._may_request(path):
                found = await self._peers.fetcher.versions(path, FileKind.ZIP, None)
                return await self._allowed(path, sort_versions(found))
        return []

    async def _allowed(self, path: str, versions: list[str]) -> list[str]:
        """Leave out the versions that this node's rules or its cooldown hide."""
        denied = await trio.to_thread.run_sync(self._store.policy.unlisted, path, versions)
        allowed = await self._cooldown.without(path, versions, denied)
        has_cooldown = bool(allowed) and self._cooldown.covers(path)
        return await self._cooldown.old_enough(path, allowed) if has_cooldown else allowed

    async def copy(self, route: FileRoute | SumdbRoute) -> bool:
        """Cache the file, record or tile that `route` names, and return whether that succeeded."""
        with offline_command(is_offline=True), suppress(FetchFailed, SourceError, StoreError, SumdbError):
            if isinstance(route, FileRoute):
                return await self._copy_file(route.key)
            kind, _, name = route.endpoint.partition("/")
            if kind == "lookup":
                return await self._copy_record(parse_lookup_name(name))
            with lag_tolerant_timeout(self._timeout):
                await (self._sumdb.tile(name) if kind == "tile" else self._sumdb.latest())
                return True
        return False

    async def _copy_file(self, key: FileKey) -> bool:
        if not await self._copy_record(key.module):
            return False
        await self._fetcher.get(FetchRequest(key))
        await self._fetcher.wait_committed({key.module.path})
        return True

    async def _copy_record(self, module: ModuleVersion) -> bool:
        with lag_tolerant_timeout(self._timeout):
            if await self._may_request(module.path):
                await self._prover.start(module).wait()
                return True
        return False

    async def _may_request(self, path: str) -> bool:
        """Return whether any peer may see `path`. The public swarm must first prove a suspected one to be public."""
        if self._privacy.is_only_suspected(path):
            for mesh in self._peers.fetcher.meshes():
                if mesh.policy.is_public:
                    await self._peers.blind_lookups.is_public(mesh, path)
        return self._privacy.may_tell_peers(path)
