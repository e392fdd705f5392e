"""Wait for a condition that has no event to wait on."""

from __future__ import annotations

import inspect
import time
from typing import TYPE_CHECKING, Any, Final

import trio

if TYPE_CHECKING:
    from collections.abc import Callable

TIMEOUT: Final = 30.0  # seconds; generous, because a passing test never waits that long
POLL_INTERVAL: Final = 0.01
MAX_POLL_INTERVAL: Final = 0.2


async def wait_until(
    condition: Callable[[], Any], *, timeout: float = TIMEOUT, interval: float = POLL_INTERVAL
) -> Any:
    """Call `condition` until its result is true, and return that result. The condition may be async.

    Fails the test after `timeout` seconds on trio's clock. An async condition usually sends a request, so it is
    called less often as the wait goes on.
    """
    longest_interval = max(interval, MAX_POLL_INTERVAL)
    with trio.move_on_after(timeout):
        while True:
            result = condition()
            if inspect.isawaitable(result):
                result = await result
                interval = min(interval * 1.2, longest_interval)
            if result:
                return result
            await trio.sleep(interval)
    raise _timed_out(condition, timeout)


def wait_until_sync(condition: Callable[[], Any], *, timeout: float = TIMEOUT, interval: float = 0.05) -> Any:
    """Like `wait_until`, for tests and threads that do not run under trio."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise _timed_out(condition, timeout)
        time.sleep(interval)
    return result


def _timed_out(condition: Callable[[], Any], timeout: float) -> AssertionError:
    code = getattr(condition, "__code__", None)
    source = f"{code.co_filename}:{code.co_firstlineno}" if code else repr(condition)
    return AssertionError(f"the condition at {source} was still false after {timeout:g} s")
