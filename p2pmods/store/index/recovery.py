"""Rebuild the index from `modules/`, which shows the files that exist, and `audit.jsonl`, which has their history.

No rebuilt row counts as verified. Its fingerprint is empty, so the first read hashes the file and compares the result
with the hash in the log before the evidence is trusted. A file that is missing from the log gets a row without a
hash: its first read runs the full checks, and it has no proof until one is obtained again.

Traffic counters and cached upstream responses are lost.
"""

from __future__ import annotations

import os
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.errors import P2pmodsError
from p2pmods.config.policy.marks import Mark, MarkState
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir.layout import VERSIONS_DIR, Layout, parse_names, pinned_path
from p2pmods.store.index.audit import read_audit
from p2pmods.store.index.files_table import put_row
from p2pmods.store.index.marks_refusals_alarms import put_alarm, put_mark, put_pinned, put_refusal
from p2pmods.store.trust.evidence import Source, SourceKind, evidence_from_json, source_from_json
from p2pmods.store.types import Alarm, RefusedFile, StoredFile

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from p2pmods.store.limits import StoreLimits

# The audit event that lifts each kind of mark. The event that sets a mark is named after its state.
LIFT_EVENTS: Final = {
    MarkState.REMOVED: "allowed",
    MarkState.POISONED: "absolved",
    MarkState.MALWARE: "reinstated",
    MarkState.BLOCKED: "unblocked",
}
_STATES: Final = {event: state for state, lifted in LIFT_EVENTS.items() for event in (state.value, lifted)}


def rebuild(connection: sqlite3.Connection, layout: Layout, now: float, limits: StoreLimits) -> None:
    """Fill the empty tables of a new index. Raises sqlite3.Error, or OSError if the log cannot be read."""
    replay = _replay_log(layout)
    for key, _ in walk(layout.modules):
        stored = replay.files.get(key) or placeholder_row(layout, key, now)
        put_row(connection, stored)
    for (key, h1), source in replay.pinned.items():
        if (path := pinned_path(layout.pinned, key, h1)) is not None and os.path.lexists(path):
            put_pinned(connection, key, h1, source)
    for mark in replay.marks.values():
        put_mark(connection, mark)
    for alarm in replay.alarms.values():
        put_alarm(connection, alarm)
    for refusal in dict.fromkeys(replay.refusals):  # A rotated log may contain duplicates.
        put_refusal(connection, refusal, limits.max_refusals)


def marks_in_log(layout: Layout) -> list[Mark]:
    """Return the marks that are in effect at the end of the audit log. Raises OSError."""
    return list(_replay_log(layout).marks.values())


def _replay_log(layout: Layout) -> AuditReplay:
    replay = AuditReplay(layout)
    for entry in read_audit(layout.audit):
        try:
            replay.apply(entry)
        except (KeyError, TypeError, ValueError, AttributeError, P2pmodsError):
            continue  # Skip a malformed entry.
    return replay


def placeholder_row(layout: Layout, key: FileKey, now: float) -> StoredFile:
    """Return a placeholder row for a file that has not been verified yet."""
    source = Source(SourceKind.MODULE_CACHE, str(layout.modules), now)
    return StoredFile(key, layout.file(key), 0, "", None, source, (), "")


def walk(modules: Path, is_wanted: Callable[[str], bool] | None = None) -> Iterator[tuple[FileKey, str]]:
    """Yield the key and path of each module file under a directory with the layout of `cache/download`.

    Symbolic links to directories are not followed. Nor are directories whose escaped module path fails `is_wanted`.
    """
    root = str(modules)
    for directory, subdirectories, names in os.walk(root):
        subdirectories[:] = [name for name in subdirectories if name != "sumdb" or directory != root]
        parent, _, last = directory.rpartition(os.sep)
        if last != VERSIONS_DIR:
            if is_wanted is not None:
                prefix = f"{directory}/"[len(root) + 1 :].replace(os.sep, "/")
                subdirectories[:] = [name for name in subdirectories if is_wanted(prefix + name)]
            continue
        subdirectories.clear()
        for key, name in parse_names(parent[len(root) + 1 :].replace(os.sep, "/"), names):
            yield key, f"{directory}{os.sep}{name}"


class AuditReplay:
    """The files, marks, alarms and refusals that result from replaying the audit log."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self.files: dict[FileKey, StoredFile] = {}
        self.pinned: dict[tuple[FileKey, str], Source] = {}
        self.marks: dict[tuple[ModuleVersion, MarkState], Mark] = {}
        self.alarms: dict[str, Alarm] = {}
        self.refusals: list[RefusedFile] = []

    def apply(self, entry: dict[str, Any]) -> None:
        """Apply one entry of the log.

        A malformed entry raises KeyError, TypeError, ValueError, AttributeError or P2pmodsError.
        """
        event, at = entry["event"], float(entry["at"])
        if event in ("alarm", "acknowledged"):
            self._apply_alarm(entry, at)
            return
        module = ModuleVersion(entry["path"], entry["version"])
        if event in _STATES:
            self._apply_mark(event, Mark(module, _STATES[event], str(entry["kind"]), str(entry["reason"]), at))
            return
        key = FileKey(module, FileKind(entry["kind"]))
        match event:
            case "entered":
                self.files[key] = StoredFile.from_json(key, entry, self._layout)
            case "evidence" if key in self.files and self.files[key].sha256 == entry["sha256"]:
                self.files[key] = replace(self.files[key], evidence=tuple(map(evidence_from_json, entry["evidence"])))
            case "pinned":
                self.pinned[key, str(entry["h1"])] = source_from_json(entry["source"])
            case "evicted" if entry.get("pinned"):
                self.pinned.pop((key, str(entry["h1"])), None)
            case "quarantined" | "evicted" if not entry.get("pinned"):
                self.files.pop(key, None)
            case "refused":
                self.refusals.append(RefusedFile(key, source_from_json(entry["source"]), str(entry["reason"])))

    def _apply_alarm(self, entry: dict[str, Any], at: float) -> None:
        alarm_id = str(entry["id"])
        if entry["event"] == "acknowledged":
            self.alarms[alarm_id] = replace(self.alarms[alarm_id], acknowledged=True)
            return
        before = self.alarms.get(alarm_id)
        since = at if before is None or before.acknowledged else before.since
        evidence = entry["evidence"]
        name = str(evidence) if evidence is not None else before.evidence if before is not None else None
        self.alarms[alarm_id] = Alarm(alarm_id, since, str(entry["text"]), name, acknowledged=False)

    def _apply_mark(self, event: str, mark: Mark) -> None:
        if event == LIFT_EVENTS[mark.state]:
            self.marks.pop((mark.module, mark.state), None)
            return
        self.marks[mark.module, mark.state] = mark
        for kind in mark.state.kinds:
            self.files.pop(FileKey(mark.module, kind), None)
