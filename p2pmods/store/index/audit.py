"""The audit log, DATA/audit.jsonl, which has one JSON line for each event.

The `event` field has one of these values, which must not change:

- `entered`: a file was committed to the store.
- `pinned`: a file was stored under its hash. Later events about such a file have `"pinned": true`.
- `evidence`: a stored file gained evidence.
- `refused`, `quarantined` or `evicted`: a file was rejected or left the store.
- `given`: a private file was uploaded to a teammate.
- `downloaded`: a request with the named `token`, or with none, made the node download a file.
- `served`: a file that is private or unverified was sent to a client with the named `token`.
- `token_created` or `token_revoked`: a command changed the tokens file.
- `token_loaded` or `token_removed`: the running node noticed a change in the tokens file, whoever made it.
- `team_changed`: the document of a team changed. `change` is `policy`, or says what happened to the member `node`.
- `alarm` or `acknowledged`: an alarm was raised, or the user acknowledged it.
- A value of `MarkState` or `recovery.LIFT_EVENTS`: a mark, which stops a version from being served, was set or
  lifted.

An index rebuild takes hashes, evidence, refusals, marks and alarms from this log, and the list of files from the
disk. Readers skip a line that a crash left incomplete.
"""

from __future__ import annotations

import json
import os
import re
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.store.datadir import fs
from p2pmods.store.trust.evidence import Source, evidence_to_json, source_to_json

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping
    from pathlib import Path

    from p2pmods.base.reports.modules import EvidenceReport
    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.store.types import StoredFile

OLD_LOG_NAME: Final = DeclaredFile.OLD_AUDIT.file_name
TOKEN_CHANGES: Final = ("token_created", "token_revoked", "token_loaded", "token_removed")
TOKEN_USE_INTERVAL: Final = 3600.0  # seconds before the same token, event and file are logged again
MAX_TOKEN_USES: Final = 20_000  # how many of those are remembered
MAX_LINE_LENGTH: Final = 64 << 10  # bytes; a typical line has about 400


class AuditLog:
    """Appends events to the audit log. A failed write never fails the operation that is being logged."""

    def __init__(self, path: Path, clock: Callable[[], float]) -> None:
        self._path = path
        self._clock = clock
        self._lock = threading.Lock()
        self._torn = not _ends_with_newline(path)
        self._token_uses: BoundedDict[tuple[str, FileKey, str | None], float] = BoundedDict(MAX_TOKEN_USES)

    def committed(self, stored: StoredFile) -> None:
        self._write(commit_line(self._clock(), stored))

    def pinned(self, file: StoredFile) -> None:
        self._write(pinned_line(self._clock(), file.key, file.h1, file.source))

    def evidence_added(self, stored: StoredFile) -> None:
        """Log that a stored file gained evidence."""
        self._write(_line(self._clock(), "evidence", **_file_fields(stored), evidence=_evidence(stored)))

    def refused(self, key: FileKey, source: Source, reason: str) -> None:
        self._write(refusal_line(self._clock(), key, source, reason))

    def uploaded(self, key: FileKey, node: str) -> None:
        """Log that a private file was uploaded, in whole or in part, to the teammate `node`."""
        self._write(upload_line(self._clock(), _key_fields(key), node))

    def token_used(self, event: str, key: FileKey, token: str | None) -> None:
        """Log a "downloaded" or "served" event, unless it was logged recently. `token` is the token's name."""
        now, last = self._clock(), self._token_uses.get((event, key, token))
        if last is None or not 0 <= now - last < TOKEN_USE_INTERVAL:
            self._token_uses[event, key, token] = now
            self._write(_line(now, event, **_key_fields(key), token=token))

    def token_changed(self, event: str, token: str, scope: str) -> None:
        """Log one of TOKEN_CHANGES. `token` is the token's name."""
        self._write(_line(self._clock(), event, token=token, scope=scope))

    def team_changed(self, team: str, change: str, node: str, name: str, **details: object) -> None:
        """Log a change to a team's document. For a policy, `node` and `name` are those of its author."""
        self._write(_line(self._clock(), "team_changed", team=team, change=change, node=node, name=name, **details))

    def receivers(self, module: ModuleVersion) -> dict[str, float]:
        """Return the nodes that received private files of `module`, each with the Unix time of the first upload.

        Blocks while it reads the whole log.
        """
        first_upload: dict[str, float] = {}
        with suppress(OSError):
            for entry in read_audit(self._path):
                if entry.get("event") == "given" and _is_about(entry, module):
                    first_upload.setdefault(str(entry.get("to")), float(entry.get("at", 0)))
        return first_upload

    def quarantined(self, key: FileKey, reason: str, kept_as: str | None, *, is_pinned: bool = False) -> None:
        fields = _key_fields(key) | _place_fields(is_pinned)
        self._write(_line(self._clock(), "quarantined", **fields, reason=_truncate(reason), kept_as=kept_as))

    def evicted(self, stored: StoredFile, reason: str, *, is_pinned: bool = False) -> None:
        """Log that a file was evicted."""
        fields = _file_fields(stored) | _place_fields(is_pinned)
        self._write(_line(self._clock(), "evicted", **fields, reason=_truncate(reason)))

    def marked(self, event: str, module: ModuleVersion, kind: str = "", reason: str = "") -> bool:
        """Log that a mark was set or lifted. Return False if the line could not be written.

        `event` is the state of a new mark, or a value of LIFT_EVENTS.
        """
        return self._write(mark_line(self._clock(), event, module, kind, reason))

    def alarm(self, event: str, alarm_id: str, text: str = "", evidence: str | None = None) -> None:
        """Log an alarm event. `event` is "alarm" or "acknowledged"."""
        self._write(alarm_line(self._clock(), event, alarm_id, text, evidence))

    def size(self) -> int:
        """Return the size of the log in bytes, or 0 if it does not exist."""
        with self._lock:
            try:
                return self._path.stat().st_size
            except OSError:
                return 0

    def replace_with(self, fresh: Path, descriptor: int, offset: int) -> None:
        """Replace the log with the file `fresh`, after appending the lines beyond `offset` to it.

        `descriptor` is `fresh`, open for writing. The old log is kept as `audit.old.jsonl` if the file system
        supports hard links. If this raises OSError, the log is unchanged.
        """
        with self._lock:
            with fs.stream_regular(self._path) as stream:
                stream.seek(offset)
                fs.write_all(descriptor, (b"\n" if self._torn else b"") + stream.read())
            fs.sync(descriptor)
            old = self._path.with_name(OLD_LOG_NAME)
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
                self._torn = True  # Part of the line may have been written, so start the next one on a new line.
            else:
                self._torn = False
            return not self._torn


