"""Whether the disk of a data directory is full, slow, or on another machine."""

from __future__ import annotations

import shutil
import tempfile
import time
from typing import TYPE_CHECKING, Final

from p2pmods.cli.finding import Finding, fine, wrong
from p2pmods.cli.output import size
from p2pmods.errors import printable
from p2pmods.files import remote_kind, sync
from p2pmods.hints import hint

if TYPE_CHECKING:
    from pathlib import Path

LITTLE: Final = 1 << 30  # bytes that should be free
SLOW: Final = 0.5  # seconds until one small file is on the disk; a hard disk takes some hundredths
ELSEWHERE: Final = "export P2PMODS_DATA=DIR"


def check_disk(data: Path, trouble: str | None) -> Finding:
    """`trouble`: what keeps the store from writing, as `status` reports it."""
    if trouble is not None:
        return wrong("disk", printable(trouble), f"make room on the disk of {data}")
    place = next(path for path in (data, *data.parents) if path.is_dir())
    if (kind := remote_kind(place)) is not None:
        return wrong("disk", f"{data} is on a network file system ({kind}), where locks and speed are poor", _move())
    free = shutil.disk_usage(place).free
    if free < LITTLE:
        return wrong("disk", f"only {size(free)} is free for {data}", f"make room, or {ELSEWHERE} on a larger disk")
    if place == data:
        try:
            took = write_time(data)
        except OSError as error:
            return wrong("disk", f"{data} cannot be written: {error.strerror}", f"make it yours, or {ELSEWHERE}")
        if took > SLOW:
            return wrong("disk", f"a small file takes {took:.1f} s to be on the disk of {data}", _move())
    return fine("disk", f"{size(free)} free for {data}")


def _move() -> str:
    return f"{hint('stop')}, move it to a local disk, and {ELSEWHERE}"


def write_time(directory: Path) -> float:
    """Seconds until a new small file is on the disk. Raises OSError."""
    began = time.monotonic()
    with tempfile.TemporaryFile(dir=directory) as file:
        file.write(b"p2pmods")
        file.flush()
        sync(file.fileno())
    return time.monotonic() - began
