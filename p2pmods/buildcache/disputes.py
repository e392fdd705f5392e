"""Two members have other results of one action: one of them lies, or its compiler or disk does.

Nobody can tell which but by compiling it. So nothing is taken of either while the alarm stands, and what was taken
leaves the caches. There is one alarm for each two members, with the first package in which they were seen to differ.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.alarms.kinds import alarm_of_builds, builders_in
from p2pmods.concurrency.supervision import open_tasks
from p2pmods.errors import PeerError
from p2pmods.protocol.buildcache import STANDARD, WordsDiffer, word_of
from p2pmods.protocol.wire.codec import evolve
from p2pmods.util.token_bucket import PeerLimits

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.alarms.raising import Alarms
    from p2pmods.buildcache.client import Member
    from p2pmods.buildcache.gocache import GoCache
    from p2pmods.buildcache.index import CompiledIndex
    from p2pmods.buildcache.limits import CompiledLimits
    from p2pmods.protocol.buildcache import Compiled, Word


class Disputes:
    """`members` gives all that can be asked now, by their ids. `distrusted` is as of the last `look`.

    `evict` removes the packages of distrusted members from the caches.
    """

    def __init__(
        self,
        index: CompiledIndex,
        alarms: Alarms,
        key: Callable[[], Ed25519PrivateKey],
        members: Callable[[], Awaitable[dict[str, Member]]],
        evict: Callable[[], Awaitable[None]],
        limits: CompiledLimits,
    ) -> None:
        self.distrusted: set[str] = set()
        self._index = index
        self._alarms = alarms
        self._key = key
        self._members = members
        self._evict = evict
        self._limits = limits
        self._turn = trio.Lock()
        self._notices = PeerLimits(limits.notices, limits.all_notices)

    async def look(self) -> None:
        """See which alarms people have cleared."""
        async with self._turn:
            await self._standing()

    async def _standing(self) -> set[str]:
        standing = await trio.to_thread.run_sync(self._alarms.standing)
        nodes = {node for alarm in standing for node in builders_in(alarm)}
        self.distrusted &= nodes
        self.distrusted |= nodes
        return standing

    async def compare(self, words: Iterable[Word], checked: Iterable[Compiled], cache: GoCache) -> None:
        """Compare what teammates signed with the `checked` packages, which were compiled here and are in `cache`.

        A mismatch is signed and published, so `checked` may contain only packages that are eligible for sharing.
        """
        own = {compiled.action: compiled for compiled in checked}
        for word in words:
            compiled = own.get(word.compiled.action)
            if compiled is not None and compiled.output != word.compiled.output and word.node not in self.distrusted:
                [ours] = word_of(
                    self._key(), [evolve(compiled, variant=word.compiled.variant)]
                )  # which was asked for
                await self.judge(WordsDiffer(ours, word), cache)

    async def judge(self, difference: WordsDiffer, cache: GoCache | None = None, *, peer: str | None = None) -> None:
        """If it is true and new, raise the alarm and tell the members. `peer` told it; `cache` may have a file."""
        both = difference.first, difference.second
        async with self._turn:
            if alarm_of_builds(*(word.node for word in both)) in await self._standing() or not difference.is_true():
                return
            if peer is not None and not self._notices.admits(peer, now=trio.current_time()):
                return
            self.distrusted |= {word.node for word in both}
            members, files = await self._members(), dict[bytes, bytes]()
            with trio.move_on_after(self._limits.evidence):
                async with open_tasks() as tasks:
                    for word in both:
                        tasks.start_soon(self._get, word, members.get(word.node), cache, files)
            await self._evict()
            await trio.to_thread.run_sync(self._alarms.compiled_otherwise, difference, files)
        paths = [word.compiled.module.partition("@")[0] for word in both if word.compiled.module != STANDARD]
        async with open_tasks() as tasks:
            for member in members.values():
                if member.node != peer and all(map(member.mesh.policy.may_ask, paths)):
                    tasks.start_soon(member.mesh.links.notify, member.node, difference)

    async def _get(self, word: Word, member: Member | None, cache: GoCache | None, files: dict[bytes, bytes]) -> None:
        """Put the file of this word into `files`, by its hash, if it is here or its signer gives it."""
        compiled = word.compiled
        if compiled.size > self._limits.size:
            return
        here = await trio.to_thread.run_sync(self._index.named, compiled.package)
        caches = {row.cache for row in here}.union([cache] if cache else [])
        ways: list[Callable[[], Awaitable[bytes]]] = [
            partial(trio.to_thread.run_sync, one.read, compiled) for one in caches
        ]
        if member is not None and not member.mesh.policy.is_metered:
            ways.append(partial(member.package, compiled))
        for way in ways:
            with suppress(OSError, PeerError):
                if hashlib.sha256(content := await way()).digest() == compiled.output:
                    files[compiled.output] = content
                    return
