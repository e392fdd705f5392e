"""The module paths that have been used with GOSUMDB=off, which are saved in DATA/unchecked.json.

With `go` alone the checksum database never learns of such a path, not even from later commands, because they find its
hashes in go.sum. The setting names no pattern, so the node remembers the paths themselves. All other modules are
verified and shared as before. The same goes for a path that `go` has cloned although no known pattern matches it.

Two more sets, in DATA/doubtful.json and DATA/cloned.json, have the paths that background work must not send to a
proxy either.
"""

from __future__ import annotations

from itertools import accumulate
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import InvalidPath
from p2pmods.base.system.state_files import Invalid
from p2pmods.base.util.listeners import Listeners
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.go.gomod.paths import check_path

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

MAX_PATHS: Final = 100_000  # beyond this, every path counts as unchecked
_ALL: Final = frozenset("*")
_MARK: Final = "older-releases.invalid/"  # A saved path with this prefix marks the entry without it.


class UncheckedPaths:
    """A thread-safe set of paths. If its `file` is damaged, it is left alone and every path counts as unchecked.

    The same goes while the file is held, but new paths are then recorded for the time after that.

    Whenever the set changes, so does `version`, and `on_change` is notified in the same thread.
    """

    def __init__(self, data: Path, declared: DeclaredFile = DeclaredFile.UNCHECKED) -> None:
        self.file = StateFile(data, declared)
        saved, self._for_older_releases = _split(self.file.load(_parse) or frozenset())
        is_damaged = self.file.damage is not None and not self.file.is_held
        self._paths = _ALL if is_damaged or saved >= _ALL else saved
        self._released: set[str] = set()
        self.version = 0
        self.on_change: Listeners[[]] = Listeners()

    def matches(self, path: str) -> bool:
        """Return whether `path` is in the set, or is below a path that is and so would reveal it."""
        if self.file.is_held:
            return path not in self._released
        if not self._paths or path in self._released:
            return False
        prefixes = set(accumulate(path.split("/"), "{}/{}".format))
        return self._paths == _ALL or not self._paths.isdisjoint(prefixes - self._released)

    def all(self) -> frozenset[str]:
        """Return the paths that are known by name."""
        return self._paths - self._released - _ALL

    def has(self, path: str) -> bool:
        """Return whether adding `path` would change nothing."""
        return (self._paths == _ALL or path in self._paths) and path not in self._released

    def add(self, paths: Iterable[str]) -> None:
        """Add and save `paths`. Blocks."""
        paths = list(filter(_is_valid, paths))  # A go.sum may have anything.
        with self.file.lock:
            if all(map(self.has, paths)):
                return
            if self._paths != _ALL:
                combined = self.all().union(paths)
                self._paths = combined if len(combined) <= MAX_PATHS else _ALL
                self._save()
            self._released.difference_update(paths)
            self._changed()

    def release(self, paths: Iterable[str]) -> None:
        """Remove paths that the database knows anyway. This writes nothing, because their records will last."""
        for path in paths if self._paths or self.file.is_held else ():
            if self.matches(path) and len(self._released) < MAX_PATHS:
                self._released.add(path)
                self._changed()

    def save_releases(self) -> None:
        """Make the releases last, for paths that may never get a record. Blocks."""
        with self.file.lock:
            if not self._paths.isdisjoint(self._released):
                self._paths = self.all()
                self._save(may_be_lost=True)

    def list_for_older_releases(self, paths: Iterable[str]) -> None:
        """Replace the saved paths that only an older release counts as members of the set. Blocks."""
        paths = frozenset(path for path in paths if _is_valid(path) and _is_valid(_MARK + path))
        with self.file.lock:
            has_every_path = self._paths == _ALL or self.file.is_held
            if paths != self._for_older_releases and not has_every_path:
                self._for_older_releases = paths
                self._save()

    def _save(self, *, may_be_lost: bool = False) -> None:
        extra = self._for_older_releases - self._paths
        self.file.save(sorted(self._paths.union(extra, (_MARK + path for path in extra))), may_be_lost=may_be_lost)

    def _changed(self) -> None:
        self.version += 1
        self.on_change.notify()


def read_saved_paths(data: Path, declared: DeclaredFile) -> frozenset[str]:
    """Return the paths that a node has saved by name. Raises BrokenFile."""
    file = StateFile(data, declared)
    saved, _ = _split(file.load(_parse) or frozenset())
    if file.damage is not None:
        raise file.damage
    return saved - _ALL


def _split(saved: frozenset[str]) -> tuple[frozenset[str], frozenset[str]]:
    """Return the members of a saved set, and the paths that it lists only for older releases."""
    marks = {path for path in saved if path.startswith(_MARK)}
    marked = saved & {mark.removeprefix(_MARK) for mark in marks}
    return saved - marks - marked, marked


def _is_valid(path: str) -> bool:
    try:
        check_path(path)
    except InvalidPath:
        return False
    return True


def _parse(saved: object) -> frozenset[str]:
    if not isinstance(saved, list) or not all(path in _ALL or _is_valid(path) for path in saved):
        raise Invalid("not a list of module paths")
    return frozenset(saved)
