"""Recognizes the clones that tools such as pre-commit keep in the user's cache directory.

Such a clone is not a project: the user has never seen it, and the tool deletes it at will. Its modules are kept like
those of `go install`. A project that is mistaken for one would fail in an outage, so a doubtful directory counts as a
project.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.builds.projects.git.location import real_path

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

_PRE_COMMIT_CLONE: Final = re.compile(r"repo[a-z0-9_]{8}")
_WINDOWS_CACHE: Final = re.compile(r"(?i)(?!temp/)([^/]+/){0,2}caches?/")  # below LocalAppData, as in `pip/cache/`


class ToolClones:
    """The cache directories that `environ` names, for a user with these `repositories`. All methods may block.

    Some users point XDG_CACHE_HOME at a large disk that also has their work. It therefore counts as a whole only if
    it is named like a cache, and at least half of their repositories are elsewhere.
    """

    def __init__(self, environ: Mapping[str, str], repositories: Iterable[str]) -> None:
        home = environ.get("HOME") or environ.get("USERPROFILE") or os.path.expanduser("~")  # noqa: PTH111
        usual = _resolve([Path(home, ".cache"), Path(home, "Library", "Caches")])
        chosen = _resolve([environ.get("XDG_CACHE_HOME")])
        self._home = Path(real_path(home))
        self._local_app_data = _resolve([environ.get("LOCALAPPDATA")])
        self._roots = _resolve([environ.get("PRE_COMMIT_HOME"), *(cache / "pre-commit" for cache in usual + chosen)])
        self._roots += filter(_is_named_like_cache, usual)  # It may be a link to such a disk.
        for cache in filter(_is_named_like_cache, chosen):
            own = [Path(repository) for repository in set(repositories) if not self.includes(repository)]
            outside = [path for path in own if not path.is_relative_to(cache)]
            if outside and 2 * len(outside) >= len(own):
                self._roots.append(cache)

    def includes(self, repository: str) -> bool:
        """Return whether the repository with this real path is a tool's."""
        path = Path(repository)
        if any(path.is_relative_to(root) and not self._home.is_relative_to(root) for root in self._roots):
            return True
        below = (path.relative_to(root) for root in self._local_app_data if path.is_relative_to(root))
        if any(_WINDOWS_CACHE.match(relative.as_posix()) for relative in below):
            return True
        # The node does not have the PRE_COMMIT_HOME of an earlier command, but pre-commit's database shows it.
        return bool(_PRE_COMMIT_CLONE.fullmatch(path.name)) and os.path.lexists(path.parent / "db.db")


def _is_named_like_cache(directory: Path) -> bool:
    return "cache" in directory.name.lower()


def _resolve(directories: Iterable[str | Path | None]) -> list[Path]:
    """Return the real paths of the absolute `directories`."""
    return [Path(real_path(directory)) for directory in directories if directory and Path(directory).is_absolute()]
