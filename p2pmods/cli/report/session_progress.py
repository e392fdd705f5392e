"""The progress text for a command that is downloading modules."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from p2pmods.cli.terminal.output import duration, plural, size
from p2pmods.errors import UserError, printable

if TYPE_CHECKING:
    from p2pmods.cli.client.sessions import ProxySession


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
