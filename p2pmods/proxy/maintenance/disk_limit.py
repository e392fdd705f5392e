"""Keeps the store within `disk_limit`, by checking its size periodically and evicting unused zips.

When the disk is low on space, it also evicts zips that Go's module cache has too, whether or not they are in use. The
eviction order is defined in `p2pmods/store/eviction_and_withdrawal.py`.

On a node that writes to a bucket, the disk is only a cache. Zips that are in the bucket are evicted first, even if
they were used recently. Zips that are still queued for it are evicted only to get back under the limit itself.
"""

from __future__ import annotations

import math
import shutil
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.backoff import Backoff, Retry
from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.errors import StoreError
from p2pmods.store.eviction_and_withdrawal import (
    HIGH_WATER,
    TEAM_WATER,
    Demand,
    bytes_to_evict,
    defer_last_copies,
    eviction_order,
    is_above_high_water,
    select_by_size,
    select_needed,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
    from pathlib import Path

    from p2pmods.config.values import DiskLimit
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.proxy.maintenance.limits import MaintenanceLimits
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredZip

PEER_ONLY_REASON: Final = "it was cached only for peers"

log = structlog.get_logger()


def limit_in_bytes(limit: DiskLimit, data: Path) -> int | None:
    """Return the limit in bytes for a store in `data`, or None if there is none or the disk's size is unknown."""
    total = None
    if limit.share is not None:
        try:
            total = shutil.disk_usage(data).total
        except OSError:
            return None
    return limit.in_bytes(total)


def evictable_zips(store: Store) -> list[StoredZip]:
    """Return the zips in the store, except published ones and hard links, which would free nothing. Blocks."""
    store.traffic.flush()
    page, after = store.zips_page(None)
    found = page
    while after is not None:
        stop_if_cancelled()
        page, after = store.zips_page(after)
        found += page
    linked = store.counts.find_linked_zips()
    return [entry for entry in found if entry.key not in linked]


class DiskLimiter:
    """Evicts zips to keep the store within its size limit.

    - `is_offline` says whether the upstream may be unreachable. Zips that no peer has are then evicted last.
    - `locate` returns those of the given zips that peers have.
    - `wait_idle` returns when no burst of fetches is in progress.
    - `clock` returns Unix time in seconds.
    - `demand` blocks and returns who needs each file, by name.
    - `bucket_zips` is `BucketQueue.zips` on a node that writes to a bucket.
    """

    def __init__(
        self,
        store: Store,
        limit: Callable[[], int | None],
        *,
        is_offline: Callable[[], bool],
        locate: Callable[[Iterable[FileKey]], Awaitable[Collection[FileKey]]],
        wait_idle: Callable[[], Awaitable[None]],
        clock: Callable[[], float],
        demand: Callable[[], Mapping[str, Demand]],
        bucket_zips: Callable[[], Mapping[tuple[str, str], bool]] | None,
        limits: MaintenanceLimits,
        module_cache: ModuleCache | None = None,
    ) -> None:
        self._module_cache = module_cache
        self._wakeup = trio.Event()
        self._limits = limits
        self._store = store
        self._limit = limit
        self._is_offline = is_offline
        self._locate = locate
        self._wait_idle = wait_idle
        self._clock = clock
        self.is_stuck = False  # Whether the last check left the store above the high-water mark.
        self._peer_only_zips: dict[FileKey, StoredZip] = {}
        self._bucket_zips = bucket_zips
        self._demand = demand

    def full_reason(self, extra_bytes: int = 0) -> str | None:
        """Return why the store has no room for `extra_bytes` that no local client requested, or None if it has."""
        if (shortage := self._store.low_space_message()) is not None:
            return shortage
        statistics = self._store.counts.statistics()
        limit, used_bytes = self._limit(), statistics.bytes - statistics.linked_bytes
        if limit is None or not (
            used_bytes + extra_bytes >= limit or (self.is_stuck and is_above_high_water(used_bytes, limit))
        ):
            return None
        return f"the cache is near its disk_limit ({used_bytes / 1e9:.3g} GB of {limit / 1e9:.3g} GB used)"

    async def room(self) -> float:
        """Return the bytes that the store can gain before eviction begins. Raises StoreError."""
        limit = self._limit()
        return math.inf if limit is None else limit * HIGH_WATER - await self._used_bytes(limit)

    def mark_peer_only(self, key: FileKey) -> None:
        """Record that a stored zip was fetched only for peers.

        Until a local client requests it, such a zip counts against a small separate allowance rather than the limit,
        so it never displaces a zip that local builds use.
        """
        with suppress(StoreError):
            if (found := self._store.evictable_zip(key)) is not None:
                self._peer_only_zips[key] = found

    async def evict_peer_only(self) -> None:
        """Evict the oldest zips that were fetched only for peers, until the rest fit in their allowance."""
        limit = self._limit()
        allowance = (
            self._limits.max_peer_only_bytes
            if limit is None
            else min(self._limits.max_peer_only_bytes, limit // self._limits.peer_only_divisor)
        )
        while self._peer_only_zips and sum(entry.size for entry in self._peer_only_zips.values()) > allowance:
            oldest = self._peer_only_zips.pop(next(iter(self._peer_only_zips)))
            await trio.to_thread.run_sync(self._evict, [oldest], PEER_ONLY_REASON)

    def _peer_only_bytes(self) -> int:
        """Return the size of the zips that only peers have requested, forgetting all others. Blocks briefly."""
        self._store.traffic.flush()
        for key, found in list(self._peer_only_zips.items()):
            if self._store.evictable_zip(key) != found:
                del self._peer_only_zips[key]
        return sum(entry.size for entry in self._peer_only_zips.values())

    async def run(self) -> None:
        """Check the size periodically until canceled. After a disk error, retry with backoff."""
        retry = Retry("keep the cache within disk_limit", Backoff(self._limits.check_interval))
        try:
            await self._wait(self._limits.first_check_delay)
            while True:
                try:
                    await self.check()
                except StoreError as error:
                    await trio.sleep(retry.failed(str(error)))
                    continue
                retry.succeeded()
                is_stuck = self.is_stuck or self._store.low_space_message() is not None
                is_stuck &= self._bucket_zips is None  # Uploads soon make more zips evictable.
                await self._wait(self._limits.stuck_check_interval if is_stuck else self._limits.check_interval)
        finally:
            # After a restart, these would count as the user's own zips.
            self._evict(list(self._peer_only_zips.values()), PEER_ONLY_REASON)

    def wake(self) -> None:
        """Check now, because the disk has become low on space."""
        self._wakeup.set()

    async def _wait(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._wakeup.wait()
        self._wakeup = trio.Event()

    async def check(self) -> None:
        """Check the size once and evict any excess. Raises StoreError if the index cannot be used."""
        if self._module_cache is not None and self._store.low_space_message() is not None:
            await trio.to_thread.run_sync(self._evict_duplicates, self._module_cache)
        if self._bucket_zips is not None:
            await trio.to_thread.run_sync(self._free_disk_space)
        limit = self._limit()
        used_bytes = await self._used_bytes(limit)
        if limit is not None and is_above_high_water(used_bytes, limit):
            await self._wait_idle()
            await self._evict_surplus(used_bytes, limit)
            used_bytes = await self._used_bytes(limit)
        self.is_stuck = limit is not None and is_above_high_water(used_bytes, limit)

    def _evict_duplicates(self, module_cache: ModuleCache) -> None:
        """Evict copies of zips in the module cache until there is enough space. The node can still serve them."""
        freed: list[int] = []
        for entry in sorted(evictable_zips(self._store), key=lambda entry: -entry.size):
            stop_if_cancelled()
            if self._store.low_space_message() is None:
                break
            # The index may not know about the module cache's copy yet. Evicting a hard link would free nothing.
            stored, other = self._store.indexed_copies(entry.key)[:1], module_cache.find(entry.key)
            with suppress(OSError):
                if (
                    stored
                    and other
                    and not other.samefile(stored[0].path)
                    and module_cache.read_h1(entry.key) == stored[0].h1
                ):
                    freed += self._evict([entry], "low disk space, and Go's module cache has a copy")
        if freed:
            log.warning(
                "low disk space; evicted zips that are also in Go's module cache", files=len(freed), bytes=sum(freed)
            )

    def _free_disk_space(self) -> None:
        """Evict zips that are in the bucket before the disk is so full that a seed would stop copying. Blocks."""
        try:
            disk = shutil.disk_usage(self._store.data)
        except OSError:
            return
        if (missing := min(disk.total // 8, self._limits.free_bytes_with_bucket) - disk.free) > 0:
            uploaded, _, _ = self._unneeded(evictable_zips(self._store), self._demand())
            if freed := self._evict(select_by_size(uploaded, missing), "low disk space, and the bucket has a copy"):
                log.info("low disk space; evicted zips that are in the bucket", files=len(freed), bytes=sum(freed))

    async def _used_bytes(self, limit: int | None) -> int:
        """Return the size of the store. Hard links are left out only if it matters, because finding them is slow."""
        used_bytes = (await trio.to_thread.run_sync(self._store.counts.statistics)).bytes
        if limit is not None and is_above_high_water(used_bytes, limit):
            await trio.to_thread.run_sync(self._store.counts.find_linked_zips)
            used_bytes -= self._store.counts.linked_bytes
        if self._peer_only_zips:
            await trio.to_thread.run_sync(self._store.traffic.flush)
            used_bytes -= self._peer_only_bytes()
        return used_bytes

    async def _evict_surplus(self, used_bytes: int, limit: int) -> None:
        files = size = 0
        reason = f"disk_limit: {used_bytes} of {limit} bytes were in use"
        chosen = await self._choose(used_bytes, limit)
        try:
            for start in range(0, len(chosen), self._limits.evict_batch_size):
                await self._wait_idle()
                for freed in await trio.to_thread.run_sync(
                    self._evict, chosen[start : start + self._limits.evict_batch_size], reason
                ):
                    files, size = files + 1, size + freed
        finally:
            if files:
                log.warning(
                    "evicted zips to stay within disk_limit",
                    files=files,
                    bytes=size,
                    held=used_bytes,
                    limit=limit,
                )

    async def _choose(self, used_bytes: int, limit: int) -> list[StoredZip]:
        zips, demand = await trio.to_thread.run_sync(lambda: (evictable_zips(self._store), self._demand()))
        uploaded, ordered, queued = await trio.to_thread.run_sync(self._unneeded, zips, demand)
        size = bytes_to_evict(used_bytes, limit)
        if self._is_offline():
            on_peers = await self._find_on_peers(ordered, size - sum(entry.size for entry in uploaded))
            ordered = await trio.to_thread.run_sync(defer_last_copies, ordered, on_peers)
        chosen = select_by_size(uploaded + ordered, size)
        chosen += select_by_size(queued, used_bytes - sum(entry.size for entry in chosen) - limit)
        return chosen + await self._choose_needed(
            [entry for entry in zips if str(entry.key) in demand], demand, limit
        )

    async def _choose_needed(
        self, needed: list[StoredZip], demand: Mapping[str, Demand], limit: int
    ) -> list[StoredZip]:
        """Return those of the `needed` zips that do not fit, after asking the peers which ones have other copies."""
        size = sum(entry.size for entry in needed) - int(limit * TEAM_WATER)
        if size <= 0:
            return []
        own_size = sum(entry.size for entry in needed if demand[str(entry.key)] is Demand.OWN) - limit
        ordered = eviction_order(needed, now=self._clock(), in_use_duration=self._store.limits.in_use_duration)
        on_peers = await self._find_on_peers(ordered, sum(entry.size for entry in ordered))
        return select_needed(ordered, demand, on_peers, size=size, own_size=own_size)

    def _unneeded(
        self, zips: list[StoredZip], demand: Mapping[str, Demand]
    ) -> tuple[list[StoredZip], list[StoredZip], list[StoredZip]]:
        """Return the zips that no project needs and that may be evicted, in eviction order. Blocks.

        The first list has those that are in the bucket, and the last has those that are queued for it.
        """
        zips = [entry for entry in zips if entry.key not in self._peer_only_zips and str(entry.key) not in demand]
        is_uploaded = {} if self._bucket_zips is None else self._bucket_zips()
        groups: dict[bool | None, list[StoredZip]] = {True: [], None: [], False: []}
        for entry in zips:
            state = is_uploaded.get((entry.key.module.path, entry.key.module.version))
            groups[None if state is False and entry.in_module_cache else state].append(entry)
        now, in_use = self._clock(), self._store.limits.in_use_duration
        return (
            eviction_order(groups[True], now=now, in_use_duration=min(in_use, self._limits.in_bucket_grace)),
            eviction_order(groups[None], now=now, in_use_duration=in_use),
            eviction_order(groups[False], now=now, in_use_duration=in_use),
        )

    async def _find_on_peers(self, ordered: list[StoredZip], size: int) -> set[FileKey]:
        """Return those of the `ordered` zips that peers also have, stopping once `size` bytes are found."""
        found: set[FileKey] = set()
        size -= sum(entry.size for entry in ordered if entry.in_module_cache)
        rest = [entry for entry in ordered if not entry.in_module_cache]
        with trio.move_on_after(self._limits.locate_timeout):
            while rest and size > 0:
                batch, rest = rest[: self._limits.locate_batch_size], rest[self._limits.locate_batch_size :]
                found.update(await self._locate([entry.key for entry in batch]))
                size -= sum(entry.size for entry in batch if entry.key in found)
        return found

    def _evict(self, zips: list[StoredZip], reason: str) -> list[int]:
        """Evict `zips` and return the size of each that was removed. Blocks."""
        freed = []
        for entry in zips:
            try:
                if size := self._store.evict(entry, reason):
                    freed.append(size)
            except StoreError as error:
                log.warning("failed to evict a zip", file=str(entry.key), error=str(error))
        return freed
