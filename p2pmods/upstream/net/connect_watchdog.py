"""Watch a connection attempt, so that an unresponsive host is noticed long before the attempt times out."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NoReturn, TypeVar

import trio

from p2pmods.concurrency.lag_timeout import waiting
from p2pmods.concurrency.race import Attempt, race
from p2pmods.concurrency.request_context import haste
from p2pmods.upstream.net.sockets import ConnectFailed

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.upstream.net.reachability import OfflineState

INSTANT: Final = 0.01  # seconds; a faster reply came from a local cache and says nothing about the network
OWN: Final = 0.4  # the share of its timeout that an attempt gets even if others began waiting for the host earlier

T = TypeVar("T")


class NoAnswer(ConnectFailed):
    """The host did not respond. An immediate retry would wait just as long."""


class Contact:
    """Times the steps of one attempt to connect to `host`: the name lookup, the connection and the handshake.

    If a step gets no reply for `unresponsive_timeout` seconds, the host is marked unresponsive in `reachability`. An
    attempt under `fail_fast` then fails. Any other attempt fails `connect_timeout` seconds after the last reply.
    Attempts that start later time out together with the first one, but each gets at least MIN_TIMEOUT_FRACTION of the
    timeout.
    """

    def __init__(self, offline: OfflineState, host: str, *, silence: float, patience: float) -> None:
        self._offline = offline
        self._host = host
        self._silence = silence
        self._patience = patience
        self._answered: float | None = None  # when the last step completed

    def answered(self, *, by_host: bool = True) -> None:
        """Record that a step has completed. `by_host` is false if an intermediary replied, such as a resolver."""
        now = trio.current_time()
        elapsed = now - (self._answered or self._began)
        if by_host:
            self._offline.heard(self._host, after=elapsed, now=now)
        if by_host or elapsed > INSTANT:
            self._answered = now

    async def make(self, connect: Callable[[], Awaitable[T]], *, close: Callable[[T], None] = lambda _: None) -> T:
        """Run `connect` and return its result. Raises ConnectTimeout, or whatever `connect` raises.

        `close` is called with a result that arrives too late.
        """
        self._began = trio.current_time()
        with self._offline.connecting(self._host, now=self._began):
            return await race([Attempt(connect, head_start=0), Attempt(self._fail_unanswered)], close=close)

    async def _fail_unanswered(self) -> NoReturn:
        await self._wait_unanswered(self._offline.patience(self._silence))
        self._offline.silent(self._host, started=self._answered or self._began)
        timeout = min(haste(), self._patience)
        await self._wait_unanswered(timeout)
        self._offline.silent(self._host, started=self._answered or self._began, waited=timeout)
        raise NoAnswer("connection timed out")

    async def _wait_unanswered(self, seconds: float) -> None:
        while (remaining := self._deadline(seconds) - trio.current_time()) > 0:
            with waiting(remaining):
                await trio.sleep_forever()
            await trio.lowlevel.checkpoint_if_cancelled()  # the connection may have succeeded at the same instant

    def _deadline(self, seconds: float) -> float:
        if self._answered is not None:
            return self._answered + seconds
        first_started = self._offline.unanswered_since(self._host, now=self._began)
        return max(first_started, self._began - seconds * (1 - OWN)) + seconds
