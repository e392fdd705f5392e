"""Record which private files came from teammates, and who their witnesses are.

`protocol/transfer/witness_messages.py` explains witnesses. DATA/witnesses has one file for each version, so the
records do not depend on the index. A copy whose record is missing or damaged has no witness.
"""

from __future__ import annotations

import hashlib
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, StoreError
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.protocol.transfer.witness_messages import MAX_WITNESSES, Witness
from p2pmods.protocol.wire.codec import MAX_MESSAGE, decode_part, encode_part, part
from p2pmods.store.datadir import fs
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.store.datadir.layout import Layout
    from p2pmods.store.index.marks_refusals_alarms import SideTables

_MAX_ENTRIES: Final = 32  # contents of one version's files; later ones are not recorded


@part
class _Entry:
    """The statements about one content of a `.mod` or zip."""

    kind: str
    h1: str
    witnesses: tuple[Witness, ...]


@part
class _Record:
    """The contents of a version's file."""

    entries: tuple[_Entry, ...]


class WitnessFiles:
    """The directory of records. Every method blocks briefly."""

    def __init__(self, layout: Layout, side_tables: SideTables) -> None:
        self._directory = layout.data / DeclaredFile.WITNESSES.file_name
        self._tmp = layout.tmp
        self._lock = threading.Lock()
        if not self._directory.exists():
            with suppress(OSError, StoreError):  # The next start tries again.
                self._create(side_tables)

    def _create(self, side_tables: SideTables) -> None:
        """Create the directory. An older release knew only the sender of each copy, which becomes its witness."""
        staging = self._tmp / self._directory.name
        staging.mkdir(mode=0o700)
        for module in {key.module for key, _ in side_tables.all_pinned()}:
            entries = tuple(
                _Entry(kind.value, h1, (Witness(source.id),))
                for kind, h1, source in side_tables.pinned(module)
                if source.kind is SourceKind.PEER
            )
            if entries:
                fs.write_atomic(staging / self.path(module).name, encode_part(_Record(entries)), is_synced=False)
        fs.rename(staging, self._directory)

    def path(self, module: ModuleVersion) -> Path:
        return self._directory / hashlib.sha256(str(module).encode()).hexdigest()

    def read(self, key: FileKey, h1: str) -> list[Witness] | None:
        """Return the intact statements about a file, or None if no teammate is known to have sent it."""
        if (entry := self._entries(key.module).get((key.kind.value, h1))) is None:
            return None
        return [witness for witness in entry.witnesses if not witness.signer or witness.is_signed_for(key, h1)]

    def add(
        self, key: FileKey, h1: str, witnesses: Iterable[Witness], may_sign: Callable[[str], bool], *, is_synced: bool
    ) -> None:
        """Record that a teammate has sent a file. If there are too many statements, keep those that count.

        Raises OSError.
        """
        with self._lock:
            known = self.read(key, h1)
            merged = dict.fromkeys([*(known or ()), *witnesses])
            best = sorted(merged, key=lambda witness: not witness.counts(may_sign))[:MAX_WITNESSES]
            if best == known:
                return
            entries = self._entries(key.module)
            entries[key.kind.value, h1] = _Entry(key.kind.value, h1, tuple(best))
            record = _Record(tuple(entries.values())[:_MAX_ENTRIES])
            fs.write_atomic(self.path(key.module), encode_part(record), scratch=self._tmp, is_synced=is_synced)
        if is_synced:
            fs.sync_directory(self._directory)

    def remove(self, module: ModuleVersion) -> None:
        with self._lock:
            fs.remove(self.path(module))

    def _entries(self, module: ModuleVersion) -> dict[tuple[str, str], _Entry]:
        with suppress(OSError, MalformedData), fs.stream_regular(self.path(module)) as stream:
            record = decode_part(_Record, stream.read(MAX_MESSAGE + 1))
            return {(entry.kind, entry.h1): entry for entry in record.entries}
        return {}
