"""What a command waits for, on the terminal and only while it waits. Scripts and the logs of CI get none of it."""

from __future__ import annotations

import contextlib
import sys
import threading
import time
from collections import Counter
from typing import TYPE_CHECKING, Final, Protocol

from p2pmods.cli.module_counts import count_files, counted_files
from p2pmods.cli.output import columns, duration, plural, size
from p2pmods.errors import UserError, printable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from p2pmods.cli.sessions import ProxySession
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


class SessionText:
    """`go build, 12 s: waiting for golang.org/x/text@v0.3.0; 3 modules, 4.8 MB so far`.

    Without `always` there is a text only while the session's command waits for the node.
    """

    def __init__(self, what: str, session: ProxySession, *, always: bool = True) -> None:
        self._what = what
        self._session = session
        self._always = always
        self._began = time.monotonic()
        self._awaited: list[str] = []  # at the last look; what comes at once is no news

    def __call__(self) -> str:
        try:
            now = self._session.progress()
        except UserError:  # a node of an earlier version, or one that is gone
            now = {"awaited": [], "modules": 0, "bytes": 0}
        slow = [name for name in now["awaited"] if name in self._awaited]
        self._awaited = now["awaited"]
        if not slow and not self._always:
            return ""
        text = f"{self._what}, {duration(time.monotonic() - self._began)}"
        if slow:
            text += f": waiting for {printable(slow[0])}"
        if "zip_count" not in now and now["modules"]:  # An older node does not count zips.
            text += f"; {size(now['bytes'])} so far"
        elif now.get("zip_count"):
            text += f"; {plural(now['zip_count'], 'module')}, {size(now['bytes'])} so far"
        return text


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
