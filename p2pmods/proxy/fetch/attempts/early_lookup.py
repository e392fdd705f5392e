"""The attempt to verify a possibly private path before its zip is requested, so that the public swarm may be used.

A public project often needs modules of its own owner, which `suspected_paths.py` keeps from that swarm. Every node
would then download their zips from its proxy. But a path is looked up in the checksum database anyway once the proxy
has served a file of it, so the zip waits briefly for its go.mod and for that lookup.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.request_context import FetchPurpose, working_for
from p2pmods.base.errors import SourceError, SumdbError
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.sources.upstream.sink import BytesSink

if TYPE_CHECKING:
    from p2pmods.proxy.fetch.sources import Sources


@dataclass(slots=True)
class EarlyLookup:
    """Looks up the version of the zip `key`, if only a suspicion keeps its path from the node's public peers."""

    sources: Sources
    key: FileKey

    async def verify_path(self) -> None:
        """Never delivers the file. After a failure, later searches skip this for a while, so a build waits once."""
        sources, limits = self.sources, self.sources.limits
        if self.key.kind is not FileKind.ZIP or not await self._would_open_swarm():
            return
        has_failed_lately = trio.current_time() < sources.last_early_lookup_failure + limits.outage_duration
        if has_failed_lately or sources.upstream.state.is_down or not sources.prover.may_look_up_early(self.key):
            return
        with lag_tolerant_timeout(limits.early_lookup_timeout), suppress(SourceError, SumdbError):
            await self._request_go_mod()
            await sources.prover.start(self.key.module).wait()
            return
        sources.last_early_lookup_failure = trio.current_time()

    async def _would_open_swarm(self) -> bool:
        peers = self.sources.peers
        if peers is None or not peers.blind_lookups.is_only_suspected(self.key.module.path):
            return False
        await peers.fetcher.wait_warmed_up()  # The next attempt waits for that in any case.
        return any(mesh.policy.is_public and not mesh.lookups.is_alone for mesh in peers.fetcher.meshes())

    async def _request_go_mod(self) -> None:
        """Raise SourceError unless a proxy serves the go.mod. A cached copy may have come from anywhere."""
        with working_for(FetchPurpose.UNSOLICITED):  # This rules out version control.
            await self.sources.upstream.fetch_file(FileKey(self.key.module, FileKind.MOD), BytesSink(), discard)


async def discard(_source: object) -> None:
    """Accept a download that was only meant to show whether a source has the file."""
