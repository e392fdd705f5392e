"""Merge identical concurrent requests into one piece of work, which continues if a caller is canceled.

This module also has `gather`, which runs several different calls concurrently.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

import trio

from p2pmods.base.concurrency.request_context import current_context
from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.concurrency.waiting_clients import Waiters, has_waiting_client

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable, Mapping

    from p2pmods.base.concurrency.supervision import Tasks

K = TypeVar("K")
V = TypeVar("V")

T = TypeVar("T")


async def gather(calls: Mapping[K, Callable[[], Awaitable[V]]]) -> dict[K, V]:
    """Run `calls` concurrently and return their results by key. The first error cancels the others and is raised."""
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
    """A future that many tasks can wait for. Each `await wait()` returns the value or raises the error."""

    __slots__ = ("_done", "_error", "_value", "client_env", "is_prefetch", "waiters")

    def __init__(self, waiters: Waiters | None = None) -> None:
        """Pass `waiters` if the task that does the work is already running and has its own."""
        self.waiters = waiters or Waiters()
        self.client_env = current_context().client_env  # of the client that has started the work
        self.is_prefetch = not has_waiting_client()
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

    async def wait_done(self) -> None:
        if not self.is_done:
            with self.waiters.waiting():
                await self._done.wait()

    async def wait(self) -> T:
        await self.wait_done()
        if self._error is not None:
            # Reset the traceback, which would grow without bound as many tasks raise the same exception object.
            raise self._error.with_traceback(None)
        return cast("T", self._value)


class _SingleflightBase(Generic[T]):
    """The table of work in progress. Its keys already include the caller's `RequestContext.sharing_key`."""

    def __init__(self, nursery: Tasks, expected: type[Exception] | tuple[type[Exception], ...]) -> None:
        self._nursery = nursery
        self._expected = expected
        self._in_flight: dict[Hashable, SharedWork[T]] = {}

    def __len__(self) -> int:
        return len(self._in_flight)

    def _find(self, key: Hashable) -> SharedWork[T] | None:
        work = self._in_flight.get(key)
        return None if work is None or work.waiters.is_abandoned else work

    async def _get(self, key: Hashable, call: Callable[[], Awaitable[T]]) -> T:
        """Start or join the work. If it has failed without the caller's credentials, repeat it with them.

        A prefetch may not use all the credentials of its command.
        """
        client_env = current_context().client_env
        work = self._start(key, call)
        if work.client_env is not client_env or (work.is_prefetch and has_waiting_client()):
            await work.wait_done()
            if work.waiters.has_personal_failure:
                work = self._start((key, id(client_env)), call)
        return await work.wait()

    def _start(self, key: Hashable, call: Callable[[], Awaitable[T]]) -> SharedWork[T]:
        work = self._find(key)
        if work is None:
            work = self._in_flight[key] = SharedWork()
            self._nursery.start_soon(self._run, key, call, work)
        return work

    async def _run(self, key: Hashable, call: Callable[[], Awaitable[Any]], work: SharedWork[T]) -> None:
        boundary = error_boundary("a shared fetch", expected=self._expected, work=_describe_key(key))
        try:
            with boundary:
                work.waiters.attach_current_task()
                work.resolve(await call())
        except self._expected as error:
            work.fail(error)
        finally:
            if not work.is_done:
                work.fail(boundary.internal_error or trio.RunFinishedError("the node is shutting down"))
            if self._in_flight.get(key) is work:  # Abandoned work may have been replaced.
                del self._in_flight[key]


class Singleflight(_SingleflightBase[T]):
    """Runs at most one call per key at a time, in `nursery`, so that the work outlives the callers that wait for it.

    If the call raises an error, every waiter gets it. An error that is not `expected` is a bug: it is also logged,
    and it fails these requests but not the node. Callers share work only if their `RequestContext.sharing_key` is
    equal. For work that may use a client's credentials, use `ModuleSingleflight` instead.
    """

    def start(self, key: Hashable, call: Callable[[], Awaitable[T]]) -> SharedWork[T]:
        """Return the work in progress for `key`, or start it with `call` if there is none."""
        return self._start((key, current_context().sharing_key()), call)

    def running(self, key: Hashable) -> SharedWork[T] | None:
        """Return the work in progress for `key`, or None."""
        return self._find((key, current_context().sharing_key()))

    async def get(self, key: Hashable, call: Callable[[], Awaitable[T]]) -> T:
        """Start or join the work for `key` and wait for its value."""
        return await self._get((key, current_context().sharing_key()), call)


class ModuleSingleflight(_SingleflightBase[T]):
    """Like `Singleflight`, for downloads of a module, which use the client's credentials if the module is private.

    Each call names the module, so that two clients never share the download of a private one.
    """

    def is_running(self, path: str, key: Hashable) -> bool:
        """Return whether `get` would join work that is already in progress."""
        return bool(self._in_flight) and self._find((key, current_context().sharing_key(path))) is not None

    async def get(self, path: str, key: Hashable, call: Callable[[], Awaitable[T]]) -> T:
        """Start or join the work for `key`, which downloads from module `path`, and wait for its value."""
        return await self._get((key, current_context().sharing_key(path)), call)


def _describe_key(key: object) -> str:
    """Return the first element of a possibly nested key, which identifies the work in the log."""
    while isinstance(key, tuple) and key:
        key = key[0]
    return str(key)
