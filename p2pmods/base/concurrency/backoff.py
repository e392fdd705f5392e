"""Exponential backoff for work that keeps failing, and for the log lines about it.

A node runs for months, and a failure can last as long: a firewall rule, an expired password, a broken disk. Retrying
at a fixed interval would load a server and fill the log for all that time. A background loop therefore asks a `Retry`
how long to wait. Failures that are caused by requests cannot be spaced out, so they go to a `FailureLog`, which
throttles only the logging.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

import structlog
import trio

log = structlog.get_logger()

_MAX_DOUBLINGS: Final = 32  # prevents a float overflow after many failures


@dataclass(frozen=True, slots=True)
class Backoff:
    """A delay in seconds that starts at `first` and doubles with every further failure, up to `max_delay`."""

    first: float
    max_delay: float = 1800.0

    def delay(self, failures: int) -> float:
        """Return the delay after `failures` consecutive failures, which must be at least one."""
        return min(self.first * 2.0 ** min(failures - 1, _MAX_DOUBLINGS), self.max_delay)


# The time between two warnings about the same failure.
LOG_INTERVAL: Final = Backoff(60.0)


class FailureLog:
    """Logs a recurring failure at once, then at growing intervals, and logs the recovery.

    `failure` and `recovery` are the two log messages. Each warning counts the failures since the previous warning.
    """

    def __init__(self, failure: str, recovery: str | None = None) -> None:
        self._failure = failure
        self._recovery = recovery
        self._warnings = 0  # warnings logged since the last success
        self._unlogged = 0
        self._logged_at = -math.inf

    def failed(self, reason: str, **details: object) -> None:
        """Record a failure, and log it unless another one was logged recently."""
        self._unlogged += 1
        now = trio.current_time()
        if now >= self._logged_at + LOG_INTERVAL.delay(max(self._warnings, 1)):
            log.warning(self._failure, reason=reason, failures=self._unlogged, **details)
            self._warnings, self._unlogged, self._logged_at = self._warnings + 1, 0, now

    def succeeded(self, **details: object) -> None:
        """Record a success. If a failure was logged since the last success, log the `recovery` message, if any."""
        if self._warnings and self._recovery is not None:
            log.info(self._recovery, **details)
        self._warnings = 0


class Retry:
    """The state of one retry loop: it counts consecutive failures, logs them, and computes the next delay.

    `action` completes the log message "failed to …".
    """

    def __init__(self, action: str, backoff: Backoff) -> None:
        self._backoff = backoff
        self._log = FailureLog(f"failed to {action}; will retry", f"retry succeeded: {action}")
        self._due_at = -math.inf
        self.failures = 0

    @property
    def is_due(self) -> bool:
        """Whether the delay after the last failure has passed, for a loop that also has other work to do."""
        return not self.failures or trio.current_time() >= self._due_at

    def record(self, problem: str | None) -> None:
        """Record an attempt that failed because of `problem`, or that succeeded if it is None."""
        if problem is None:
            self.succeeded()
        else:
            self.failed(problem)

    def failed(self, reason: str, backoff: Backoff | None = None) -> float:
        """Record a failed attempt, and return the seconds until the next one, by `backoff` if that is given."""
        self.failures += 1
        delay = (backoff or self._backoff).delay(self.failures)
        self._due_at = trio.current_time() + delay
        self._log.failed(reason, retry_in_s=delay)
        return delay

    def succeeded(self) -> None:
        """Record a successful attempt, which resets the delay."""
        self.failures = 0
        self._log.succeeded()


class Restarts:
    """Spaces out the restarts of a long-running task. A run that outlasts the longest delay resets the delay."""

    def __init__(self, task: str, backoff: Backoff) -> None:
        self._task = task
        self._backoff = backoff
        self._crashes = 0
        self._started = trio.current_time()

    async def wait(self) -> None:
        """Log that the task has failed, and wait until it may start again."""
        was_stable = trio.current_time() - self._started > self._backoff.max_delay
        self._crashes = 1 if was_stable else self._crashes + 1
        delay = self._backoff.delay(self._crashes)
        log.warning("background task failed; will restart it", task=self._task, retry_in_s=delay)
        await trio.sleep(delay)
        self._started = trio.current_time()
