"""Keep a command from sending a rejected login more often than `go` alone, because hosts lock accounts for that.

One `go` process asks each repository once. The node starts a process for each request, and each would send the login
with its `?go-get=1` request, through Git, and with the request for the repository's web page that follows Git's
failure. The Git script therefore repeats a refusal instead of asking again, and stops `go` before that last request.
From then on, `go` runs for that module without the login.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.sources.upstream.errors import LoginRejected
from p2pmods.sources.upstream.vcs.errors import classify_error, is_proxy_refusal
from p2pmods.sources.upstream.vcs.git_wrapper import Event, take_event

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.base.concurrency.subprocesses import Completed
    from p2pmods.sources.upstream.vcs.checkouts import Checkout

_REFUSED_DISCOVERY: Final = re.compile(rb"\?go-get=1: 40[13] ")


def is_login_rejected(result: Completed) -> bool:
    """Return whether a run of `go` has failed because the host or a web proxy rejected its login."""
    if result.status == 0:
        return False
    failure = classify_error((result.stdout + result.stderr).decode("utf-8", "replace"), "…")
    return isinstance(failure, LoginRejected) or is_proxy_refusal(failure)


@dataclass(slots=True)
class Refusals:
    """The module paths for which hosts have refused one command's login."""

    _by_git: set[str] = field(default_factory=set)
    _by_discovery: dict[str, Completed] = field(default_factory=dict)

    def includes_host_of(self, path: str) -> bool:
        host = path.partition("/")[0]
        return any(other.partition("/")[0] == host for other in (*self._by_git, *self._by_discovery))

    async def run(self, checkout: Checkout, start: Callable[[dict[str, str]], Awaitable[Completed]]) -> Completed:
        """Call `start`, which runs `go` in `checkout` with the given extra variables, as often as necessary."""
        path = checkout.path
        if path in self._by_discovery:
            return self._by_discovery[path]
        if path not in self._by_git:
            result = await start({"P2PMODS_GIT_ON_REFUSAL": "stop"})
            if _REFUSED_DISCOVERY.search(result.stdout + result.stderr):
                self._by_discovery[path] = result
            if not take_event(checkout.directory, Event.REFUSED):
                return result
            self._by_git.add(path)
        take_event(checkout.directory, Event.REFUSED)  # An earlier run may have left it.
        result = await start({"P2PMODS_GIT_ON_REFUSAL": "repeat", "GOAUTH": "off"})
        if take_event(checkout.directory, Event.REFUSED):
            return result
        return await start({})  # `go` finds the repository only with its own login, which is therefore valid.
