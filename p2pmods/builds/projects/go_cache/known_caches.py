"""Lists the module caches that this user's `go` commands use."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import InvalidPath
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.store.module_cache import ModuleCache

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.builds.projects.known.registry import KnownProject, Projects

MAX_ENVIRONMENTS: Final = 32
_CACHE_VARIABLES: Final = ("GOMODCACHE", "GOPATH", "GOENV", "HOME", "XDG_CONFIG_HOME", "USERPROFILE", "APPDATA")


class CommandCaches:
    """The module caches of recent commands, which need not belong to a project."""

    def __init__(self) -> None:
        self._environments: BoundedDict[tuple[tuple[str, str], ...], None] = BoundedDict(MAX_ENVIRONMENTS)

    def add(self, environ: Mapping[str, str]) -> bool:
        """Record the environment of a command, and return whether its cache may be a new one."""
        variables = tuple((name, environ[name]) for name in _CACHE_VARIABLES if name in environ)
        is_new = variables not in self._environments
        self._environments[variables] = None
        return is_new

    def directories(self) -> list[str]:
        """Return each command's GOMODCACHE. Blocks."""
        return [GoSettings(dict(variables)).downloads().module_cache for variables in list(self._environments)]


def known_caches(projects: Projects, default: Path, others: Iterable[str] = ()) -> list[ModuleCache]:
    """Return the `default` cache, those that the projects were last built with, and the `others`. Blocks."""
    return caches_of(projects.all(), default, others)


def caches_of(
    projects: Iterable[KnownProject], default: Path | None, others: Iterable[str] = ()
) -> list[ModuleCache]:
    recorded = {mode.module_cache for project in projects for mode in project.modes}
    directories = dict.fromkeys([default, *map(Path, sorted(recorded)), *map(Path, others)])
    caches = []
    for directory in filter(Path.is_absolute, filter(None, directories)):
        with suppress(InvalidPath):
            caches.append(ModuleCache(directory))
    return caches
