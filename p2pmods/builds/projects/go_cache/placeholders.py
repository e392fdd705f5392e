"""Removes placeholders, the `.info` files without a real time, from Go's module caches and from the store.

Some commands fail without a version's `.info` file, which has its commit time. If no source has that file during an
outage, the node serves a *placeholder* so that the command can finish. But `go` saves it and never asks again, so
`go get -u` could never tell whether that release is newer than a commit. Earlier releases of p2pmods also wrote
placeholders themselves, and stored those of peers.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import P2pmodsError, StoreError
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.builds.projects.go_cache.known_caches import CommandCaches, known_caches
from p2pmods.go.gomod.info import (
    info_for_go,
    placeholder_version,
    timeless_infos,
)
from p2pmods.go.gomod.module import FileKind
from p2pmods.store.module_cache import ModuleCache, is_placeholder_file
from p2pmods.store.trust.evidence import SourceKind
from p2pmods.store.trust.placeholders import is_placeholder

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping
    from pathlib import Path

    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile

MAX_SERVED: Final = 10_000  # placeholders that `go` may be about to save
SAVE_TIMEOUT: Final = 30.0  # seconds within which `go` saves a response, even on a busy machine
CHECK_INTERVAL: Final = 0.5  # seconds
STOP_TIMEOUT: Final = 2.0  # seconds for the last check of a node that is stopping
# An SQL condition for the stored files that are small enough to be placeholders.
_SHORT_INFOS: Final = "place = 0 AND kind = 'info' AND size <= length(version) + 44"


class PlaceholderCleaner:
    """Cleans the user's `default_cache`, those of `projects`, and those of the commands that got a placeholder."""

    def __init__(self, store: Store, projects: Projects, default_cache: Path) -> None:
        self._store = store
        self._projects = projects
        self._default_cache = default_cache
        self._commands = CommandCaches()
        self._deadlines: BoundedDict[FileKey, float] = BoundedDict(MAX_SERVED)
        self._served = trio.lowlevel.ParkingLot()

    def record_served(self, key: FileKey, environ: Mapping[str, str] | None) -> None:
        """Record a placeholder that a client on this machine has received."""
        if environ is not None:
            self._commands.add(environ)
        self._deadlines[key] = trio.current_time() + SAVE_TIMEOUT
        self._served.unpark_all()

    async def run(self) -> None:
        """Remove the placeholders that the node serves, until canceled."""
        try:
            while True:
                if not self._deadlines:
                    await self._served.park()
                await trio.sleep(CHECK_INTERVAL)
                await self._remove_served()
        finally:
            if self._deadlines:  # A temporary node stops as soon as its command has ended.
                with trio.CancelScope(deadline=trio.current_time() + STOP_TIMEOUT, shield=True):
                    await self._remove_served()

    async def _remove_served(self) -> None:
        now = trio.current_time()
        await trio.to_thread.run_sync(self._remove_everywhere, list(self._deadlines), abandon_on_cancel=True)
        for key, deadline in list(self._deadlines.items()):
            if deadline < now:
                del self._deadlines[key]

    async def remove_old(self) -> None:
        """Remove the placeholders from before the node's start. This lists the whole of each cache."""
        await trio.to_thread.run_sync(self._remove_everywhere, None, abandon_on_cancel=True)

    def _remove_everywhere(self, keys: Collection[FileKey] | None) -> None:
        for cache in known_caches(self._projects, self._default_cache, self._commands.directories()):
            with suppress(P2pmodsError):
                for key in cache.short_infos() if keys is None else keys:
                    self.remove(cache, key)

    def remove(self, cache: ModuleCache, key: FileKey) -> bool:
        """Delete the file if it is a placeholder, and return whether it was one. Blocks. Raises StoreError."""
        if key.kind is not FileKind.INFO or not is_placeholder_file(key, path := cache.download / key.url_path):
            return False
        rows = self._store.rows_for(key)
        if any(map(_is_timeless_original, rows)) and not _has_unknown_time(path):
            return False  # This proxy gives no times, so `go` alone would have the same file.
        with suppress(OSError):
            path.unlink()
            self._store.file_rows.delete([row for row in rows if row.path == path])
        return True


async def remove_stored_placeholders(store: Store) -> None:
    """Remove the placeholders that an earlier release has stored. The store writes new ones for file:// readers."""

    def remove() -> None:
        for row in filter(_is_outdated, store.file_rows.select(_SHORT_INFOS)):
            trio.from_thread.check_cancelled()
            store.drop_info(row.key, "it has no time")

    with suppress(StoreError):
        await trio.to_thread.run_sync(remove)


def _is_outdated(row: StoredFile) -> bool:
    is_deliberate = row.synthesized or row.source.kind is SourceKind.PUBLISHED
    if is_deliberate and _has_content(row, info_for_go(row.key.module)):
        return False
    return is_placeholder(row.key, row.sha256, row.source.kind)


def _is_timeless_original(row: StoredFile) -> bool:
    return row.source.kind is SourceKind.UPSTREAM and _has_content(row, *timeless_infos(row.key.module))


def _has_content(row: StoredFile, *contents: bytes) -> bool:
    return any(row.sha256 == hashlib.sha256(data).hexdigest() for data in contents)


def _has_unknown_time(path: Path) -> bool:
    with suppress(OSError):
        return placeholder_version(path.read_bytes()) is not None
    return False
