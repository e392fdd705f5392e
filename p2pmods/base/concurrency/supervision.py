"""Error boundaries and supervised tasks, which keep a bug from stopping the node.

In trio, an exception in one task cancels its siblings and propagates up to the root. In a daemon, that would let one
unexpected input end every build in progress. So an unexpected exception (an *internal error*) is caught at the
nearest boundary. It fails one unit of work and is logged with its source location.

- `error_boundary` goes around one request, message, file or callback.
- `Tasks` is a nursery that gives each task its own boundary.
- `supervised` restarts a task that must run for as long as the node does.

Cancellations, KeyboardInterrupt and SystemExit always propagate. A peer may be able to trigger a bug at will, so the
log entries for each source location are rate limited.
"""

from __future__ import annotations

import time
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, Self

import structlog
import trio

from p2pmods.base.concurrency.backoff import Backoff, Restarts
from p2pmods.base.errors import describe_error, leaf_exceptions
from p2pmods.base.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from types import TracebackType

RESTART_DELAY: Final = 30.0  # seconds before the first restart of a failed task
MIN_LOG_INTERVAL: Final = 10.0  # seconds during which further errors at the same location are only counted
_MAX_LOCATIONS: Final = 100
_LOCATION_ATTRIBUTE: Final = "logged_error_location"  # marks an exception as logged, and stores its source location

log = structlog.get_logger()
# For each source location: when an error was last logged, and how many have been suppressed since.
_logged_locations: BoundedDict[str, tuple[float, int]] = BoundedDict(_MAX_LOCATIONS)


def source_location(error: BaseException) -> str:
    """Return the innermost p2pmods file and line in the traceback, such as `proxy/fetch/fetcher.py:120`.

    If no frame is in p2pmods, return the outermost frame's location, or "?" if there is no traceback.
    """
    error = next(leaf_exceptions(error))
    if (logged := getattr(error, _LOCATION_ATTRIBUTE, None)) is not None:
        return str(logged)
    location, frame = "?", error.__traceback__
    while frame is not None:
        package, _, module = str(frame.tb_frame.f_globals.get("__name__")).partition(".")
        if package == "p2pmods" or location == "?":
            location = f"{(module or package).replace('.', '/')}.py:{frame.tb_lineno}"
        frame = frame.tb_next
    return location


def log_internal_error(activity: str, error: BaseException, **details: object) -> None:
    """Log an unexpected exception with its source location and traceback.

    Each exception is logged at most once, even if many tasks receive it. Within MIN_LOG_INTERVAL of a logged error,
    further errors at the same location are only counted.
    """
    now, location, inner = time.monotonic(), source_location(error), next(leaf_exceptions(error))
    if hasattr(inner, _LOCATION_ATTRIBUTE):
        return
    setattr(inner, _LOCATION_ATTRIBUTE, location)
    logged_at, suppressed = _logged_locations.get(location, (-MIN_LOG_INTERVAL, 0))
    if now < logged_at + MIN_LOG_INTERVAL:
        _logged_locations[location] = logged_at, suppressed + 1
        return
    _logged_locations[location] = now, 0
    repeats = {"times_before": suppressed} if suppressed else {}
    log.error(
        f"internal error in {activity}",
        reason=describe_error(inner),
        at=location,
        **details,
        **repeats,
        exc_info=error,
    )


def internal_error_message(error: BaseException) -> str:
    """Return the message that a client gets for an internal error."""
    return f"internal error at {source_location(error)}; see the node's log for details"


def _is_internal_error(error: BaseException) -> bool:
    # Return False for a group, so that `split` descends into it.
    return isinstance(error, Exception) and not isinstance(error, ExceptionGroup)


