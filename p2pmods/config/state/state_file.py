"""Loads and saves a JSON file whose contents a node keeps in memory.

A full disk must not fail a build, so a change takes effect in memory even if it cannot be written. It stays pending,
and the node calls `flush` until the disk accepts it.

The node may be killed before that, and a forgotten pattern would make a private module public. A file that guards
privacy therefore leaves two traces of a failed save. One is a copy in the fallback directory, from which the next
start recovers the exact entries. That directory may be full too, and a reboot empties it. So the other trace is an
empty marker beside the file, which needs no data block. A marker without a copy counts as damage.
"""

from __future__ import annotations

import json
import os
import threading
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, TypeVar

import structlog

from p2pmods.base.errors import describe_error
from p2pmods.base.system.files import fallback_directory, is_private_directory, sync_directory, unlink, write_atomic
from p2pmods.base.system.state_files import BrokenFile, DamagedFile, read_json
from p2pmods.config.state.declared_files import BEHIND_SUFFIX

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.config.state.declared_files import DeclaredFile

T = TypeVar("T")

log = structlog.get_logger()


class StateFile:
    """One declared file in the directory `data`. The methods are thread-safe, block, and raise no disk errors.

    The owner of the contents holds `lock` while it loads or changes them. `damage` says why the last `load` was
    incomplete, until the file has been backed up to be replaced.
    """

    def __init__(self, data: Path, declared: DeclaredFile) -> None:
        self.lock = threading.RLock()
        self.damage: BrokenFile | None = None
        self._declared = declared
        self._path = data / declared.file_name
        self._marker = data / f"{declared.file_name}{BEHIND_SUFFIX}"
        self._pending: Callable[[], bytes] | None = None
        self._has_traces = False

    @property
    def is_pending(self) -> bool:
        """Whether `flush` has something to write. This does not block."""
        return self._pending is not None

    def load(self, parse: Callable[[Any], T]) -> T | None:
        """Return what `parse` makes of the contents, or None if there are none. Sets `damage`, and writes nothing."""
        with self.lock:
            self.damage = None
            try:
                if self._declared.guards_privacy:
                    return self._load_with_traces(parse)
                return read_json(self._path, self._declared.limit, parse)
            except BrokenFile as error:
                self.damage = error
                return None

    def log_damage(self) -> None:
        if self.damage is not None:
            log.warning(f"cannot use {self._path.name}, so {self._declared.if_damaged}", reason=str(self.damage))

    def save(self, document: object, *, may_be_lost: bool = False) -> None:
        """Write `document`, or leave it pending. A change that `may_be_lost` leaves no traces if it fails."""
        with self.lock:
            self.save_later(lambda: document)
            if self.flush() is not None and self._declared.guards_privacy and not may_be_lost:
                self._leave_traces(document)

    def save_later(self, to_json: Callable[[], object]) -> None:
        """Let the next `flush` write the result of `to_json`."""
        with self.lock:
            self._pending = cache(lambda: _encode(to_json()))

    def flush(self) -> str | None:
        """Write the pending change, if there is one. Return the reason if that fails."""
        if not self.is_pending:
            return None
        with self.lock:
            try:
                self._write_pending()
            except OSError as error:
                return f"cannot write {self._path}: {describe_error(error)}"
            return None

    def _write_pending(self) -> None:
        if self._pending is None:
            return
        if self.damage is not None and os.path.lexists(self._path):
            self.damage.back_up()
        self.damage = None
        write_atomic(self._path, self._pending())
        if self._has_traces:
            self._remove_traces()
        self._pending = None

    def _load_with_traces(self, parse: Callable[[Any], T]) -> T | None:
        def checked(entries: Any) -> Any:
            parse(entries)
            return entries

        unsaved = None
        with suppress(OSError, BrokenFile):
            unsaved = read_json(self._copy(), self._declared.limit, checked)
        self._has_traces = unsaved is not None or os.path.lexists(self._marker)
        advice = f"and restart the node; meanwhile {self._declared.if_damaged}"
        hint = f"repair it {advice}"
        if unsaved is not None:  # An earlier release ignores the copy, and may have added to the file since.
            saved = read_json(self._path, self._declared.limit, checked, hint=hint) or []
            merged = list({json.dumps(entry): entry for entry in (*saved, *unsaved)}.values())
            self.save_later(lambda: merged)
            return parse(merged)
        if self._has_traces:
            self.damage = DamagedFile(
                self._path,
                f"{self._path} lacks changes that could not be written",
                f"list your private modules with `go env -w GOPRIVATE=...`, then delete {self._marker} {advice}",
            )
        return read_json(self._path, self._declared.limit, parse, hint=hint)

    def _copy(self) -> Path:
        """Return the path of the copy. Raises OSError unless its directory exists, and is closed to other users."""
        directory = fallback_directory(self._path.parent)
        if not is_private_directory(directory):
            raise PermissionError(f"{directory} is not a private directory")
        return directory / self._path.name

    def _leave_traces(self, document: object) -> None:
        if not os.path.lexists(self._path.parent):
            return  # A new data directory must inherit nothing from a deleted one.
        self._has_traces = True
        with suppress(OSError):
            self._marker.touch(0o600, exist_ok=False)
            sync_directory(self._path.parent)
        try:
            fallback_directory(self._path.parent).mkdir(mode=0o700, exist_ok=True)
            write_atomic(self._copy(), _encode(document), is_synced=False)
        except OSError:
            if os.path.lexists(self._marker):
                self._remove_copy()  # An older copy would pass for a complete one.

    def _remove_traces(self) -> None:
        with suppress(FileNotFoundError):
            unlink(self._marker)
        self._remove_copy()
        self._has_traces = False

    def _remove_copy(self) -> None:
        with suppress(OSError):
            unlink(self._copy())


def _encode(document: object) -> bytes:
    return json.dumps(document, indent=1).encode()
