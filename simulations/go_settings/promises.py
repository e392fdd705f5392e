"""Works out what a node owes its user at each step, from the history and from what `go` and Git show.

Nothing here asks the node or uses its code. Background work may withhold a public path only in these cases:

- A pattern calls it private.
- Its owner appears in a Makefile that mentions GOPRIVATE, GONOPROXY or GONOSUMDB.
- It has the same owner as the project's module path, its remote or a cloned module, and is not confirmed.
- The project is vendored, and the path is not confirmed.

The last three do not apply to a module that `go` has downloaded through the node. The node may send a private path
only if that has another owner, no visible pattern names it, and the last case does not apply.

`get .` and `projects add` *confirm* every path if they use the real settings, except the same owner's paths that
arrive in `vendor/` later. A download with those settings confirms only what `go` could have requested: the paths in
the working tree's go.mod, unless they are vendored.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final

from simulations.go_settings.histories import PLACES
from simulations.go_settings.servers import is_private

if TYPE_CHECKING:
    from simulations.go_settings.project import Layout

_DECLARATIONS: Final = ("get", "add", "make-get", "make-add")


@dataclass(frozen=True, slots=True)
class GoEnv:
    """The effective settings, as `go env` prints them."""

    proxy: str
    no_proxy: str
    no_sumdb: str

    def names(self, path: str) -> bool:
        return _matches(f"{self.no_proxy},{self.no_sumdb}", path)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state of a laptop after a step."""

    shell: GoEnv
    scripted: GoEnv  # with the Makefile
    real: GoEnv  # with the hidden script too
    uses_node: bool  # With each of these settings, `go` would request a public module from the node.
    cached: frozenset[str]  # the zips in Go's module cache
    cloned: frozenset[str]  # module paths
    required: frozenset[str]  # the paths in the working tree's go.mod
    makefile: str


class Promises:
    """Follows a history. Call `record` after each step, and before any question about that step."""

    def __init__(self, layout: Layout, start: Snapshot) -> None:
        self._layout = layout
        self._now = start
        self._patterns: list[str] = []  # including those that another setting overrides
        self._knows_project = False
        self._has_real_settings = False  # A command has shown them to the node.
        self._is_declared = False  # That command was `get .` or `projects add`.
        self._has_any_declaration = False  # even with other settings
        self._confirmed_paths: frozenset[str] = frozenset()
        self._downloaded_paths: set[str] = set()  # through the node

    def record(self, step: str, now: Snapshot, *, has_failed: bool) -> None:
        verb, _, argument = step.partition(" ")
        downloaded = {name.partition("/@v/")[0] for name in now.cached - self._now.cached if not is_private(name)}
        is_declaration = verb in _DECLARATIONS
        shows_settings = is_declaration or bool(downloaded)
        self._now = now
        self._has_any_declaration |= is_declaration
        if verb in PLACES:
            self._patterns.append(argument.partition("=")[2].replace("OWNER", self._layout.owner))
            self._has_real_settings = self._is_declared = False
            self._confirmed_paths = frozenset()
        if not now.uses_node or has_failed or verb == "fill":
            return
        self._knows_project |= shows_settings or verb == "build"
        self._downloaded_paths |= downloaded
        is_real = "make" in verb or now.shell == now.real
        is_right = _matches(now.real.no_sumdb, self._layout.path("private", 0))
        if shows_settings and is_real and is_right:
            self._has_real_settings = True
            self._is_declared |= is_declaration
            if is_declaration or not self._layout.vendored:
                self._confirmed_paths |= now.required

    def may_send(self, path: str) -> bool:
        """Return whether the node has no way to tell that this private path is not public."""
        if self._has_real_settings or self._now.shell.names(path) or self._now.scripted.names(path):
            return False
        if self._layout.vendored and not self._has_any_declaration:
            return False
        return not self._has_related_owner(path)

    def must_prefetch(self, path: str) -> bool:
        if not self._knows_project or not self._now.uses_node:
            return False
        if is_private(path) or _matches(",".join(self._patterns), path) or path in self._now.cloned:
            return False
        if path in self._downloaded_paths:
            return True
        if self._has_mentioned_owner(path):
            return False
        if path in self._confirmed_paths:
            return True
        if self._has_related_owner(path):
            return self._is_declared and not self._layout.vendored
        return self._is_declared or not self._layout.vendored

    def _has_mentioned_owner(self, path: str) -> bool:
        makefile = self._now.makefile
        mentions_variable = re.search("GOPRIVATE|GONOPROXY|GONOSUMDB", makefile) is not None
        return mentions_variable and self._layout.owner_of(path).removeprefix("git.") in makefile

    def _has_related_owner(self, path: str) -> bool:
        layout = self._layout
        owners = set(map(layout.owner_of, self._now.cloned))
        if layout.owned_path or layout.remote:
            owners.add(layout.owner)
        return layout.owner_of(path) in owners


def _matches(patterns: str, path: str) -> bool:
    elements = path.split("/")
    globs = (pattern.rstrip("/").split("/") for pattern in patterns.split(","))
    return any(len(glob) <= len(elements) and all(map(fnmatchcase, elements, glob)) for glob in globs)
