"""Damaged files in DATA/quarantine, and evidence of contradictions in DATA/evidence.

Quarantined files are kept for inspection, within bounds: the oldest are removed first. Evidence is never removed.
Each contradiction has one directory, named by a hash of its content, so the same one is kept once. Strangers cannot
fill its limits, as only authenticated statements are kept.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import sys
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.gomod.module import FileKey
    from p2pmods.store.datadir.layout import Layout
    from p2pmods.store.limits import StoreLimits


_FICLONE: Final = 0x40049409  # linux/fs.h: _IOW(0x94, 9, int)


def adopt(source: Path, target: Path) -> None:
    """Create `target` with the content of `source`, a file of the module cache, and sync it. Raises OSError.

    By hard link, reflink or copy, whichever works first. Both names of a hard link share one inode. That is safe: the
    go command renames `.info`, `.mod` and `.zip` into place and never writes into them again; `go clean -modcache`
    removes its own name only; and if anything else writes into the inode, its fingerprint changes, and the file is
    verified again before it is served.
    """
    descriptor, status = fs.open_regular(source)
    try:
        if not _link(source, target, status):
            _copy(descriptor, target)
    except BaseException:
        fs.remove(target)
        raise
    finally:
        os.close(descriptor)


def _link(source: Path, target: Path, status: os.stat_result) -> bool:
    try:
        os.link(source, target, follow_symlinks=False)
    except (OSError, NotImplementedError):
        return False
    linked = os.lstat(target)
    if (linked.st_ino, linked.st_dev) != (status.st_ino, status.st_dev):
        fs.remove(target)  # `source` was replaced between our open and the link
        return False
    if os.name != "nt":  # Windows cannot flush a file that is open for reading only
        linked_descriptor, _ = fs.open_regular(target)
        try:
            fs.sync(linked_descriptor)
        finally:
            os.close(linked_descriptor)
    return True


def _copy(descriptor: int, target: Path) -> None:
    copy = fs.create(target)
    try:
        if not _reflink(descriptor, copy):
            for part in fs.windows(descriptor):
                fs.write_all(copy, part)
        fs.sync(copy)
    finally:
        os.close(copy)


def _reflink(source: int, target: int) -> bool:
    if sys.platform != "linux":
        return False
    import fcntl  # does not exist on Windows

    try:
        fcntl.ioctl(target, _FICLONE, source)
    except OSError:
        return False
    return True


_UNSAFE: Final = re.compile(r"[^A-Za-z0-9@._+-]")


def set_aside(layout: Layout, key: FileKey, path: Path, now: float, limits: StoreLimits) -> str | None:
    """Move the file at `path` into quarantine and return its new name; None when it could only be removed.

    Raises OSError when it can be neither moved nor removed.
    """
    name = f"{int(now)}-{_slug(str(key))}-{os.lstat(path).st_ino:x}"
    try:
        fs.rename(path, layout.quarantine / name)
    except OSError:
        fs.unlink(path)
        return None
    _prune(layout.quarantine, limits)
    return name


def _prune(directory: Path, limits: StoreLimits) -> None:
    """Remove the oldest files beyond either bound; the newest one always stays."""
    found = sorted(directory.iterdir(), key=lambda path: path.lstat().st_ctime_ns, reverse=True)
    total = 0
    for count, path in enumerate(found, 1):
        total += path.lstat().st_size
        if count > limits.quarantine_files or (total > limits.quarantine_bytes and count > 1):
            fs.remove(path)


class Evidence:
    """DATA/evidence. What is there is counted once, as each look at thousands of directories takes a while."""

    def __init__(self, layout: Layout, limits: StoreLimits) -> None:
        self._limits = limits
        self._layout = layout
        self._lock = threading.Lock()
        self._held: tuple[int, int] | None = None  # contradictions, and bytes of their files

    def keep(
        self, key: FileKey | str, statement: Mapping[str, Any], blobs: Mapping[str, bytes | Path], now: float
    ) -> str | None:
        """Keep `blobs` (file name → content) and `statement`; the directory's name.

        None when there are too many already. Raises OSError.
        """
        hashes = {name: _sha256(blob) for name, blob in sorted(blobs.items())}
        digest = hashlib.sha256(json.dumps([str(key), hashes]).encode()).hexdigest()[:16]
        name = f"{_slug(str(key))}-{digest}"
        with self._lock:
            final = self._layout.evidence / name
            if final.exists():
                return name
            count, used = self._count()
            if count >= self._limits.contradictions:
                return None
            working = self._layout.tmp / f"{name}.evidence"
            shutil.rmtree(working, ignore_errors=True)
            working.mkdir(mode=0o700)
            if used < self._limits.evidence_bytes:
                for file, blob in blobs.items():
                    _put(working / _slug(file), blob)
            facts = {"file": str(key), "at": now, "sha256": hashes, **statement}
            _put(working / "evidence.json", json.dumps(facts, indent=1, sort_keys=True).encode())
            fs.sync_directory(working)
            fs.rename(working, final)
            fs.sync_directory(self._layout.evidence)
            self._held = count + 1, used + _size(final)
            return name

    def _count(self) -> tuple[int, int]:
        """Somebody may have removed some of it: a directory that seems full is counted again."""
        limits = self._limits
        if self._held is None or self._held[0] >= limits.contradictions or self._held[1] >= limits.evidence_bytes:
            held = list(self._layout.evidence.iterdir())
            self._held = len(held), sum(_size(directory) for directory in held if directory.is_dir())
        return self._held


def _size(directory: Path) -> int:
    return sum(path.lstat().st_size for path in directory.iterdir())


def _put(path: Path, blob: bytes | Path) -> None:
    if isinstance(blob, Path):
        adopt(blob, path)
        return
    descriptor = fs.create(path)
    try:
        fs.write_all(descriptor, blob)
        fs.sync(descriptor)
    finally:
        os.close(descriptor)


def _sha256(blob: bytes | Path) -> str:
    if not isinstance(blob, Path):
        return hashlib.sha256(blob).hexdigest()
    descriptor, _ = fs.open_regular(blob)
    try:
        return hash_file(descriptor)
    finally:
        os.close(descriptor)


def hash_file(descriptor: int) -> str:
    """SHA-256 in hex of the whole file. Raises OSError."""
    running = hashlib.sha256()
    for part in fs.windows(descriptor):
        running.update(part)
    return running.hexdigest()


def _slug(text: str) -> str:
    return _UNSAFE.sub("_", text)[-100:]
