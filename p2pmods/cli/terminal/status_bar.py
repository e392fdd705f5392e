"""The last row of the terminal, for a text that changes while another program writes above it.

The program's output scrolls in the rows above (DECSTBM), as under the progress bar of apt. Nothing is shown while a
program reads single keys, as editors and pagers do: the whole terminal is theirs.
"""

from __future__ import annotations

import contextlib
import os
import sys
from typing import Final

from p2pmods.logs import UnfailingStream

UNKNOWN: Final = os.terminal_size((80, 24))  # what a terminal is taken for that does not tell its size
FEWEST_ROWS: Final = 5
_MAKE_ROOM: Final = "\x1bD\x1bM"  # one row down and up again: scrolls if the cursor was in the last one
_SAVE, _RESTORE, _ERASE = "\x1b7", "\x1b8", "\x1b[2K"


class BottomRow:
    """A Place, see `shown_while`. Each change is one write, so that nothing of the program gets between its parts."""

    def __init__(self) -> None:
        self._stderr = UnfailingStream(sys.stderr)
        self._size: os.terminal_size | None = None  # of the terminal whose last row is kept free

    def show(self, text: str) -> None:
        size = _size()
        if size.lines < FEWEST_ROWS or not _is_free():
            self.clear()
            return
        begin = ""
        if size != self._size:
            begin = f"{_MAKE_ROOM}{_SAVE}\x1b[1;{size.lines - 1}r{_RESTORE}"
            self._size = size
        self._write(f"{begin}{_SAVE}\x1b[{size.lines};1H{_ERASE}{text[: size.columns - 1]}{_RESTORE}")

    def clear(self) -> None:
        if self._size is not None:
            self._write(f"{_SAVE}\x1b[r\x1b[{self._size.lines};1H{_ERASE}{_RESTORE}")
            self._size = None

    def _write(self, text: str) -> None:
        self._stderr.write(text)
        self._stderr.flush()


def _size() -> os.terminal_size:
    with contextlib.suppress(OSError, ValueError):
        size = os.get_terminal_size(sys.stderr.fileno())
        return size if size.lines and size.columns else UNKNOWN
    return UNKNOWN


def _is_free() -> bool:
    """Whether this process may write to the terminal, and no program has taken all of it."""
    if sys.platform == "win32":
        return False
    import termios

    try:
        descriptor = sys.stderr.fileno()
        modes = termios.tcgetattr(descriptor)[3]
        return bool(modes & termios.ICANON) and os.tcgetpgrp(descriptor) == os.getpgrp()
    except (OSError, ValueError, termios.error):
        return False
