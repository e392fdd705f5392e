"""Gets private modules from the members of the swarm that shares their paths.

A go.sum that names the hash decides; else the manifests that members signed.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from p2pmods.errors import InvalidPath, InvalidVersion, MalformedData, Refused, SourceError
from p2pmods.fetch.peers.by_hash import receive_by_hash
from p2pmods.gomod.info import format_info, parse_info, version_and_time
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.fetch.limits import SearchLimits
    from p2pmods.ingest.ingester import Intake
    from p2pmods.ingest.manifests import Manifests
    from p2pmods.ingest.outcome import Served
    from p2pmods.ingest.spool import Spool
    from p2pmods.mesh.mesh import Mesh


class Colleagues:
    """`meshes` returns those of all swarms that the node is in."""

    def __init__(
        self,
        intake: Intake,
        manifests: Manifests,
        meshes: Callable[[], Sequence[Mesh]],
        limits: SearchLimits,
    ) -> None:
        self._limits = limits
        self._intake = intake
        self._manifests = manifests
        self._meshes = meshes

    def mesh_for(self, path: str) -> Mesh | None:
        """The mesh of the swarm whose members share this private module path."""
        return next((mesh for mesh in self._meshes() if mesh.policy.owns(path)), None)

    async def fetch(self, mesh: Mesh, key: FileKey, h1: str | None) -> Served | None:
        """The file from a member of `mesh`; None if nobody delivers it. `h1` is what the asker's go.sum names.

        Raises Refused when manifests forbid to take it.
        """
        asked = [mesh]
        while (found := await self._fetch(asked[-1], key, h1)) is None:
            # A swarm that changes its secret has two meshes for a while, and members leave the old one in turn.
            others = (one for one in self._meshes() if one not in asked and one.policy.owns(key.module.path))
            if (other := next(others, None)) is None:
                break
            asked.append(other)
        return found

    async def _fetch(self, mesh: Mesh, key: FileKey, h1: str | None) -> Served | None:
        await mesh.zip_claims.settled()  # a node that has just started must meet them first
        if key.kind is FileKind.INFO:
            return await self._info(mesh, key)
        statement = None
        try:
            statement = await self._manifests.statement(mesh, key)
        except Refused:
            if h1 is None:
                raise
        signed = statement if statement is not None and h1 in (None, statement.h1) else None
        wanted = h1 if signed is None else signed.h1

        async def accept(spool: Spool, source: Source) -> Served:
            if signed is None:
                return await self._intake.take_pinned(key, spool.content(), source, wanted)
            return await self._intake.take_signed(key, spool.content(), source, signed)

        found = None if wanted is None else await receive_by_hash(self._intake, mesh, key, wanted, accept)
        if found is not None and signed is not None:
            await self._manifests.took(key, signed.h1)
        return found

    def took_from_origin(self, key: FileKey) -> None:
        """Nobody gave a file of a version that members of a swarm share, and it came from where it was made."""
        if key.kind is not FileKind.INFO:
            self._manifests.took_from_origin(key.module)

    async def _info(self, mesh: Mesh, key: FileKey) -> Served | None:
        mod = FileKey(key.module, FileKind.MOD)
        if (statement := await self._manifests.statement(mesh, mod)) is None:
            return None
        node, data = await self._manifests.info(mesh, key.module)
        try:
            body = format_info(version_and_time(parse_info(data)))
            served = await self._intake.take_small(key, body, Source(SourceKind.PEER, node, time.time()))
        except (MalformedData, SourceError):
            return None
        await self._manifests.took(mod, statement.h1)
        return served

    async def versions(self, path: str) -> list[str] | None:
        """The versions of a private module that members can deliver and have signed; None if no swarm shares it."""
        mesh = self.mesh_for(path)
        if mesh is None:
            return None
        named = []
        for version in await mesh.version_lists.ask(path):
            with suppress(InvalidPath, InvalidVersion):
                named.append(ModuleVersion(path, version).version)
        signed: list[str] = []

        async def look(version: str) -> None:
            with suppress(Refused):
                key = FileKey(ModuleVersion(path, version), FileKind.ZIP)
                if await self._manifests.statement(mesh, key, is_wanted=False) is not None:
                    signed.append(version)

        with trio.move_on_after(self._limits.listing):
            async with trio.open_nursery() as nursery:
                for version in named[: self._limits.listed]:
                    nursery.start_soon(look, version)
        return signed
