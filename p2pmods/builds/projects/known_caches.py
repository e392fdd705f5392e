"""Lists the module caches that this user's `go` commands use."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from p2pmods.base.errors import InvalidPath
from p2pmods.store.module_cache import ModuleCache

if TYPE_CHECKING:
    from p2pmods.builds.projects.registry import Projects


def known_caches(projects: Projects, default: Path) -> list[ModuleCache]:
    """Return the `default` cache, followed by those that the projects were last built with. Blocks."""
    recorded = {mode.module_cache for project in projects.all() for mode in project.modes}
    directories = dict.fromkeys([default, *map(Path, sorted(recorded))])
    caches = []
    for directory in filter(Path.is_absolute, directories):
        with suppress(InvalidPath):
            caches.append(ModuleCache(directory))
    return caches
