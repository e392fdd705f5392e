"""Detects that a build has started, without listing processes.

Every `go` command that compiles first creates a `go-build…` work directory in its temporary directory. Watching that
directory works for any toolchain and any GOCACHE, and also when a shell has become `go` by exec. Linux reports new
directories through inotify. On other systems, the modification time of the temporary directory is polled.

A command such as `go get` has no work directory, and sends the node no request for a module that it gets from Git. It
is noticed by its use of the clones in the module cache: inotify reports every use, and polling finds a new clone.

A build may have a temporary directory of its own. But every `go` command first opens the file that `go env -w`
writes, which only inotify can report.
"""

from __future__ import annotations

import os
import threading
import time
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from p2pmods.base.system.files import modified_at
from p2pmods.base.system.inotify import NEW_NAME, OPENED, UNWATCHED, Inotify
from p2pmods.base.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

MAX_WATCHED: Final = 16  # temporary directories
_PREFIX: Final = "go-build"
_READ_INTERVAL: Final = 0.01  # seconds
# Seconds between checks without inotify. A build with warm caches has its work directory for 0.03 to 0.1 s.
_IDLE_INTERVAL: Final = 0.1
_ACTIVE_INTERVAL: Final = 0.01
_ACTIVE_DURATION: Final = 60.0  # seconds after a build in which another one is likely
_REST_FACTOR: Final = 100  # Listing a large directory that keeps changing may take only 1% of the time.
_POLLS_BEFORE_INOTIFY: Final = 30
_RECHECK_INTERVAL: Final = 60.0  # seconds; inotify misses changes that another host makes on a network file system


class Signs(NamedTuple):
    """The work `directories` and other signs of commands from `after` a time, in nanoseconds since the epoch."""

    directories: list[Path]
    after: int
    has_used_clones: bool = False  # whether `go` may have started a version control program in that time
    has_read_settings: bool = False  # whether any `go` command may have started


class PollingWatcher:
    """Finds new work directories by checking the watched directories at least every `interval()` seconds.

    A thread does the frequent checks, because waking the event loop costs many times as much as a check.
    """

    def __init__(self, interval: Callable[[], float]) -> None:
        self._interval = interval
        self._active_until = 0.0
        self._rest = 0.0
        self._polled_at = time.time_ns()
        # The modification time, the work directories and the number of all entries of each directory.
        self._watched: BoundedDict[Path, tuple[int, set[str], int]] = BoundedDict(MAX_WATCHED)
        self._clones: dict[Path, int] = {}  # with the modification time

    @property
    def directories(self) -> set[Path]:
        return set(self._watched)

    def watch(self, directory: Path) -> None:
        """Watch a temporary directory. Beyond MAX_WATCHED, drop the one that was passed here least recently."""
        self._watched[directory] = self._watched.get(directory, (0, set(), 0))

    def watch_clones(self, directory: Path) -> None:
        """Watch the directory of Go's clones, which need not exist yet. Call this before each `wait`."""
        self._clones.setdefault(directory, 0)

    def watch_settings(self, file: Path | None) -> None:
        """Do nothing: polling cannot tell that Go's settings were read."""

    async def wait(self, timeout: float, *, is_precise: bool = False) -> Signs:
        """Return the work directories created since the last call, or an empty list after about `timeout` seconds.

        With `is_precise`, `InotifyWatcher` narrows down the time of their creation. This class ignores it.
        """
        deadline = trio.current_time() + timeout
        while True:
            await trio.sleep(min(self._rest, self._interval(), max(timeout, 0)))
            with trio.move_on_at(deadline):
                await self._wait_for_change()
            after, self._polled_at = self._polled_at, time.time_ns()
            clones = self._clones
            created = await trio.to_thread.run_sync(self._poll)
            has_used_clones = clones != self._clones
            if created or has_used_clones or trio.current_time() >= deadline:
                return Signs(created, after, has_used_clones)

    async def _wait_for_change(self) -> None:
        stamps = [(str(directory), modified) for directory, (modified, *_) in self._watched.items()]
        stamps += [(str(directory), modified) for directory, modified in self._clones.items()]
        interval = self._interval()
        is_over = threading.Event()

        def check_repeatedly() -> None:
            while not is_over.is_set():
                is_active = time.monotonic() < self._active_until
                time.sleep(min(interval, _ACTIVE_INTERVAL if is_active else _IDLE_INTERVAL))
                checked_at = time.time_ns()
                for directory, modified in stamps:
                    if modified_at(directory) != modified:
                        return
                self._polled_at = checked_at

        try:
            await trio.to_thread.run_sync(check_repeatedly, abandon_on_cancel=True)
        finally:
            is_over.set()

    def _poll(self) -> list[Path]:
        created, started = [], time.thread_time()
        self._clones = {directory: modified_at(directory) for directory in self._clones}
        for directory, (last_modified, known, last_count) in list(self._watched.items()):
            if (modified := modified_at(directory)) == last_modified:
                continue
            entries = list(known)
            with suppress(OSError):
                entries = os.listdir(directory)  # noqa: PTH208
            names = {name for name in entries if name.startswith(_PREFIX)}
            created += [directory / name for name in names - known]
            self._watched[directory] = modified, names, len(entries)
            may_have_missed = len(entries) == last_count  # Something has come and gone between two checks.
            if last_modified and (names - known or may_have_missed):  # The first listing finds only leftovers.
                self._active_until = time.monotonic() + _ACTIVE_DURATION
        self._rest = (time.thread_time() - started) * _REST_FACTOR
        return created

    def close(self) -> None:
        """Do nothing: this watcher holds no resources."""


