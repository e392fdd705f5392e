"""Keeps the store within `disk_limit`, by checking its size periodically and evicting unused zips.

When the disk is low on space, it also evicts zips that Go's module cache has too, whether or not they are in use. The
eviction order is defined in `p2pmods/store/eviction.py`.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.backoff import Backoff, Retry
from p2pmods.concurrency.supervision import stop_if_cancelled
from p2pmods.errors import StoreError
from p2pmods.maintenance.limits import UpkeepLimits
from p2pmods.store.eviction import enough, in_order, is_above, last_copies_last, surplus

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable
    from pathlib import Path

    from p2pmods.config.values import DiskLimit
    from p2pmods.gomod.module import FileKey
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store
    from p2pmods.store.types import HeldZip
    from p2pmods.upstream.goproxy_list import UpstreamStatistics

HEARD_OF: Final = 3600.0  # Seconds after its last response for which an upstream counts as reachable.

WHY_OTHERS: Final = "it was cached only for peers"

log = structlog.get_logger()


def limit_on(limit: DiskLimit, data: Path) -> int | None:
    """Return the limit in bytes for a store in `data`, or None if there is none or the disk's size is unknown."""
    total = None
    if limit.share is not None:
        try:
            total = shutil.disk_usage(data).total
        except OSError:
            return None
    return limit.of(total)


def is_cut_off(upstream: UpstreamStatistics, *, now: float) -> bool:
    """Return whether an evicted zip might not be available from the upstream again. `now` is Unix time."""
    last = upstream.last_success
    return upstream.state != "online" or upstream.is_captive or last is None or not 0 <= now - last <= HEARD_OF


