"""Show what a command is waiting for, while it waits. Nothing is shown unless stderr is a terminal."""

from __future__ import annotations

import contextlib
import sys
import threading
import time
from collections import Counter
from typing import TYPE_CHECKING, Final, Protocol

from p2pmods.cli.terminal.module_counts import count_files, counted_files
from p2pmods.cli.terminal.output import columns, duration, plural

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from p2pmods.gomod.module import FileKey

AFTER: Final = 0.5  # Seconds that a wait may last before progress is shown.
EVERY: Final = 0.5  # Seconds between updates.


class Place(Protocol):
    """A line of the terminal whose text can be replaced."""

    def show(self, text: str) -> None: ...

    def clear(self) -> None: ...


class OwnLine:
    """A StatusLine on the cursor's line, for use while no other program writes to the terminal."""

    def __init__(self) -> None:
        from p2pmods.logs import UnfailingStream

        self._stderr = UnfailingStream(sys.stderr)

    def show(self, text: str) -> None:
        from p2pmods.logs import CLEAR_LINE

        self._stderr.write(f"{CLEAR_LINE}{text[: (columns(sys.stderr) or 80) - 1]}")
        self._stderr.flush()

    def clear(self) -> None:
        self.show("")


@contextlib.contextmanager
def shown_while(
    text: Callable[[], str], place: Callable[[], Place] = OwnLine, *, after: float = AFTER
) -> Iterator[None]:
    """Show the result of `text()` on a status line during the block, if stderr is a terminal.

    The line appears after `delay` seconds, and an empty text hides it. `text` is called in a separate thread, so it
    may block.
    """
    from p2pmods.logs import may_rewrite_lines

    if not may_rewrite_lines():
        yield
        return
    line, ended, lock = place(), threading.Event(), threading.Lock()
    shown = ""

    def refresh() -> None:
        nonlocal shown
        pause = after
        while not ended.wait(pause):
            new, pause = text(), EVERY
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


def waiting(what: str) -> contextlib.AbstractContextManager[None]:
    """Show `label` and the elapsed time during the block, as in `starting the node, 3 s`."""
    started_at = time.monotonic()
    return shown_while(lambda: f"{what}, {duration(time.monotonic() - started_at)}")


@contextlib.contextmanager
def progress(doing: str, files: Iterable[FileKey]) -> Iterator[Callable[[FileKey], None]]:
    """Show `LABEL: 12 of 90 modules, 30 of 200 go.mod files` during the block, if stderr is a terminal.

    Yields a function to call with each file that is done.
    """
    from p2pmods.logs import may_rewrite_lines

    if not may_rewrite_lines():
        yield lambda _: None
        return
    line, remaining = OwnLine(), set(counted_files(files))
    totals, done = dict(zip(("module", "go.mod file"), count_files(remaining), strict=True)), Counter[str]()

    def show() -> None:
        parts = [f"{done[noun]:,} of {plural(total, noun)}" for noun, total in totals.items() if total]
        line.show(f"{doing}: {', '.join(parts)}" if parts else doing)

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
