"""Decides when to look for zips that both the node and Go's module cache have. `ZipLinker` links them.

`go` saves a zip some time after the node has served it, so each zip that is cached or read is checked a few times.
All zips are checked after a start and then rarely, for those that `go` got from elsewhere.
"""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio

from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import StoreError
from p2pmods.go.gomod.module import FileKey, FileKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from p2pmods.proxy.maintenance.limits import MaintenanceLimits
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store

T = TypeVar("T")


class Deduplicator:
    """Links zips between builds. `caches` blocks, and returns the module caches that this user's commands use."""

    def __init__(
        self,
        store: Store,
        caches: Callable[[], Iterable[ModuleCache]],
        wait_idle: Callable[[], Awaitable[None]],
        limits: MaintenanceLimits,
    ) -> None:
        self._store = store
        self._caches = caches
        self._wait_idle = wait_idle
        self._limits = limits
        self._checks_left: dict[FileKey, int] = {}
        self._sweep_at = -math.inf
        self._vanished = store.vanished.names()
        for event in (store.kept.on_change, store.on_read, store.linked.on_unlinked):
            event.append(self._watch)

    def sweep_soon(self) -> None:
        """Check all zips, because there is a new cache or `go` has downloaded some by itself."""
        self._sweep_at = -math.inf

    def _watch(self, keys: Iterable[FileKey]) -> None:
        for key in keys:
            if key.kind is FileKind.ZIP:
                self._checks_left[key] = self._limits.link_checks

    async def run(self) -> None:
        """Link zips until canceled."""
        await trio.sleep(self._limits.link_interval)  # The build that started the node goes first.
        while True:
            vanished = self._store.vanished.names()
            with suppress(StoreError):  # The disk check reports it.
                if trio.current_time() >= self._sweep_at or vanished is not self._vanished:
                    self._sweep_at = trio.current_time() + self._limits.link_sweep_interval
                    self._vanished = vanished
                    await self._link(lambda: self._store.linked.all_zips().values())
                if self._checks_left:
                    await self._link(self._take_watched)
            await trio.sleep_until(next_tick(self._limits.link_interval))

    def _take_watched(self) -> list[FileKey]:
        keys = list(self._checks_left)
        for key in keys:
            if left := self._checks_left.pop(key) - 1:
                self._checks_left.setdefault(key, left)
        return keys

    async def _link(self, list_keys: Callable[[], Iterable[FileKey]]) -> None:
        store = self._store
        keys = list(await self._when_idle(list_keys))
        caches = await self._when_idle(lambda: [cache for cache in self._caches() if cache.exists()])
        if not caches:
            return
        await self._when_idle(store.linked.count)
        for start in range(0, len(keys), store.limits.page_size):
            batch = keys[start : start + store.limits.page_size]
            for file, paths in await self._when_idle(partial(store.linker.find, batch, caches)):
                await self._wait_idle()
                await trio.to_thread.run_sync(store.linker.update, file, paths)

    async def _when_idle(self, read: Callable[[], T]) -> T:
        """Call `read` between builds. It may be abandoned, because the disk of a cache may not respond."""
        await self._wait_idle()
        return await trio.to_thread.run_sync(read, abandon_on_cancel=True)
