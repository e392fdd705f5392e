"""Finds out how a process that is not our child has ended. Linux reports that through a pidfd since 6.15."""

from __future__ import annotations

import os
import struct
import sys
import weakref
from contextlib import suppress
from typing import Final

# From <linux/pidfd.h>. The first version of `struct pidfd_info` starts with `mask` and ends with `exit_code`.
_PIDFD_GET_INFO: Final = 0xC040FF0B
_PIDFD_INFO_EXIT: Final = 1 << 3
_PIDFD_INFO: Final = struct.Struct("=Q52xi")


class ExitWatch:
    """Watches the running process `pid`, with a file descriptor that stays open until `finish`."""

    def __init__(self, pid: int) -> None:
        self._pidfd: int | None = None
        if sys.platform == "linux" and hasattr(os, "pidfd_open"):
            with suppress(OSError):
                self._pidfd = os.pidfd_open(pid)
                self._close = weakref.finalize(self, os.close, self._pidfd)

    def finish(self) -> bool | None:
        """Stop watching. Return whether the process has exited with status 0, or None if that is unknown."""
        pidfd, self._pidfd = self._pidfd, None
        if sys.platform == "linux" and pidfd is not None:
            import fcntl

            try:
                info = fcntl.ioctl(pidfd, _PIDFD_GET_INFO, _PIDFD_INFO.pack(_PIDFD_INFO_EXIT, 0))
            except OSError:
                return None
            finally:
                self._close()
            mask, status = _PIDFD_INFO.unpack(info)
            if mask & _PIDFD_INFO_EXIT:
                return not status
        return None
