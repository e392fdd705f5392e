"""Save a seed's progress across restarts: the files that it still has to copy, and the number already copied."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path


Entry = tuple[FileKey, float]


class SeedFile:
    """The file DATA/seed.json.

    Its format is `{"copied": COUNT, "waiting": [[PATH, VERSION, "mod" or "zip", UNIX_TIME], ...]}`.
    """

    def __init__(self, data: Path) -> None:
        self.state = StateFile(data, DeclaredFile.SEED, is_synced=False)

    def read(self) -> tuple[int, list[Entry]]:
        """Return the number of copied files and the queue, or `(0, [])` if the file is missing or corrupt."""
        saved = self.state.load(_parse)
        self.state.log_damage()
        return saved or (0, [])

    def write(self, copied: int, waiting: Iterable[Entry]) -> None:
        """Replace the file, or leave that pending. Blocks."""
        items = [[key.module.path, key.module.version, key.kind.value, since] for key, since in waiting]
        self.state.save({"copied": copied, "waiting": items})


def _parse(document: Any) -> tuple[int, list[Entry]]:
    if not isinstance(copied := document["copied"], int) or copied < 0:
        raise ValueError("invalid count")
    return copied, [_parse_entry(item) for item in document["waiting"]]


def _parse_entry(item: Any) -> Entry:
    match item:
        case [str(path), str(version), ("mod" | "zip") as kind, int() | float() as since]:
            return FileKey(ModuleVersion(path, version), FileKind(kind)), float(since)
    raise ValueError("invalid entry")
