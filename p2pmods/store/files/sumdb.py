"""The on-disk files of one checksum database: lookup responses, tiles and verified tree heads.

`DATA/modules/sumdb/<name>/` is public, and is also read through `GOPROXY=file://DATA/modules`. It contains
`supported`, `latest`, `lookup/` and `tile/`. A lookup file includes the tree head that was newest when it was
written, and is never rewritten. The right-edge tiles of every head ever stored must therefore stay available. A
partial tile is removed once its full tile is on disk, because the `go` command then uses a prefix of the full tile.

`DATA/sumdb/<name>/` is private to the node:

- `heads.json` lists the newest MAX_HEADS heads, and is the commit point of every update.
- `growth.json` records the size of the newest head on each day.
- `frozen.json` exists once the database has been caught signing two different logs. Only `p2pmods alarms unfreeze`
  removes it, while no node is running.

Every file is written under a temporary name and renamed, and tiles are written before the lookups and heads that need
them. A crash between two writes therefore leaves either the old state or the new one. While the disk is full or low
on space, files are kept in memory and written with a later update.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import shutil
import threading
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.errors import InvalidPath, InvalidVersion, MalformedData, StoreError, SumdbSecurityError, printable
from p2pmods.base.system.files import sync_directory, write_atomic
from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gomod.module import ModuleVersion, unescape_path, unescape_version
from p2pmods.go.sumdb.note import MAX_NOTE, Verifier
from p2pmods.go.sumdb.record_dating import MAX_GROWTH, LogGrowth, format_growth, parse_growth
from p2pmods.go.sumdb.records import MAX_LOOKUP, lookup_path
from p2pmods.go.sumdb.tiles import FULL, Tile
from p2pmods.go.sumdb.tlog import HASH_SIZE, TreeHead, open_head
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.fs import make_directories
from p2pmods.store.free_space import is_low_on_space

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence


# Bytes to read first. Few files are larger, and allocating `limit` bytes for every read would be slower.
_TYPICAL_FILE_SIZE: Final = 16 << 10


class SumdbDirectory:
    """Read access to a directory with the layout of Go's `cache/download/sumdb/<name>`.

    It contains `lookup/<path>@<version>` and `tile/8/L/NNN[.p/W]`. The store has one such directory. The `go` command
    has another in the module cache, and does not write it atomically. Data read here may therefore be incomplete,
    stale or tampered with, and the caller must verify it. `root` need not exist.
    """

    def __init__(self, root: Path) -> None:
        self.root = root

    def tile_path(self, tile: Tile) -> Path:
        return Path(self._tile_name(tile))

    def _tile_name(self, tile: Tile) -> str:
        return f"{self.root}/tile/{tile.path}"

    def lookup_path(self, module: ModuleVersion) -> Path:
        return Path(self._lookup_name(module))

    def _lookup_name(self, module: ModuleVersion) -> str:
        """Return the path as a string. In a new store most lookups miss, and a Path would cost more than the miss."""
        return f"{self.root}/lookup/{lookup_path(module)}"

    def tiles(self, tile: Tile) -> Iterator[bytes]:
        """Yield candidate contents for `tile`, truncated to its width.

        The exact file comes first, then the full tile, then wider partial tiles.
        """
        for candidate in self._candidates(tile):
            data = self.read(self._tile_name(candidate), candidate.size)
            if data is not None and len(data) == candidate.size:
                yield data[: tile.size]

    def lookup(self, module: ModuleVersion) -> bytes | None:
        """Return the stored lookup response for `module`, or None."""
        return self.read(self._lookup_name(module), MAX_LOOKUP)

    def lookups(self, limit: int) -> Iterator[bytes]:
        """Yield up to `limit` stored lookup responses, in no particular order."""
        for directory, _, names in os.walk(self.root / "lookup"):
            for name in names:
                if limit <= 0:
                    return
                limit -= 1
                data = self.read(Path(directory, name), MAX_LOOKUP)
                if data is not None:
                    yield data

    def recorded_versions(self) -> list[ModuleVersion]:
        """Return the versions that have a lookup response."""
        versions = []
        for path in (self.root / "lookup").rglob("*@*"):
            module_path, _, version = path.relative_to(self.root / "lookup").as_posix().rpartition("@")
            with contextlib.suppress(InvalidPath, InvalidVersion):
                versions.append(ModuleVersion(unescape_path(module_path), unescape_version(version)))
        return versions

    def count_lookups(self) -> int:
        """Return the number of stored lookup responses."""
        count = 0
        for _, _, names in os.walk(self.root / "lookup"):
            stop_if_cancelled()
            count += len(names)
        return count

    def read(self, path: Path | str, limit: int) -> bytes | None:
        """Return the file's contents, or None if it is missing, unreadable or longer than `limit` bytes."""
        try:
            with fs.stream_regular(path) as file:
                data = file.read(min(limit, _TYPICAL_FILE_SIZE) + 1)
                if _TYPICAL_FILE_SIZE < len(data) <= limit:
                    data += file.read(limit + 1 - len(data))
        except OSError:
            return None
        return data if len(data) <= limit else None

    def _candidates(self, tile: Tile) -> Iterator[Tile]:
        yield tile
        if tile.is_full:
            return
        yield tile.full
        for width in self._partial_widths(tile):
            if tile.width < width < FULL:
                yield Tile(tile.level, tile.index, width)

    def _partial_widths(self, tile: Tile) -> list[int]:
        try:
            names = [path.name for path in self.tile_path(tile).parent.iterdir()]
        except OSError:
            return []
        return sorted(int(name) for name in names if name.isascii() and name.isdecimal() and len(name) < 4)


