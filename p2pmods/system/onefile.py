"""p2pmods as one executable file with a Python of its own, which `.ci/onefile` builds by PyInstaller.

The file unpacks itself into a temporary directory at each start, and removes that at its end.
"""

from __future__ import annotations

import os
import shutil
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

STARTED: Final = 600.0  # seconds; a file that was unpacked that long ago has started its Python, which locks it


def one_file() -> Path | None:
    """The file, if this process was started from it."""
    return Path(sys.executable) if getattr(sys, "frozen", False) else None


def own_arguments() -> list[str]:
    """What follows `sys.executable` to start p2pmods. `-P`: nothing in the current directory is imported."""
    return ["-P", "-m", "p2pmods"] if one_file() is None else []


def install_directory() -> Path:
    """The directory that holds p2pmods for as long as it is installed."""
    file = one_file()
    return Path(sys.prefix) if file is None else file.parent


def started_process(pid: int, proc: Path) -> int:
    """The process that was started to have a node run as `pid`: the one file unpacks, and waits for a child."""
    if one_file() is None:
        return pid
    try:
        return int((proc / str(pid) / "stat").read_text().rpartition(")")[2].split()[1])
    except OSError:
        return pid


def free_children() -> None:
    """Have programs that this process starts find the system's libraries, and another p2pmods unpack its own files:
    a node may outlive its starter."""
    if one_file() is None:
        return
    os.environ["PYINSTALLER_RESET_ENVIRONMENT"] = "1"
    if sys.platform == "linux":
        before = os.environ.pop("LD_LIBRARY_PATH_ORIG", None)
        os.environ.pop("LD_LIBRARY_PATH", None)
        if before is not None:
            os.environ["LD_LIBRARY_PATH"] = before


def hold_unpacked() -> None:
    """Lock what this process was unpacked to until it ends, and remove what killed ones have left.

    systemd-tmpfiles, which empties what is old, skips a directory that it cannot lock: tmpfiles.d(5). Its lock is a
    shared one, so this one is exclusive.
    """
    unpacked = getattr(sys, "_MEIPASS", None)
    if unpacked is None or sys.platform == "win32":
        return
    with suppress(OSError):  # a file system without locks
        _lock(Path(unpacked))
    for other in Path(unpacked).parent.glob("_MEI*"):
        with suppress(OSError):
            found = other.lstat()
            is_ours = found.st_uid == os.geteuid() and (other / "p2pmods").is_dir()
            if is_ours and time.time() - found.st_mtime > STARTED:
                lock = _lock(other, wait=False)
                shutil.rmtree(other, ignore_errors=True)
                os.close(lock)


def _lock(directory: Path, *, wait: bool = True) -> int:
    """Lock it until the file descriptor is closed. OSError if another process has it, unless told to `wait`."""
    import fcntl  # not on Windows

    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def licences() -> str:
    """The licences of p2pmods and of all that is installed beside it, or in the one file."""
    from importlib.metadata import distributions  # slow to load

    texts = []
    for found in sorted(distributions(), key=lambda each: each.name.lower()):
        texts += [
            f"{found.name} {found.version}: {file.name}\n\n{file.read_text('utf-8')}"
            for file in found.files or ()
            if file.name.upper().startswith(("LICEN", "COPYING", "NOTICE")) and Path(str(file.locate())).is_file()
        ]
    python = Path(getattr(sys, "_MEIPASS", Path(os.__file__).parent), "LICENSE.txt")
    if python.is_file():
        texts.append(f"Python {sys.version.split()[0]}\n\n{python.read_text('utf-8')}")
    return "\n\n".join(texts)
