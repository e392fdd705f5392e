"""Makes a node stand still while its data directory is being deleted.

Many parts of a node replace a file that has vanished, and any of them would make `rm -r` fail with "Directory not
empty". They all start their work from the event loop, so blocking that loop holds them all back.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.system.deletion_watch import BeingDeleted, DeletionWatch
from p2pmods.config.state.declared_files import DeclaredFile

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

CHECK_INTERVAL: Final = 5.0  # Seconds, as for the node's periodic work.
MAX_DURATION: Final = 120.0  # Seconds. `go` waits meanwhile.
_POLL_INTERVAL: Final = 0.05  # seconds
_DECLARED_NAMES: Final = frozenset(file.top_name for file in DeclaredFile)


async def stand_still_during_deletion(data: Path, beat: Callable[[], object]) -> None:
    """Run until canceled. While the event loop is blocked, `beat` tells the watchdog that the node is not frozen."""
    standstill = _Standstill(data, beat)
    trio.lowlevel.add_instrument(standstill)
    try:
        await trio.sleep_forever()
    finally:
        with suppress(KeyError):  # trio removes an instrument that has failed.
            trio.lowlevel.remove_instrument(standstill)


class _Standstill(trio.abc.Instrument):
    """Checks when the event loop wakes for the periodic work, so it precedes that work and never wakes the node."""

    def __init__(self, data: Path, beat: Callable[[], object]) -> None:
        self._data = data
        self._beat = beat
        self._expected = _names(data)
        self._due_at = next_tick(CHECK_INTERVAL)

    def after_io_wait(self, timeout: float) -> None:
        if trio.current_time() < self._due_at:
            return
        present = _names(self._data)
        was_deleting = bool(self._expected - present) and _outwait_deletion(self._data, self._beat)
        if not was_deleting:  # Otherwise the deletion may only have stalled, so the next check looks again.
            self._expected = present
        self._due_at = next_tick(CHECK_INTERVAL)


def _names(data: Path) -> frozenset[str]:
    with suppress(OSError):
        return _DECLARED_NAMES.intersection(os.listdir(data))  # noqa: PTH208
    return frozenset()


def _outwait_deletion(data: Path, beat: Callable[[], object]) -> bool:
    """Block for as long as `data` is being deleted, and return whether it was."""
    deadline = time.monotonic() + MAX_DURATION
    was_deleting = False
    while os.path.lexists(data) and time.monotonic() < deadline:
        with suppress(BeingDeleted):
            DeletionWatch(data).require_quiet(data)
            break
        was_deleting = True
        beat()
        time.sleep(_POLL_INTERVAL)
    return was_deleting