class LayeredSumdbDirectory(SumdbDirectory):
    """A view of two directories that reads from `first` and falls back to `second`."""

    def __init__(self, first: SumdbDirectory, second: SumdbDirectory) -> None:
        super().__init__(second.root)
        self._layers = (first, second)

    def tiles(self, tile: Tile) -> Iterator[bytes]:
        for directory in self._layers:
            yield from directory.tiles(tile)

    def lookup(self, module: ModuleVersion) -> bytes | None:
        return next((found for layer in self._layers if (found := layer.lookup(module)) is not None), None)


FROZEN_FILE: Final = "frozen.json"
MAX_HEADS: Final = 1024  # heads listed in heads.json; older heads keep their tiles, so clients are unaffected
MAX_HEADS_FILE_SIZE: Final = 16 << 20
MAX_UNSAVED_BYTES: Final = 32 << 20  # bytes kept in memory while the disk is full

# A host with an optional port and path, as cmd/go requires. A single letter before a colon would be a Windows drive.
_NAME: Final = re.compile(
    r"[A-Za-z0-9](?:[A-Za-z0-9._-]+(?::[0-9]+)?)?(?:/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*", re.ASCII
)


@dataclass(frozen=True, slots=True)
class DatabaseAlarm:
    """The reason why a database is frozen, the Unix time of the freeze, and the names of the evidence files."""

    reason: str
    at: float
    evidence: tuple[str, ...]


