"""Track which commands are using the node of a data directory.

Each command holds a lease: its own locked file in DATA/leases. The operating system releases the lock however the
command exits. These leases are unrelated to the download leases that peers grant each other.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import time
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.config.state.data_directory import make_data_directory
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.store.datadir.fs import fallback_directory, is_private_directory, is_unwritable_error

if TYPE_CHECKING:
    from pathlib import Path

LEASES_DIR: Final = DeclaredFile.LEASES.file_name
STALE_LEASE_AGE: Final = 60.0  # seconds; a newer unlocked lease file may be about to be locked


class NodeLease:
    """A locked file that shows that this process is using the node of the data directory `data`.

    The constructor raises UserError if the file cannot be created.
    """

    def __init__(self, data: Path) -> None:
        try:
            make_data_directory(data)
            self._acquire(data / LEASES_DIR)
        except OSError as error:
            try:
                if not is_unwritable_error(error):
                    raise
                fallback_directory(data).mkdir(mode=0o700, exist_ok=True)
                if not is_private_directory(fallback_directory(data)):
                    raise
                self._acquire(fallback_directory(data) / LEASES_DIR)
            except OSError:
                raise UserError(
                    f"cannot use the data directory {data}: {error.strerror or error}"
                    "\nhint: choose another directory with `--data`"
                ) from error

    def _acquire(self, directory: Path) -> None:
        """Create and lock a lease file in `directory`. Raises OSError."""
        import filelock

        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.path = directory / f"{os.getpid()}-{secrets.token_hex(4)}"
        self._lock = filelock.FileLock(self.path, thread_local=False)
        self._lock.acquire()

    def release(self) -> None:
        self._lock.release(force=True)
        with contextlib.suppress(OSError):
            self.path.unlink()


def is_leased(data: Path, process: int | None = None) -> bool:
    """Return whether any process, or the one with the PID `process`, holds a lease on the node of `data`.

    Also removes stale lease files of processes that have exited.
    """
    import filelock

    fallback = fallback_directory(data)  # used while the disk is not writable
    pattern = "*" if process is None else f"{process}-*"
    lease_files = [
        *(data / LEASES_DIR).glob(pattern),
        *((fallback / LEASES_DIR).glob(pattern) if is_private_directory(fallback) else ()),
    ]
    for path in lease_files:
        try:
            with filelock.FileLock(path, timeout=0):
                age = time.time() - path.stat().st_mtime
        except filelock.Timeout:
            return True
        except OSError:
            continue
        if age > STALE_LEASE_AGE:
            with contextlib.suppress(OSError):
                path.unlink()
    return False
