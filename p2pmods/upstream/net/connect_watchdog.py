"""Watches a connection that is being made, so that silence is noticed long before the attempt is given up."""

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

INSTANT: Final = 0.01  # seconds; what comes sooner was remembered on this machine, and shows nothing of the network
OWN: Final = 0.4  # the part of its time that an attempt has in any case, if others waited for the host before

T = TypeVar("T")


class NoAnswer(ConnectFailed):
    """Nobody answered: another attempt at once would wait as long."""


class Contact:
    """An attempt to reach `host`, in steps of which each must be answered: a name, a connection, a handshake.

    When a step stays unanswered for `silence` seconds, the host is silent in `offline`. Then the attempt fails if it
    is made in haste. Any other ends `patience` seconds after the last answer. Attempts that begin later end with the
    first, though each has a part of that time for itself.
    """

    def __init__(self, offline: OfflineState, host: str, *, silence: float, patience: float) -> None:
        self._offline = offline
        self._host = host
        self._silence = silence
        self._patience = patience
        self._answered: float | None = None  # when the last step was

    def answered(self, *, by_host: bool = True) -> None:
        """A step is done; `by_host` or by somebody on the way, such as a resolver."""
        now = trio.current_time()
        after = now - (self._answered or self._began)
        if by_host:
            self._offline.heard(self._host, after=after, now=now)
        if by_host or after > INSTANT:
            self._answered = now

    async def make(self, connect: Callable[[], Awaitable[T]], *, close: Callable[[T], None] = lambda _: None) -> T:
        """The result of `connect`. Raises what it does, and NoAnswer. `close` gets a result that came too late."""
        self._began = trio.current_time()
        with self._offline.connecting(self._host, now=self._began):
            return await race([Attempt(connect, head_start=0), Attempt(self._fail_unanswered)], close=close)

    async def _fail_unanswered(self) -> NoReturn:
        await self._wait_unanswered(self._offline.patience(self._silence))
        self._offline.silent(self._host, started=self._answered or self._began)
        patience = min(haste(), self._patience)
        await self._wait_unanswered(patience)
        self._offline.silent(self._host, started=self._answered or self._began, waited=patience)
        raise NoAnswer("connection timed out")

    async def _wait_unanswered(self, seconds: float) -> None:
        while (pause := self._deadline(seconds) - trio.current_time()) > 0:
            with waiting(pause):
                await trio.sleep_forever()
            await trio.lowlevel.checkpoint_if_cancelled()  # it was made in the same instant

    def _deadline(self, seconds: float) -> float:
        if self._answered is not None:
            return self._answered + seconds
        first = self._offline.unanswered_since(self._host, now=self._began)
        return max(first, self._began - seconds * (1 - OWN)) + seconds
