"""Save a seed's progress across restarts: the files that it still has to copy, and the number already copied."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final

import structlog

from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import Layout

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

FILE_NAME: Final = "seed.json"
MAX_FILE_SIZE: Final = 16 << 20  # bytes; enough for more than 16,000 long names

log = structlog.get_logger()

Entry = tuple[FileKey, float]


class SeedFile:
    """The file DATA/seed.json.

    Its format is `{"copied": COUNT, "waiting": [[PATH, VERSION, "mod" or "zip", UNIX_TIME], ...]}`.
    """

    def __init__(self, data: Path) -> None:
        self._layout = Layout(data)

    @property
    def path(self) -> Path:
        return self._layout.data / FILE_NAME

    def read(self) -> tuple[int, list[Entry]]:
        """Return the number of copied files and the queue, or `(0, [])` if the file is missing or corrupt."""
        try:
            return read_json(self.path, MAX_FILE_SIZE, _parse) or (0, [])
        except BrokenFile as error:
            log.warning("failed to read the seed's copy queue; starting with an empty one", reason=str(error))
            return 0, []

    def write(self, copied: int, waiting: Iterable[Entry]) -> None:
        """Replace the file. Blocks. Raises StoreError."""
        items = [[key.module.path, key.module.version, key.kind.value, since] for key, since in waiting]
        data = json.dumps({"copied": copied, "waiting": items}, separators=(",", ":")).encode()
        with fs.as_store_error("write", self.path):
            fs.write_atomic(self.path, data, scratch=self._layout.tmp, is_synced=False)


def _parse(document: Any) -> tuple[int, list[Entry]]:
    if not isinstance(copied := document["copied"], int) or copied < 0:
        raise ValueError("invalid count")
    return copied, [_parse_entry(item) for item in document["waiting"]]


def _parse_entry(item: Any) -> Entry:
    match item:
        case [str(path), str(version), ("mod" | "zip") as kind, int() | float() as since]:
            return FileKey(ModuleVersion(path, version), FileKind(kind)), float(since)
    raise ValueError("invalid entry")
