"""The audit log, DATA/audit.jsonl: one JSON line for each file admitted or refused, each mark and each alarm.

When the index has to be rebuilt, evidence, marks and alarms come from this log; the files themselves are the other
source. A line torn by a crash is skipped.
"""

from __future__ import annotations

import json
import os
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from p2pmods.store.datadir import fs
from p2pmods.trust.evidence import Source, evidence_to_json, source_to_json

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from pathlib import Path

    from p2pmods.gomod.module import FileKey, ModuleVersion
    from p2pmods.store.types import StoredFile

OLD: Final = "audit.old.jsonl"
MAX_LINE: Final = 64 << 10  # bytes; a line has some four hundred


class Audit:
    """Appends lines. A line that cannot be written never makes the logged operation fail."""

    def __init__(self, path: Path, clock: Callable[[], float]) -> None:
        self._path = path
        self._clock = clock
        self._lock = threading.Lock()
        self.lost = 0  # lines that could not be written
        self._torn = not _ends_with_newline(path)

    def entered(self, stored: StoredFile) -> None:
        self._write(entry_line(self._clock(), stored))

    def proved(self, stored: StoredFile) -> None:
        """A held file got more evidence."""
        self._write(_line(self._clock(), "evidence", **_file(stored), evidence=_evidence(stored)))

    def refused(self, key: FileKey, source: Source, reason: str) -> None:
        self._write(refusal_line(self._clock(), key, source, reason))

    def given(self, key: FileKey, node: str) -> None:
        """A member of a swarm got a private file, or some of it."""
        self._write(given_line(self._clock(), _key(key), node))

    def receivers(self, module: ModuleVersion) -> dict[str, float]:
        """Blocks: the nodes that got private files of this version since the log was begun, and when first."""
        found: dict[str, float] = {}
        with suppress(OSError):
            for entry in read_audit(self._path):
                if entry.get("event") == "given" and _is_of(entry, module):
                    found.setdefault(str(entry.get("to")), float(entry.get("at", 0)))
        return found

    def quarantined(self, key: FileKey, reason: str, kept_as: str | None) -> None:
        self._write(_line(self._clock(), "quarantined", **_key(key), reason=_cut(reason), kept_as=kept_as))

    def evicted(self, stored: StoredFile, reason: str) -> None:
        """The file was removed to make room."""
        self._write(_line(self._clock(), "evicted", **_file(stored), reason=_cut(reason)))

    def marked(self, event: str, module: ModuleVersion, kind: str = "", reason: str = "") -> bool:
        """`event` is the state of a new mark, or one of LIFT_EVENTS. False when it could not be written."""
        return self._write(mark_line(self._clock(), event, module, kind, reason))

    def alarm(self, event: str, alarm_id: str, text: str = "", evidence: str | None = None) -> None:
        """`event` is alarm or acknowledged."""
        self._write(alarm_line(self._clock(), event, alarm_id, text, evidence))

    def size(self) -> int:
        """In bytes; 0 when there is no log."""
        with self._lock:
            try:
                return self._path.stat().st_size
            except OSError:
                return 0

    def replace_with(self, fresh: Path, descriptor: int, offset: int) -> None:
        """Copy the lines beyond `offset` into the log `fresh`, open as `descriptor`, and put it in place of this one.

        The old log stays as `audit.old.jsonl` where the file system has links. On OSError nothing has changed.
        """
        with self._lock:
            with fs.stream_regular(self._path) as stream:
                stream.seek(offset)
                fs.write_all(descriptor, (b"\n" if self._torn else b"") + stream.read())
            fs.sync(descriptor)
            old = self._path.with_name(OLD)
            fs.remove(old)
            with suppress(OSError):
                old.hardlink_to(self._path)
            fs.rename(fresh, self._path)
            fs.sync_directory(self._path.parent)

    def _write(self, line: bytes) -> bool:
        with self._lock:
            try:
                descriptor = fs.open_to_append(self._path)
                try:
                    fs.write_all(descriptor, b"\n" + line if self._torn else line)
                finally:
                    os.close(descriptor)
            except OSError:
                self.lost += 1
                self._torn = True  # part of the line may be there: begin the next one on a new line
            else:
                self._torn = False
            return not self._torn


def entry_line(at: float, stored: StoredFile) -> bytes:
    """`stored` entered the store."""
    return _line(at, "entered", **_key(stored.key), **stored.facts())


def refusal_line(at: float, key: FileKey, source: Source, reason: str) -> bytes:
    return _line(at, "refused", **_key(key), source=source_to_json(source), reason=_cut(reason))


def given_line(at: float, key: Mapping[str, str], node: str) -> bytes:
    """`key` has the `path`, `version` and `kind` of a private file."""
    return _line(at, "given", **key, to=node)


def mark_line(at: float, event: str, module: ModuleVersion, kind: str, reason: str) -> bytes:
    return _line(at, event, path=module.path, version=module.version, kind=kind, reason=_cut(reason))


def alarm_line(at: float, event: str, alarm_id: str, text: str = "", evidence: str | None = None) -> bytes:
    return _line(at, event, id=alarm_id, text=_cut(text), evidence=evidence)


def _line(at: float, event: str, **fields: Any) -> bytes:
    # ensure_ascii: no control character gets into the log raw, and one write() is one whole line.
    return json.dumps({"at": at, "event": event, **fields}, separators=(",", ":")).encode() + b"\n"


def read_audit(path: Path) -> Iterator[dict[str, Any]]:
    """The complete lines of the log, oldest first; none when there is no log. Raises OSError."""
    try:
        stream = fs.stream_regular(path)
    except FileNotFoundError:
        return
    with stream:
        while line := stream.readline(MAX_LINE):
            try:
                entry = json.loads(line)
            except (ValueError, RecursionError):
                continue
            if isinstance(entry, dict):
                yield entry


def _is_of(entry: dict[str, Any], module: ModuleVersion) -> bool:
    return (entry.get("path"), entry.get("version")) == (module.path, module.version)


def _ends_with_newline(path: Path) -> bool:
    try:
        with fs.stream_regular(path) as stream:
            if stream.seek(0, os.SEEK_END) == 0:
                return True
            stream.seek(-1, os.SEEK_END)
            return stream.read() == b"\n"
    except OSError:
        return True


def _key(key: FileKey) -> dict[str, str]:
    return {"path": key.module.path, "version": key.module.version, "kind": key.kind.value}


def _file(stored: StoredFile) -> dict[str, Any]:
    return {**_key(stored.key), "size": stored.size, "sha256": stored.sha256, "h1": stored.h1}


def _cut(text: str) -> str:
    return text[:2000]  # a reason may quote what a stranger sent


def _evidence(stored: StoredFile) -> list[dict[str, Any]]:
    return [evidence_to_json(item) for item in stored.evidence]
