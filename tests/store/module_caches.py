"""Fill a GOMODCACHE without running the `go` command."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.store.samples import content_of
from tests.world import WIDGET, World, zip_h1

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.store.module_cache import ModuleCache


def fill_module_cache(world: World, directory: Path, module: ModuleVersion = WIDGET) -> Path:
    """Fill a GOMODCACHE as the `go` command would, but without any checksum database record."""
    for kind, data in (
        (FileKind.INFO, f'{{"Version":"{module.version}","Time":"2024-01-02T03:04:05Z"}}'.encode()),
        (FileKind.MOD, f"module {module.path}\n".encode()),
        (FileKind.ZIP, world.zips[module]),
    ):
        path = directory / "cache" / "download" / FileKey(module, kind).url_path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
    path.with_suffix(".ziphash").write_text(zip_h1(module, world.zips[module]))
    return directory


def add_file(cache: ModuleCache, file: FileKey, data: bytes | None = None) -> Path:
    path = cache.download / file.url_path
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content_of(file) if data is None else data)
    return path


def backdate(cache: ModuleCache) -> None:
    for directory in cache.directories():
        os.utime(directory, (1, 1))
