"""The files of one checksum database: lookup answers, tiles and verified tree heads.

`DATA/modules/sumdb/<name>/` is public, also for `GOPROXY=file://DATA/modules`: `supported`, `latest`, `lookup/`,
`tile/`. A lookup file carries the tree head that was newest when it was written, and is never rewritten. So the set H
of tree heads only grows, and the right-edge tiles of every head in H must stay available. A partial tile is removed
once its full tile is on disk, because the `go` command then uses the start of the full tile instead.

`DATA/sumdb/<name>/` is private to the node: `heads.json` holds H and is the commit point of every update;
`growth.json` tells how large the newest head was on each day; `frozen.json` exists once the database was caught
signing two different logs. No code removes `frozen.json`: a person who has read the evidence deletes it while no node
runs.

Every file is written under a temporary name and renamed, tiles before the lookups and heads that need them, so a kill
between two writes leaves the old state or the new one. While the disk is full or low on space, files are kept in
memory and written with a later update.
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
from typing import TYPE_CHECKING, Any, Final

from p2pmods.concurrency.supervision import stop_if_cancelled
from p2pmods.errors import MalformedData, StoreError, SumdbSecurityError, printable
from p2pmods.store.datadir import fs
from p2pmods.store.space import is_low_on_space
from p2pmods.sumdb.growth import MAX_GROWTH, LogGrowth, format_growth, parse_growth
from p2pmods.sumdb.note import MAX_NOTE, Verifier
from p2pmods.sumdb.records import MAX_LOOKUP, lookup_path
from p2pmods.sumdb.tiles import FULL, Tile
from p2pmods.sumdb.tlog import HASH_SIZE, TreeHead, open_head
from p2pmods.system.files import sync_directory, write_whole

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from p2pmods.gomod.module import ModuleVersion


_USUAL_SIZE: Final = 16 << 10  # bytes that few files exceed; allocating `limit` for each read would be slower


class SumdbDirectory:
    """A directory laid out as go's `cache/download/sumdb/<name>`: `lookup/<path>@<version>`, `tile/8/L/NNN[.p/W]`.

    The store has one; the go command has another in the module cache, and writes its files in place. So data read
    here may be torn, stale or forged: the caller verifies it. `root` need not exist.
    """

    def __init__(self, root: Path) -> None:
        self.root = root

    def tile_path(self, tile: Tile) -> Path:
        return self.root / "tile" / tile.path

    def lookup_path(self, module: ModuleVersion) -> Path:
        return Path(self._lookup_name(module))

    def _lookup_name(self, module: ModuleVersion) -> str:
        """As text: in a new store most lookups miss, and making a Path would take longer than the miss."""
        return f"{self.root}/lookup/{lookup_path(module)}"

    def tiles(self, tile: Tile) -> Iterator[bytes]:
        """Candidates for `tile`, cut to its width: the exact file, the full tile, then wider partial ones."""
        for candidate in self._candidates(tile):
            data = self.read(self.tile_path(candidate), candidate.size)
            if data is not None and len(data) == candidate.size:
                yield data[: tile.size]

    def lookup(self, module: ModuleVersion) -> bytes | None:
        """The kept lookup answer for `module`."""
        return self.read(self._lookup_name(module), MAX_LOOKUP)

    def lookups(self, limit: int) -> Iterator[bytes]:
        """At most `limit` of the kept lookup answers, in no particular order."""
        for directory, _, names in os.walk(self.root / "lookup"):
            for name in names:
                if limit <= 0:
                    return
                limit -= 1
                data = self.read(Path(directory, name), MAX_LOOKUP)
                if data is not None:
                    yield data

    def count_lookups(self) -> int:
        """How many lookup answers are kept."""
        count = 0
        for _, _, names in os.walk(self.root / "lookup"):
            stop_if_cancelled()
            count += len(names)
        return count

    def read(self, path: Path | str, limit: int) -> bytes | None:
        """The file's bytes; None when it is missing, unreadable, or longer than `limit`."""
        try:
            with fs.stream_regular(path) as file:
                data = file.read(min(limit, _USUAL_SIZE) + 1)
                if _USUAL_SIZE < len(data) <= limit:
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


class BothDirectories(SumdbDirectory):
    """Reads from `first`, then from `second`."""

    def __init__(self, first: SumdbDirectory, second: SumdbDirectory) -> None:
        super().__init__(second.root)
        self._both = (first, second)

    def tiles(self, tile: Tile) -> Iterator[bytes]:
        for directory in self._both:
            yield from directory.tiles(tile)

    def lookup(self, module: ModuleVersion) -> bytes | None:
        return next((found for one in self._both if (found := one.lookup(module)) is not None), None)


