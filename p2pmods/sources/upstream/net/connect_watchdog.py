"""Watch a connection attempt, so that an unresponsive host is noticed long before the attempt times out."""

from __future__ import annotations

import math
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, NoReturn, TypeVar

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.request_context import fail_fast_timeout, is_fail_fast
from p2pmods.sources.upstream.limits import CLIENT_TIMEOUT_FACTOR
from p2pmods.sources.upstream.net.circuit_breaker import needs_answer
from p2pmods.sources.upstream.net.streams import ConnectFailed

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from p2pmods.sources.upstream.net.circuit_breaker import HostReachability

# A reply that takes fewer seconds than this came from a local cache, and says nothing about the network.
LOCAL_REPLY_THRESHOLD: Final = 0.01
# The share of its timeout that an attempt gets even if others began waiting for the host earlier.
MIN_TIMEOUT_FRACTION: Final = 0.4
# The share of the time until a host is unresponsive after which the node suspects an outage.
SUSPICION_FRACTION: Final = 1 / 3

T = TypeVar("T")


class ConnectTimeout(ConnectFailed):
    """The host did not respond. An immediate retry would wait just as long."""


class ConnectWatchdog:
    """Times the steps of one attempt to connect to `host`: the name lookup, the connection and the handshake.

    If a step gets no reply for `unresponsive_timeout` seconds, the host is marked unresponsive in `reachability`. An
    attempt under `fail_fast` then fails, as soon as its fail-fast timeout has passed too. Any attempt fails
    `connect_timeout` seconds after the last reply. Attempts that start later time out together with the first one,
    but each gets at least MIN_TIMEOUT_FRACTION of the timeout. During an outage, an attempt under `fail_fast` gets
    less time; see `HostReachability.max_fail_fast_wait`.

    An attempt that `needs_answer` has a timeout of its own. Without `fail_fast`, it waits as long as `go` would.
    With it, it waits until the host has been silent for its `silence_timeout`.
    """

    def __init__(
        self, reachability: HostReachability, host: str, *, unresponsive_timeout: float, connect_timeout: float
    ) -> None:
        self._reachability = reachability
        self._host = host
        self._unresponsive_timeout = unresponsive_timeout
        self._connect_timeout = connect_timeout
        self._last_reply_at: float | None = None  # when the last step completed
        self._resumed: trio.Event | None = None  # see `suspended`

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Do not time out during the block, which deals with a reply and has its own deadline."""
        done = self._resumed = trio.Event()
        try:
            yield
        finally:
            done.set()

    def step_done(self, *, by_host: bool = True) -> None:
        """Record that a step has completed. `by_host` is false if an intermediary replied, such as a resolver."""
        now = trio.current_time()
        elapsed = now - (self._last_reply_at or self._started_at)
        if by_host:
            self._reachability.connected(self._host, elapsed=elapsed, now=now)
        if by_host or elapsed > LOCAL_REPLY_THRESHOLD:
            self._last_reply_at = now

    async def watch(self, connect: Callable[[], Awaitable[T]], *, close: Callable[[T], None] = lambda _: None) -> T:
        """Run `connect` and return its result. Raises ConnectTimeout, or whatever `connect` raises.

        `close` is called with a result that arrives too late.
        """
        self._started_at = trio.current_time()
        with self._reachability.connecting(self._host, now=self._started_at):
            return await race([Attempt(connect, head_start=0), Attempt(self._fail_on_timeout)], close=close)

    async def _fail_on_timeout(self) -> NoReturn:
        reachability = self._reachability
        limit = reachability.max_fail_fast_wait(self._host, now=self._started_at) if is_fail_fast() else math.inf
        first_timeout = min(reachability.unresponsive_timeout(self._unresponsive_timeout), limit)
        if not reachability.is_in_outage(self._host):
            await self._wait_for_timeout(first_timeout * SUSPICION_FRACTION)
            reachability.on_suspicion.notify()
        await self._wait_for_timeout(first_timeout)
        self._report()
        timeout = min(fail_fast_timeout(), self._connect_timeout)
        await self._wait_for_timeout(min(timeout, limit))
        # Since the attempt started, a client may have begun to wait, or the host may have turned out to be slow.
        while needs_answer() and trio.current_time() < self._deadline(self._client_timeout()):
            await self._wait_for_timeout(self._client_timeout())
        self._report(waited=timeout)
        raise ConnectTimeout("connection timed out")

    def _client_timeout(self) -> float:
        longest = self._connect_timeout * CLIENT_TIMEOUT_FACTOR
        if not is_fail_fast():
            return longest
        if self._reachability.is_silent(self._host, now=trio.current_time()):
            return 0.0
        return min(max(fail_fast_timeout(), self._reachability.silence_timeout(self._host)), longest)

    def _report(self, *, waited: float = 0.0) -> None:
        started = self._last_reply_at or self._started_at
        self._reachability.mark_unresponsive(self._host, started=started, waited=waited)
        self._reachability.record_silence(self._host, started=started, now=trio.current_time())

    async def _wait_for_timeout(self, seconds: float) -> None:
        while (remaining := self._deadline(seconds) - trio.current_time()) > 0:
            with lag_tolerant_timeout(remaining):
                await trio.sleep_forever()
            await trio.lowlevel.checkpoint_if_cancelled()  # the connection may have succeeded at the same instant
        if self._resumed is not None and not self._resumed.is_set():
            await self._resumed.wait()
            self._last_reply_at = trio.current_time()
            await self._wait_for_timeout(seconds)

    def _deadline(self, seconds: float) -> float:
        if self._last_reply_at is not None:
            return self._last_reply_at + seconds
        if needs_answer():
            return self._started_at + seconds
        first_started = self._reachability.waiting_since(self._host, now=self._started_at)
        return max(first_started, self._started_at - seconds * (1 - MIN_TIMEOUT_FRACTION)) + seconds
