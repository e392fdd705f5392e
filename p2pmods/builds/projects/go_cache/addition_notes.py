"""Tells the node which files `p2pmods run` has added to Go's module cache, so that it can remove the unused ones.

Only the node writes the cache's history, so the command leaves a note in DATA/cache-additions. The node ignores that
note until the command has exited, because a script may need the files at any time. Everything here blocks.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import psutil

from p2pmods.base.system.state_files import BrokenFile, DamagedFile, read_json
from p2pmods.builds.projects.go_cache.added_files import additions_to_json, parse_additions
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.secret_files import write_private_json
from p2pmods.store.module_cache import ModuleCache

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.builds.projects.go_cache.added_files import Addition
    from p2pmods.builds.projects.go_cache.cache_history import CacheHistory
    from p2pmods.go.gomod.module import FileKey


class _Note(NamedTuple):
    """The `additions` of one command to a `cache`, and whether that command `is_running`."""

    is_running: bool
    cache: ModuleCache
    additions: dict[FileKey, Addition]


def write_note(data: Path, cache: ModuleCache, additions: Mapping[FileKey, Addition]) -> None:
    """Record the files that this process is about to add. Raises OSError."""
    directory = data / DeclaredFile.CACHE_ADDITIONS.file_name
    directory.mkdir(mode=0o700, exist_ok=True)
    note = {"pid": os.getpid(), "cache": str(cache.directory), "added": additions_to_json(additions)}
    write_private_json(directory / f"{os.urandom(8).hex()}.json", note)


def import_notes(data: Path, history: CacheHistory) -> None:
    """Move the notes of the commands that have exited into `history`. A failed note waits for the next call."""
    directory = data / DeclaredFile.CACHE_ADDITIONS.file_name
    with suppress(OSError):
        for path in list(directory.glob("[!.]*.json")):
            _import_note(path, history)
            with suppress(OSError):
                directory.rmdir()


def _import_note(path: Path, history: CacheHistory) -> None:
    try:
        note = read_json(path, DeclaredFile.CACHE_ADDITIONS.limit, _parse)
    except DamagedFile:
        path.unlink()
        return
    except BrokenFile:
        return
    if note is None or note.is_running:
        return
    record = history.record(note.cache)
    for key, addition in note.additions.items():
        if addition.is_at(note.cache.download / key.url_path):
            record.added[key] = addition
    history.save()
    path.unlink()


def _parse(saved: Any) -> _Note:
    if "\0" in saved["cache"]:
        raise ValueError("invalid path")
    return _Note(psutil.pid_exists(saved["pid"]), ModuleCache(Path(saved["cache"])), parse_additions(saved["added"]))
