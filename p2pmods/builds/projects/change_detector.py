"""Detects within a fraction of a second that one of a few files has been written or replaced.

The follower polls all projects, which is reliable but slow. This detector only makes the common case quick, so it may
miss a change: beyond its limit, on a dead disk, or if another machine changes a network file system.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.system.file_watch import change_stamp
from p2pmods.base.system.inotify import NEW_NAME, WRITTEN, Inotify

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

MAX_WATCHED: Final = 512  # paths, with inotify
MAX_POLLED: Final = 24  # paths, without it
POLL_INTERVAL: Final = 0.4  # seconds
# Seconds from the first sign of a change until it is reported. Git writes a project's other files in that time.
SETTLE_DURATION: Final = 0.1


class ChangeDetector:
    """Watches files, and directories in which a new entry counts as a change. They need not exist yet."""

    def __init__(self) -> None:
        self._paths: Sequence[Path] = ()
        self._waiting = trio.CancelScope()
        self._inotify: Inotify | None = None
        self._stamps: dict[Path, object] = {}  # of the watched paths, as they were last seen
        self._directories: dict[int, set[Path]] = {}  # by the ID of their watch; a directory may have several names

    def watch(self, paths: Sequence[Path]) -> None:
        """Replace the watched paths, of which the first ones matter most.

        A new path counts as changed, because it may have changed since the caller has read it.
        """
        if paths or self._paths:
            self._paths = paths
            self._waiting.cancel()

    async def run(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` after each change, until canceled."""
        try:
            while True:
                with self._waiting:
                    await self._wait()
                    on_change()
                must_renew = self._waiting.cancel_called
                self._waiting = trio.CancelScope()
                if must_renew and await trio.to_thread.run_sync(self._renew, self._paths, abandon_on_cancel=True):
                    on_change()
        finally:
            if self._inotify is not None:
                self._inotify.close()

    def _renew(self, paths: Sequence[Path]) -> bool:
        """Start to watch `paths`, and return whether any of them is new. This may block indefinitely."""
        if self._inotify is None:
            with suppress(OSError):
                self._inotify = Inotify()
        paths = paths[: MAX_POLLED if self._inotify is None else MAX_WATCHED]
        if self._inotify is not None:
            self._renew_watches(self._inotify, paths)
        before = self._stamps
        self._stamps = {path: before[path] if path in before else change_stamp(path) for path in paths}
        return any(path not in before for path in paths)

    def _renew_watches(self, inotify: Inotify, paths: Sequence[Path]) -> None:
        wanted = {path.parent for path in paths}
        wanted.update(filter(os.path.isdir, paths))  # Path.is_dir raises some errors.
        directories: dict[int, set[Path]] = {}
        for directory in wanted:
            if (watch_id := inotify.add_watch(directory, NEW_NAME | WRITTEN)) >= 0:
                directories.setdefault(watch_id, set()).add(directory)
        for watch_id in self._directories.keys() - directories.keys():
            inotify.remove_watch(watch_id)
        self._directories = directories

    async def _wait(self) -> None:
        """Wait for a change that has not been reported yet. A canceled call loses none."""
        if not self._stamps:
            await trio.sleep_forever()
        elif self._inotify is None:
            await self._poll()
        else:
            await self._wait_for_event(self._inotify)

    async def _wait_for_event(self, inotify: Inotify) -> None:
        while True:
            await trio.lowlevel.wait_readable(inotify.fileno())
            await trio.sleep(SETTLE_DURATION)  # This also limits the cost of a program that keeps writing files.
            if any(self._concerns(event.watch_id, event.name) for event in inotify.read()):
                return

    def _concerns(self, watch_id: int, name: str) -> bool:
        directories = self._directories.get(watch_id, ())
        return any(directory in self._stamps or directory / name in self._stamps for directory in directories)

    async def _poll(self) -> None:
        """A thread does the checks, because waking the event loop costs many times as much as a check."""
        stamps = self._stamps
        is_over = threading.Event()

        def check_repeatedly() -> dict[Path, object]:
            current = stamps
            while current == stamps and not is_over.wait(POLL_INTERVAL):
                current = {path: change_stamp(path) for path in stamps}
            return current

        try:
            current = await trio.to_thread.run_sync(check_repeatedly, abandon_on_cancel=True)
        finally:
            is_over.set()
        await trio.sleep(SETTLE_DURATION)
        self._stamps = current
