"""Tells a deleted directory from one that is only out of reach. The functions may block indefinitely.

A directory on an unmounted disk is "not found" too. So the node remembers each project's mount point, and believes
that error only while the same place is still mounted.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

_MOUNT_TABLE: Final = Path("/proc/self/mounts")
_REMOVABLE_DISKS: Final = re.compile(r"/(Volumes|mnt|net|(run/)?media(/[^/]+)?)?")  # where mount points come and go


def listed_mounts() -> set[str]:
    """Return the mount points that Linux lists. `ismount` misses a bind mount within one file system."""
    with suppress(OSError, IndexError):
        points = [line.split(b" ")[1] for line in _MOUNT_TABLE.read_bytes().splitlines()]
        return {os.fsdecode(re.sub(rb"\\([0-3][0-7]{2})", lambda code: bytes([int(code[1], 8)]), x)) for x in points}
    return set()


def mount_point(directory: str, mounts: set[str]) -> str:
    """Return the mount point above a real path, or "" if it is unknown. `mounts` are the `listed_mounts`."""
    is_mount = mounts.__contains__ if "/" in mounts else os.path.ismount
    return next((path for path in (directory, *map(str, Path(directory).parents)) if is_mount(path)), "")


def is_absent(path: str | Path) -> bool:
    """Return whether the system says that there is no such file. Any other error leaves that open."""
    try:
        os.lstat(path)
    except (OSError, ValueError) as error:
        return isinstance(error, (FileNotFoundError, NotADirectoryError))
    return False


def is_deleted(directory: str, mount: str, mounts: set[str], used_at: float) -> bool:
    """Return whether a real path is known to be gone. `mount` was its `mount_point`, or "" if none was saved."""
    if not is_absent(directory):
        return False
    parent = next((path for path in Path(directory).parents if not is_absent(path)), None)
    if parent is None or not os.path.exists(parent):  # noqa: PTH110  # A drive or the target of a link is missing.
        return False
    if mount:
        return mount_point(str(parent), mounts) == mount
    with suppress(OSError):  # An unused mount point is removed, or else it is empty and has not changed.
        is_ordinary = any(parent.iterdir()) or parent.stat().st_mtime > used_at
        return is_ordinary and not _REMOVABLE_DISKS.fullmatch(str(parent))
    return False
