"""Handling of conflicting attestations: two teammates have signed different outputs for the same action.

One of them is malicious or has a faulty compiler or disk, and only compiling the package can tell which. While the
alarm is active, nothing is downloaded from either, and what was already downloaded from them is evicted. There is one
alarm per pair of teammates, and it names the first package on which they were seen to differ.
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
    """Detects conflicting attestations, raises the alarm, and tracks the teammates that are distrusted.

    `teammates` returns a client for each teammate that can be asked now, by node ID. `evict` removes the packages of
    distrusted teammates from the caches. `distrusted` reflects cleared alarms only after `refresh`.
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
        """Update `distrusted` from the alarms, which the user may have cleared."""
        async with self._turn:
            await self._standing()

    async def _standing(self) -> set[str]:
        active = await trio.to_thread.run_sync(self._alarms.standing)
        nodes = {node for alarm in active for node in builders_in(alarm)}
        self.distrusted &= nodes
        self.distrusted |= nodes
        return active

    async def compare(self, words: Iterable[Word], checked: Iterable[Compiled], cache: GoCache) -> None:
        """Compare teammates' attestations with the `checked` packages, which were compiled here and are in `cache`.

        A mismatch is signed and published, so `checked` may contain only packages that are eligible for sharing.
        """
        by_action = {compiled.action: compiled for compiled in checked}
        for attestation in words:
            compiled = by_action.get(attestation.compiled.action)
            if (
                compiled is not None
                and compiled.output != attestation.compiled.output
                and attestation.node not in self.distrusted
            ):
                [local] = word_of(
                    self._key(), [evolve(compiled, variant=attestation.compiled.variant)]
                )  # Sign for the variant that was requested.
                await self.judge(WordsDiffer(local, attestation), cache)

    async def judge(self, difference: WordsDiffer, cache: GoCache | None = None, *, peer: str | None = None) -> None:
        """If `conflict` is valid and new, raise the alarm and notify teammates.

        `peer` is the teammate that reported it, if any. `cache` may contain one of the two archives.
        """
        both = difference.first, difference.second
        async with self._turn:
            if (
                alarm_of_builds(*(attestation.node for attestation in both)) in await self._standing()
                or not difference.is_true()
            ):
                return
            if peer is not None and not self._notices.admits(peer, now=trio.current_time()):
                return
            self.distrusted |= {attestation.node for attestation in both}
            teammates, files = await self._members(), dict[bytes, bytes]()
            with trio.move_on_after(self._limits.evidence):
                async with open_tasks() as tasks:
                    for attestation in both:
                        tasks.start_soon(self._get, attestation, teammates.get(attestation.node), cache, files)
            await self._evict()
            await trio.to_thread.run_sync(self._alarms.compiled_otherwise, difference, files)
        paths = [
            attestation.compiled.module.partition("@")[0]
            for attestation in both
            if attestation.compiled.module != STANDARD
        ]
        async with open_tasks() as tasks:
            for teammate in teammates.values():
                if teammate.node != peer and all(map(teammate.mesh.policy.may_ask, paths)):
                    tasks.start_soon(teammate.mesh.links.notify, teammate.node, difference)

    async def _get(self, word: Word, member: Member | None, cache: GoCache | None, files: dict[bytes, bytes]) -> None:
        """Add the attested archive to `files`, keyed by its hash, if it is available here or from its signer."""
        compiled = word.compiled
        if compiled.size > self._limits.size:
            return
        rows = await trio.to_thread.run_sync(self._index.named, compiled.package)
        caches = {row.cache for row in rows}.union([cache] if cache else [])
        readers: list[Callable[[], Awaitable[bytes]]] = [
            partial(trio.to_thread.run_sync, candidate.read, compiled) for candidate in caches
        ]
        if member is not None and not member.mesh.policy.is_metered:
            readers.append(partial(member.package, compiled))
        for read in readers:
            with suppress(OSError, PeerError):
                if hashlib.sha256(content := await read()).digest() == compiled.output:
                    files[compiled.output] = content
                    return
