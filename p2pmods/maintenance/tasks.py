"""Background work on the files: scan the module cache, fetch missing proofs, find damaged files, and keep the store
within its limit."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.concurrency.backoff import Backoff, Retry
from p2pmods.concurrency.supervision import supervised
from p2pmods.errors import StoreError
from p2pmods.maintenance.limits import UpkeepLimits

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.ingest.prover import Proofs
    from p2pmods.maintenance.disk_limit import DiskLimiter
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store


log = structlog.get_logger()


class Upkeep:
    """Runs all of it. `is_scanned` is set after the first scan of the module cache."""

    def __init__(
        self,
        store: Store,
        module_cache: ModuleCache | None,
        proofs: Proofs,
        disk_limiter: DiskLimiter,
        limits: UpkeepLimits | None = None,
    ) -> None:
        self._limits = limits or UpkeepLimits()
        self._store = store
        self._module_cache = module_cache
        self._proofs = proofs
        self._disk_limiter = disk_limiter
        self.is_scanned = module_cache is None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled; after a disk error, try again later."""
        task_status.started()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(supervised, "the verification queue", self._proofs.run)
            nursery.start_soon(supervised, "the cache scrub", self._scrub)
            nursery.start_soon(supervised, "the disk space check", self._look_at_disk)
            nursery.start_soon(supervised, "cache eviction", self._disk_limiter.run)
            if self._module_cache is None:
                nursery.start_soon(supervised, "the module cache index cleanup", self._forget_module_cache)
            else:
                nursery.start_soon(supervised, "the module cache scan", self._watch, self._module_cache)

    async def _forget_module_cache(self) -> None:
        """The setting may have been on in an earlier run: stop serving files that only the module cache has."""
        try:
            await trio.to_thread.run_sync(self._store.forget_module_cache)
        except StoreError as error:
            log.warning(
                "failed to clear the index of Go's module cache; its files are still offered", error=str(error)
            )

    async def _watch(self, module_cache: ModuleCache) -> None:
        scanner, after = self._store.scanner(module_cache), time.monotonic() + self._limits.unrested
        retry = Retry("scan Go's module cache", Backoff(self._limits.rescan))
        while True:
            try:
                report = await trio.to_thread.run_sync(
                    scanner.scan, _resting(time.thread_time, self._limits.share, after=after)
                )
                self.is_scanned = True
                log.debug("scanned Go's module cache", files=report.files, new=report.new, gone=report.gone)
                # Counts waiting for the disk too, which builds need.
                if await trio.to_thread.run_sync(
                    scanner.verify, _resting(time.monotonic, self._limits.share, after=after)
                ):
                    self._proofs.wake()
            except StoreError as error:
                await trio.sleep(retry.failed(str(error)))
                continue
            retry.succeeded()
            await trio.sleep(self._limits.rescan)

    async def _look_at_disk(self) -> None:
        """Notice when a full disk has room again, so that new files are stored."""
        before: str | None = None
        while True:
            trouble = await trio.to_thread.run_sync(self._store.look_at_disk)
            if trouble != before and trouble is not None:
                log.warning("cannot cache new files; serving them without keeping a copy", reason=trouble)
            elif trouble != before:
                log.info("the disk has space for new files again")
            before = trouble
            await trio.sleep(self._limits.look_unwritable if trouble else self._limits.look)

    async def _scrub(self) -> None:
        await trio.sleep(self._limits.first_scrub)
        while True:
            try:
                await trio.to_thread.run_sync(self._store.rotate_log)
                report = await self._store.scrub()
                if report.damaged:
                    log.warning("quarantined corrupt files", files=report.damaged)
            except StoreError as error:
                log.warning("cache scrub failed", error=str(error))
            await trio.sleep(self._limits.rescrub)


def _resting(clock: Callable[[], float], share: float, *, after: float) -> Callable[[], None]:
    """A function for a worker thread to call between two parts of its work: it rests as `share` demands.

    `clock` measures the work; from `after` on, a monotonic time, there are rests.
    """
    began: float | None = None

    def rest() -> None:
        nonlocal began
        if began is not None and time.monotonic() > after:
            trio.from_thread.run(trio.sleep, (clock() - began) * (1 / share - 1))
        began = clock()

    return rest
