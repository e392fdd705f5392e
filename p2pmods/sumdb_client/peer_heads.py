"""Checks that signed tree heads from others are consistent with ours (S), and raises an alarm when one is not.

Heads come with lookup answers, as the newest head of a source, and from peers. If the held tiles cannot prove
consistency, more are fetched from upstream. Until that succeeds the head is neither trusted nor blamed on anybody,
and is tried again later.

Only the database can sign a head, but it has signed very many: caches may answer each lookup with another one, and a
peer may send any of them. So their cost is bounded. Tiles are fetched once for all heads that end in the same tile,
each peer gets one turn a minute, and token buckets limit the total. Of an older head only the full tiles above its
last record are kept. They serve every later head too, and prove S to a node that has the older head.
"""

from __future__ import annotations

import contextlib
import math
from collections import OrderedDict
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.singleflight import Singleflight
from p2pmods.errors import (
    MalformedData,
    NotFound,
    PeerError,
    SourceError,
    SumdbError,
    SumdbSecurityError,
    Unavailable,
)
from p2pmods.sumdb.tlog import Tree, open_head
from p2pmods.sumdb_client.upstream_source import NoSource
from p2pmods.util.bounded_dict import BoundedDict
from p2pmods.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from p2pmods.concurrency.singleflight import SharedWork
    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.sumdb.note import Verifier
    from p2pmods.sumdb.tlog import TreeHead
    from p2pmods.sumdb_client.log import CheckedLog
    from p2pmods.sumdb_client.sources import LogSources
    from p2pmods.sumdb_client.upstream_source import LogSource


_FAILURES: Final = (SourceError, SumdbError, PeerError)
_ATTEMPTS: Final = 3  # at one head, while S moves on


class PeerHead(StrEnum):
    """The result of checking a peer's head."""

    KNOWN = "known"  # the tiles that connect it with S were held already
    JOINED = "joined"  # they are held now
    ADVANCED = "advanced"  # it is S now
    LATER = "later"  # no upstream, or too many heads: it is tried again in some minutes
    FROZEN = "frozen"  # the database contradicts itself; the alarm was raised, now or earlier


