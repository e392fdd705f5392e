"""Notices that another program is deleting a directory tree, whatever that program is called.

Such a program lists a directory, deletes what it has listed, and then removes the directory. It fails if a name has
appeared there meanwhile.

Watching a whole tree would be slow, but that is not needed. The program works depth first, and all that it has
passed is gone. So it is always at the *front* of the tree: the path that leads from the top through the first entry
of each directory. While nothing vanishes there, the tree is not being deleted.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.system.files import modified_at
from p2pmods.base.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence
    from pathlib import Path

QUIET_DURATION: Final = 0.3  # seconds; longer than a deletion stalls on a busy machine
_POLL_INTERVAL: Final = 0.02  # seconds
_MAX_DEPTH: Final = 64
_MAX_EXPLAINED: Final = 1000  # directories
_TEMPORARY_SUFFIXES: Final = (".tmp", ".partial", ".lock")  # `go` and Git delete such files as they work.


class BeingDeleted(Exception):
    """Something has vanished from the front of a tree."""


class _Entry(NamedTuple):
    """A name in a directory."""

    name: str
    is_directory: bool


def _first_listed(entries: Sequence[_Entry]) -> _Entry:
    """The order of `rm`, `find`, Go and most other programs."""
    return entries[0]


def _last_directory(entries: Sequence[_Entry]) -> _Entry:
    """The order of programs that keep a stack, such as Python's `shutil.rmtree` since 3.12."""
    return next((entry for entry in reversed(entries) if entry.is_directory), entries[0])


def _first_by_name(entries: Sequence[_Entry]) -> _Entry:
    """The order of a shell's `*`, and of programs that sort."""
    return min(entries)


_ORDERS: Final = (_first_listed, _last_directory, _first_by_name)


class Front:
    """The directories at the front of some trees, for each order in which programs delete. The methods block."""

    def __init__(self) -> None:
        self.listings: dict[Path, list[_Entry]] = {}
        self._ends: set[Path] = set()

    def add(self, top: Path, unlisted: Collection[Path] = ()) -> None:
        """Add the front of the tree `top`, as far as it is outside the `unlisted` directories."""
        self._ends.update(self._descend(top, choose, unlisted) for choose in _ORDERS)

    def _descend(self, path: Path, choose: Callable[[Sequence[_Entry]], _Entry], unlisted: Collection[Path]) -> Path:
        for _ in range(_MAX_DEPTH):
            if path in unlisted:
                break
            if path not in self.listings:
                self.listings[path] = _list(path)
            if not self.listings[path]:
                break
            entry = choose(self.listings[path])
            path /= entry.name
            if not entry.is_directory:
                break
        return path

    def require_ends(self) -> None:
        """Raise BeingDeleted if a file that a deletion would start with is gone. This takes microseconds."""
        if not all(map(os.path.lexists, self._ends)):
            raise BeingDeleted

    def require_all(self) -> None:
        """Raise BeingDeleted if any entry of the directories is gone."""
        if any(set(entries).difference(_list(directory)) for directory, entries in self.listings.items()):
            raise BeingDeleted


def _list(directory: Path) -> list[_Entry]:
    with suppress(OSError), os.scandir(directory) as entries:
        lasting = (entry for entry in entries if not entry.name.endswith(_TEMPORARY_SUFFIXES))
        return [_Entry(entry.name, entry.is_dir(follow_symlinks=False)) for entry in lasting]
    return []


class DeletionWatch:
    """Watches the tree `root` and its parts. The `unlisted` directories are listed only to change something there.

    The methods block.
    """

    def __init__(self, root: Path, unlisted: Collection[Path] = ()) -> None:
        self._root = root
        self._unlisted = unlisted
        # The modification times that are known not to come from a deletion.
        self._explained: BoundedDict[Path, int] = BoundedDict(_MAX_EXPLAINED)

    def require_quiet(self, directory: Path) -> Front:
        """Raise BeingDeleted if the tree or its `directory` is. Check the result's ends right before each change.

        This waits for QUIET_DURATION if another program has just changed the front.
        """
        front = Front()
        front.add(self._root, self._unlisted)
        front.add(directory)
        times = {path: modified_at(path) for path in front.listings}
        if any(self._is_unexplained(path, modified) for path, modified in times.items()):
            deadline = time.monotonic() + QUIET_DURATION
            while time.monotonic() < deadline:
                front.require_ends()
                time.sleep(_POLL_INTERVAL)
            front.require_all()
            self._explained.update(times)
        front.require_ends()
        return front

    def _is_unexplained(self, directory: Path, modified: int) -> bool:
        is_recent = time.time() - modified / 1e9 < QUIET_DURATION
        return is_recent and self._explained.get(directory) != modified

    def record_own_change(self, directory: Path) -> None:
        """Spare the next change the wait, after this process has changed `directory`."""
        self._explained[directory] = modified_at(directory)