FROZEN: Final = "frozen.json"
MAX_HEADS: Final = 1024  # newest heads listed in heads.json; the tiles of older ones stay, so no client notices
MAX_HEADS_FILE: Final = 16 << 20
MAX_UNSAVED: Final = 32 << 20  # bytes kept in memory while the disk is full

# A host, optional port and optional path, as cmd/go demands. A single letter before a colon would be a drive.
_NAME: Final = re.compile(
    r"[A-Za-z0-9](?:[A-Za-z0-9._-]+(?::[0-9]+)?)?(?:/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*", re.ASCII
)


@dataclass(frozen=True, slots=True)
class DatabaseAlarm:
    """Why the database is frozen, since when (Unix time), and the names of the evidence files."""

    reason: str
    at: float
    evidence: tuple[str, ...]


class ChecksumFiles(SumdbDirectory):
    """The files of the database `name` below `data`. Methods that write block, and may be called in a thread."""

    def __init__(self, data: Path, name: str, *, clock: Callable[[], float] = time.time) -> None:
        if not _NAME.fullmatch(name):
            raise StoreError(f"invalid checksum database name {printable(name)!r}")
        super().__init__(data / "modules" / "sumdb" / name)
        self._data = data
        self._private = data / "sumdb" / name
        self._evidence = data / "evidence"
        self._temporary = data / "tmp"
        self._clock = clock
        self._waiting = threading.Lock()
        self._unsaved: dict[Path, bytes] = {}
        self.problem: str | None = None

    def read(self, path: Path | str, limit: int) -> bytes | None:
        """See `SumdbDirectory.read`; includes files that are not yet on disk."""
        waiting = self._unsaved.get(Path(path)) if self._unsaved else None
        return waiting or super().read(path, limit)

    def load_heads(self, verifier: Verifier) -> list[TreeHead]:
        """All kept heads with a valid signature, the smallest first. Damaged ones are skipped."""
        heads: dict[int, TreeHead] = {}
        for note in (*self._listed_notes(), self.read(self.root / "latest", MAX_NOTE) or b""):
            with contextlib.suppress(MalformedData):
                head = open_head(note, verifier)
                heads.setdefault(head.size, head)
        return [heads[size] for size in sorted(heads)]

    def save_tiles(self, tiles: Mapping[Tile, bytes]) -> None:
        """Write verified tiles that are not there yet, and remove the partial tiles that they replace."""
        self._save({self.tile_path(tile): data for tile, data in tiles.items() if not self._has_tile(tile, data)})
        for tile in tiles:
            if tile.is_full:
                _remove_partial_tiles(self.tile_path(tile))

    def _has_tile(self, tile: Tile, data: bytes) -> bool:
        """Whether the hashes `data` are stored, as this tile or as the start of its full tile."""
        for candidate in dict.fromkeys((tile, tile.full)):
            stored = self.read(self.tile_path(candidate), candidate.size)
            if stored is not None and len(stored) == candidate.size and stored.startswith(data):
                return True
        return False

    def remove_replaced_tiles(self) -> None:
        """Remove all partial tiles whose full tile is on disk. A crash or an earlier release may have left some."""
        for directory, below, _ in os.walk(self.root / "tile"):
            stop_if_cancelled()
            for name in [name for name in below if name.endswith(".p")]:
                below.remove(name)
                _remove_partial_tiles(Path(directory, name.removesuffix(".p")))

    def save_heads(self, heads: Sequence[TreeHead]) -> None:
        """Commit H, sorted by size; the last head becomes `latest`. Its tiles must have been saved before."""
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
        """How large the newest head was on each day; a damaged file counts as none."""
        with contextlib.suppress(MalformedData):
            return parse_growth(self.read(self._private / "growth.json", MAX_GROWTH) or b"")
        return LogGrowth()

    def date_head(self, size: int) -> None:
        """A proven head of that size was seen now; `save_heads` writes it down."""
        self.growth = self.growth.with_head(size, self.today)

    @property
    def today(self) -> int:
        """The day (UTC), as LogGrowth counts them."""
        return datetime.fromtimestamp(self._clock(), UTC).toordinal()

    def save_lookup(self, module: ModuleVersion, answer: bytes) -> None:
        """Write a verified lookup answer, whose head is in H and whose tiles are saved."""
        self._save({self.lookup_path(module): answer})

    def load_alarm(self) -> DatabaseAlarm | None:
        """Why the database is frozen, or None. A damaged `frozen.json` freezes it too."""
        path = self._private / FROZEN
        if not path.exists():
            return None
        try:
            data: dict[str, Any] = json.loads(path.read_bytes())
            return DatabaseAlarm(str(data["reason"]), float(data["at"]), tuple(map(str, data["evidence"])))
        except (OSError, ValueError, KeyError, TypeError):
            return DatabaseAlarm("frozen by an earlier alarm whose details cannot be read", 0.0, ())

    def freeze(self, error: SumdbSecurityError, tiles: Mapping[Tile, bytes]) -> DatabaseAlarm:
        """Save both signed notes and the tiles that show the contradiction as evidence, then `frozen.json`.

        An earlier alarm stays. The alarm is returned even when nothing can be written.
        """
        stem = "sumdb-" + hashlib.sha256(error.ours + b"\0" + error.theirs).hexdigest()[:16]
        tiles_json = json.dumps({tile.path: data.hex() for tile, data in sorted(tiles.items())}, indent=1)
        evidence = {
            f"{stem}-ours.note": error.ours,
            f"{stem}-theirs.note": error.theirs,
            f"{stem}-tiles.json": tiles_json.encode(),
            f"{stem}-reason.txt": f"{error}\n".encode(),
        }
        # Evidence is append-only: files already kept about this pair of notes stay as they are.
        new = {self._evidence / n: data for n, data in evidence.items() if not (self._evidence / n).exists()}
        with contextlib.suppress(StoreError):
            self._save(new)
        known = self.load_alarm()
        if known is not None:
            return known
        alarm = DatabaseAlarm(error.reason, self._clock(), tuple(evidence))
        state = {"reason": alarm.reason, "at": alarm.at, "evidence": alarm.evidence}
        with contextlib.suppress(StoreError):
            self._save({self._private / FROZEN: json.dumps(state, indent=1).encode()})
        return alarm

    def flush(self) -> None:
        """Retry writes that failed."""
        if self._unsaved:
            self._save({})

    def _listed_notes(self) -> list[bytes]:
        data = self.read(self._private / "heads.json", MAX_HEADS_FILE)
        if data is None:
            return []
        try:
            return [str(note).encode() for note in json.loads(data)["heads"]]
        except (ValueError, KeyError, TypeError):
            return []  # damaged: `latest` still has the newest head, and all tiles are there

    def _save(self, files: Mapping[Path, bytes]) -> None:
        """Write in order; from the first failure on, keep the rest in memory. StoreError when that is full."""
        left = dict(files)
        if self._defer(left):
            return
        # While nothing is unsaved, threads may write concurrently: each file's dependencies were saved before.
        if not self._unsaved and self._write(left) is None:
            return
        with self._waiting:
            self._add_unsaved(left)
            error = self._write(self._unsaved)
            self.problem = f"cannot write {error.filename or self.root}: {error.strerror}" if error else None
            if error and sum(map(len, self._unsaved.values())) > MAX_UNSAVED:
                raise StoreError(f"failed to save checksum database files: {self.problem}") from error

    def _defer(self, files: Mapping[Path, bytes]) -> bool:
        """Keep `files` in memory if the disk is low on space and they fit. Evidence is never deferred."""
        if any(path.parent == self._evidence or path.name == FROZEN for path in files):
            return False
        if not is_low_on_space(self._data):
            return False
        with self._waiting:
            if sum(map(len, (*self._unsaved.values(), *files.values()))) > MAX_UNSAVED:
                return False
            self._add_unsaved(files)
        return True

    def _add_unsaved(self, files: Mapping[Path, bytes]) -> None:
        for path, data in files.items():
            self._unsaved.pop(path, None)  # moves to the end, behind the tiles that the new content needs
            self._unsaved[path] = data

    def _write(self, files: dict[Path, bytes]) -> OSError | None:
        """Write `files` in order, removing each from the mapping; stop at the first failure and return it."""
        for path in list(files):
            try:
                self._replace(path, files[path])
            except OSError as error:
                return error
            del files[path]
            # Only state and evidence must survive a power cut: a lost tile or lookup is fetched again.
            if path.parent in (self._private, self._evidence):
                with contextlib.suppress(OSError):
                    sync_directory(path.parent)
        return None

    def _replace(self, path: Path, data: bytes) -> None:
        self._temporary.mkdir(parents=True, exist_ok=True, mode=0o700)
        path.parent.mkdir(parents=True, exist_ok=True)
        write_whole(path, data, scratch=self._temporary)


def _remove_partial_tiles(full_tile: Path) -> None:
    """Remove the directory with the partial versions of a tile, if the complete tile is on disk."""
    partials = full_tile.with_name(f"{full_tile.name}.p")
    with contextlib.suppress(OSError):
        if partials.is_dir() and full_tile.stat().st_size == FULL * HASH_SIZE:
            sync_directory(full_tile.parent)  # A power cut must not lose both.
            shutil.rmtree(partials)