class SeenHeads:
    """Compares the heads of others with S, and advances S to newer ones.

    `for_peers` are the sources that are asked because of a peer's head.
    """

    def __init__(
        self,
        verifier: Verifier,
        log: CheckedLog,
        sources: LogSources,
        for_peers: LogSources,
        *,
        nursery: Tasks,
    ) -> None:
        self._verifier = verifier
        self._log = log
        self._sources = sources
        self._for_peers = for_peers
        self._no_source = NoSource(verifier.name)
        self._singleflight: Singleflight[None] = Singleflight(nursery, _FAILURES)
        self._checks = TokenBucket(*log.limits.checks)
        self._working = trio.Lock()
        self._joins = TokenBucket(*log.limits.joins)
        self._advances = TokenBucket(*log.limits.advances)
        self._turns: BoundedDict[str, float] = BoundedDict(log.limits.turns)
        self._unchecked: OrderedDict[str | Tree, tuple[TreeHead, str | None]] = OrderedDict()
        self._slow_until = -math.inf
        self.refreshed = -math.inf  # when a source was last asked for its newest head

    @property
    def problem(self) -> str | None:
        """A text when some heads could not be compared yet; None when there are none or the log is frozen."""
        count = len(self._unchecked)
        if not count or self._log.alarm is not None:
            return None
        return f"{count} signed tree head{'s' * (count > 1)} could not be checked for consistency yet"

    async def refresh(self, source: LogSource) -> None:
        """Advance S to the newest head of `source`; one that is not newer is only compared."""
        self._log.refuse_when_frozen()
        self.refreshed = trio.current_time()
        try:
            head = open_head(await source.latest(), self._verifier)
        except MalformedData as error:
            raise SumdbError(f"{self._log.name}: {error}") from error
        except NotFound as error:
            raise Unavailable(error.source, f"failed to get the latest tree head: {error.reason}") from error
        if self._is_newer(head):
            await self._go_to(head, source)
        else:
            await self.check(head, source.node_id)

    async def go_past(self, head: TreeHead, source: LogSource) -> None:
        """Make S at least as new as `head`: advance to the newest head of `source`, which saves steps later."""
        try:
            await self.refresh(source)
        except SumdbSecurityError:
            raise
        except _FAILURES:
            pass  # advance to `head` itself
        if self._is_newer(head):
            await self._go_to(head, source)

    async def connect(self, head: TreeHead, source: LogSource) -> None:
        """Add `head` to H, and advance S to it if it is newer. A head of a forked log raises SumdbSecurityError."""
        try:
            await self._log.merge(head, source)
        except SumdbSecurityError:
            raise
        except SumdbError:
            # The source's tiles do not match this signed head: compare with its newest head to find a fork.
            if self._is_newer(head):
                await self.refresh(source)
            if self._is_newer(head):
                raise
            await self._log.join(head, source)

    def begin(self, head: TreeHead, node_id: str | None) -> None:
        """Start to fetch what `check` will need for the same head. Raises as it does."""
        if not self._log.compare(head) and node_id is None:
            self._fetch(head)

    async def check(self, head: TreeHead, node_id: str | None) -> None:
        """Check a head that came with a record, from this peer or (None) from another source.

        Raises SumdbSecurityError when it contradicts S. Returns when it does not, and also when that cannot be found
        out now, or not soon.
        """
        if self._log.compare(head):
            return
        patience = self._log.limits.patience if trio.current_time() >= self._slow_until else 0.0
        with trio.move_on_after(patience) as waiting:
            await self._check_contained(head, node_id)
        if waiting.cancelled_caught and not self._log.compare(head):
            self._remember(head, node_id)
            if patience:
                self._slow_until = trio.current_time() + self._log.limits.again

    async def meet(self, head: TreeHead, node_id: str) -> PeerHead:
        """Check the tree head that a peer holds."""
        if self._log.alarm is not None:
            return PeerHead.FROZEN
        try:
            outcome = await self._meet(head, node_id)
        except SumdbSecurityError:
            return PeerHead.FROZEN
        except _FAILURES:
            outcome = PeerHead.LATER
        if outcome is PeerHead.LATER:
            self._remember(head, node_id)
        else:
            self._unchecked.pop(node_id, None)
        return outcome

    async def try_again(self) -> None:
        """Check the remembered heads again, until one still cannot be checked."""
        with contextlib.suppress(SumdbSecurityError):  # the alarm was raised
            for key, (head, node_id) in list(self._unchecked.items()):
                if not self._log.compare(head) and not await self._check_contained(head, node_id):
                    self._unchecked.move_to_end(key)
                    return
                self._unchecked.pop(key, None)

    async def _go_to(self, head: TreeHead, source: LogSource) -> None:
        """Advance S to `head`. If its tiles are not available, remember it, to compare it with a later S."""
        try:
            await self._log.merge(head, source)
        except SumdbSecurityError:
            raise
        except _FAILURES:
            self._remember(head, source.node_id)
            raise

    async def _check_contained(self, head: TreeHead, node_id: str | None) -> bool:
        """Whether S was found to contain `head`; if that is not known yet, remember it."""
        if node_id is not None:
            return await self._check_for_peer(head, node_id)
        for _ in range(_ATTEMPTS):
            try:
                await self._fetch(head).wait()
            except SumdbSecurityError:
                raise
            except _FAILURES:
                break
            if self._log.compare(head):
                self._unchecked.pop(head.tree, None)
                return True
        self._remember(head, None)
        return False

    def _fetch(self, head: TreeHead) -> SharedWork[None]:
        """Share one fetch among all newer heads, and one among all that end in the same tile."""
        place = "newer" if self._is_newer(head) else head.size >> 8
        return self._singleflight.start(place, partial(self._fetch_tiles, head))

    async def _fetch_tiles(self, head: TreeHead) -> None:
        """Fetch the tiles that tell whether `head` and S are of one log."""
        if not self._is_newer(head):
            with contextlib.suppress(Unavailable):
                await self._log.join(head, self._no_source)
                return
        if not self._checks.take(now=trio.current_time()):
            raise Unavailable(self._log.name, "too many tree heads are waiting for a consistency check")
        step = self.go_past if self._is_newer(head) else self._log.join
        await self._sources.with_upstream(partial(step, head))

    async def _check_for_peer(self, head: TreeHead, node_id: str) -> bool:
        outcome = await self.meet(head, node_id)
        if outcome is PeerHead.FROZEN:
            self._log.refuse_when_frozen()
        if outcome is PeerHead.LATER:
            self._turn_taken(node_id)  # or each of the many heads in its records would be tried
        return outcome is not PeerHead.LATER

    async def _meet(self, head: TreeHead, node_id: str) -> PeerHead:
        if self._log.head is None:
            return PeerHead.LATER
        self._log.compare(head)
        if self._is_known(head):
            return PeerHead.KNOWN
        if self._working.statistics().tasks_waiting >= self._log.limits.waiting:
            return PeerHead.LATER
        async with self._working:
            if self._is_known(head):
                return PeerHead.KNOWN
            is_newer = self._is_newer(head)
            allowance = self._advances if is_newer else self._joins
            if not self._is_turn(node_id) or not allowance.is_left(now=trio.current_time()):
                return PeerHead.LATER
            outcome = await (self._advance(head) if is_newer else self._join(head))
            allowance.take(now=trio.current_time())
            self._turn_taken(node_id)
            return outcome

    async def _join(self, head: TreeHead) -> PeerHead:
        await self._for_peers.with_upstream(partial(self._log.join, head))
        return PeerHead.JOINED

    async def _advance(self, head: TreeHead) -> PeerHead:
        try:
            await self._for_peers.with_upstream(partial(self.connect, head))
        except SumdbSecurityError:
            raise
        except SumdbError:
            return PeerHead.LATER
        return PeerHead.JOINED if self._log.head != head else PeerHead.ADVANCED

    def _remember(self, head: TreeHead, node_id: str | None) -> None:
        key = node_id or head.tree
        if key in self._unchecked or len(self._unchecked) < self._log.limits.unchecked:
            self._unchecked[key] = (head, node_id)

    def _is_newer(self, head: TreeHead) -> bool:
        return self._log.head is None or head.size > self._log.head.size

    def _is_known(self, head: TreeHead) -> bool:
        return not self._is_newer(head) and self._log.joins(head)

    def _is_turn(self, node_id: str) -> bool:
        return trio.current_time() - self._turns.get(node_id, -math.inf) >= self._log.limits.again

    def _turn_taken(self, node_id: str) -> None:
        self._turns[node_id] = trio.current_time()
