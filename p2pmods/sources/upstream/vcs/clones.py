"""Lasting clones: directories with the layout of `$GOMODCACHE/cache/vcs`, to which checkouts are linked.

They are all in the node's data directory. In the user's own clones, the node would block other commands with its
locks, and could not remove stale tags. A clone answers without asking for credentials, so commands share clones only
if they share a module cache, as they do without the node. Runs in the node's own environment have separate ones.

`go` keeps each clone in a directory HASH, locks HASH.lock while it changes the clone, and starts again if HASH.info
is missing. The functions here take the same lock, and they all block.
"""

from __future__ import annotations

import hashlib
import os
import sys
import tempfile
import threading
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import psutil

from p2pmods.base.system.inspection import Inspection
from p2pmods.store.datadir.fs import remove_tree

if TYPE_CHECKING:
    from collections.abc import Iterator

_MARKER_PREFIX: Final = "p2pmods-run-"
_MAX_READ: Final = 64 << 10  # bytes of a clone's configuration
_repair_lock: Final = threading.Lock()  # A run must not skip a clone because another run is repairing it.
_begin_lock: Final = threading.Lock()  # Discarding a clone would remove the marker of a run that has just begun.
_swept: Final[set[Path]] = set()  # the directories in which no run has failed since empty clones were discarded


@dataclass(frozen=True, slots=True)
class Marker:
    """An empty directory beside the clones, which shows whether they were removed during a run.

    `go` takes a go.mod file that Git cannot read for one that does not exist, so such a run may succeed with wrong
    content.
    """

    path: Path

    def remove(self) -> bool:
        """Remove the marker, and return whether it still existed."""
        try:
            self.path.rmdir()
        except OSError:
            return False
        return True


def name_for_commands(module_cache: str) -> str:
    """Return the name of the directory with the clones of the commands that have this GOMODCACHE."""
    return hashlib.sha256(os.fsencode(module_cache)).hexdigest()[:12]


def attach(link: Path, clones: Path) -> Marker | None:
    """Make `link` lead to `clones` for one run. If that is impossible, `go` clones into `link` itself."""
    try:
        for directory in (clones, link.parent.parent, link.parent):  # A deleted data directory must stay deleted.
            directory.mkdir(exist_ok=True)
        if not os.path.lexists(link):
            _link_directory(link, clones)
        if link.samefile(clones):
            if _list(clones, "*/shallow.lock"):  # `go` would fetch the whole history before it fails.
                repair(clones)
            return _begin_run(clones)
    except OSError:
        pass
    with suppress(OSError):
        link.unlink()
    return None


def _begin_run(clones: Path) -> Marker:
    """Return the marker of a new run. If no other run uses the clones, first discard those without objects.

    `go` creates a SHA-1 clone if it cannot list the remote, and that can never fetch from a SHA-256 repository. A
    successful version list leaves an empty clone too, so they are discarded only at first and after a failure.
    """
    with _begin_lock:
        if clones not in _swept and not _list(clones, f"{_MARKER_PREFIX}*"):
            _swept.add(clones)
            for info in _list(clones, "*.info"):
                clone = info.with_suffix("")
                with suppress(OSError):
                    if _has_no_objects(clone):
                        remove(clone)
        return Marker(Path(tempfile.mkdtemp(prefix=_MARKER_PREFIX, dir=clones)))


def record_failure(clones: Path) -> None:
    """Have the clones without objects discarded, because a failed run may have created one with the wrong hash."""
    with _begin_lock:
        _swept.discard(clones)


def _has_no_objects(clone: Path) -> bool:
    """Return whether a Git clone has neither loose objects nor packs. Raises OSError for any other directory."""
    objects = clone / "objects"
    has_loose_objects = any(entry.name not in ("info", "pack") for entry in objects.iterdir())
    return not has_loose_objects and not any((objects / "pack").iterdir())


def _link_directory(link: Path, target: Path) -> None:
    if sys.platform == "win32":
        import _winapi

        _winapi.CreateJunction(str(target), str(link))  # Unlike a symbolic link, it needs no privilege.
    else:
        link.symlink_to(target.absolute())


