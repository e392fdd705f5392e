"""Requests to one teammate for attestations and compiled packages. The caller must verify the responses."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from p2pmods.errors import MalformedData, PeerError
from p2pmods.gomod.inflate import FAST
from p2pmods.mesh.transfer.slow_transfer import unclaimed
from p2pmods.protocol.buildcache import (
    MAX_MODULES,
    STANDARD,
    CompiledFollows,
    GetCompiled,
    WhatCompiled,
    source_tag,
    split_words,
    tag_of,
)

if TYPE_CHECKING:
    from p2pmods.buildcache.builds import Build
    from p2pmods.buildcache.limits import CompiledLimits
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.buildcache import Compiled, Word


@dataclass(frozen=True, slots=True)
class Member:
    """A client for one teammate's shared build cache. Its methods raise PeerError."""

    mesh: Mesh
    node: str
    limits: CompiledLimits

    async def words(self, build: Build) -> list[Word]:
        """Return the teammate's attestations for this build's modules. Their signatures are not checked here."""
        allowed = [name for name in sorted(build.modules) if self.mesh.policy.may_ask(name.partition("@")[0])]
        modules = [STANDARD, *allowed][:MAX_MODULES]
        source_tags = [
            source_tag(self.mesh.node_id, name, build.hashes[name]) for name in allowed if name in build.hashes
        ]
        tags = [*map(tag_of, modules), *source_tags][:MAX_MODULES]
        body = await self._ask(WhatCompiled(build.variant, b"".join(tags)), self.limits.words)
        try:
            words = await trio.to_thread.run_sync(split_words, body, abandon_on_cancel=True)
        except MalformedData as error:
            raise PeerError(self.node, str(error)) from error
        requested = {(self.node, build.variant, module) for module in modules}
        return [
            attestation
            for attestation in words
            if (attestation.node, attestation.compiled.variant, attestation.compiled.module) in requested
        ]

    async def package(self, compiled: Compiled) -> bytes:
        """Download and decompress a package, up to `compiled.size` bytes."""
        if compiled.size > self.limits.size:
            raise PeerError(self.node, f"compiled package is too large ({compiled.size:,} bytes)")
        compressed = await self._ask(GetCompiled(compiled.action, compiled.output), compiled.size + (1 << 10))
        try:
            return await trio.to_thread.run_sync(FAST.start().decompress, compressed, compiled.size)
        except FAST.error as error:
            raise PeerError(self.node, f"cannot decompress the compiled package: {error}") from error

    async def _ask(self, question: object, most: int) -> bytes:
        parts, deadline = [], trio.current_time() + self.limits.package
        with unclaimed(self.mesh.receive_rate, self.node) as received:
            response = await self.mesh.links.request(self.node, question, deadline=deadline)
            if not isinstance(response.message, CompiledFollows) or not 0 < (response.length or 0) <= most:
                await response.discard()
                raise PeerError(self.node, f"unexpected response, or one larger than {most:,} bytes")
            async for part in response:
                parts.append(part)
                received(len(part))
        return b"".join(parts)
