"""A thin binding of Linux's inotify, which reports changes to the entries of directories."""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from pathlib import Path

WRITTEN: Final = 0x8  # IN_CLOSE_WRITE
OPENED: Final = 0x20  # IN_OPEN
NEW_NAME: Final = 0x100 | 0x80  # IN_CREATE and IN_MOVED_TO
UNWATCHED: Final = 0x8000  # IN_IGNORED, such as after the directory was deleted
_KEEP_MASK: Final = 0x20000000  # IN_MASK_ADD
_EVENT: Final = struct.Struct("iIII")  # struct inotify_event: watch, mask, cookie, length of the name that follows
_READ_SIZE: Final = 64 << 10


class Event(NamedTuple):
    """Something has happened to the entry `name` of a watched directory, or to the directory itself if that is ""."""

    watch_id: int
    mask: int
    name: str


class Inotify:
    """One inotify instance, which the caller closes. The constructor raises OSError if inotify is unavailable."""

    def __init__(self) -> None:
        if sys.platform != "linux":
            raise OSError("inotify is unavailable")
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._descriptor: int = self._libc.inotify_init1(0)
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), "inotify is unavailable")
        os.set_inheritable(self._descriptor, False)
        os.set_blocking(self._descriptor, False)

    def fileno(self) -> int:
        """Return the descriptor, which is readable while there are events."""
        return self._descriptor

    def add_watch(self, directory: Path, events: int) -> int:
        """Return the ID of the directory's watch, or -1 if it cannot be watched. This may block on a dead disk."""
        return int(self._libc.inotify_add_watch(self._descriptor, os.fsencode(directory), events | _KEEP_MASK))

    def remove_watch(self, watch_id: int) -> None:
        self._libc.inotify_rm_watch(self._descriptor, watch_id)

    def read(self) -> list[Event]:
        """Return the oldest events that have not been read, without waiting for any."""
        try:
            data = os.read(self._descriptor, _READ_SIZE)
        except BlockingIOError:
            return []
        events, offset = [], 0
        while offset < len(data):
            watch_id, mask, _, length = _EVENT.unpack_from(data, offset)
            offset += _EVENT.size + length
            name = os.fsdecode(data[offset - length : offset].rstrip(b"\0"))
            events.append(Event(watch_id, mask, name))
        return events

    def close(self) -> None:
        os.close(self._descriptor)
