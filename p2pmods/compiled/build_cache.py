"""What a node does for a build: take what members compiled while it runs, and note afterwards what it compiled."""

from __future__ import annotations

import random
from functools import partial
from typing import TYPE_CHECKING, Any

import structlog
import trio

from p2pmods.bounded_dict import BoundedDict
from p2pmods.compiled.disputes import Disputes
from p2pmods.compiled.giving import Giving
from p2pmods.compiled.index import CompiledIndex
from p2pmods.compiled.members import Member
from p2pmods.compiled.taking import Taking, ask_all, choose
from p2pmods.config.build_cache import is_on
from p2pmods.errors import UserError
from p2pmods.hints import hint
from p2pmods.mesh.routing.neighbours import neighbours
from p2pmods.protocol.compiled import WordsDiffer

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.compiled.builds import Build
    from p2pmods.compiled.limits import CompiledLimits
    from p2pmods.fetch.alarms import Alarms
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.compiled import Compiled, Word
    from p2pmods.supervision import Tasks
    from p2pmods.trust.manifest import Signers

log = structlog.get_logger()


class BuildCache:
    """`meshes` gives all of the node's, `key` its present one. Its methods raise UserError and StoreError."""

    def __init__(
        self,
        data: Path,
        meshes: Callable[[], Sequence[Mesh]],
        key: Callable[[], Ed25519PrivateKey],
        signers: Signers,
        alarms: Alarms,
        tasks: Tasks,
        limits: CompiledLimits,
    ) -> None:
        self.limits = limits
        self._data = data
        self._meshes = meshes
        self._signers = signers
        self._tasks = tasks
        self._index = CompiledIndex(data)
        self._giving = Giving(self._index, key, self.is_on, limits)
        self._disputes = Disputes(self._index, alarms, key, self._members, limits)
        self._turn = trio.Lock()  # builds at the same time want much the same
        self._whole: BoundedDict[Build, tuple[float, Compiled]] = BoundedDict(100)  # when listed so, and its last
        self._with_taken: Build | None = None  # the latest that has packages of others

    def is_on(self) -> bool:
        return is_on(self._data)

    def serve(self, mesh: Mesh) -> None:
        """Strangers are answered as by a node that knows nothing of all this."""
        if not mesh.policy.is_public:
            self._giving.serve(mesh)
            mesh.links.on(WordsDiffer, self._told)

    async def follow(self, build: Build, wait_ended: Callable[[], Awaitable[None]]) -> None:
        """Be of use to a go command until it has ended, and then learn from it."""
        at, last = self._whole.get(build, (0.0, None))
        is_fresh = last is not None and trio.current_time() < at + self.limits.fresh
        if last and is_fresh and await trio.to_thread.run_sync(build.cache.knows, last.action):
            return
        found = Taking(build)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._take, found)
            await wait_ended()
            nursery.cancel_scope.cancel()
        await self._learn(found)

    async def bring(self, build: Build) -> dict[str, Any]:
        """Take what this build would, without one. For `get --build`."""
        if not self.is_on():
            raise UserError(f"compiled packages are not shared here: {hint('build-cache on')}")
        found = Taking(build)
        await self._take(found)
        await self._learn(found)
        return {"taken": len(found.taken), "bytes": sum(one.compiled.size for one in found.taken)}

    async def compile_again(self) -> None:
        """Have go compile a few of the packages that were taken, and so compare them."""
        build = self._with_taken
        if build is None or not any(mesh.policy.gives for mesh in self._meshes()):  # as on a weak battery
            return
        taken = [one.compiled for one in (await build.listing()).packages if one.is_taken]
        chosen = random.SystemRandom().sample(taken, min(len(taken), self.limits.again))
        if len(chosen) == len(taken):
            self._with_taken = None
        if chosen:
            async with self._turn:  # or its row might be tidied away
                for compiled in chosen:
                    await trio.to_thread.run_sync(partial(build.cache.forget, compiled, keep_content=True))
                said = await trio.to_thread.run_sync(self._index.said_of, [one.action for one in chosen])
            await build.compile([compiled.package for compiled in chosen])
            await self._learn(Taking(build, words=said))

    async def _members(self) -> dict[str, Member]:
        found: dict[str, Member] = {}
        for mesh in self._meshes():
            if not mesh.policy.is_public:
                await mesh.zip_claims.settled()
                for node in neighbours(mesh.links, mesh.peers.known):
                    found.setdefault(node, Member(mesh, node, self.limits))
        return found

    async def _take(self, found: Taking) -> None:
        build = found.build
        in_thread, need, distrusted = trio.to_thread.run_sync, self._signers.need, self._disputes.distrusted
        async with self._turn:
            await self._disputes.look()
            members = await self._members()
            members = {node: members[node] for node in self._signers.counted(members) - distrusted}
            said = await ask_all(members.values(), build, need)
            found.words = [word for words in said.values() for word in words]
            if not found.words:
                return
            if (reason := await build.why_not()) is not None:
                raise UserError(f"nothing is written into {build.cache.directory}: {reason}")
            wanted, differences = await in_thread(choose, said.values(), build, need)
            for difference in differences:
                self._tasks.start_soon(self._disputes.judge, difference, build.cache)
            await in_thread(self._index.note_taken, build.cache, [one.words for one in wanted])
            found.members = members
            await found.run(wanted, distrusted)

    async def _learn(self, found: Taking) -> None:
        """An alarm or `build-cache off` may have tidied up while packages were still being written."""
        in_thread = trio.to_thread.run_sync
        await in_thread(self._index.note_taken, found.build.cache, [one.words for one in found.taken])
        try:
            await self._compare(found.build, found.words)
        finally:
            async with self._turn:
                await in_thread(self._index.tidy, self.limits.taken if self.is_on() else 0, self._disputes.distrusted)

    async def _compare(self, build: Build, words: Sequence[Word]) -> None:
        """Note what was compiled here, and compare it with these words and those on which it was taken before."""
        in_thread, listing = trio.to_thread.run_sync, await build.listing()
        own = [one.compiled.action for one in listing.packages if not one.is_taken]
        before = await in_thread(self._index.said_of, own)
        await in_thread(self._index.note_own, build.cache, listing.packages, self.limits.own)
        await self._disputes.compare([*before, *words], build.cache)
        if len(own) < len(listing.packages):
            self._with_taken = build
        if listing.packages and not listing.missing:
            self._whole[build] = trio.current_time(), listing.packages[-1].compiled
        log.info("a build's packages", compiled_here=len(own), taken=len(listing.packages) - len(own))

    async def _told(self, call: PeerRequest) -> None:
        difference: WordsDiffer = call.message
        nodes = {difference.first.node, difference.second.node}
        if self.is_on() and self._signers.counted(nodes) == nodes:
            await self._disputes.judge(difference, peer=call.peer)
