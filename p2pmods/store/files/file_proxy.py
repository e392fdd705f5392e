"""What `GOPROXY=file://DATA/modules` needs beside the stored files: `list`, and an `.info` for every version.

The go command reads `.info`, `.mod` and `.zip` of a version. If we hold the `.mod` and the zip only, we synthesise an
`.info`. Its row says `synthesised`: `Store.get` never returns it, the node still asks for the real one, and
committing that replaces it. After a rebuild of the index it is recognised by its bytes, which follow from the version
alone.

`list` names the versions that can be delivered. If the highest version ever seen is not among them, there is no
`list`: a shortened one would make `go get x@latest` downgrade, with exit status 0. These files are derived, so none
is fsynced.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from p2pmods.gomod.info import format_info, synthesise_info
from p2pmods.gomod.listing import format_list, in_order, latest
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.store.types import HeldVersion, StoredFile
from p2pmods.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    import os
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.store.datadir.layout import Layout
    from p2pmods.store.index.files_table import FileRows
    from p2pmods.store.index.version_lists import UpstreamLists


def synthesised_info(module: ModuleVersion) -> bytes:
    """The `.info` that we would write for `module`."""
    return format_info(synthesise_info(module))


class FileProxy:
    """Keeps these files up to date. The caller holds the path's lock; errors are OSError and StoreError."""

    def __init__(
        self, layout: Layout, rows: FileRows, upstream_lists: UpstreamLists, clock: Callable[[], float]
    ) -> None:
        self._layout = layout
        self._rows = rows
        self._upstream_lists = upstream_lists
        self._clock = clock

    def versions(self, path: str) -> list[HeldVersion]:
        """The versions with at least one file that is not synthesised, in semver order."""
        held, _ = self._kinds(path)
        return [HeldVersion.of(version, held[version]) for version in in_order(held)]

    def update(self, path: str) -> None:
        """Update `list` and the synthesised `.info`s of a module path."""
        held, synthesised = self._kinds(path)
        complete = {version for version, kinds in held.items() if {FileKind.MOD, FileKind.ZIP} <= kinds}
        lacking = {version for version in complete if FileKind.INFO not in held[version]}
        for version in lacking - synthesised:
            self._synthesise(ModuleVersion(path, version))
        for version in synthesised - lacking:
            self._drop(
                FileKey(ModuleVersion(path, version), FileKind.INFO), real=FileKind.INFO in held.get(version, ())
            )
        self._write_list(path, complete, set(held))

    def _kinds(self, path: str) -> tuple[dict[str, set[FileKind]], set[str]]:
        held: dict[str, set[FileKind]] = {}
        synthesised = set()
        for version, kind, is_synthesised in self._rows.of_path(path):
            if is_synthesised:
                synthesised.add(version)
            else:
                held.setdefault(version, set()).add(kind)
        return held, synthesised

    def _synthesise(self, module: ModuleVersion) -> None:
        key, data = FileKey(module, FileKind.INFO), synthesised_info(module)
        target = self._layout.file(key)
        fs.write_whole(target, data, scratch=self._layout.tmp, is_synced=False)
        self._rows.put(synthesised_row(key, self._layout, data, self._clock(), target.lstat()))

    def _drop(self, key: FileKey, *, real: bool) -> None:
        row = self._rows.get(key)
        if row is not None and row.synthesised and not real:
            fs.remove(row.path)
            self._rows.delete([row])

    def _write_list(self, path: str, complete: set[str], held: set[str]) -> None:
        """Versions `held` in part count as seen: a build may need only the go.mod of a version."""
        target = self._layout.list_file(path)
        highest = self._upstream_lists.highest(path)
        if not complete or latest([*held, *([highest] if highest else [])]) not in complete:
            fs.remove(target)
            return
        data = format_list(complete)
        if _read_or_empty(target) != data:
            fs.write_whole(target, data, scratch=self._layout.tmp, is_synced=False)


def synthesised_row(key: FileKey, layout: Layout, data: bytes, now: float, status: os.stat_result) -> StoredFile:
    """The row of an `.info` that we wrote ourselves."""
    return StoredFile(
        key=key,
        path=layout.file(key),
        size=len(data),
        sha256=hashlib.sha256(data).hexdigest(),
        h1=None,
        source=Source(SourceKind.STORE, "synthesised", now),
        evidence=(),
        fingerprint=fs.fingerprint(status),
        synthesised=True,
    )


def _read_or_empty(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
