"""The policy for advancing to a newer signed tree head: rarely, and only with the tiles that prove it."""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.base.concurrency.waiting_clients import WorkLock
from p2pmods.base.errors import MalformedData, NotFound, SourceError, SumdbError, Unavailable
from p2pmods.go.sumdb.note import has_all_signatures
from p2pmods.go.sumdb.tiles import right_edge, width_in
from p2pmods.sources.sumdb_client.upstream_source import NoSource

if TYPE_CHECKING:
    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.go.sumdb.tiles import Tile
    from p2pmods.go.sumdb.tlog import TreeHead
    from p2pmods.sources.sumdb_client.fork_detection import HeadChecker
    from p2pmods.sources.sumdb_client.local_go_state import LocalGoState
    from p2pmods.sources.sumdb_client.log import VerifiedLog
    from p2pmods.sources.sumdb_client.sources import LogSources
    from p2pmods.sources.sumdb_client.upstream_source import LogSource

_FAILURES: Final = (SourceError, SumdbError)


class TreeHeads:
    """Finds the first tree head, follows the local `go` command's head, and advances when a record requires it."""

    def __init__(
        self,
        log: VerifiedLog,
        checker: HeadChecker,
        sources: LogSources,
        go_state: LocalGoState,
        *,
        nursery: Tasks,
    ) -> None:
        self._log = log
        self._checker = checker
        self._sources = sources
        self._no_source = NoSource(log.name)
        self._go_state = go_state
        self._singleflight: Singleflight[None] = Singleflight(nursery, _FAILURES)
        self._advance_lock = WorkLock()
        self._last_attempt: tuple[bytes, float] = (b"", -math.inf)
        self.problem: str | None = None

    async def ensure_head(self) -> TreeHead:
        """Return the current head, after making sure that its right edge is stored.

        If there is no head yet, uses the `go` command's, or else the database's latest.
        """
        if self._log.head is None:
            await self._singleflight.get("first", self._find_first)
        await self._renew_signatures()
        head = self._log.head
        assert head is not None
        for tile in right_edge(head.size)[:1]:  # Fetching one tile fetches and verifies the whole edge.
            await self._sources.tile(tile.position)
        return head

    async def find_first(self, sources: LogSources) -> None:
        """Fetch a first head from the upstream of `sources`. Concurrent callers share one request."""
        await self._singleflight.get(sources, partial(sources.with_upstream, self._checker.refresh))

    async def _renew_signatures(self) -> None:
        """Replace a current head that lacks a signature, as one stored by an older p2pmods does.

        Newer versions of the `go` command require all the signatures.
        """
        head = self._log.head
        if head is None or has_all_signatures(head.note, self._log.verifier):
            return
        if trio.current_time() - self._checker.refreshed_at >= self._log.limits.retry_interval:
            with suppress(*_FAILURES):
                await self._singleflight.get("refresh", lambda: self._sources.fetch(self._checker.refresh))

    async def advance_to_record(self, record: int, head: TreeHead, source: LogSource, *, local_only: bool) -> None:
        """Advance the current head until it contains `record`, which arrived with `head`.

        With `local_only`, tries local tiles first. Raises MalformedData if no signed tree contains the record.
        """
        if self._has_record(record):
            return
        async with self._advance_lock.held():
            if self._has_record(record) or (local_only and await self._try_merge_locally(head)):
                return
            await self._checker.advance_past(head, source)
            if not self._has_record(record):
                await self._checker.check(head, source.node_id)
                raise MalformedData("lookup response", f"record {record} is outside its tree of size {head.size}")

    async def store_if_oldest(self, head: TreeHead, record: int) -> None:
        """Store `head`, which arrived with `record`, unless an older stored head contains the record.

        Fetches nothing, and does nothing once `max_stored_heads` is reached. `p2pmods share` needs old heads;
        `p2pmods/node/api/sumdb.py` explains why.
        """
        oldest = self._log.oldest_with(record)
        if (
            oldest is not None
            and head.size < oldest.size
            and len(self._log.heads) < self._log.limits.max_stored_heads
        ):
            await self._try_merge_locally(head)

    async def advance_to_tile(self, tile: Tile) -> None:
        """Advance the current head until it contains `tile`, for a client that has a newer head.

        Raises NotFound if no known tree contains the tile.
        """
        await self.ensure_head()
        if self._has_tile(tile):
            return
        await self.sync_with_go()
        if not self._has_tile(tile) and trio.current_time() - self._checker.refreshed_at >= self._log.limits.head_ttl:
            await self._singleflight.get("refresh", lambda: self._sources.fetch(self._checker.refresh))
        if not self._has_tile(tile):
            go_head = self._go_state.latest()
            if go_head is not None and self.problem and width_in(tile.position, go_head.size) >= tile.width:
                raise Unavailable(self._log.name, self.problem)
            size = self._log.head.size if self._log.head else 0
            raise NotFound(self._log.name, f"tile/{tile.path} is not in the latest known tree (size {size})")

    async def sync_with_go(self, *, local_only: bool = False) -> None:
        """Store the local `go` command's head, and advance to it if it is newer.

        With `local_only`, uses only tiles that are already on this machine. A failure sets `problem` instead of
        raising.
        """
        head = self._go_state.latest()
        if head is None or self._is_known(head):
            self.problem = None
        elif not self._is_throttled(head, local_only=local_only):
            await self._merge_go_head(head, local_only=local_only)
        if self._log.head is None:
            head = await trio.to_thread.run_sync(self._go_state.newest_in_cache)
            if head is not None:
                await self._merge_go_head(head, local_only=True)

    async def _find_first(self) -> None:
        await self.sync_with_go(local_only=True)
        if self._log.head is None:
            await self._sources.fetch(self._checker.refresh)

    async def _merge_go_head(self, head: TreeHead, *, local_only: bool) -> None:
        try:
            if not await self._try_merge_locally(head) and not local_only:
                await self._sources.fetch(partial(self._checker.merge_head, head))
            self.problem = None
        except _FAILURES as error:
            self.problem = f"cannot check the `go` command's tree head (size {head.size}) for consistency: {error}"

    async def _try_merge_locally(self, head: TreeHead) -> bool:
        try:
            await self._log.merge(head, self._no_source)
        except Unavailable:
            return False
        return True

    def _has_record(self, record: int) -> bool:
        return self._log.head is not None and record < self._log.head.size

    def _has_tile(self, tile: Tile) -> bool:
        return self._log.head is not None and width_in(tile.position, self._log.head.size) >= tile.width

    def _is_known(self, head: TreeHead) -> bool:
        return any(head.tree == known.tree for known in self._log.heads)

    def _is_throttled(self, head: TreeHead, *, local_only: bool) -> bool:
        """Return whether merging `head` was attempted within `head_ttl`. If not, record a non-local attempt."""
        note, at = self._last_attempt
        if note == head.note and trio.current_time() - at < self._log.limits.head_ttl:
            return True
        if not local_only:
            self._last_attempt = (head.note, trio.current_time())
        return False
