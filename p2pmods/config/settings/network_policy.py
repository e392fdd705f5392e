"""Decides what the node may use the network for, given its battery, its connection, its disk and `p2pmods pause`.

A background task runs its requests under `while_allowed`. That cancels them instead of failing them, so the task has
no result that it could take for an outage. Work that outlives its task, such as a shared download, is stopped by the
HTTP client before each request.
"""

from __future__ import annotations

import math
from contextlib import contextmanager
from enum import Enum, auto
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.metered_connection import is_metered
from p2pmods.base.problems import Code, Problem
from p2pmods.base.system.battery import battery_charge
from p2pmods.base.util.listeners import Listeners

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

T = TypeVar("T")

LOW_BATTERY_PERCENT: Final = 50  # A discharging battery is low below this charge.
CHECK_INTERVAL: Final = 30.0  # seconds between checks of the battery and the connection
DISK_CHECK_INTERVAL: Final = 0.5  # seconds; computing the store's size takes longer than copying a `.mod` file


class Purpose(Enum):
    """A reason to use the network. Downloads for this machine's own commands are always allowed."""

    TEAMMATE_COMMAND = auto()  # sending a teammate metadata, or a zip for which its command has no other source
    UPLOAD = auto()  # any other upload to a peer
    FETCH_FOR_PEER = auto()  # downloading metadata as a peer's home
    FETCH_FOR_GUEST = auto()  # a download that a guest of `p2pmods share` has requested
    PREFETCH = auto()  # downloading modules that a running command will probably request
    PREFETCH_COMPILED = auto()  # the same for compiled packages, which are not written to the store
    COPY = auto()  # replicating this machine's projects and those of peers
    PROBE = auto()  # checking that the upstream still serves their zips
    BUCKET_UPLOAD = auto()
    BACKGROUND = auto()  # any request that no command needs, such as those of verification and eviction
    LINK = auto()  # keeping a file from Go's module cache, which needs only the disk


class _Rule(Enum):
    """What a condition means for a purpose."""

    ALLOW = auto()
    DENY = auto()
    OPT_IN = auto()  # allowed only if the user has set `upload_limit`


_ALLOW, _DENY, _OPT_IN = _Rule

# fmt: off
_RULES: Final = {
    #                           paused  metered  low battery  full disk
    Purpose.TEAMMATE_COMMAND:  (_DENY,  _OPT_IN, _ALLOW,      _ALLOW),
    Purpose.UPLOAD:            (_DENY,  _OPT_IN, _OPT_IN,     _ALLOW),
    Purpose.FETCH_FOR_PEER:    (_DENY,  _DENY,   _OPT_IN,     _ALLOW),
    Purpose.FETCH_FOR_GUEST:   (_ALLOW, _DENY,   _ALLOW,      _DENY),
    Purpose.PREFETCH:          (_ALLOW, _DENY,   _ALLOW,      _DENY),
    Purpose.PREFETCH_COMPILED: (_ALLOW, _DENY,   _ALLOW,      _ALLOW),
    Purpose.COPY:              (_DENY,  _DENY,   _OPT_IN,     _DENY),
    Purpose.PROBE:             (_DENY,  _DENY,   _OPT_IN,     _ALLOW),
    Purpose.BUCKET_UPLOAD:     (_DENY,  _DENY,   _ALLOW,      _ALLOW),
    Purpose.BACKGROUND:        (_ALLOW, _DENY,   _ALLOW,      _ALLOW),
    Purpose.LINK:              (_ALLOW, _ALLOW,  _ALLOW,      _DENY),
}
# fmt: on


class NetworkPolicy:
    """Applies the table of rules to the machine's state, which `run` keeps up to date.

    `metered` is the user's setting, or None to detect it. `full_reason` returns why the store has no room for files
    that no command has requested. With the defaults, everything is allowed.
    """

    def __init__(
        self,
        *,
        has_upload_limit: bool = False,
        metered: bool | None = False,
        full_reason: Callable[[], str | None] = lambda: None,
    ) -> None:
        self.is_paused = False
        self.is_metered = bool(metered)
        self._detects_metered = metered is None
        self._low_charge: int | None = None
        self._full_reason = full_reason
        self._has_room_until = dict.fromkeys(Purpose, -math.inf)
        self._denying = (_DENY,) if has_upload_limit else (_DENY, _OPT_IN)
        self._checked = trio.Event()
        self._network_changed = trio.Event()
        self.on_change: Listeners[[]] = Listeners()  # A condition other than the disk has changed.

    def problem(self, purpose: Purpose) -> Problem | None:
        """Return why the network may not be used for `purpose` now, or None if it may."""
        paused, metered, low_battery, full_disk = _RULES[purpose]
        if self.is_paused and paused in self._denying:
            return Problem("uploads are paused")
        if self.is_metered and metered in self._denying:
            return Problem("the connection is metered", code=Code.METERED)
        if self._low_charge is not None and low_battery in self._denying:
            return Problem(f"the battery is at {self._low_charge}%")
        if full_disk in self._denying and trio.current_time() >= self._has_room_until[purpose]:
            if (reason := self._full_reason()) is not None:
                return Problem(reason, code=Code.NO_SPACE)
            self._has_room_until[purpose] = trio.current_time() + DISK_CHECK_INTERVAL
        return None

    def allows(self, purpose: Purpose) -> bool:
        return self.problem(purpose) is None

    async def wait_known(self) -> None:
        """Wait until the node has found out whether the connection is metered."""
        if self._detects_metered and not self._checked.is_set():
            await self._checked.wait()

    async def may_download(self, purpose: Purpose) -> bool:
        """Like `allows`, but `wait_known` first."""
        await self.wait_known()
        return self.allows(purpose)

    async def while_allowed(self, purpose: Purpose, work: Callable[[], Awaitable[T]]) -> T | None:
        """Return the result of `work`, or None if it may not start, or was canceled because it may not go on."""
        if not await self.may_download(purpose):
            return None

        def cancel_if_denied() -> None:
            if not self.allows(purpose):
                scope.cancel()

        with trio.CancelScope() as scope, self.on_change.subscribed(cancel_if_denied):
            return await work()
        return None

    def set_paused(self, is_paused: bool) -> None:
        with self._changing():
            self.is_paused = is_paused

    async def run(self) -> None:
        """Check the battery and the connection periodically, until canceled."""
        while True:
            self._network_changed = trio.Event()
            await self.check()
            with trio.move_on_at(next_tick(CHECK_INTERVAL)):
                await self._network_changed.wait()

    def on_network_changed(self) -> None:
        """Check again immediately."""
        self._network_changed.set()

    async def check(self) -> None:
        """Read the state of the battery and of the connection."""
        metered = await is_metered() if self._detects_metered else self.is_metered
        charge = battery_charge()
        with self._changing():
            self.is_metered = bool(metered)
            self._low_charge = charge if charge is not None and charge < LOW_BATTERY_PERCENT else None
            self._checked.set()

    @contextmanager
    def _changing(self) -> Iterator[None]:
        before = self._conditions()
        yield
        if self._conditions() != before:
            self.on_change.notify()

    def _conditions(self) -> tuple[bool, ...]:
        return self.is_paused, self.is_metered, self._low_charge is not None
