"""Remember the public zips that the upstream has stopped serving.

They cannot be downloaded again, so the list is not in the index, whose rebuild would lose it.

The list also has the zips that the upstream may never have had, as with a curated mirror. They get the same
protection, because the node cannot rule out a takedown, but they are not reported.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from p2pmods.base.errors import printable
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.go.gomod.module import ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.store.datadir.layout import Layout

MAX_REASON_LENGTH: Final = 700  # characters: the status, and as much of the body as `go` shows


class Absence(NamedTuple):
    """The proxy's response to a request for a zip, and whether there is evidence that it once had the zip."""

    reason: str
    was_served: bool


class VanishedZips:
    """The file DATA/vanished.json, whose format is `{"zips": [NAME, ...], "absences": {NAME: Absence}}`.

    A NAME is PATH@VERSION.zip. Earlier releases saved no absences. Thread-safe.
    """

    def __init__(self, layout: Layout) -> None:
        self.file = StateFile(layout.data, DeclaredFile.VANISHED, reads_again=True)
        self._lock = threading.Lock()  # The event loop takes it, so it is never held during I/O.
        self._zips = self._saved = self.file.load(_parse) or {}  # replaced, never changed
        self._names = frozenset(self._zips)
        self.file.log_damage()

    def names(self) -> frozenset[str]:
        """Return the names of the zips. The result is the same object until they change."""
        return self._names

    def reported(self) -> frozenset[str]:
        """Return `names` without the zips that the upstream may never have had."""
        return frozenset(name for name, absence in self._zips.items() if absence is None or absence.was_served)

    def absence(self, name: str) -> Absence | None:
        return self._zips.get(name)

    def reason(self, name: str) -> str:
        """Return the proxy's response as one line of plain text, or "" if it is unknown."""
        absence = self.absence(name)
        return "" if absence is None else printable(absence.reason, MAX_REASON_LENGTH)

    def add(self, names: Iterable[str], absence: Absence | None = None) -> None:
        with self._lock:
            self._replace(self._zips | dict.fromkeys(names, absence))

    def discard(self, names: Iterable[str]) -> None:
        with self._lock:
            if known := self._names.intersection(names):
                self._replace({name: absence for name, absence in self._zips.items() if name not in known})

    def _replace(self, zips: dict[str, Absence | None]) -> None:
        if zips != self._zips:
            self._zips = zips
        if zips.keys() != self._names:
            self._names = frozenset(zips)

    def save(self) -> None:
        """Save the names if they have changed, and read the file again after a read error. Blocks."""
        with self.file.lock:
            if self.file.is_held:
                saved = self.file.load(_parse) or {}
                with self._lock:
                    self._replace(saved | self._zips)
            if self._zips is not self._saved and not self.file.is_held:
                self._saved = self._zips
                absences = {name: absence for name, absence in self._saved.items() if absence is not None}
                self.file.save({"zips": sorted(self._saved), "absences": absences})


def _parse(document: Any) -> dict[str, Absence | None]:
    names = list(map(_parse_name, document["zips"]))
    saved = dict(document.get("absences", {}))
    absences = {name: Absence(str(reason), bool(was_served)) for name, (reason, was_served) in saved.items()}
    return {name: absences.get(name) for name in names}


def _parse_name(name: object) -> str:
    path, _, version = str(name).removesuffix(".zip").rpartition("@")
    return f"{ModuleVersion(path, version)}.zip"