class error_boundary:  # noqa: N801  # named like a function: `with error_boundary("a request"):`
    """A context manager that catches every unexpected Exception in its block.

    The exception is passed to `report` if that is given. Otherwise it is logged as an error in `activity`, with
    `details` as log fields. Afterward, `internal_error` is the exception, or None if there was none.

    Errors in `expected` propagate. If a group contains both an exception and a cancellation, the exception is caught
    and the cancellation propagates.
    """

    __slots__ = ("_activity", "_details", "_expected", "_report", "internal_error")

    def __init__(
        self,
        activity: str,
        report: Callable[[BaseException], object] | None = None,
        *,
        expected: type[Exception] | tuple[type[Exception], ...] = (),
        **details: object,
    ) -> None:
        self.internal_error: BaseException | None = None
        self._expected = expected
        self._activity = activity
        self._report = report
        self._details = details

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, error: BaseException | None, _traceback: TracebackType | None
    ) -> bool:
        if error is None or isinstance(error, self._expected):
            return False
        rest: BaseException | None = None
        if isinstance(error, BaseExceptionGroup):
            self.internal_error, rest = error.split(_is_internal_error)
        elif _is_internal_error(error):
            self.internal_error = error
        if self.internal_error is None:
            return False
        if self._report is None:
            log_internal_error(self._activity, self.internal_error, **self._details)
        else:
            self._report(self.internal_error)
        if rest is not None:
            raise rest from None
        return True


class OnceTaskStatus:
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
    """A nursery in which the failure of one task is logged and does not affect the others."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.cancel_scope = nursery.cancel_scope

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: object) -> None:
        """Run `work(*args)` in a new task, inside an error boundary."""
        self._nursery.start_soon(_run_isolated, work, args)

    async def start(self, work: Callable[..., Awaitable[object]], *args: object) -> Any:
        """Run `work(*args, task_status=…)` in a new task, and return the value that it passes to `started`.

        An error that occurs before `started` is called propagates to the caller.
        """
        return await self._nursery.start(_start_isolated, work, args)


@asynccontextmanager
async def open_tasks() -> AsyncIterator[Tasks]:
    """Open a `Tasks` group.

    Like `trio.open_nursery`, it waits for its tasks, and an error in the block cancels them.
    """
    async with trio.open_nursery() as nursery:
        yield Tasks(nursery)


async def _run_isolated(work: Callable[..., Awaitable[object]], args: tuple[object, ...]) -> None:
    try:
        await work(*args)
    except BaseException:  # Every download has a task, so the boundary is created only when it is needed.
        with error_boundary("background task", task=_name(work)):
            raise


async def _start_isolated(
    work: Callable[..., Awaitable[object]], args: tuple[object, ...], *, task_status: trio.TaskStatus[Any]
) -> None:
    status = OnceTaskStatus(task_status)
    try:
        await work(*args, task_status=status)
    except BaseException:
        if not status.is_called:
            raise
        with error_boundary("background task", task=_name(work)):
            raise


def call_soon(
    token: trio.lowlevel.TrioToken, call: Callable[..., object], *args: object, idempotent: bool = False
) -> None:
    """Schedule `call` from any thread, like `token.run_sync_soon`, but inside an error boundary.

    Without the boundary, an error in the call would end the whole process.
    """
    token.run_sync_soon(_call, call, *args, idempotent=idempotent)


def _call(call: Callable[..., object], *args: object) -> None:
    with error_boundary("callback", of=_name(call)):
        call(*args)


def stop_if_cancelled() -> None:
    """Raise trio.Cancelled in a worker thread whose task has been canceled. Do nothing in any other thread.

    A thread cannot be interrupted, and the node cannot stop until it returns. Work that takes longer as the store
    grows must therefore call this between its steps.
    """
    with suppress(RuntimeError):
        trio.from_thread.check_cancelled()


def _name(work: object) -> str:
    work = getattr(work, "func", work)  # unwrap a functools.partial
    return str(getattr(work, "__qualname__", work))


async def supervised(
    name: str,
    work: Callable[..., Awaitable[object]],
    *args: object,
    task_status: trio.TaskStatus[None] | None = None,
) -> None:
    """Run `work(*args)` until it returns or is canceled. If it fails, log the error and restart it with backoff.

    If `task_status` is given, `work` receives one too, and counts as started once it has called `started` or has
    failed.
    """
    status = None if task_status is None else OnceTaskStatus(task_status)
    restarts = Restarts(name, Backoff(RESTART_DELAY))
    while True:
        with error_boundary(name) as boundary:
            await (work(*args) if status is None else work(*args, task_status=status))
        if boundary.internal_error is None:
            return
        if status is not None:
            status.started()
        await restarts.wait()
