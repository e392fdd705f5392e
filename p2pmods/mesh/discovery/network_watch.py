"""Detects that the machine has slept or that its network interfaces have changed."""

from __future__ import annotations

import math
import sys
import time
from contextlib import ExitStack, closing, suppress
from typing import TYPE_CHECKING, Final

import ifaddr
import structlog
import trio

from p2pmods.base.system.linux import MachineEvents
from p2pmods.mesh.discovery.os_adapter_details import windows_adapters

if TYPE_CHECKING:
    from collections.abc import Callable

    Clock = Callable[[], float]

POLL_INTERVAL: Final = 1.0  # seconds between checks where the system reports no events, and after a failed check
STABLE_AFTER: Final = 30.0  # seconds after a sleep or a change from which the network counts as stable
STABLE_POLL_INTERVAL: Final = 3.0  # seconds between listings of a stable network's interfaces, which are costly
EVENT_TIMEOUT: Final = 60.0  # seconds after which to check even without an event, in case a sandbox withholds them
EVENT_DELAY: Final = 0.5  # seconds from an event to the check; one change of network consists of several events
MIN_SLEEP_DURATION: Final = 5.0  # seconds; a smaller gap between the clocks is treated as drift or a clock adjustment

log = structlog.get_logger()


class SleepDetector:
    """Detects sleep by comparing a clock that keeps running during sleep with one that stops."""

    def __init__(self, running: Clock, awake: Clock) -> None:
        self._running = running
        self._awake = awake
        self._difference = running() - awake()

    def slept(self) -> float:
        """Return the seconds that the machine has slept since the last call, or 0.0 if it has not.

        Setting the clock back has no effect. Setting it forward looks like a sleep and makes the node rejoin
        needlessly, which is harmless.
        """
        difference = self._running() - self._awake()
        slept = difference - self._difference
        self._difference = difference
        return slept if slept > MIN_SLEEP_DURATION else 0.0


def sleep_detector() -> SleepDetector:
    """Return a detector that uses the best clocks on this system."""
    if sys.platform == "win32":
        return SleepDetector(time.time, _windows_awake_time)
    boot_time: int | None = getattr(time, "CLOCK_BOOTTIME", None)
    if boot_time is not None:
        return SleepDetector(lambda: time.clock_gettime(boot_time), time.monotonic)
    return SleepDetector(time.time, time.monotonic)


def _windows_awake_time() -> float:
    """Return the seconds that Windows has been awake. There, Python's monotonic clock keeps running during sleep."""
    import ctypes

    ticks = ctypes.c_ulonglong()  # in units of 100 ns
    ctypes.windll.kernel32.QueryUnbiasedInterruptTime(ctypes.byref(ticks))  # type: ignore[attr-defined,unused-ignore]
    return ticks.value / 10_000_000


def fingerprint() -> frozenset[tuple[str, object, int]]:
    """Return a value that changes whenever this machine's interfaces or addresses do. Raise OSError on failure."""
    down = {index for index, adapter in windows_adapters().items() if not adapter.is_up}
    adapters = (adapter for adapter in ifaddr.get_adapters() if adapter.index not in down)
    return frozenset((adapter.name, ip.ip, ip.network_prefix) for adapter in adapters for ip in adapter.ips)


class MachineWatch:
    """A background task that calls `on_wake` after a sleep, and `on_change` when interfaces or addresses change.

    It waits for the kernel's events on Linux, and polls if `open_events` raises OSError. If `on_change` raises
    OSError, it is called again a second later.
    """

    def __init__(
        self,
        *,
        on_wake: Callable[[], None],
        on_change: Callable[[], None],
        detector: SleepDetector | None = None,
        read_fingerprint: Callable[[], object] = fingerprint,
        open_events: Callable[[], MachineEvents] = MachineEvents,
    ) -> None:
        self._open_events = open_events
        self._changed_at = -math.inf  # when the machine last resumed or its interfaces changed
        self._on_wake = on_wake
        self._on_change = on_change
        self._detector = detector or sleep_detector()
        self._read_fingerprint = read_fingerprint
        self._fingerprint: object = None
        with suppress(OSError):
            self._fingerprint = read_fingerprint()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Watch until canceled."""
        with ExitStack() as stack:
            events = None
            with suppress(OSError):
                events = stack.enter_context(closing(self._open_events()))
            task_status.started()
            list_at = -math.inf  # The first round finds any change from before the events were opened.
            while True:
                if events is None or list_at == -math.inf:
                    await trio.sleep(POLL_INTERVAL)
                else:
                    await _wait_for_event(events)
                now = trio.current_time()
                if slept := self._detector.slept():
                    log.info("resumed from sleep", seconds=round(slept))
                    self._changed_at = now
                    self._on_wake()
                if events is None and self._changed_at + STABLE_AFTER < now < list_at:
                    continue
                try:
                    self._check_interfaces()
                    list_at = now + STABLE_POLL_INTERVAL
                except OSError as error:  # For example, the process is out of file descriptors.
                    log.debug("failed to list network interfaces", reason=str(error))
                    list_at = -math.inf

    def _check_interfaces(self) -> None:
        current = self._read_fingerprint()
        if current != self._fingerprint:
            log.debug("network interfaces changed")
            self._changed_at = trio.current_time()
            self._on_change()
            self._fingerprint = current


async def _wait_for_event(events: MachineEvents) -> None:
    with trio.move_on_after(EVENT_TIMEOUT):
        await trio.lowlevel.wait_readable(events)
        await trio.sleep(EVENT_DELAY)
    events.clear()
