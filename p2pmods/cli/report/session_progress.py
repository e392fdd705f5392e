"""The progress text for a command that is downloading modules."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError, printable
from p2pmods.cli.terminal.output import duration, plural, size

if TYPE_CHECKING:
    from p2pmods.cli.client.sessions import ProxySession


class SessionProgressText:
    """A callable that returns the current progress text of a session.

    For example: `go build, 12 s: waiting for golang.org/x/text@v0.3.0; 3 modules, 4.8 MB so far`. Unless `always` is
    set, the text is empty except while the session's command is waiting for the node.
    """

    def __init__(self, label: str, session: ProxySession, *, always: bool = True) -> None:
        self._label = label
        self._session = session
        self._always = always
        self._started_at = time.monotonic()
        self._pending: list[str] = []  # Pending at the last poll. Only files that stay pending are shown.

    def __call__(self) -> str:
        try:
            progress = self._session.progress()
        except UserError:  # The node is an older version, or has exited.
            progress = {"awaited": [], "modules": 0, "bytes": 0}
        slow = [name for name in progress["awaited"] if name in self._pending]
        self._pending = progress["awaited"]
        if not slow and not self._always:
            return ""
        text = f"{self._label}, {duration(time.monotonic() - self._started_at)}"
        if slow:
            text += f": waiting for {printable(slow[0])}"
        if "zip_count" not in progress and progress["modules"]:  # An older node does not count zips.
            text += f"; {size(progress['bytes'])} so far"
        elif progress.get("zip_count"):
            text += f"; {plural(progress['zip_count'], 'module')}, {size(progress['bytes'])} so far"
        return text
