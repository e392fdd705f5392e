"""Tracks whether any command is waiting for the node, so that background work can keep out of its way."""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn, TypeVar

import trio

from p2pmods.base.concurrency.race import Attempt, NoResult, race

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

T = TypeVar("T")

POLL_INTERVAL: Final = 0.1  # seconds; background work polls, so that a request has nobody to wake
# How much longer a gap may be while its command is running. `go` is silent while it unpacks zips, but `go run` may
# stay silent for days.
RUNNING_COMMAND_FACTOR: Final = 10


class _Interrupted(Exception):
    """A client has started to wait during a transfer."""


class Foreground:
    """A context manager around each request that a client waits for.

    The node is busy until `quiet_duration` seconds after the last one, which covers the gaps between a command's
    requests. A server may be busy all day, so background work yields for at most `max_delay` seconds.
    `has_command` returns whether a command that has sent requests is known to be running.
    """

    def __init__(self, quiet_duration: float, max_delay: float, has_command: Callable[[], bool]) -> None:
        self._has_command = has_command
        self._quiet_duration = quiet_duration
        self._max_delay = max_delay
        self.builds: set[trio.Event] = set()  # one event for each running build, set when it finishes
        self._requests = 0
        self._busy_since = -math.inf
        self._answered_at = -math.inf

    def __enter__(self) -> None:
        if not self.is_busy:
            self._busy_since = trio.current_time()
        self._requests += 1

    def __exit__(self, *_: object) -> None:
        self._requests -= 1
        self._answered_at = trio.current_time()

    @property
    def is_compiling(self) -> bool:
        return bool(self.builds)

    @property
    def is_busy(self) -> bool:
        silence = trio.current_time() - self._answered_at
        if self._requests or silence < self._quiet_duration:
            return True
        return silence < RUNNING_COMMAND_FACTOR * self._quiet_duration and self._has_command()

    @property
    def has_priority(self) -> bool:
        """Whether `wait_idle` would wait."""
        return self.is_busy and trio.current_time() < self._deadline()

    async def wait_idle(self) -> None:
        """Wait until the node is not busy, or has been busy for `max_delay`."""
        await self._wait_idle(self._deadline())

    async def run_yielding(self, transfer: Callable[[], Awaitable[T]]) -> T:
        """Return the result of `transfer`, which is canceled when a client waits and called again afterward."""
        deadline = self._deadline()
        while True:
            await self._wait_idle(deadline)
            with suppress(_Interrupted):
                return await race([Attempt(transfer, 0), Attempt(partial(self._interrupt, deadline))])

    def _deadline(self) -> float:
        return (self._busy_since if self.is_busy else trio.current_time()) + self._max_delay

    async def _wait_idle(self, deadline: float) -> None:
        while self.is_busy and trio.current_time() < deadline:  # noqa: ASYNC110 - see POLL_INTERVAL
            await trio.sleep(POLL_INTERVAL)

    async def _interrupt(self, deadline: float) -> NoReturn:
        while trio.current_time() < deadline:
            if self._requests:
                raise _Interrupted
            await trio.sleep(POLL_INTERVAL)
        raise NoResult
