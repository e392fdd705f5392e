"""Run staggered attempts (hedged requests) and return the first result, as in Happy Eyeballs (RFC 8305).

When there are several ways to get something, trying them one by one is slow if the first hangs, and trying all at
once wastes work. In a race, attempts start in order, each when the previous one has finished or has used up its head
start. The first result wins and cancels the other attempts.

The node uses races to choose among the addresses of a host, the sources of a file, the sources of an inclusion proof,
and peers.
"""

from __future__ import annotations

import math
from contextlib import AbstractContextManager, nullcontext
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, Generic, TypeVar

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout, lag_tolerant_timer

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator

    from p2pmods.base.concurrency.supervision import Tasks

T = TypeVar("T")
E = TypeVar("E", bound=Exception)
Errors = type[Exception] | tuple[type[Exception], ...]

DEFAULT_HEAD_START: Final = 0.25  # seconds; a head start within which a reachable machine responds (RFC 8305)


class NoResult(Exception):
    """Raised by an attempt that has no result. It is not reported as a failure."""


@dataclass(frozen=True, slots=True)
class Attempt(Generic[T]):
    """One way to get the result of a race.

    `head_start` is the number of seconds after which the next attempt starts in parallel. If it is infinite, the next
    attempt waits for all that have started. An error in `final_errors` ends the race. If `background` is set, the
    attempt runs in that task group and continues after the race is over; its result is then discarded. The call
    runs inside `context()`.
    """

    call: Callable[[], Awaitable[T]]
    head_start: float = math.inf
    final_errors: Errors = ()
    background: Tasks | None = None
    context: Callable[[], AbstractContextManager[object]] = nullcontext


async def race(
    attempts: Iterable[Attempt[T]], *, recoverable: Errors = (), close: Callable[[T], object] = lambda _: None
) -> T:
    """Run `attempts` and return the first result. If there is none, raise the last error, or else NoResult.

    An error in `recoverable` eliminates only the attempt that raised it; any other error ends the race. `close` is
    called for each result that is not returned, even after a cancellation.
    """
    results: list[T] = []
    returned_count = 0
    try:
        async with trio.open_nursery() as nursery:
            state = _Race(iter(attempts), recoverable, results, nursery)
            await state.run()
        returned_count = 1  # set only now, because a cancellation can arrive while the other attempts are finishing
    finally:
        for result in results[returned_count:]:
            close(result)
    if results:
        state.error = None  # Its traceback would form a cycle with the result, which may keep a file open.
        return results[0]
    raise state.error or NoResult


async def race_outcomes(attempts: Iterable[Attempt[T | E | None]], failure: type[E]) -> T | E | None:
    """Like `race`, for attempts that return their outcome: a result, a `failure`, or None if they have nothing.

    Returns the first result, or else the last failure, or else None. A raised `failure` counts like a returned one.
    """
    results: list[T | E | None] = []
    async with trio.open_nursery() as nursery:
        state = _Race(iter(attempts), failure, results, nursery, has_outcomes=True)
        await state.run()
    if results:
        state.error = None  # This avoids a reference cycle, as in `race`.
        return results[0]
    if state.error is None:
        return None
    if isinstance(state.error, failure):
        return state.error.with_traceback(None)
    raise state.error


class _Race(Generic[T]):
    """The state of one race, which adds its results to `results`.

    Nearly every attempt ends within its head start, and a download passes through several races. So attempts run in
    the caller's task, and only if one uses up its head start does a new task take over the rest.
    """

    def __init__(
        self,
        attempts: Iterator[Attempt[T]],
        recoverable: Errors,
        results: list[T],
        nursery: trio.Nursery,
        *,
        has_outcomes: bool = False,
    ) -> None:
        self.error: Exception | None = None
        self._attempts = attempts
        self._recoverable = recoverable
        self._results = results
        self._nursery = nursery
        self._has_outcomes = has_outcomes
        self._is_over = False
        self._has_other_tasks = False
        self._done_events: list[trio.Event] = []  # one for each attempt that a later one may have to wait for

    async def run(self) -> None:
        """Start the remaining attempts in turn, until the race is over or another task has taken over."""
        while not self._is_over and (attempt := next(self._attempts, None)) is not None:
            if attempt.head_start == math.inf and attempt.background is None:
                await self._try(attempt)
                await self._wait_all()
                continue
            self._done_events.append(done := trio.Event())
            if attempt.head_start and attempt.background is None:
                with lag_tolerant_timer(attempt.head_start, partial(copy_context().run, self._take_over)) as timer:
                    await self._try(attempt, done)
                if timer.has_fired:
                    return
                self._done_events.pop()
                continue
            self._has_other_tasks = True
            (attempt.background or self._nursery).start_soon(self._try, attempt, done)
            if attempt.head_start == math.inf:
                await self._wait_all()
            elif attempt.head_start:
                with lag_tolerant_timeout(attempt.head_start):
                    await done.wait()
        await self._wait_all()

    def _take_over(self) -> None:
        self._has_other_tasks = True
        self._nursery.start_soon(self.run)

    async def _wait_all(self) -> None:
        while self._done_events:
            await self._done_events.pop().wait()

    async def _try(self, attempt: Attempt[T], done: trio.Event | None = None) -> None:
        try:
            with attempt.context():
                outcome = await attempt.call()
            if self._has_outcomes and isinstance(outcome, Exception):
                self._fail(attempt, outcome)
            elif outcome is not None or not self._has_outcomes:
                self._results.append(outcome)
                self._end()
        except NoResult:
            pass
        except Exception as error:  # re-raised outside the nursery, which would wrap it in an ExceptionGroup
            self._fail(attempt, error)
        finally:
            if done is not None:
                done.set()

    def _fail(self, attempt: Attempt[T], error: Exception) -> None:
        if not self._is_over:
            self.error = error
        if isinstance(error, attempt.final_errors) or not isinstance(error, self._recoverable):
            self._end()

    def _end(self) -> None:
        self._is_over = True
        if self._has_other_tasks:
            self._nursery.cancel_scope.cancel()