class DiskLimiter:
    """Evicts zips to keep the store within its size limit.

    - `is_offline` says whether the upstream may be unreachable. Zips that no peer has are then evicted last.
    - `locate` returns those of the given zips that peers have.
    - `wait_idle` returns when no burst of fetches is in progress.
    - `clock` returns Unix time in seconds.
    """

    def __init__(
        self,
        store: Store,
        limit: Callable[[], int | None],
        *,
        is_cut_off: Callable[[], bool],
        locate: Callable[[Iterable[FileKey]], Awaitable[Collection[FileKey]]],
        wait_calm: Callable[[], Awaitable[None]],
        clock: Callable[[], float],
        limits: UpkeepLimits | None = None,
        module_cache: ModuleCache | None = None,
    ) -> None:
        self._module_cache = module_cache
        self._woken = trio.Event()
        self._limits = limits or UpkeepLimits()
        self._store = store
        self._limit = limit
        self._is_cut_off = is_cut_off
        self._locate = locate
        self._wait_calm = wait_calm
        self._clock = clock
        self.is_stuck = False  # Whether the last check left the store above the high-water mark.
        self._of_others: dict[FileKey, HeldZip] = {}

    def why_full(self, more: int = 0) -> str | None:
        """Return why the store should not accept `extra_bytes` that no local client requested, or None if it may."""
        if (shortage := self._store.shortage()) is not None:
            return shortage
        limit, used_bytes = self._limit(), self._store.statistics().bytes
        if limit is None or not (used_bytes + more >= limit or (self.is_stuck and is_above(used_bytes, limit))):
            return None
        return f"the cache is near its disk_limit ({used_bytes / 1e9:.3g} GB of {limit / 1e9:.3g} GB used)"

    def note_for_peers(self, key: FileKey) -> None:
        """Record that a stored zip was fetched only for peers.

        Until a local client requests it, such a zip counts against a small separate allowance rather than the limit,
        so it never displaces a zip that local builds use.
        """
        with suppress(StoreError):
            if (found := self._store.zip(key)) is not None:
                self._of_others[key] = found

    async def make_room_for_peers(self) -> None:
        """Evict the oldest zips that were fetched only for peers, until the rest fit in their allowance."""
        limit = self._limit()
        allowance = (
            self._limits.for_peers
            if limit is None
            else min(self._limits.for_peers, limit // self._limits.for_peers_part)
        )
        while self._of_others and sum(entry.size for entry in self._of_others.values()) > allowance:
            oldest = self._of_others.pop(next(iter(self._of_others)))
            await trio.to_thread.run_sync(self._evict, [oldest], WHY_OTHERS)

    def _bytes_for_peers(self) -> int:
        """Return the total size of the zips that only peers have requested so far. Blocks briefly."""
        self._store.flush()
        for key, found in list(self._of_others.items()):
            if self._store.zip(key) != found:
                del self._of_others[key]
        return sum(entry.size for entry in self._of_others.values())

    async def run(self) -> None:
        """Check the size periodically until canceled. After a disk error, retry with backoff."""
        retry = Retry("keep the cache within disk_limit", Backoff(self._limits.look))
        try:
            await self._wait(self._limits.first_look)
            while True:
                try:
                    await self.check()
                except StoreError as error:
                    await trio.sleep(retry.failed(str(error)))
                    continue
                retry.succeeded()
                is_stuck = self.is_stuck or self._store.shortage() is not None
                await self._wait(self._limits.look_stuck if is_stuck else self._limits.look)
        finally:
            # After a restart, these would count as the user's own zips.
            self._evict(list(self._of_others.values()), WHY_OTHERS)

    def wake(self) -> None:
        """Check now, because the disk has become low on space."""
        self._woken.set()

    async def _wait(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._woken.wait()
        self._woken = trio.Event()

    async def check(self) -> None:
        """Check the size once and evict any excess. Raises StoreError if the index cannot be used."""
        if self._module_cache is not None and self._store.shortage() is not None:
            await trio.to_thread.run_sync(self._evict_duplicates, self._module_cache)
        limit = self._limit()
        used_bytes = await self._held()
        if limit is not None and is_above(used_bytes, limit):
            await self._wait_calm()
            await self._evict_surplus(used_bytes, limit)
            used_bytes = await self._held()
        self.is_stuck = limit is not None and is_above(used_bytes, limit)

    def _evict_duplicates(self, module_cache: ModuleCache) -> None:
        """Evict copies of zips in the module cache until there is enough space. The node can still serve them."""
        freed: list[int] = []
        for entry in sorted(self._all_zips(), key=lambda entry: -entry.size):
            stop_if_cancelled()
            if self._store.shortage() is None:
                break
            # The index may not know about the module cache's copy yet. Evicting a hard link would free nothing.
            stored, other = self._store.held(entry.key)[:1], module_cache.find(entry.key)
            with suppress(OSError):
                if (
                    stored
                    and other
                    and not other.samefile(stored[0].path)
                    and module_cache.h1_of(entry.key) == stored[0].h1
                ):
                    freed += self._evict([entry], "low disk space, and Go's module cache has a copy")
        if freed:
            log.warning(
                "low disk space; evicted zips that are also in Go's module cache", files=len(freed), bytes=sum(freed)
            )

    async def _held(self) -> int:
        used_bytes = (await trio.to_thread.run_sync(self._store.statistics)).bytes
        if self._of_others:
            await trio.to_thread.run_sync(self._store.flush)
            used_bytes -= self._bytes_for_peers()
        return used_bytes

    async def _evict_surplus(self, held: int, limit: int) -> None:
        files = size = 0
        reason = f"disk_limit: {held} of {limit} bytes were in use"
        chosen = await self._choose(surplus(held, limit))
        try:
            for start in range(0, len(chosen), self._limits.evicted):
                await self._wait_calm()
                for freed in await trio.to_thread.run_sync(
                    self._evict, chosen[start : start + self._limits.evicted], reason
                ):
                    files, size = files + 1, size + freed
        finally:
            if files:
                log.warning(
                    "evicted zips to stay within disk_limit",
                    files=files,
                    bytes=size,
                    held=held,
                    limit=limit,
                )

    async def _choose(self, size: int) -> list[HeldZip]:
        ordered = await trio.to_thread.run_sync(self._evictable)
        if self._is_cut_off():
            on_peers = await self._held_elsewhere(ordered, size)
            ordered = await trio.to_thread.run_sync(last_copies_last, ordered, on_peers)
        return enough(ordered, size)

    def _evictable(self) -> list[HeldZip]:
        """Return the zips that may be evicted, in eviction order. Blocks."""
        candidates = (entry for entry in self._all_zips() if entry.key not in self._of_others)
        return in_order(candidates, now=self._clock(), in_use=self._store.limits.in_use)

    def _all_zips(self) -> list[HeldZip]:
        """Return all zips in the store that were not published here. Blocks."""
        self._store.flush()
        page, after = self._store.zips_page(None)
        found = page
        while after is not None:
            stop_if_cancelled()
            page, after = self._store.zips_page(after)
            found += page
        return found

    async def _held_elsewhere(self, ordered: list[HeldZip], size: int) -> set[FileKey]:
        """Return zips that peers also have, stopping once `size` bytes are found. Private paths are not sent."""
        found: set[FileKey] = set()
        size -= sum(entry.size for entry in ordered if entry.is_cached)
        rest = [entry for entry in ordered if not entry.is_cached]
        with trio.move_on_after(self._limits.locating):
            while rest and size > 0:
                batch, rest = rest[: self._limits.located], rest[self._limits.located :]
                found.update(await self._locate([entry.key for entry in batch]))
                size -= sum(entry.size for entry in batch if entry.key in found)
        return found

    def _evict(self, zips: list[HeldZip], reason: str) -> list[int]:
        """Evict `zips` and return the size of each that was removed. Blocks."""
        freed = []
        for entry in zips:
            try:
                if size := self._store.evict(entry, reason):
                    freed.append(size)
            except StoreError as error:
                log.warning("failed to evict a zip", file=str(entry.key), error=str(error))
        return freed
