"""Maintain the extra files that `GOPROXY=file://DATA/modules` needs: `list`, and an `.info` for every version.

The `go` command reads the `.info`, `.mod` and `.zip` of a version. If the store has only the `.mod` and the zip, we
synthesize an `.info` and flag its row. `Store.get` never returns such a file, so the node still requests the real
one, which replaces it on commit. After an index rebuild, a synthesized file is recognized by its bytes, which depend
only on the version.

`list` contains the versions that can be served in full. If the highest version ever seen is not among them, there is
no `list` at all, because an incomplete one would make `go get x@latest` downgrade silently.

These files can be regenerated, so they are not fsynced.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from p2pmods.go.gomod.info import format_info, synthesize_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.version_list import format_list, latest, sort_versions
from p2pmods.store.datadir import fs
from p2pmods.store.trust.evidence import Source, SourceKind
from p2pmods.store.types import CachedVersion, StoredFile

if TYPE_CHECKING:
    import os
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.store.datadir.layout import Layout
    from p2pmods.store.index.files_table import FileRows
    from p2pmods.store.index.version_lists import UpstreamLists


def synthesized_info(module: ModuleVersion) -> bytes:
    """Return the contents of the synthesized `.info` for `module`."""
    return format_info(synthesize_info(module))


class FileProxy:
    """Keeps `list` and the synthesized `.info` files up to date.

    The caller of `update` must hold the module path's lock. Methods raise OSError or StoreError.
    """

    def __init__(
        self, layout: Layout, rows: FileRows, upstream_lists: UpstreamLists, clock: Callable[[], float]
    ) -> None:
        self._layout = layout
        self._rows = rows
        self._upstream_lists = upstream_lists
        self._clock = clock

    def versions(self, path: str) -> list[CachedVersion]:
        """Return the versions that have at least one file that is not synthesized, in semver order."""
        stored, _ = self._stored_kinds(path)
        return [CachedVersion.from_kinds(version, stored[version]) for version in sort_versions(stored)]

    def update(self, path: str) -> None:
        """Update `list` and the synthesized `.info` files of a module path."""
        stored, synthesized = self._stored_kinds(path)
        complete = {version for version, kinds in stored.items() if {FileKind.MOD, FileKind.ZIP} <= kinds}
        missing_info = {version for version in complete if FileKind.INFO not in stored[version]}
        for version in missing_info - synthesized:
            self._synthesize(ModuleVersion(path, version))
        for version in synthesized - missing_info:
            self._drop_synthesized(
                FileKey(ModuleVersion(path, version), FileKind.INFO),
                has_real_info=FileKind.INFO in stored.get(version, ()),
            )
        self._write_list(path, complete, set(stored))

    def _stored_kinds(self, path: str) -> tuple[dict[str, set[FileKind]], set[str]]:
        stored: dict[str, set[FileKind]] = {}
        synthesized = set()
        for version, kind, is_synthesized in self._rows.files_for_path(path):
            if is_synthesized:
                synthesized.add(version)
            else:
                stored.setdefault(version, set()).add(kind)
        return stored, synthesized

    def _synthesize(self, module: ModuleVersion) -> None:
        key, data = FileKey(module, FileKind.INFO), synthesized_info(module)
        target = self._layout.file(key)
        fs.write_atomic(target, data, scratch=self._layout.tmp, is_synced=False)
        self._rows.put(synthesized_row(key, self._layout, data, self._clock(), target.lstat()))

    def _drop_synthesized(self, key: FileKey, *, has_real_info: bool) -> None:
        row = self._rows.get(key)
        if row is not None and row.synthesized and not has_real_info:
            fs.remove(row.path)
            self._rows.delete([row])

    def _write_list(self, path: str, complete: set[str], stored: set[str]) -> None:
        """Write `list`, or remove it if the latest known version is not `complete`.

        Partly stored versions count as known, because a build may need only a version's go.mod.
        """
        target = self._layout.list_file(path)
        highest = self._upstream_lists.highest(path)
        if not complete or latest([*stored, *([highest] if highest else [])]) not in complete:
            fs.remove(target)
            return
        data = format_list(complete)
        if _read_or_empty(target) != data:
            fs.write_atomic(target, data, scratch=self._layout.tmp, is_synced=False)


def synthesized_row(key: FileKey, layout: Layout, data: bytes, now: float, status: os.stat_result) -> StoredFile:
    """Return the index row for a synthesized `.info`."""
    return StoredFile(
        key=key,
        path=layout.file(key),
        size=len(data),
        sha256=hashlib.sha256(data).hexdigest(),
        h1=None,
        source=Source(SourceKind.STORE, "synthesised", now),
        evidence=(),
        fingerprint=fs.fingerprint(status),
        synthesized=True,
    )


def _read_or_empty(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
