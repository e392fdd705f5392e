"""The limits of a node's HTTP interface. Times are in seconds. The bounds of a request stand where it is read."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiLimits:
    """How long commands wait, and what is kept of them. Longer gives a fuller answer, and the prompt later."""

    written: float = 10.0  # for served files to reach a slow disk or a locked index, where commands look
    proofs: float = 20.0  # that `get` waits for the proofs of what it fetched
    late_proofs: float = 1.0  # the same at the end of a `run`, whose user waits for the prompt

    sessions: int = 256  # with a token, each of which is compared with every request's; a new one ends the oldest
    abandoned: float = 3600.0  # without a request, after which a command that named no process counts as ended
    look: float = 0.5  # between two looks at which commands have ended; their logins are kept so much longer
    unknown_client: float = 0.008  # that what is proven waits until its client is known; later it counts for nobody
    hung_client: float = 10.0  # the same for all else: Go's env file may be on a server that is gone
    project_read_timeout: float = 0.5  # that requests wait for go.sum; opening it can block, as on a macOS prompt
    project_threads: int = 64  # that read project files, including those that are blocked
    listed: int = 20  # go commands in `status` and on the page, each with a line for every file that it got

    link: float = 300.0  # for which a link of `open` is good: somebody may have to forward a port first
    page_keys: int = 64  # links, and the tabs that they opened; the oldest go

    share_head: float = 5.0  # that `share` waits for a tree head with all signatures before it opens
    share_silence: float = 20.0  # without a word from `share`, which speaks each second; then its port is closed
    share_tiles: int = 2000  # fetched for guests during one share, 8 kB each
    share_guests: int = 500  # addresses that are remembered, each with the names of …
    share_modules: int = 1000  # … so many modules
