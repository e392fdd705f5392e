"""Where a fault of p2pmods ends: it fails one piece of work, is logged with its place, and the node lives.

A `border` is around one request, message, file or callback. Each task of `Tasks` has its own, and what must run for
as long as the node does is `supervised`. Cancellations, KeyboardInterrupt and SystemExit pass.
"""

from __future__ import annotations

import time
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, Self

import structlog
import trio

from p2pmods.concurrency.backoff import Backoff, Restarts
from p2pmods.errors import leaves, words
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from types import TracebackType

AGAIN_AFTER: Final = 30.0  # seconds until failed work is first restarted
QUIET: Final = 10.0  # seconds for which a fault at the same place is only counted: a peer may cause it at will
_PLACES: Final = 100
_PLACE: Final = "logged_as_fault_at"  # an attribute of the error

log = structlog.get_logger()
_seen: BoundedDict[str, tuple[float, int]] = BoundedDict(_PLACES)  # by place: when logged, and how often since


def place_of(error: BaseException) -> str:
    """The innermost file and line of p2pmods that the error came through, `fetch/fetcher.py:120`."""
    error = next(leaves(error))
    if (logged := getattr(error, _PLACE, None)) is not None:
        return str(logged)
    place, step = "?", error.__traceback__
    while step is not None:
        package, _, module = str(step.tb_frame.f_globals.get("__name__")).partition(".")
        if package == "p2pmods" or place == "?":
            place = f"{(module or package).replace('.', '/')}.py:{step.tb_lineno}"
        step = step.tb_next
    return place


def log_fault(what: str, error: BaseException, **about: object) -> None:
    """Log an error that nobody foresaw, with its place and traceback; once, though many tasks may wait for it."""
    now, place, inner = time.monotonic(), place_of(error), next(leaves(error))
    if hasattr(inner, _PLACE):
        return
    setattr(inner, _PLACE, place)
    at, since = _seen.get(place, (-QUIET, 0))
    if now < at + QUIET:
        _seen[place] = at, since + 1
        return
    _seen[place] = now, 0
    again = {"times_before": since} if since else {}
    log.error(f"internal error in {what}", reason=words(inner), at=place, **about, **again, exc_info=error)


def internal_error(error: BaseException) -> str:
    """What a client is told of a fault."""
    return f"internal error at {place_of(error)}; see the node's log for details"


def _is_fault(error: BaseException) -> bool:
    # Not a group, which `split` is to look into.
    return isinstance(error, Exception) and not isinstance(error, ExceptionGroup)


class border:  # noqa: N801 - it reads as a statement: `with border("a request"):`
    """Ends every Exception of its block, also one that comes in a group with a cancellation, which goes on.

    `fault` is that error, None without one. It is logged as that of `what`, with `about`, unless `report` takes it.
    Errors that are `expected` pass.
    """

    __slots__ = ("_about", "_expected", "_report", "_what", "fault")

    def __init__(
        self,
        what: str,
        report: Callable[[BaseException], object] | None = None,
        *,
        expected: type[Exception] | tuple[type[Exception], ...] = (),
        **about: object,
    ) -> None:
        self.fault: BaseException | None = None
        self._expected = expected
        self._what = what
        self._report = report
        self._about = about

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, error: BaseException | None, _traceback: TracebackType | None
    ) -> bool:
        if error is None or isinstance(error, self._expected):
            return False
        rest: BaseException | None = None
        if isinstance(error, BaseExceptionGroup):
            self.fault, rest = error.split(_is_fault)
        elif _is_fault(error):
            self.fault = error
        if self.fault is None:
            return False
        if self._report is None:
            log_fault(self._what, self.fault, **self._about)
        else:
            self._report(self.fault)
        if rest is not None:
            raise rest from None
        return True


class Started:
    """A TaskStatus whose `started` may be called again after a restart; only the first call counts."""

    def __init__(self, task_status: trio.TaskStatus[Any]) -> None:
        self._task_status: trio.TaskStatus[Any] | None = task_status

    @property
    def is_called(self) -> bool:
        return self._task_status is None

    def started(self, value: object = None) -> None:
        task_status, self._task_status = self._task_status, None
        if task_status is not None:
            task_status.started(value)


class Tasks:
    """A nursery whose tasks fail alone."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.cancel_scope = nursery.cancel_scope

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: object) -> None:
        """Run `work(*args)` in a task."""
        self._nursery.start_soon(_run_alone, work, args)

    async def start(self, work: Callable[..., Awaitable[object]], *args: object) -> Any:
        """Run `work(*args, task_status=…)` in a task, and return what it is started with. Raises its errors until
        then."""
        return await self._nursery.start(_start_alone, work, args)


@asynccontextmanager
async def open_tasks() -> AsyncIterator[Tasks]:
    """As `trio.open_nursery`: the block is left when all tasks have ended, and its own errors end them."""
    async with trio.open_nursery() as nursery:
        yield Tasks(nursery)


async def _run_alone(work: Callable[..., Awaitable[object]], args: tuple[object, ...]) -> None:
    with border("background task", task=_name(work)):
        await work(*args)


async def _start_alone(
    work: Callable[..., Awaitable[object]], args: tuple[object, ...], *, task_status: trio.TaskStatus[Any]
) -> None:
    status = Started(task_status)
    try:
        await work(*args, task_status=status)
    except BaseException:
        if not status.is_called:
            raise
        with border("background task", task=_name(work)):
            raise


def call_soon(
    token: trio.lowlevel.TrioToken, call: Callable[..., object], *args: object, idempotent: bool = False
) -> None:
    """As `token.run_sync_soon`, from any thread. An error in such a call would end the whole process."""
    token.run_sync_soon(_call, call, *args, idempotent=idempotent)


def _call(call: Callable[..., object], *args: object) -> None:
    with border("callback", of=_name(call)):
        call(*args)


def stop_if_cancelled() -> None:
    """Raise trio.Cancelled in a worker thread whose task has been cancelled. Do nothing in any other thread.

    A thread cannot be interrupted, and the node cannot stop until it returns. Work that takes longer as the store
    grows must therefore call this between its steps.
    """
    with suppress(RuntimeError):
        trio.from_thread.check_cancelled()


def _name(work: object) -> str:
    work = getattr(work, "func", work)  # of a partial
    return str(getattr(work, "__qualname__", work))


async def supervised(
    name: str,
    work: Callable[..., Awaitable[object]],
    *args: object,
    task_status: trio.TaskStatus[None] | None = None,
) -> None:
    """Run `work(*args)` until it returns or is cancelled. If it fails, log that and restart it with a back-off.

    With a `task_status` the work gets one too, and counts as started once it has called that or failed.
    """
    status = None if task_status is None else Started(task_status)
    restarts = Restarts(name, Backoff(AGAIN_AFTER))
    while True:
        with border(name) as run:
            await (work(*args) if status is None else work(*args, task_status=status))
        if run.fault is None:
            return
        if status is not None:
            status.started()
        await restarts.wait()