def repair(clones: Path) -> bool:
    """Undo what a killed Git has left in any idle clone, and return whether there was something to undo."""
    is_repaired = False
    with _repair_lock:
        for info in _list(clones, "*.info"):
            clone = info.with_suffix("")
            with suppress(OSError):
                if _leftovers(clone):
                    is_repaired |= _remove_leftovers(clone)
    return is_repaired


def _remove_leftovers(clone: Path) -> bool:
    with _locked(clone):
        leftovers = [] if _has_running_git(clone) else _leftovers(clone)
        for file in leftovers:
            if sys.platform == "win32":
                file.chmod(0o600)
            file.unlink()
    return bool(leftovers)


def _leftovers(clone: Path) -> list[Path]:
    """Return the files to remove if no Git is running in `clone`. Raises OSError."""
    info = clone.with_suffix(".info")
    if not _read(info).startswith(b"git"):
        return []
    names = os.listdir(clone)  # noqa: PTH208 - This runs for every clone, and paths are slow to construct.
    if "objects" in names and not ({"HEAD", "config", "refs"} <= set(names) and b"url" in _read(clone / "config")):
        return [info]  # `go` would take the clone for initialized.
    found = [clone / name for name in names if name.endswith(".lock")]
    for directory in {"refs", "reftable"}.intersection(names):
        for parent, _, files in os.walk(clone / directory):
            found += [Path(parent, name) for name in files if name.endswith(".lock")]
    return found + _list(clone / "objects" / "pack", "tmp_*")


def _has_running_git(clone: Path) -> bool:
    """Return whether Git may be working in `clone` without Go's lock, as it does for a garbage collection."""
    with Inspection() as search:
        for process in psutil.process_iter():
            with Inspection():
                if process.name().startswith("git") and clone.samefile(process.cwd()):
                    return True
    return search.has_failed


def evict(root: Path, max_bytes: float) -> list[int]:
    """Remove clones under `root` until the rest fit in `max_bytes`, and return their sizes.

    The most recently updated ones are kept, and so is a clone that is being updated.
    """
    clones = [lock.with_suffix("") for lock in _list(root, "*/*.lock")]
    freed = []
    for _, size, clone in sorted(((*_measure(clone), clone) for clone in clones), reverse=True):
        if 0 < size <= max_bytes:
            max_bytes -= size
            continue
        with suppress(OSError):
            remove(clone)
            freed.append(size)
            clone.with_suffix(".lock").unlink()
    for directory in _list(root, "*"):
        with suppress(OSError):  # It is not empty.
            directory.rmdir()
    return freed


def remove(clone: Path) -> None:
    """Remove a clone, so that `go` starts a new one. Raises OSError if it is being updated."""
    with _locked(clone):
        for marker in _list(clone.parent, f"{_MARKER_PREFIX}*"):  # `go` reads a clone without its lock.
            remove_tree(marker)
        clone.with_suffix(".info").unlink(missing_ok=True)
        remove_tree(clone)


def _measure(clone: Path) -> tuple[float, int]:
    """Return the time of the clone's last update, and its size in bytes."""
    updated_at = 0.0
    size = 0
    for parent, _, names in os.walk(clone):
        for name in names:
            with suppress(OSError):
                status = Path(parent, name).lstat()
                updated_at = max(updated_at, status.st_mtime)
                size += status.st_size
    return updated_at, size


@contextmanager
def _locked(clone: Path) -> Iterator[None]:
    """Hold Go's lock of a clone. Raises OSError if it is taken."""
    with clone.with_suffix(".lock").open("ab") as file:
        if sys.platform == "win32":
            import msvcrt

            msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
        else:
            import fcntl

            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield


def _list(directory: Path, pattern: str) -> list[Path]:
    try:
        return list(directory.glob(pattern))
    except OSError:  # It was removed meanwhile.
        return []


def _read(file: Path) -> bytes:
    with file.open("rb") as opened:
        return opened.read(_MAX_READ)
