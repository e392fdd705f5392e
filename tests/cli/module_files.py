"""Modules on disk, laid out as a store or a module cache has them, for a real go command to load."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.gomod.h1 import hash_go_mod
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.gomod.zipcheck import check_module_zip
from p2pmods.testing.modzips import make_module_zip

if TYPE_CHECKING:
    from pathlib import Path


class ModuleFiles:
    """`place` is laid out like `$GOMODCACHE/cache/download`."""

    def __init__(self, place: Path) -> None:
        self.place = place

    def add(self, module: str, files: dict[str, str], *requires: str) -> str:
        """Put a module there; its two go.sum lines."""
        path, _, version = module.partition("@")
        one = ModuleVersion(path, version)
        needs = "".join(f"require {need.replace('@', ' ')}\n" for need in requires)
        mod = f"module {path}\n\ngo 1.21\n{needs}".encode()
        data = make_module_zip(one, {"go.mod": mod, **{name: text.encode() for name, text in files.items()}})
        h1 = check_module_zip(one, len(data), lambda offset, length: data[offset : offset + length]).h1
        info = f'{{"Version":"{version}","Time":"2024-01-01T00:00:00Z"}}'.encode()
        for kind, content in ((FileKind.MOD, mod), (FileKind.ZIP, data), (FileKind.INFO, info)):
            self.file(module, kind).parent.mkdir(parents=True, exist_ok=True)
            self.file(module, kind).write_bytes(content)
        return f"{path} {version} {h1}\n{path} {version}/go.mod {hash_go_mod(mod)}\n"

    def file(self, module: str, kind: FileKind) -> Path:
        path, _, version = module.partition("@")
        return self.place / FileKey(ModuleVersion(path, version), kind).url_path

    def zip(self, module: str) -> Path:
        return self.file(module, FileKind.ZIP)

    def remove(self, module: str) -> None:
        """The module is gone, all of it."""
        for kind in FileKind:
            self.file(module, kind).unlink()


def contents(directory: Path) -> dict[str, bytes]:
    """Every file below it."""
    return {
        path.relative_to(directory).as_posix(): path.read_bytes() for path in directory.rglob("*") if path.is_file()
    }
