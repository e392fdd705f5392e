"""The one way to try several things of which one is enough: a staggered race, as in RFC 8305.

Attempts begin in their order, each when the one before has ended or used up its head start. The first result wins.
Addresses of a host, sources of a file, sources of a proof and neighbours are all tried so.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Generic, TypeVar

import trio

from p2pmods.concurrency.lag_timeout import waiting

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from p2pmods.concurrency.supervision import Tasks

T = TypeVar("T")
Errors = type[Exception] | tuple[type[Exception], ...]

ROUND_TRIP: Final = 0.25  # seconds: a head start in which a machine that is there has answered (RFC 8305)


class NoOffer(Exception):
    """An attempt has nothing to offer, which is no failure worth telling."""


@dataclass(frozen=True, slots=True)
class Attempt(Generic[T]):
    """One way to the result.

    `head_start`: seconds until the next one begins beside it. Without any the next waits for all that have begun.
    `final`: errors after which nothing else is tried. In `lasting` it goes on when the race is over, and its result
    is dropped.
    """

    call: Callable[[], Awaitable[T]]
    head_start: float = math.inf
    final: Errors = ()
    lasting: Tasks | None = None


async def race(
    attempts: Iterable[Attempt[T]], *, losing: Errors = (), close: Callable[[T], object] = lambda _: None
) -> T:
    """The first result; else the last error is raised, or NoOffer if there was none.

    An attempt that raises one of `losing` is out, and any other error ends the race. `close` gets the results that
    are not returned, also after a cancellation.
    """
    state, taken = _Race[T](losing), 0
    try:
        with state.scope:
            async with trio.open_nursery() as nursery:
                await state.run(attempts, nursery)
        taken = 1  # not before: a cancellation may come while the others end
    finally:
        for result in state.results[taken:]:
            close(result)
    if state.results:
        return state.results[0]
    raise state.error or NoOffer


class _Race(Generic[T]):
    """It is decided when `scope` is cancelled."""

    def __init__(self, losing: Errors) -> None:
        self.scope = trio.CancelScope()
        self.results: list[T] = []
        self.error: Exception | None = None
        self._losing = losing
        self._ends: list[trio.Event] = []  # of the attempts that have a task

    async def run(self, attempts: Iterable[Attempt[T]], nursery: trio.Nursery) -> None:
        for attempt in attempts:
            end = trio.Event()
            if attempt.head_start == math.inf and attempt.lasting is None:
                await self._try(attempt, end)
            else:
                self._ends.append(end)
                (attempt.lasting or nursery).start_soon(self._try, attempt, end)
            if attempt.head_start == math.inf:
                await self._wait_all()
            elif attempt.head_start:
                with waiting(attempt.head_start):
                    await end.wait()
            if self.scope.cancel_called:
                return
        await self._wait_all()

    async def _wait_all(self) -> None:
        while self._ends:
            await self._ends.pop().wait()

    async def _try(self, attempt: Attempt[T], end: trio.Event) -> None:
        try:
            self.results.append(await attempt.call())
            self.scope.cancel()
        except NoOffer:
            pass
        except Exception as error:  # raised outside the nursery, so not in a group
            if not self.scope.cancel_called:
                self.error = error
            if isinstance(error, attempt.final) or not isinstance(error, self._losing):
                self.scope.cancel()
        finally:
            end.set()
