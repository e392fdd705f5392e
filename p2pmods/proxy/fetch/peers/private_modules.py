"""Downloads private modules from the members of the team that shares their paths.

Private modules are not in the checksum database. A file is accepted if it matches the hash in the client's go.sum or,
without one, the manifests that teammates have signed. `unsigned_versions.py` covers a version without either.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.base.errors import MalformedData, Refused, SourceError, Unavailable
from p2pmods.go.gomod.info import shared_info
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.version_list import sort_versions
from p2pmods.proxy.fetch.peers.by_hash import receive_by_hash
from p2pmods.proxy.fetch.peers.claimed_versions import select_claimed
from p2pmods.proxy.ingest.fetch_result import synthesized_info
from p2pmods.store.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.proxy.fetch.limits import SearchLimits
    from p2pmods.proxy.fetch.peers.by_hash import LocalByHash
    from p2pmods.proxy.fetch.peers.unsigned_versions import UnsignedVersions
    from p2pmods.proxy.fetch.request import FetchRequest
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.proxy.ingest.ingester import Ingester
    from p2pmods.proxy.ingest.private_module_verifier import ManifestVerifier
    from p2pmods.proxy.ingest.spool import Spool
    from p2pmods.store.trust.manifest import Manifest

    OnReceived = Callable[[int], None] | None


class PrivateModuleFetcher:
    """Downloads private modules and their version lists from teammates."""

    def __init__(
        self,
        ingester: Ingester,
        manifests: ManifestVerifier,
        unsigned: UnsignedVersions,
        meshes: Callable[[], Sequence[Mesh]],
        limits: SearchLimits,
    ) -> None:
        self._limits = limits
        self._ingester = ingester
        self._manifests = manifests
        self._unsigned = unsigned
        self._meshes = meshes

    def mesh_for(self, path: str) -> Mesh | None:
        """Return the mesh of the team that shares this private module path, or None."""
        return next((mesh for mesh in self._meshes() if mesh.policy.is_team_module(path)), None)

    def _meshes_to_ask(self, first: Mesh, path: str) -> Iterator[Mesh]:
        """Yield `first`, and then the other meshes of the team that shares `path`, even those that start meanwhile.

        A team that is rotating its secret has two meshes for a while, and members leave the old one gradually.
        """
        asked: list[Mesh] = []
        remaining = [first]
        while remaining:
            asked.append(remaining[0])
            yield remaining[0]
            remaining = [mesh for mesh in self._meshes() if mesh not in asked and mesh.policy.is_team_module(path)]

    async def has_conflict(self, manifest: Manifest) -> bool:
        """Return whether the version exists with other content, either signed or as a member's unsigned copy."""
        if (first := self.mesh_for(manifest.module.path)) is None:
            return await self._manifests.has_conflict(None, manifest)
        for mesh in self._meshes_to_ask(first, manifest.module.path):
            if await self._manifests.has_conflict(mesh, manifest):
                return True
            if await self._unsigned.has_conflict(mesh, manifest):
                return True
        return False

    async def fetch(
        self, mesh: Mesh, request: FetchRequest, on_received: OnReceived = None, *, is_last_resort: bool = False
    ) -> FetchResult | None:
        """Return the file from a member of `mesh`, or None if no member delivers it.

        Raises Refused if the manifests rule the file out.
        """
        for asked in self._meshes_to_ask(mesh, request.key.module.path):
            if (found := await self._fetch(asked, request, on_received, is_last_resort)) is not None:
                return found
        return None

    async def copy(
        self,
        mesh: Mesh,
        key: FileKey,
        h1: str,
        run_transfer: Callable[[Callable[[], Awaitable[FetchResult | None]]], Awaitable[FetchResult | None]],
        max_size: float = math.inf,
        on_stored: Callable[[], None] = lambda: None,
    ) -> bool:
        """Store a file that no build has requested under its hash, with its manifest. Return whether it arrived.

        `run_transfer` decides when the download runs.
        """

        async def accept(spool: Spool, source: Source) -> FetchResult:
            if spool.size > max_size:
                raise Unavailable(source.id, "the file is larger than announced")
            result = await self._ingester.ingest_pinned(key, spool.content(), source, h1)
            on_stored()  # The task may be canceled during any later step.
            return result

        receive = partial(receive_by_hash, self._ingester, mesh, key, h1, accept)
        if (found := await run_transfer(receive)) is None:
            return False
        await self._unsigned.record_sender(mesh, key, h1, found.provider)
        await self.copy_evidence(mesh, key, h1)
        await self.copy_info(mesh, key.module)
        return True

    async def copy_evidence(self, mesh: Mesh, key: FileKey, h1: str) -> None:
        """Store the manifest of a copy, or else the statement of its witness, unless this machine has it."""
        await self._manifests.keep_for_copy(mesh, key, h1)
        await self._unsigned.find_witness(mesh, key, h1)

    async def copy_info(self, mesh: Mesh, module: ModuleVersion) -> FetchResult | None:
        """Store and return a teammate's `.info` for a version that is shared by hash, unless the store has one."""
        for asked in self._meshes_to_ask(mesh, module.path):
            if (found := await self._unsigned.missing_info(asked, module)) is not None:
                return await self._ingest_info(FileKey(module, FileKind.INFO), *found)
        return None

    async def record_use_of_copy(self, key: FileKey, h1: str) -> None:
        """Record that a build whose go.sum lists `h1` has received a file that was stored under that hash."""
        await self._manifests.accept_copy(key, h1)

    async def fetch_copy(
        self, mesh: Mesh, key: FileKey, local: LocalByHash, *, is_last_resort: bool
    ) -> FetchResult | None:
        """Return the file whose hash a copy's manifest lists, from this machine or a teammate. Raises Refused.

        If there is no such manifest, use an unsigned copy. Call this only after the origin has failed.
        """
        for asked in self._meshes_to_ask(mesh, key.module.path):
            if (found := await self._fetch_copy(asked, key, local, is_last_resort)) is not None:
                return found
        return None

    async def _fetch_copy(
        self, mesh: Mesh, key: FileKey, local: LocalByHash, is_last_resort: bool
    ) -> FetchResult | None:
        signed_key = FileKey(key.module, FileKind.MOD) if key.kind is FileKind.INFO else key
        if (signed := await self._manifests.expected_hash(mesh, signed_key, with_copies=True)) is None:
            return await self._fetch_unsigned(mesh, key, local, is_last_resort)
        if key.kind is FileKind.INFO:
            return await self.copy_info(mesh, key.module) or synthesized_info(key)

        async def accept(spool: Spool, source: Source) -> FetchResult:
            return await self._ingester.ingest_signed(key, spool.content(), source, signed)

        found = await local.promote_pinned(key, signed) or await receive_by_hash(
            self._ingester, mesh, key, signed.h1, accept, is_last_resort=is_last_resort
        )
        if found is not None:
            await self._manifests.record_from_teammate(key, signed.h1)
        return found

    async def _fetch_unsigned(
        self, mesh: Mesh, key: FileKey, local: LocalByHash, is_last_resort: bool
    ) -> FetchResult | None:
        """Return the file on which the team's unsigned copies agree, for this request only. Raises Refused."""
        hashed_key = FileKey(key.module, FileKind.MOD) if key.kind is FileKind.INFO else key
        if (h1 := await self._unsigned.agreed_hash(mesh, hashed_key)) is None:
            return None
        if key.kind is FileKind.INFO:
            return await self.copy_info(mesh, key.module) or synthesized_info(key)

        async def accept(spool: Spool, source: Source) -> FetchResult:
            return await self._ingester.ingest_pinned(key, spool.content(), source, h1)

        if (found := await local.find_pinned(key, h1)) is not None:
            return found
        found = await receive_by_hash(self._ingester, mesh, key, h1, accept, is_last_resort=is_last_resort)
        if found is not None:
            await self._unsigned.record_sender(mesh, key, h1, found.provider)
        return found

    async def _fetch(
        self, mesh: Mesh, request: FetchRequest, on_received: OnReceived, is_last_resort: bool
    ) -> FetchResult | None:
        key, h1 = request.key, request.h1
        await mesh.zip_claims.wait_warmed_up()  # a node that has just started must discover its teammates first
        if key.kind is FileKind.INFO:
            return await self._fetch_info(mesh, key)
        expected = None
        try:
            expected = await self._manifests.expected_hash(mesh, key)
        except Refused:
            if h1 is None:
                raise
        signed = expected if expected is not None and h1 in (None, expected.h1) else None
        wanted = h1 if signed is None else signed.h1

        async def accept(spool: Spool, source: Source) -> FetchResult:
            if signed is None:
                return await self._ingester.ingest_pinned(key, spool.content(), source, wanted)
            return await self._ingester.ingest_signed(key, spool.content(), source, signed)

        if wanted is None:
            return None
        found = await receive_by_hash(
            self._ingester, mesh, key, wanted, accept, is_last_resort=is_last_resort, on_received=on_received
        )
        if found is not None and signed is not None:
            await self._manifests.record_from_teammate(key, signed.h1)
        elif found is not None:
            await self._unsigned.record_sender(mesh, key, wanted, found.provider)
        return found

    def record_origin_download(self, key: FileKey) -> None:
        """Record that a file of a shared module was downloaded from its origin, because no teammate had it."""
        if key.kind is not FileKind.INFO:
            self._manifests.on_origin_download.notify(key.module)

    async def _fetch_info(self, mesh: Mesh, key: FileKey) -> FetchResult | None:
        mod = FileKey(key.module, FileKind.MOD)
        if (expected := await self._manifests.expected_hash(mesh, mod)) is None:
            return None
        node, data = await self._manifests.info(mesh, key.module)
        if (result := await self._ingest_info(key, node, data)) is not None:
            await self._manifests.record_from_teammate(mod, expected.h1)
        return result

    async def _ingest_info(self, key: FileKey, node: str, data: bytes) -> FetchResult | None:
        try:
            body = shared_info(data, with_origin=True)
            return await self._ingester.ingest_metadata(key, body, Source(SourceKind.PEER, node, time.time()))
        except (MalformedData, SourceError):
            return None

    async def versions(self, path: str, kind: FileKind, query: str | None) -> list[str] | None:
        """Return the versions whose `kind` of file `fetch_copy` would accept, or None if no team shares them.

        This accepts no manifest. See `select_claimed` for `query`.
        """
        if (first := self.mesh_for(path)) is None:
            return None
        found: list[str] = []
        for mesh in self._meshes_to_ask(first, path):
            found += await self._versions(mesh, path, kind, query)
        return list(dict.fromkeys(found))

    async def _versions(self, mesh: Mesh, path: str, kind: FileKind, query: str | None) -> list[str]:
        await mesh.zip_claims.wait_warmed_up()
        own = await self._unsigned.copied_versions(path)
        claimed = await mesh.version_lists.ask(path, sort_versions(own))
        listed = select_claimed(path, claimed, query, self._limits.max_listed_versions)
        usable: list[str] = []

        async def check(key: FileKey) -> None:
            with suppress(Refused):
                signed = await self._manifests.expected_hash(mesh, key, is_requested=False, with_copies=True)
                if signed is not None or await self._unsigned.agreed_hash(mesh, key, is_requested=False):
                    usable.append(key.module.version)

        with trio.move_on_after(self._limits.version_list_timeout):
            async with trio.open_nursery() as nursery:
                for module in listed:
                    nursery.start_soon(check, FileKey(module, kind))
        return usable
