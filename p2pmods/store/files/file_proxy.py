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
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.info import format_info, info_for_go, synthesize_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.semver import is_pseudo_version
from p2pmods.go.gomod.version_list import format_list, latest, sort_versions
from p2pmods.store.datadir import fs
from p2pmods.store.trust.evidence import Source, SourceKind
from p2pmods.store.types import CachedVersion, StoredFile

if TYPE_CHECKING:
    import os
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from p2pmods.store.datadir.layout import Layout
    from p2pmods.store.index.files_table import FileRows
    from p2pmods.store.index.version_lists import UpstreamLists

MAX_RELISTED_VERSIONS: Final = 500  # A module with more is not listed again for each of its pseudo-versions.


def synthesized_info(module: ModuleVersion) -> bytes:
    """Return the synthesized `.info` for another node. A `go` command gets `info_for_go` instead."""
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
        self._lists_tags: dict[str, bool] = {}  # for each module with more than MAX_RELISTED_VERSIONS
        self.postponed: set[str] = set()  # the modules that have no `list` until their next full update

    def versions(self, path: str) -> list[CachedVersion]:
        """Return the versions that have at least one file that is not synthesized, in semver order."""
        stored, _ = _stored_kinds(self._rows.files_for_path(path))
        return [CachedVersion.from_kinds(version, stored[version]) for version in sort_versions(stored)]

    def update(self, path: str, version: str | None = None) -> None:
        """Update `list` and the synthesized `.info` files of a module path, of which only `version` has changed."""
        if version is not None and path in self._lists_tags and is_pseudo_version(version):
            self._update_pseudo_version(ModuleVersion(path, version))
            return
        stored, synthesized = _stored_kinds(self._rows.files_for_path(path))
        complete = self._update_infos(path, stored, synthesized)
        self._write_list(path, complete, set(stored))
        self.postponed.discard(path)
        self._lists_tags.pop(path, None)
        if len(stored) > MAX_RELISTED_VERSIONS:
            self._lists_tags[path] = not all(map(is_pseudo_version, complete))

    def _update_pseudo_version(self, module: ModuleVersion) -> None:
        rows = filter(None, (self._rows.get(FileKey(module, kind)) for kind in FileKind))
        stored, synthesized = _stored_kinds((module.version, row.key.kind, row.synthesized) for row in rows)
        self._update_infos(module.path, stored, synthesized)
        if not self._lists_tags[module.path]:  # A list of tags does not depend on pseudo-versions.
            fs.remove(self._layout.list_file(module.path))
            self.postponed.add(module.path)

    def _update_infos(self, path: str, stored: dict[str, set[FileKind]], synthesized: set[str]) -> set[str]:
        """Add and drop synthesized `.info` files, and return the versions that can be served in full."""
        complete = {version for version, kinds in stored.items() if {FileKind.MOD, FileKind.ZIP} <= kinds}
        missing_info = {version for version in complete if FileKind.INFO not in stored[version]}
        for version in missing_info - synthesized:
            self._synthesize(ModuleVersion(path, version))
        for version in synthesized - missing_info:
            self._drop_synthesized(
                FileKey(ModuleVersion(path, version), FileKind.INFO),
                has_real_info=FileKind.INFO in stored.get(version, ()),
            )
        return complete

    def _synthesize(self, module: ModuleVersion) -> None:
        key, data = FileKey(module, FileKind.INFO), info_for_go(module)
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


def _stored_kinds(files: Iterable[tuple[str, FileKind, bool]]) -> tuple[dict[str, set[FileKind]], set[str]]:
    stored: dict[str, set[FileKind]] = {}
    synthesized = set()
    for version, kind, is_synthesized in files:
        if is_synthesized:
            synthesized.add(version)
        else:
            stored.setdefault(version, set()).add(kind)
    return stored, synthesized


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
