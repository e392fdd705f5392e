"""Writes the changes to state files that their owners have put off, or that the disk has refused."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.backoff import Backoff, Retry
from p2pmods.base.concurrency.ticks import next_tick

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.config.state.state_file import StateFile

_MAX_INTERVALS_PER_RETRY: Final = 4

log = structlog.get_logger()


class PendingSaves:
    """Flushes a node's `files` every `interval` seconds, and less often while that fails."""

    def __init__(self, files: Callable[[], Sequence[StateFile]], interval: float) -> None:
        self._files = files
        self._interval = interval

    async def run(self) -> None:
        """Run until canceled."""
        retry = Retry("save the node's state", Backoff(self._interval, _MAX_INTERVALS_PER_RETRY * self._interval))
        while True:
            await trio.sleep_until(next_tick(self._interval))
            if retry.is_due and (pending := self._pending()):
                retry.record(await trio.to_thread.run_sync(_flush, pending))

    def finish(self) -> None:
        """Make a last attempt, once the node's tasks have ended. Blocks."""
        if problem := _flush(self._pending()):
            log.warning("failed to save the node's state before stopping", reason=problem)

    def _pending(self) -> list[StateFile]:
        return [file for file in self._files() if file.is_pending]


def _flush(files: Sequence[StateFile]) -> str | None:
    problems = [file.flush() for file in files]
    return next(filter(None, problems), None)
