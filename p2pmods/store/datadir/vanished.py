"""Remember the public zips that the upstream has stopped serving.

They cannot be downloaded again, so the list is not in the index, whose rebuild would lose it.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any

from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.go.gomod.module import ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.store.datadir.layout import Layout


class VanishedZips:
    """The file DATA/vanished.json, whose format is `{"zips": ["PATH@VERSION.zip", ...]}`. Thread-safe."""

    def __init__(self, layout: Layout) -> None:
        self.file = StateFile(layout.data, DeclaredFile.VANISHED, reads_again=True)
        self._lock = threading.Lock()  # The event loop takes it, so it is never held during I/O.
        self._names = self._saved = self.file.load(_parse) or frozenset()
        self.file.log_damage()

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
        """Save the names if they have changed, and read the file again after a read error. Blocks."""
        with self.file.lock:
            if self.file.is_held:
                self.add(self.file.load(_parse) or ())
            if self._names is not self._saved and not self.file.is_held:
                self._saved = self._names
                self.file.save({"zips": sorted(self._saved)})


def _parse(document: Any) -> frozenset[str]:
    return frozenset(map(_parse_name, document["zips"]))


def _parse_name(name: object) -> str:
    path, _, version = str(name).removesuffix(".zip").rpartition("@")
    return f"{ModuleVersion(path, version)}.zip"
