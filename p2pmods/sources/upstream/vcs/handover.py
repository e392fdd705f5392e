"""Hands a run whose host is late from a fail-fast attempt to the patient attempt that follows it.

A request first gives a silent host only a moment, then looks for a copy, and without one tries the host again. A
tunnel or a login may need longer than that moment every time. A second run would lose the time of the first and
repeat its prompt, so the first one continues for HANDOVER_TIMEOUT, and is stopped only if nobody comes back for it.
"""

from __future__ import annotations

import math
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

import trio

from p2pmods.base.concurrency.request_context import is_fail_fast
from p2pmods.base.concurrency.singleflight import SharedWork
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.sources.upstream.errors import UpstreamUnavailable
from p2pmods.sources.upstream.vcs.errors import SOURCE

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Hashable

    from p2pmods.sources.upstream.errors import Unresponsive

HANDOVER_TIMEOUT: Final = 1.0  # seconds; short, because the run may hold the lock of a clone

T = TypeVar("T")

_current: ContextVar[_Job[Any] | None] = ContextVar("vcs_job", default=None)


class _Job(Generic[T]):
    """The work for one request, in a task of its own. Each caller in turn gets an `outcome`."""

    def __init__(self, checkout: Hashable, request: Hashable) -> None:
        self.checkout = checkout
        self.request = request
        self.outcome: SharedWork[T] = SharedWork()
        self.is_offered = False
        self.is_adopted = False
        self.scope = trio.CancelScope()
        self.ended = trio.Event()

    def offer(self, error: Unresponsive) -> None:
        if not (self.is_offered or self.is_adopted):
            self.is_offered = True
            self.scope.relative_deadline = HANDOVER_TIMEOUT
            self.outcome.fail(error)

    def adopt(self) -> None:
        self.is_offered = False
        self.is_adopted = True
        self.scope.deadline = math.inf
        self.outcome = SharedWork(self.outcome.waiters)

    async def wait(self) -> T:
        """Return the result. If the caller is canceled, stop the work."""
        try:
            return await self.outcome.wait()
        except trio.Cancelled:
            self.scope.cancel()
            with trio.CancelScope(shield=True):
                await self.ended.wait()
            raise


class Handovers:
    """Runs the work of requests. Outside `running`, it hands nothing over."""

    def __init__(self) -> None:
        self._nursery: trio.Nursery | None = None
        self._jobs: set[_Job[Any]] = set()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Allow work to outlast its caller during this block."""
        async with trio.open_nursery() as self._nursery:
            try:
                yield
            finally:
                self._nursery = None

    async def run(
        self, checkout: Hashable, request: Hashable, work: Callable[[], Awaitable[T]], close: Callable[[T], object]
    ) -> T:
        """Return the result of `work`, or of the work that an earlier attempt at `request` has offered.

        Any other offered work in the same `checkout` is stopped, so that it delays nobody. `close` is called with a
        result that no caller receives.
        """
        job: _Job[T]
        for job in self._jobs:
            if job.checkout == checkout and job.is_offered and not job.scope.cancel_called:
                if job.request == request and not is_fail_fast():
                    job.adopt()
                    return await job.wait()
                job.scope.cancel()
        if self._nursery is None or not (is_fail_fast() and has_waiting_client()):
            return await work()
        job = _Job(checkout, request)
        self._jobs.add(job)
        self._nursery.start_soon(self._work, job, work, close)
        return await job.wait()

    async def _work(self, job: _Job[T], work: Callable[[], Awaitable[T]], close: Callable[[T], object]) -> None:
        _current.set(job)
        job.outcome.waiters.attach_current_task()
        try:
            with job.scope:
                result = await work()
                if job.is_offered or job.scope.cancel_called:
                    close(result)
                else:
                    job.outcome.resolve(result)
        except Exception as error:  # The caller raises it.
            job.outcome.fail(error)
        finally:
            if not job.outcome.is_done:
                job.outcome.fail(UpstreamUnavailable(SOURCE, "the download was stopped"))
            self._jobs.remove(job)
            job.ended.set()


def offer_handover(error: Unresponsive, *, is_blocking: bool) -> bool:
    """Fail the attempt that waits for the calling task with `error`. Return whether the task should continue.

    Work that `is_blocking` other requests is not offered.
    """
    job = _current.get()
    if job is None or (is_blocking and not job.is_adopted):
        return False
    job.offer(error)
    return True
