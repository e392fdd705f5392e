"""Whether the disk of a data directory is full, slow, or on another machine."""

from __future__ import annotations

import shutil
import tempfile
import time
from typing import TYPE_CHECKING, Final

from p2pmods.cli.doctor.finding import Finding, fine, wrong
from p2pmods.cli.terminal.output import size
from p2pmods.errors import printable
from p2pmods.hints import hint
from p2pmods.system.files import remote_kind, sync

if TYPE_CHECKING:
    from pathlib import Path

LITTLE: Final = 1 << 30  # bytes that should be free
SLOW: Final = 0.5  # seconds until one small file is on the disk; a hard disk takes some hundredths
DISK_HINT: Final = "free up disk space, or set P2PMODS_DATA to a directory on another disk"


def check_disk(data: Path, trouble: str | None) -> Finding:
    """`trouble`: what keeps the store from writing, as `status` reports it."""
    if trouble is not None:
        return wrong("disk", printable(trouble, 500), DISK_HINT)
    place = next(path for path in (data, *data.parents) if path.is_dir())
    if (kind := remote_kind(place)) is not None:
        text = f"{data} is on a network file system ({kind}), which is slow and has unreliable locking"
        return wrong("disk", text, _move())
    free = shutil.disk_usage(place).free
    if free < LITTLE:
        return wrong("disk", f"only {size(free)} free in {data}", DISK_HINT)
    if place == data:
        try:
            took = write_time(data)
        except OSError as error:
            advice = "fix the directory's permissions, or set P2PMODS_DATA to another directory"
            return wrong("disk", f"cannot write to {data}: {error.strerror}", advice)
        if took > SLOW:
            return wrong("disk", f"the disk is slow: writing a small file to {data} took {took:.1f} s", _move())
    return fine("disk", f"{size(free)} free in {data}")


def _move() -> str:
    return f"run `{hint('stop')}`, move the directory to a fast local disk, and set P2PMODS_DATA to its new path"


def write_time(directory: Path) -> float:
    """Seconds until a new small file is on the disk. Raises OSError."""
    began = time.monotonic()
    with tempfile.TemporaryFile(dir=directory) as file:
        file.write(b"p2pmods")
        file.flush()
        sync(file.fileno())
    return time.monotonic() - began
