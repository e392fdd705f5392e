"""What a command waits for, on the terminal and only while it waits. Scripts and the logs of CI get none of it."""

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

AFTER: Final = 0.5  # seconds that a wait may take unseen
EVERY: Final = 0.5  # seconds between two looks at what is waited for


class Place(Protocol):
    """Where a text that changes stands on the terminal."""

    def show(self, text: str) -> None: ...

    def clear(self) -> None: ...


class OwnLine:
    """The line of the cursor, while nobody else writes."""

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
    """Keep `text()` at `place` during the block, from `after` seconds on, if stderr is a terminal. "" shows nothing.

    `text` is called in a thread of its own, and may take its time.
    """
    from p2pmods.logs import may_rewrite_lines

    if not may_rewrite_lines():
        yield
        return
    here, ended, writing = place(), threading.Event(), threading.Lock()
    shown = ""

    def keep() -> None:
        nonlocal shown
        pause = after
        while not ended.wait(pause):
            new, pause = text(), EVERY
            with writing:
                if new != shown and not ended.is_set():
                    here.show(new) if new else here.clear()
                    shown = new

    threading.Thread(target=keep, name="progress", daemon=True).start()
    try:
        yield
    finally:
        with writing:
            ended.set()
            if shown:
                here.clear()


def waiting(what: str) -> contextlib.AbstractContextManager[None]:
    """Show `WHAT, 3 s` during the block."""
    began = time.monotonic()
    return shown_while(lambda: f"{what}, {duration(time.monotonic() - began)}")


@contextlib.contextmanager
def progress(doing: str, files: Iterable[FileKey]) -> Iterator[Callable[[FileKey], None]]:
    """Show `DOING: 12 of 90 modules, 30 of 200 go.mod files` during the block, if stderr is a terminal.

    Yields a function to call with each file that is done.
    """
    from p2pmods.logs import may_rewrite_lines

    if not may_rewrite_lines():
        yield lambda _: None
        return
    line, left = OwnLine(), set(counted_files(files))
    totals, done = dict(zip(("module", "go.mod file"), count_files(left), strict=True)), Counter[str]()

    def show() -> None:
        parts = [f"{done[noun]:,} of {plural(total, noun)}" for noun, total in totals.items() if total]
        line.show(f"{doing}: {', '.join(parts)}" if parts else doing)

    def step(key: FileKey) -> None:
        if (name := str(key)) in left:
            left.remove(name)
            done["module" if name.endswith(".zip") else "go.mod file"] += 1
            show()

    show()
    try:
        yield step
    finally:
        line.clear()