class InotifyWatcher:
    """Finds new work directories with Linux's inotify. The methods are those of `PollingWatcher`.

    It reports the new names that start with `prefix`. The constructor raises OSError if inotify is unavailable.
    """

    def __init__(self, prefix: str = _PREFIX) -> None:
        self._inotify = Inotify()
        self._prefix = prefix
        self._watched: dict[int, Path] = {}
        self._clones_id = -1
        self._missing_name: str | None = None  # the first part of the clones' path that does not exist
        self._has_used_clones = False
        self._settings: tuple[int, str] | None = None  # the ID of its directory's watch, and the file's name
        self._read_at = time.time_ns()

    @property
    def directories(self) -> set[Path]:
        """Those for which `watch` has succeeded. Other programs may have used up the user's watches."""
        return set(self._watched.values())

    def watch(self, directory: Path) -> None:
        if (watch_id := self._inotify.add_watch(directory, NEW_NAME)) >= 0:
            self._watched.pop(watch_id, None)
            self._watched[watch_id] = directory
        if len(self._watched) > MAX_WATCHED:
            del self._watched[oldest := next(iter(self._watched))]
            self._inotify.remove_watch(oldest)

    def watch_clones(self, directory: Path) -> None:
        previous = self._clones_id
        self._clones_id = self._inotify.add_watch(directory, OPENED)
        self._missing_name = None
        while self._clones_id < 0 and directory != directory.parent:
            self._missing_name = directory.name
            directory = directory.parent
            self._clones_id = self._inotify.add_watch(directory, NEW_NAME)
        if self._clones_id != previous:
            self._has_used_clones = True  # They may have been used before the watch was in place.
            if previous not in self._watched:
                self._inotify.remove_watch(previous)

    def watch_settings(self, file: Path | None) -> None:
        if file is not None:
            self._settings = self._inotify.add_watch(file.parent, OPENED), file.name

    async def wait(self, timeout: float, *, is_precise: bool = False) -> Signs:
        deadline = trio.current_time() + (0 if self._has_used_clones else timeout)
        while True:
            # Events have no timestamps. Only a read that finds none proves that they happened later.
            with trio.move_on_at(min(deadline, trio.current_time() + _READ_INTERVAL) if is_precise else deadline):
                await trio.lowlevel.wait_readable(self._inotify.fileno())
            signs = self._read()
            has_signs = signs.directories or signs.has_used_clones or signs.has_read_settings
            if has_signs or trio.current_time() >= deadline:
                return signs
            if not is_precise:
                await trio.sleep(_READ_INTERVAL)  # Other programs may be creating many temporary files.

    def _read(self) -> Signs:
        after, self._read_at = self._read_at, time.time_ns()
        has_used_clones, self._has_used_clones = self._has_used_clones, False
        has_read_settings = False
        created = []
        for watch_id, mask, name in self._inotify.read():
            if mask & UNWATCHED:
                self._watched.pop(watch_id, None)
            if mask & NEW_NAME and name.startswith(self._prefix) and watch_id in self._watched:
                created.append(self._watched[watch_id] / name)
            if watch_id == self._clones_id and self._concerns_clones(name):
                has_used_clones = True
            if (watch_id, name) == self._settings:
                has_read_settings = True
        return Signs(created, after, has_used_clones, has_read_settings)

    def _concerns_clones(self, name: str) -> bool:
        if not name:  # The watched directory may have been deleted.
            return True
        if self._missing_name is None:
            return name.endswith(".lock")  # `go` locks a clone before it uses it.
        return name == self._missing_name

    def close(self) -> None:
        self._inotify.close()


def open_watcher(interval: Callable[[], float]) -> InotifyWatcher | PollingWatcher:
    """Return the best watcher for this system. The caller closes it."""
    with suppress(OSError):
        return InotifyWatcher()
    return PollingWatcher(interval)


async def wait_for_file(file: Path, interval: float) -> None:
    """Wait until `file` exists. Check every `interval` seconds at first, and then use inotify if possible.

    Closing inotify takes about 10 ms, which a node that lives for only one command should not add to its exit.
    """
    is_there = partial(os.path.isfile, file)
    while True:
        for _ in range(_POLLS_BEFORE_INOTIFY):
            if is_there():
                return
            await trio.sleep(interval)
        with suppress(OSError), closing(InotifyWatcher(file.name)) as watcher:
            watcher.watch(file.parent)
            while watcher.directories and not is_there():
                await watcher.wait(_RECHECK_INTERVAL)
