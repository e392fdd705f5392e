"""Show what a command is waiting for, while it waits. Nothing is shown unless stderr is a terminal."""

from __future__ import annotations

import contextlib
import sys
import threading
import time
from collections import Counter
from typing import TYPE_CHECKING, Final, Protocol

from p2pmods.cli.terminal.module_counts import count_files, counted_files
from p2pmods.cli.terminal.output import duration, plural, terminal_width

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from p2pmods.go.gomod.module import FileKey

PROGRESS_DELAY: Final = 0.5  # Seconds that a wait may last before progress is shown.
PROGRESS_INTERVAL: Final = 0.5  # Seconds between updates.


class StatusLine(Protocol):
    """A line of the terminal whose text can be replaced."""

    def show(self, text: str) -> None: ...

    def clear(self) -> None: ...


class CursorLine:
    """A StatusLine on the cursor's line, for use while no other program writes to the terminal."""

    def __init__(self) -> None:
        from p2pmods.base.logs import BestEffortStream

        self._stderr = BestEffortStream(sys.stderr)

    def show(self, text: str) -> None:
        from p2pmods.base.logs import CLEAR_LINE

        self._stderr.write(f"{CLEAR_LINE}{text[: (terminal_width(sys.stderr) or 80) - 1]}")
        self._stderr.flush()

    def clear(self) -> None:
        self.show("")


@contextlib.contextmanager
def live_text(
    text: Callable[[], str], make_line: Callable[[], StatusLine] = CursorLine, *, delay: float = PROGRESS_DELAY
) -> Iterator[None]:
    """Show the result of `text()` on a status line during the block, if stderr is a terminal.

    The line appears after `delay` seconds, and an empty text hides it. `text` is called in a separate thread, so it
    may block.
    """
    from p2pmods.base.logs import may_rewrite_lines

    if not may_rewrite_lines():
        yield
        return
    line, ended, lock = make_line(), threading.Event(), threading.Lock()
    shown = ""

    def refresh() -> None:
        nonlocal shown
        pause = delay
        while not ended.wait(pause):
            new, pause = text(), PROGRESS_INTERVAL
            with lock:
                if new != shown and not ended.is_set():
                    line.show(new) if new else line.clear()
                    shown = new

    threading.Thread(target=refresh, name="progress", daemon=True).start()
    try:
        yield
    finally:
        with lock:
            ended.set()
            if shown:
                line.clear()


def waiting(label: str) -> contextlib.AbstractContextManager[None]:
    """Show `label` and the elapsed time during the block, as in `starting the node, 3 s`."""
    started_at = time.monotonic()
    return live_text(lambda: f"{label}, {duration(time.monotonic() - started_at)}")


@contextlib.contextmanager
def progress(label: str, files: Iterable[FileKey]) -> Iterator[Callable[[FileKey], None]]:
    """Show `LABEL: 12 of 90 modules, 30 of 200 go.mod files` during the block, if stderr is a terminal.

    Yields a function to call with each file that is done.
    """
    from p2pmods.base.logs import may_rewrite_lines

    if not may_rewrite_lines():
        yield lambda _: None
        return
    line, remaining = CursorLine(), set(counted_files(files))
    totals, done = dict(zip(("module", "go.mod file"), count_files(remaining), strict=True)), Counter[str]()

    def show() -> None:
        parts = [f"{done[noun]:,} of {plural(total, noun)}" for noun, total in totals.items() if total]
        line.show(f"{label}: {', '.join(parts)}" if parts else label)

    def step(key: FileKey) -> None:
        if (name := str(key)) in remaining:
            remaining.remove(name)
            done["module" if name.endswith(".zip") else "go.mod file"] += 1
            show()

    show()
    try:
        yield step
    finally:
        line.clear()