class SumdbFiles(SumdbDirectory):
    """Read and write access to the files of the checksum database `name` in the data directory `data`.

    The methods that write are blocking, and may be called in a worker thread. If the disk is not writable, they set
    `write_error`, and raise StoreError once the unsaved files exceed MAX_UNSAVED_BYTES. A parallel node also reads
    the files of the `original` data directory.
    """

    def __init__(
        self, data: Path, name: str, *, clock: Callable[[], float] = time.time, original: Path | None = None
    ) -> None:
        if not _NAME.fullmatch(name):
            raise StoreError(f"invalid checksum database name {printable(name)!r}")
        super().__init__(data / DeclaredFile.MODULES.file_name / "sumdb" / name)
        self._data = data
        self._original = original
        self._private = data / DeclaredFile.SUMDB.file_name / name
        self._evidence = data / DeclaredFile.EVIDENCE.file_name
        self._temporary = data / DeclaredFile.TMP.file_name
        self._clock = clock
        self._unsaved_lock = threading.Lock()
        self._unsaved: dict[Path, bytes] = {}
        self.write_error: str | None = None

    def read(self, path: Path | str, limit: int) -> bytes | None:
        """Like `SumdbDirectory.read`, but also return files that have not been written to disk yet."""
        unsaved = self._unsaved.get(Path(path)) if self._unsaved else None
        found = unsaved or super().read(path, limit)
        if found is None and self._original is not None:
            return super().read(self._original / Path(path).relative_to(self._data), limit)
        return found

    def load_heads(self, verifier: Verifier) -> list[TreeHead]:
        """Return all stored heads that have a valid signature, smallest first. Corrupt ones are skipped."""
        heads: dict[int, TreeHead] = {}
        for note in (*self._listed_notes(), self.read(self.root / "latest", MAX_NOTE) or b""):
            with contextlib.suppress(MalformedData):
                head = open_head(note, verifier)
                heads.setdefault(head.size, head)
        return [heads[size] for size in sorted(heads)]

    def save_tiles(self, tiles: Mapping[Tile, bytes]) -> None:
        """Write the verified tiles that are not stored yet, and remove the partial tiles that they replace."""
        self._save({self.tile_path(tile): data for tile, data in tiles.items() if not self._has_tile(tile, data)})
        for tile in tiles:
            if tile.is_full:
                _remove_partial_tiles(self.tile_path(tile))

    def _has_tile(self, tile: Tile, data: bytes) -> bool:
        """Return whether the hashes `data` are stored, as this tile or as a prefix of its full tile."""
        for candidate in dict.fromkeys((tile, tile.full)):
            stored = self.read(self._tile_name(candidate), candidate.size)
            if stored is not None and len(stored) == candidate.size and stored.startswith(data):
                return True
        return False

    def remove_replaced_tiles(self) -> None:
        """Remove all partial tiles whose full tile is on disk. A crash or an earlier release may have left some."""
        for directory, subdirectories, _ in os.walk(self.root / "tile"):
            stop_if_cancelled()
            for name in [name for name in subdirectories if name.endswith(".p")]:
                subdirectories.remove(name)
                _remove_partial_tiles(Path(directory, name.removesuffix(".p")))

    def save_heads(self, heads: Sequence[TreeHead]) -> None:
        """Commit the known heads, which must be sorted by size. The last one becomes `latest`.

        Its tiles must already be saved.
        """
        notes = [head.note.decode() for head in heads[-MAX_HEADS:]]
        state = json.dumps({"format": 1, "heads": notes}, ensure_ascii=False, indent=1).encode()
        self._save(
            {
                self._private / "heads.json": state,
                self.root / "latest": heads[-1].note,
                self.root / "supported": b"",
                self._private / "growth.json": format_growth(self.growth),
            }
        )

    @cached_property
    def growth(self) -> LogGrowth:
        """The size of the newest head on each day. Empty if the file is missing or corrupt."""
        with contextlib.suppress(MalformedData):
            return parse_growth(self.read(self._private / "growth.json", MAX_GROWTH) or b"")
        return LogGrowth()

    def record_head_size(self, size: int) -> None:
        """Record that a verified head of this size was seen today. The next `save_heads` writes it to disk."""
        self.growth = self.growth.with_head(size, self.today)

    @property
    def today(self) -> int:
        """The current UTC day, as the ordinal that LogGrowth uses."""
        return datetime.fromtimestamp(self._clock(), UTC).toordinal()

    def save_lookup(self, module: ModuleVersion, response: bytes) -> None:
        """Write a verified lookup response. Its tree head and tiles must already be saved."""
        self._save({self.lookup_path(module): response})

    def load_alarm(self) -> DatabaseAlarm | None:
        """Return why the database is frozen, or None if it is not. A corrupt `frozen.json` also counts as frozen."""
        try:
            return read_json(
                self._private / FROZEN_FILE,
                MAX_HEADS_FILE_SIZE,
                lambda data: DatabaseAlarm(str(data["reason"]), float(data["at"]), tuple(map(str, data["evidence"]))),
            )
        except BrokenFile:
            return DatabaseAlarm("frozen by an earlier alarm whose details cannot be read", 0.0, ())

    def freeze(self, error: SumdbSecurityError, tiles: Mapping[Tile, bytes]) -> DatabaseAlarm:
        """Save both signed notes and the tiles that show the fork as evidence, then write `frozen.json`.

        An earlier alarm is not replaced. The alarm is returned even if nothing can be written.
        """
        stem = "sumdb-" + hashlib.sha256(error.ours + b"\0" + error.theirs).hexdigest()[:16]
        tiles_json = json.dumps({tile.path: data.hex() for tile, data in sorted(tiles.items())}, indent=1)
        evidence = {
            f"{stem}-ours.note": error.ours,
            f"{stem}-theirs.note": error.theirs,
            f"{stem}-tiles.json": tiles_json.encode(),
            f"{stem}-reason.txt": f"{error}\n".encode(),
        }
        # Evidence is append-only: existing files about this pair of notes are left unchanged.
        new = {self._evidence / n: data for n, data in evidence.items() if not (self._evidence / n).exists()}
        with contextlib.suppress(StoreError):
            self._save(new)
        existing = self.load_alarm()
        if existing is not None:
            return existing
        alarm = DatabaseAlarm(error.reason, self._clock(), tuple(evidence))
        state = {"reason": alarm.reason, "at": alarm.at, "evidence": alarm.evidence}
        with contextlib.suppress(StoreError):
            self._save({self._private / FROZEN_FILE: json.dumps(state, indent=1).encode()})
        return alarm

    def copy_alarm_to(self, data: Path) -> None:
        """If the database is frozen here, also freeze it in the data directory `data`. Raises OSError."""
        target = data / (self._private / FROZEN_FILE).relative_to(self._data)
        if (alarm := self.read(self._private / FROZEN_FILE, MAX_HEADS_FILE_SIZE)) and not target.exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            write_atomic(target, alarm)

    def unfreeze(self, *, forgets_log: bool) -> None:
        """Accept new records again, after deleting the stored log if `forgets_log` is set. Raises OSError.

        The evidence is kept. `frozen.json` goes last, so that an interrupted call can be repeated.
        """
        if forgets_log:
            for name in ("heads.json", "growth.json"):
                (self._private / name).unlink(missing_ok=True)
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree(self.root)
        (self._private / FROZEN_FILE).unlink(missing_ok=True)

    def flush(self) -> None:
        """Retry writes that failed."""
        if self._unsaved:
            self._save({})

    def _listed_notes(self) -> list[bytes]:
        data = self.read(self._private / "heads.json", MAX_HEADS_FILE_SIZE)
        if data is None:
            return []
        try:
            return [str(note).encode() for note in json.loads(data)["heads"]]
        except (ValueError, KeyError, TypeError):
            return []  # The file is corrupt, but `latest` still has the newest head and all tiles are present.

    def _save(self, files: Mapping[Path, bytes]) -> None:
        """Write `files` in order. After the first failure, keep the remaining ones in memory.

        Raises StoreError if that exceeds MAX_UNSAVED_BYTES.
        """
        remaining = dict(files)
        if self._defer(remaining):
            return
        # While nothing is unsaved, threads may write concurrently, because each file's dependencies are already on
        # disk.
        if not self._unsaved and self._write(remaining) is None:
            return
        with self._unsaved_lock:
            self._add_unsaved(remaining)
            error = self._write(self._unsaved)
            self.write_error = f"cannot write {error.filename or self.root}: {error.strerror}" if error else None
            if error and sum(map(len, self._unsaved.values())) > MAX_UNSAVED_BYTES:
                raise StoreError(f"failed to save checksum database files: {self.write_error}") from error

    def _defer(self, files: Mapping[Path, bytes]) -> bool:
        """Keep `files` in memory if the disk is low on space and they fit, and return whether they were kept.

        Evidence and `frozen.json` are never deferred.
        """
        if any(path.parent == self._evidence or path.name == FROZEN_FILE for path in files):
            return False
        if not is_low_on_space(self._data):
            return False
        with self._unsaved_lock:
            if sum(map(len, (*self._unsaved.values(), *files.values()))) > MAX_UNSAVED_BYTES:
                return False
            self._add_unsaved(files)
        return True

    def _add_unsaved(self, files: Mapping[Path, bytes]) -> None:
        for path, data in files.items():
            self._unsaved.pop(path, None)  # Move it to the end, after the tiles that the new content needs.
            self._unsaved[path] = data

    def _write(self, files: dict[Path, bytes]) -> OSError | None:
        """Write `files` in order, removing each from the mapping; stop at the first failure and return it."""
        for path in list(files):
            # Only state and evidence must survive a power loss. A lost tile or lookup is downloaded again.
            is_replaceable = path.parent not in (self._private, self._evidence)
            try:
                self._replace(path, files[path], is_replaceable=is_replaceable)
            except OSError as error:
                return error
            del files[path]
            if not is_replaceable:
                with contextlib.suppress(OSError):
                    sync_directory(path.parent)
        return None

    def _replace(self, path: Path, data: bytes, *, is_replaceable: bool) -> None:
        for directory in (self._temporary, path.parent):
            if not directory.is_dir():  # A data directory that the user has deleted is not created again.
                make_directories(self._data, directory, is_synced=False)
        write_atomic(path, data, scratch=self._temporary, is_replaceable=is_replaceable)


def _remove_partial_tiles(full_tile: Path) -> None:
    """Remove the directory with the partial versions of a tile, if the complete tile is on disk."""
    partials = full_tile.with_name(f"{full_tile.name}.p")
    with contextlib.suppress(OSError):
        if partials.is_dir() and full_tile.stat().st_size == FULL * HASH_SIZE:
            sync_directory(full_tile.parent)  # A power loss must not take both.
            shutil.rmtree(partials)
