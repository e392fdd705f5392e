"""One piece of work for many identical requests. It goes on when a caller goes away."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

import trio

from p2pmods.concurrency.request_context import haste, is_command_offline
from p2pmods.concurrency.supervision import border
from p2pmods.concurrency.waiters import Demand

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable, Mapping

    from p2pmods.concurrency.supervision import Tasks

K = TypeVar("K")
V = TypeVar("V")

T = TypeVar("T")


async def gather(calls: Mapping[K, Callable[[], Awaitable[V]]]) -> dict[K, V]:
    """The results of all `calls`, by their keys. The first error cancels the others and is raised."""
    results: dict[K, V] = {}
    errors: list[Exception] = []

    async def run(key: K, call: Callable[[], Awaitable[V]], scope: trio.CancelScope) -> None:
        try:
            results[key] = await call()
        except Exception as error:
            errors.append(error)
            scope.cancel()

    async with trio.open_nursery() as nursery:
        for key, call in calls.items():
            nursery.start_soon(run, key, call, nursery.cancel_scope)
    if errors:
        raise errors[0]
    return results


class SharedWork(Generic[T]):
    """A future for many waiters: each `await wait()` returns the value or raises the error."""

    __slots__ = ("_done", "_error", "_value", "demand")

    def __init__(self, demand: Demand | None = None) -> None:
        """`demand` is that of the task which does the work, if that task is already running."""
        self.demand = demand or Demand()
        self._done = trio.Event()
        self._value: T | None = None
        self._error: BaseException | None = None

    @property
    def is_done(self) -> bool:
        return self._done.is_set()

    def resolve(self, value: T) -> None:
        self._value = value
        self._done.set()

    def fail(self, error: BaseException) -> None:
        self._error = error
        self._done.set()

    async def wait(self) -> T:
        if not self.is_done:
            with self.demand.shared():
                await self._done.wait()
        if self._error is not None:
            # A fresh traceback for each waiter: one exception object raised in many tasks grows without bound.
            raise self._error.with_traceback(None)
        return cast("T", self._value)


class Singleflight(Generic[T]):
    """Runs at most one `make` per key at a time, in `nursery`, so that it outlives the callers that wait for it.

    Every waiter gets what it raises. An error that is not `expected` is a bug: it is logged too, and fails these
    requests, not the node. Offline commands share work only with each other, and so do callers in haste.
    """

    def __init__(self, nursery: Tasks, expected: type[Exception] | tuple[type[Exception], ...]) -> None:
        self._nursery = nursery
        self._expected = expected
        self._works: dict[Hashable, SharedWork[T]] = {}

    def __len__(self) -> int:
        return len(self._works)

    def start(self, key: Hashable, make: Callable[[], Awaitable[T]]) -> SharedWork[T]:
        """The work under way for `key`, begun now with `make` when there is none."""
        key = (key, is_command_offline(), haste())
        work = self._works.get(key)
        if work is None:
            work = self._works[key] = SharedWork()
            self._nursery.start_soon(self._run, key, make, work)
        return work

    def running(self, key: Hashable) -> SharedWork[T] | None:
        """Return the work in progress for `key`, or None."""
        return self._works.get((key, is_command_offline(), haste()))

    async def get(self, key: Hashable, make: Callable[[], Awaitable[T]]) -> T:
        """Start or join the work for `key` and wait for its value."""
        return await self.start(key, make).wait()

    async def _run(self, key: Hashable, make: Callable[[], Awaitable[Any]], work: SharedWork[T]) -> None:
        run = border("a shared fetch", expected=self._expected, work=_first_of(key))
        try:
            with run:
                work.demand.begin()
                work.resolve(await make())
        except self._expected as error:
            work.fail(error)
        finally:
            if not work.is_done:
                work.fail(run.fault or trio.RunFinishedError("the node is shutting down"))
            del self._works[key]


def _first_of(key: object) -> str:
    """What the work is about, for the log."""
    while isinstance(key, tuple) and key:
        key = key[0]
    return str(key)
