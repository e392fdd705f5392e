"""Decide when the disk is too low on space for the node to cache files.

The `go` command needs space for its own copy of each zip, for the extracted source and for the build cache, usually
on the same disk as the node. The node's copy is optional, so it must never be the reason that a build runs out of
space. The node therefore leaves a reserve free, and serves new files without caching them when less than that is
left. Commands whose purpose is to store files, such as `p2pmods get`, may use the reserve.
"""

from __future__ import annotations

import os
from contextlib import contextmanager
from shutil import disk_usage
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.request_context import current_context, using_context

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

RESERVE: Final = 1 << 30  # bytes; enough for a toolchain and a large build
DEDICATED_RESERVE_SHARE: Final = 0.1  # reserve on a dedicated file system, as a fraction of its size; at most RESERVE


@contextmanager
def using_reserved_space() -> Iterator[None]:
    """Allow this block, and tasks started in it, to use the reserve, because the user wants the files stored."""
    with using_context(current_context()._replace(uses_reserve=True)):
        yield


def is_low_on_space(directory: Path) -> bool:
    """Return whether the disk of `directory` has less free space than the reserve, or False if that is unknown."""
    return missing_space(directory) > 0


def missing_space(directory: Path) -> float:
    """Return the bytes that the disk of `directory` lacks for its reserve, or 0 if that is unknown."""
    try:
        disk = disk_usage(directory)
        reserve: float = RESERVE
        if disk.free < RESERVE and _has_own_file_system(directory):
            reserve = min(RESERVE, disk.total * DEDICATED_RESERVE_SHARE)
    except OSError:
        return 0
    return max(reserve - disk.free, 0)


def low_space_message(data: Path) -> str | None:
    """Return a message for the user if the disk of the data directory is low on space, else None.

    Always returns None inside `using_reserved_space`.
    """
    if current_context().uses_reserve or not is_low_on_space(data):
        return None
    return f"the disk that holds {data} is low on space, so new files are not cached"


def _has_own_file_system(directory: Path) -> bool:
    """Return whether `directory` is alone on its file system, so that no build competes for the space."""
    level = directory.resolve()
    while level != level.parent and not os.path.ismount(level):
        try:
            if any(entry.name not in (level.name, "lost+found") for entry in level.parent.iterdir()):
                return False
        except OSError:
            return False
        level = level.parent
    return True
