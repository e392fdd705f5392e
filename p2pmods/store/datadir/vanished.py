"""Remember the public zips that the upstream has stopped serving.

They cannot be downloaded again, so the list is not in the index, whose rebuild would lose it.
"""

from __future__ import annotations

import json
import threading
from typing import TYPE_CHECKING, Any, Final

import structlog

from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.store.datadir.layout import Layout

FILE_NAME: Final = "vanished.json"
MAX_FILE_SIZE: Final = 64 << 20  # bytes; far more than the names of all zips that projects may need

log = structlog.get_logger()


class VanishedZips:
    """The file DATA/vanished.json, whose format is `{"zips": ["PATH@VERSION.zip", ...]}`. Thread-safe."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._path = layout.data / FILE_NAME
        self._lock = threading.Lock()
        self._save_lock = threading.Lock()
        self._names = self._saved = self._read()

    def names(self) -> frozenset[str]:
        """Return the names of the zips. The result is the same object until they change."""
        return self._names

    def add(self, names: Iterable[str]) -> None:
        with self._lock:
            if new := set(names) - self._names:
                self._names |= new

    def discard(self, names: Iterable[str]) -> None:
        with self._lock:
            if known := self._names.intersection(names):
                self._names -= known

    def save(self) -> None:
        """Write the file if the names have changed. Blocks. Raises StoreError."""
        if self._names is self._saved:
            return
        with self._save_lock, fs.as_store_error("write", self._path):
            names = self._names
            data = json.dumps({"zips": sorted(names)}).encode()
            fs.write_atomic(self._path, data, scratch=self._layout.tmp, is_synced=True)
            self._saved = names

    def _read(self) -> frozenset[str]:
        try:
            return read_json(self._path, MAX_FILE_SIZE, _parse) or frozenset()
        except BrokenFile as error:
            log.warning("failed to read the list of vanished versions; checking them again", reason=str(error))
            return frozenset()


def _parse(document: Any) -> frozenset[str]:
    return frozenset(map(_parse_name, document["zips"]))


def _parse_name(name: object) -> str:
    path, _, version = str(name).removesuffix(".zip").rpartition("@")
    return f"{ModuleVersion(path, version)}.zip"
