"""Postpone small disk writes until a burst of downloads is over.

A command can receive a thousand version lists, checksum records and tiles. Saving one costs about as much CPU time as
downloading it, and the response does not depend on it. Only data that can be downloaded again belongs here, because
the queue is lost if the node is killed.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from p2pmods.base.concurrency.backoff import FailureLog
from p2pmods.base.concurrency.request_context import RequestContext, current_context, set_context
from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.errors import StoreError

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable

    from p2pmods.base.concurrency.supervision import Tasks

MAX_WRITES: Final = 4096
MAX_BYTES: Final = 16 << 20
BATCH_SIZE: Final = 32  # writes between two checks for a new burst


class _Write(NamedTuple):
    """Queued data, and the function that stores it."""

    data: bytes
    save: Callable[[], None]


class DeferredWrites:
    """A bounded queue of writes, which run in order in a worker thread.

    `delay` returns the seconds to wait before it is called again, or 0 if the writes may run now.
    """

    def __init__(self, nursery: Tasks, delay: Callable[[], float] = lambda: 0.0) -> None:
        self._nursery = nursery
        self._delay = delay
        self._queue: dict[Hashable, _Write] = {}
        self._bytes = 0
        self._urgent = 0  # how many of the first writes may not wait any longer
        self._wakeup = trio.lowlevel.ParkingLot()
        self._progress = trio.lowlevel.ParkingLot()
        self._failure_log = FailureLog("failed to cache a response")

    def get(self, key: Hashable) -> bytes | None:
        """Return the data that is queued for `key`. Call this before reading the disk. Thread-safe."""
        write = self._queue.get(key)
        return None if write is None else write.data

    async def write(self, key: Hashable, data: bytes, save: Callable[[], None]) -> None:
        """Call `save`, which stores `data`, now or later. If it runs now, this waits and raises its errors.

        A command whose purpose is to store files always waits.
        """
        await self._make_room(key, data)
        if current_context().uses_reserve:
            await self.wait_empty()
            await trio.to_thread.run_sync(save)
        elif not self._queue and not self._delay():
            await trio.to_thread.run_sync(save)
        else:
            self._enqueue(key, data, save)

    async def sync_later(self, sync: Callable[[], None]) -> None:
        """Queue `sync`, which flushes a file that is already written. This waits only if the queue is full."""
        await self._make_room(sync, b"")
        self._enqueue(sync, b"", sync)

    async def _make_room(self, key: Hashable, data: bytes) -> None:
        while self.get(key) not in (None, data) or len(self._queue) >= MAX_WRITES or self._bytes >= MAX_BYTES:
            await self._write_first(1)

    def _enqueue(self, key: Hashable, data: bytes, save: Callable[[], None]) -> None:
        if key not in self._queue:
            if not self._queue:
                self._nursery.start_soon(self._drain)
            self._queue[key] = _Write(data, save)
            self._bytes += len(data)

    async def wait_empty(self) -> None:
        """Run the writes that are queued now, and wait until each has succeeded or failed."""
        if self._queue:
            await self._write_first(len(self._queue))

    async def _write_first(self, count: int) -> None:
        key, last = next(islice(self._queue.items(), count - 1, None))
        self._urgent = max(self._urgent, count)
        self._wakeup.unpark_all()
        while self._queue.get(key) is last:
            await self._progress.park()

    async def _drain(self) -> None:
        set_context(RequestContext())  # This work no longer belongs to the request that happened to start it.
        while self._queue:
            while not self._urgent and (delay := self._delay()):
                with trio.move_on_after(delay):
                    await self._wakeup.park()
            batch = dict(islice(self._queue.items(), BATCH_SIZE))
            with error_boundary("a cache write"):
                for problem in await trio.to_thread.run_sync(_save_each, batch.values()):
                    self._failure_log.failed(problem)
            for key in batch:
                self._bytes -= len(self._queue.pop(key).data)
            self._urgent = max(self._urgent - len(batch), 0)
            self._progress.unpark_all()


def _save_each(writes: Iterable[_Write]) -> list[str]:
    """Run all `writes`, and return the errors of those that failed. Blocks."""
    problems = []
    for write in writes:
        try:
            write.save()
        except StoreError as error:
            problems.append(str(error))
    return problems
