"""Works out what a node owes its user at each step, from the history and from what `go` and Git show.

Nothing here asks the node or uses its code. Background work may withhold a public path only in these cases:

- It has the same owner as the project's module path, its remote or a cloned module, and nothing has confirmed the
  project's settings. A path that arrives in `vendor/` needs a new confirmation, because `go` never requests it.
- A pattern calls it private.
- The project is vendored, and nothing has confirmed its settings.

It may send a private path only if that has another owner, no visible pattern names it, and the last case does not
apply. The settings are *confirmed* when a download, `get .` or `projects add` has used the real ones.
"""

from __future__ import annotations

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


class Promises:
    """Follows a history. Call `record` after each step, and before any question about that step."""

    def __init__(self, layout: Layout, start: Snapshot) -> None:
        self._layout = layout
        self._now = start
        self._patterns: list[str] = []  # including those that another setting overrides
        self._knows_project = False
        self._is_confirmed = False
        self._confirmed_paths: frozenset[str] = frozenset()
        self._has_seen_settings = False  # which may not be the real ones

    def record(self, step: str, now: Snapshot, *, has_failed: bool) -> None:
        verb, _, argument = step.partition(" ")
        has_downloaded = any(not is_private(name) for name in now.cached - self._now.cached)
        shows_settings = verb in _DECLARATIONS or has_downloaded
        self._now = now
        if verb in ("on", "on-here"):
            self._has_seen_settings = False
        elif verb in PLACES:
            self._patterns.append(argument.partition("=")[2].replace("OWNER", self._layout.owner))
            self._is_confirmed = False
        else:
            self._has_seen_settings |= shows_settings
        if now.uses_node and not has_failed and verb != "fill":
            self._knows_project |= shows_settings or verb == "build"
            is_real = "make" in verb or now.shell == now.real
            is_right = _matches(now.real.no_sumdb, self._layout.path("private", 0))
            if shows_settings and is_real and is_right:
                self._is_confirmed = True
                self._confirmed_paths = now.required

    def may_send(self, path: str) -> bool:
        """Return whether the node has no way to tell that this private path is not public."""
        if self._is_confirmed or self._now.shell.names(path) or self._now.scripted.names(path):
            return False
        if self._layout.vendored and not self._has_seen_settings:
            return False
        return not self._has_related_owner(path)

    def must_prefetch(self, path: str) -> bool:
        if not self._knows_project or not self._now.uses_node:
            return False
        if is_private(path) or _matches(",".join(self._patterns), path):
            return False
        if not self._is_confirmed:
            return not self._layout.vendored and not self._has_related_owner(path)
        if self._layout.vendored and path not in self._confirmed_paths:
            return not self._has_related_owner(path)
        return path not in self._now.cloned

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
