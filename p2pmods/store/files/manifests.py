"""Signed manifests beside the files of their module version, as `v1.2.0.manifest`, which go ignores."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.errors import MalformedData
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.sumdb.note import MAX_NOTE
from p2pmods.trust.manifest import SignedManifest, open_manifest

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.store.datadir.layout import Layout

ENDING: Final = ".manifest"


class ManifestFiles:
    """One for each module version at most."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def has(self, module: ModuleVersion) -> bool:
        """Whether there is one, right or not."""
        return os.path.lexists(self._path(module))

    def read(self, module: ModuleVersion) -> SignedManifest | None:
        """The manifest, its signatures checked; None when there is none, or a damaged one."""
        return read_manifest(self._layout.modules, module)

    def keep(self, manifest: SignedManifest) -> None:
        """Put it in place of the one that is there. Raises OSError."""
        path = self._path(manifest.manifest.module)
        fs.make_directories(self._layout.data, path.parent)
        fs.write_whole(path, manifest.note, scratch=self._layout.tmp, is_synced=False)

    def remove(self, module: ModuleVersion) -> None:
        fs.remove(self._path(module))

    def _path(self, module: ModuleVersion) -> Path:
        return self._layout.modules / manifest_name(module)


def manifest_name(module: ModuleVersion) -> str:
    """Its path below a directory that is laid out as a module proxy."""
    return FileKey(module, FileKind.ZIP).url_path.removesuffix(".zip") + ENDING


def read_manifest(modules: Path, module: ModuleVersion) -> SignedManifest | None:
    """The manifest in such a directory, its signatures checked; None when there is none, a damaged one or a link."""
    path = modules / manifest_name(module)
    if fs.is_inside(modules, path):
        with suppress(OSError, MalformedData), fs.stream_regular(path) as stream:
            return open_manifest(stream.read(MAX_NOTE + 1), module)
    return None