def commit_line(at: float, stored: StoredFile) -> bytes:
    """Return the line that records the commit of `stored`."""
    return _line(at, "entered", **_key_fields(stored.key), **stored.to_json())


def pinned_line(at: float, key: FileKey, h1: str | None, source: Source) -> bytes:
    return _line(at, "pinned", **_key_fields(key), h1=h1, source=source_to_json(source))


def refusal_line(at: float, key: FileKey, source: Source, reason: str) -> bytes:
    return _line(at, "refused", **_key_fields(key), source=source_to_json(source), reason=_truncate(reason))


def upload_line(at: float, key: Mapping[str, str], node: str) -> bytes:
    """Return the line that records an upload. `key` has the `path`, `version` and `kind` of a private file."""
    return _line(at, "given", **key, to=node)


def mark_line(at: float, event: str, module: ModuleVersion, kind: str, reason: str) -> bytes:
    return _line(at, event, path=module.path, version=module.version, kind=kind, reason=_truncate(reason))


def alarm_line(at: float, event: str, alarm_id: str, text: str = "", evidence: str | None = None) -> bytes:
    return _line(at, event, id=alarm_id, text=_truncate(text), evidence=evidence)


def entry_line(entry: Mapping[str, Any]) -> bytes:
    """Return the line for an entry in the form that `read_audit` yields."""
    # json.dumps escapes control characters, so each event is exactly one line.
    return json.dumps(entry, separators=(",", ":")).encode() + b"\n"


def _line(at: float, event: str, **fields: Any) -> bytes:
    return entry_line({"at": at, "event": event, **fields})


def read_audit(path: Path, events: Collection[str] = ()) -> Iterator[dict[str, Any]]:
    """Yield the complete entries of the log, oldest first, or nothing if there is no log. Raises OSError.

    With `events`, the lines of other events are skipped without being parsed.
    """
    is_wanted = re.compile(f'"event":"(?:{"|".join(events)})"'.encode() if events else b"").search
    try:
        stream = fs.stream_regular(path)
    except FileNotFoundError:
        return
    with stream:
        while line := stream.readline(MAX_LINE_LENGTH):
            if not is_wanted(line):
                continue
            try:
                entry = json.loads(line)
            except (ValueError, RecursionError):
                continue
            if isinstance(entry, dict):
                yield entry


def _is_about(entry: dict[str, Any], module: ModuleVersion) -> bool:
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


def _key_fields(key: FileKey) -> dict[str, str]:
    return {"path": key.module.path, "version": key.module.version, "kind": key.kind.value}


def _file_fields(stored: StoredFile) -> dict[str, Any]:
    return {**_key_fields(stored.key), "size": stored.size, "sha256": stored.sha256, "h1": stored.h1}


def _place_fields(is_pinned: bool) -> dict[str, bool]:
    return {"pinned": True} if is_pinned else {}


def _truncate(text: str) -> str:
    return text[:2000]  # A reason may quote untrusted input.


def _evidence(stored: StoredFile) -> list[EvidenceReport]:
    return [evidence_to_json(item) for item in stored.evidence]
