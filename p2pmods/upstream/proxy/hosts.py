"""Request limits and statistics of each upstream host."""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.backoff import FailureLog
from p2pmods.concurrency.waiters import demand_check
from p2pmods.errors import NotFound
from p2pmods.upstream.net.sockets import DEAD

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from p2pmods.errors import SourceError
    from p2pmods.upstream.limits import UpstreamLimits


RISE: Final = 1.0  # seconds
LONGEST_RISE: Final = 60.0
TOGETHER: Final = 1.0  # seconds between refusals that have one reason


@dataclass(frozen=True, slots=True)
class HostStatistics:
    """Counts of one host (`host:port`): files requested, bytes received, failures, and attempts beyond the first.

    `last_success` is Unix time. `last_failure`: why the last file did not come, None when it came. `clock_error`:
    seconds by which this machine's clock is ahead of the host's, None until it told the time. `errors` counts the
    failures other than "not found".
    """

    host: str
    requests: int
    received: int
    failures: int
    retries: int
    last_failure: str | None
    last_success: float | None
    clock_error: float | None = None
    errors: int = 0


class RequestSlots:
    """Limits concurrent requests (`async with`); each also takes a slot of `within`.

    A free slot goes to a request that a client waits for, before those that only look ahead.
    """

    def __init__(self, total: int, within: RequestSlots | None = None) -> None:
        self._total = total
        self._free = total  # below 0 when more are taken than there are since `resize`
        self._waiting: dict[trio.Event, Callable[[], bool]] = {}  # with whether a client waits for it now
        self._within = within

    async def __aenter__(self) -> None:
        if self._free > 0:
            self._free -= 1
        else:
            await self._wait_for_turn()
        if self._within is not None:
            try:
                await self._within.__aenter__()
            except BaseException:
                self._pass_on()
                raise

    async def __aexit__(self, *_: object) -> None:
        if self._within is not None:
            await self._within.__aexit__()
        self._pass_on()

    async def _wait_for_turn(self) -> None:
        turn = trio.Event()
        self._waiting[turn] = demand_check()
        try:
            await turn.wait()
        except trio.Cancelled:
            if self._waiting.pop(turn, None) is None:  # the slot came at the same moment
                self._pass_on()
            raise

    @property
    def taken(self) -> int:
        return self._total - self._free

    def resize(self, total: int) -> None:
        """From now on so many may be taken; who has one keeps it."""
        self._free += total - self._total
        self._total = total
        while self._free > 0 and self._waiting:
            self._free -= 1
            self._pass_on()

    def _pass_on(self) -> None:
        if not self._waiting or self._free < 0:
            self._free += 1
            return
        turn = next((turn for turn, is_awaited in self._waiting.items() if is_awaited()), next(iter(self._waiting)))
        del self._waiting[turn]
        turn.set()


class HostLoad:
    """How many requests a host bears: some admit few connections, and answer all others with 429, 503 or a reset.

    When it refuses several, the number falls to those that it has taken. It doubles after a second without refusals;
    each time that this was too early, the next pause is twice as long. `slots` are for single attempts, so that who
    was refused waits for one again. `now` is any monotonic clock.
    """

    def __init__(self, most: int) -> None:
        self.slots = RequestSlots(most)
        self.bodies = 0  # being received
        self.accepted = 0  # requests
        self._most = self.allowed = most
        self._since = -math.inf  # when that number last changed
        self._refused = -math.inf  # when a request was last refused
        self._pause = RISE
        self._has_risen = False

    def serves_others(self, *, since: int) -> bool:
        """Whether it does so now, or has since `accepted` had that value."""
        return self.bodies > 0 or self.accepted > since

    def accept(self, *, now: float) -> None:
        """It answered a request."""
        self.accepted += 1
        if self.allowed < self._most and now >= max(self._since, self._refused) + self._pause:
            self._has_risen = True
            self._allow(min(2 * self.allowed, self._most), now)

    def refuse(self, *, now: float) -> None:
        """It refused a request, which still has its slot, for the first time. One alone may be for its file."""
        is_alone, self._refused = now > self._refused + TOGETHER, now
        others = self.slots.taken - 1
        if is_alone or not others:
            return
        if self._has_risen:
            self._has_risen, self._pause = False, min(2 * self._pause, LONGEST_RISE)
        self._allow(min(others, self.allowed), now)

    def _allow(self, count: int, now: float) -> None:
        self.allowed, self._since = count, now
        self.slots.resize(count)


class UpstreamHost:
    """One host; `authority` is its `host:port`."""

    def __init__(self, authority: str, limits: UpstreamLimits) -> None:
        self._limits = limits
        self.small = RequestSlots(limits.small)
        self.zips = RequestSlots(limits.zips)
        self.for_peers = RequestSlots(limits.for_peers, self.small)
        self.probes = RequestSlots(limits.zip_probes)
        self.load = HostLoad(limits.small + limits.zips + limits.zip_probes)
        self.races = trio.CapacityLimiter(limits.races)
        self.race_after = limits.race_after
        self.received = 0
        self.retries = 0
        self._authority = authority
        self._successes = 0
        self._failures = 0
        self._errors = 0
        self._log = FailureLog("upstream request failed", "upstream recovered")
        self._last_failure: str | None = None
        self._last_success: float | None = None
        self._clock_error: float | None = None

    def raced(self, seconds: float, *, won: bool) -> None:
        """An answer came on an idle connection (`won`), or on a new one that raced it, as the idle one was dead."""
        if not won:
            self.race_after = self._limits.race_after
        elif seconds >= self.race_after:
            self.race_after = min(2 * seconds, DEAD)

    def succeeded(self, *, at: float) -> None:
        """A file was delivered at Unix time `at`."""
        self._successes += 1
        self._last_success = at
        self._last_failure = None
        self._log.succeeded(upstream=self._authority)

    def told(self, headers: Mapping[str, str], *, at: float) -> None:
        """It answered at Unix time `at`. A cache leaves the Date of its copy, and adds the Age (RFC 9111, 4.2.3)."""
        age = headers.get("age", "0")
        with suppress(ValueError, OverflowError):
            served = parsedate_to_datetime(headers.get("date", "")).timestamp()
            self._clock_error = at - served - (int(age) if age.isascii() and age.isdigit() and len(age) < 10 else 0)

    def failed(self, error: SourceError) -> None:
        """A file was not delivered."""
        self._failures += 1
        self._last_failure = error.reason
        if not isinstance(error, NotFound):
            self._errors += 1
            self._log.failed(error.reason, upstream=self._authority)

    def statistics(self) -> HostStatistics:
        """Frozen figures."""
        return HostStatistics(
            self._authority,
            self._successes + self._failures,
            self.received,
            self._failures,
            self.retries,
            self._last_failure,
            self._last_success,
            self._clock_error,
            self._errors,
        )
