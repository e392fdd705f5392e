"""Find the requirements that a `go get` command would lower if it got an outdated answer to a version query.

`go get` accepts whatever `@latest` or a branch resolves to, even if go.mod requires a higher version. Its other
queries either never go down, such as `@upgrade`, or ask for a particular version or range.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.semver import compare, is_valid, sort_key

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.go.gocmd.project import Project

_LATEST: Final = "latest"


@dataclass(frozen=True, slots=True)
class Upgrades:
    """The `PATTERN[@QUERY]` arguments of a `go get` command, and the version of each module in its project."""

    targets: tuple[str, ...]
    current: Mapping[str, str]
    upgrades_all: bool = False  # the command has the flag `-u`

    @classmethod
    def of(cls, targets: Iterable[str], project: Project, *, upgrades_all: bool) -> Upgrades:
        """A module that go.mod does not list is assumed to have its highest version in go.sum."""
        listed = sorted((module for module, _ in project.sums.modules), key=lambda module: sort_key(module.version))
        required = [module for mod in project.mods for module in mod.requires]
        return cls(tuple(targets), {module.path: module.version for module in (*listed, *required)}, upgrades_all)

    @property
    def may_downgrade(self) -> bool:
        """Whether a target may name a lower version than the current one, as any branch or commit can."""
        for target in self.targets:
            pattern, _, query = target.partition("@")
            versions = (version for path, version in self.current.items() if _may_match(pattern, path))
            if any(not is_valid(query) or compare(query, version) < 0 for version in versions):
                return True
        return False

    def is_optional(self, path: str) -> bool:
        """Return whether only `-u` upgrades this module, so that it keeps its version if it is not found."""
        patterns = (target.partition("@")[0] for target in self.targets)
        is_named = any(_may_match(pattern, path) for pattern in patterns)
        return self.upgrades_all and path in self.current and not is_named

    def lowered_by(self, path: str, branch: str | None, version: str) -> str | None:
        """Return the current version of module `path` if the command would lower it to `version`, or else None.

        `version` is the answer for `branch`, or the newest version if that is None.
        """
        current = self.current.get(path)
        if current is None or compare(version, current) >= 0:
            return None
        for target in self.targets:
            pattern, _, query = target.partition("@")
            asks_for_newest = query == _LATEST or current.startswith(f"{query}.")
            uses_answer = asks_for_newest if branch is None else query == branch
            if uses_answer and _may_match(pattern, path):
                return current
        return None


NO_UPGRADES: Final = Upgrades((), {})


def _may_match(pattern: str, path: str) -> bool:
    """Return whether the package pattern can match a package of the module `path`."""
    prefix, wildcard, _ = pattern.partition("...")
    if pattern in ("all", "tool") or f"{prefix}/".startswith(f"{path}/"):
        return True
    return bool(wildcard) and path.startswith(prefix)
