"""Take the hint in Git's errors out of Go's module caches, for `off` and `uninstall`. The node must have stopped."""

from __future__ import annotations

import os
from pathlib import Path

from p2pmods.builds.projects.go_cache.clone_hints import has_hints, recorded_caches, remove_hints
from p2pmods.config.state.git_hint_file import OLD_FILE_NAME, delete_git_hint, is_git_hint
from p2pmods.go.gocmd.settings import GoSettings


def hinted_caches(data: Path) -> set[Path]:
    """Return the caches that may have the hint of `data`. The present one may have moved, or its record be lost."""
    present = Path(GoSettings(os.environ).downloads().module_cache)
    return {cache for cache in (present, *recorded_caches(data)) if cache.is_absolute()}


def has_any_hint(data: Path) -> bool:
    return is_git_hint(data / OLD_FILE_NAME) or any(map(has_hints, hinted_caches(data)))


def remove_all_hints(data: Path) -> None:
    for cache in hinted_caches(data):
        remove_hints(cache)
    delete_git_hint(data / OLD_FILE_NAME)
