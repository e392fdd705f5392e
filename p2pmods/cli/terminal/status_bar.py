"""Use the bottom row of the terminal for progress while another program writes above it.

The program's output scrolls in the rows above (a DECSTBM scrolling region), as it does with apt's progress bar.
Nothing is shown while a program reads single keys, as editors and pagers do, because such a program uses the whole
screen.
"""

from __future__ import annotations

import contextlib
import os
import sys
from typing import Final

from p2pmods.base.logs import BestEffortStream

DEFAULT_SIZE: Final = os.terminal_size((80, 24))  # Assumed for a terminal that does not report its size.
MIN_ROWS: Final = 5
# Move one row down and up again, which scrolls if the cursor is in the last row.
_FREE_LAST_ROW: Final = "\x1bD\x1bM"
_SAVE, _RESTORE, _ERASE = "\x1b7", "\x1b8", "\x1b[2K"


class BottomRow:
    """A StatusLine in the bottom row of the terminal.

    Each update is a single write, so that the other program's output cannot land in the middle of it.
    """

    def __init__(self) -> None:
        self._stderr = BestEffortStream(sys.stderr)
        self._size: os.terminal_size | None = None  # The terminal's size while its last row is reserved.

    def show(self, text: str) -> None:
        size = _size()
        if size.lines < MIN_ROWS or not _is_terminal_available():
            self.clear()
            return
        reserve = ""
        if size != self._size:
            reserve = f"{_FREE_LAST_ROW}{_SAVE}\x1b[1;{size.lines - 1}r{_RESTORE}"
            self._size = size
        self._write(f"{reserve}{_SAVE}\x1b[{size.lines};1H{_ERASE}{text[: size.columns - 1]}{_RESTORE}")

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
        return size if size.lines and size.columns else DEFAULT_SIZE
    return DEFAULT_SIZE


def _is_terminal_available() -> bool:
    """Return whether this process is in the foreground and no program has taken over the terminal."""
    if sys.platform == "win32":
        return False
    import termios

    try:
        descriptor = sys.stderr.fileno()
        modes = termios.tcgetattr(descriptor)[3]
        return bool(modes & termios.ICANON) and os.tcgetpgrp(descriptor) == os.getpgrp()
    except (OSError, ValueError, termios.error):
        return False
