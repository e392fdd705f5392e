"""Decides which possibly private paths stay out of the public swarm. Teams are not affected.

A build with a corporate proxy and a complete go.sum needs no GOPRIVATE, so no pattern protects its private paths. A
path is *suspected* if one of these holds. The first three are saved in DATA/suspected.json.

- It has the owner of a project that needs it, of that project's Git remote, or of a module that `go` has cloned.
- A project mentions its owner beside GOPRIVATE.
- It was withheld when a client requested it, and the node could not inspect that client.
- An earlier command's pattern matched it.
- A command such as `go get` is searching for it, and it has one of those owners.
- The node is fetching it for a teammate.

A confirmation does not end the suspicion. For a path that peers may otherwise see, the first matching row wins:

| Row | The facts                                                                     | Public swarm |
| 1   | It is known to be public; see `public_paths.py`.                              | yes          |
| 2   | The command's go.sum lacks the file, so `go` is about to look it up.          | yes          |
| 3   | Go's default proxy is the only one, and a command has needed the path there.  | yes          |
| 4   | It is suspected, or the node has not read the command's project in time.      | no           |
| 5   | Anything else, including a private path that nothing points to.               | yes          |

In rows 2 and 3, `go` alone would send the path to a public service.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING

from p2pmods.config.privacy.unchecked_paths import MAX_PATHS, UncheckedPaths
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.values.team_patterns import is_on_public_host

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path


class GoSumState(Enum):
    """What the go.sum of a command shows about its request."""

    UNREMARKABLE = auto()  # It lists the file, the request needs no hash, or the client was not inspected.
    UNREAD = auto()
    LACKS_HASH = auto()


class SuspectedPaths:
    """The suspected paths. Thread-safe.

    `has_evidence` returns whether a path is known to be public, and `has_default_upstream` whether the upstream has
    no proxy but Go's default one.
    """

    def __init__(
        self, data: Path, has_evidence: Callable[[str], bool], has_default_upstream: Callable[[], bool]
    ) -> None:
        self.saved = UncheckedPaths(data, DeclaredFile.SUSPECTED)
        self._has_evidence = has_evidence
        self._has_default_upstream = has_default_upstream
        self._for_default_proxy: set[str] = set()

    def add(self, paths: Iterable[str]) -> None:
        """Suspect those `paths` that are not known to be public. Blocks."""
        self.saved.add(path for path in paths if not self.saved.has(path) and not self._is_public(path))

    def record_need(self, path: str) -> None:
        """Record that an inspected command, which has no proxy besides the upstream, needs `path`."""
        is_new = path not in self._for_default_proxy and len(self._for_default_proxy) < MAX_PATHS
        if is_new and self._has_default_upstream():
            self._for_default_proxy.add(path)

    def allows(self, path: str, *, has_other_doubt: bool, has_own_proxies: bool) -> bool:
        """Apply the table, apart from row 2. `has_other_doubt` says that row 4 matches although nothing is saved."""
        if not (has_other_doubt or self.saved.matches(path)):
            return True
        is_sent_anyway = path in self._for_default_proxy and not has_own_proxies and self._has_default_upstream()
        return is_sent_anyway or self._is_public(path)

    def _is_public(self, path: str) -> bool:
        return is_on_public_host(path) or self._has_evidence(path)
