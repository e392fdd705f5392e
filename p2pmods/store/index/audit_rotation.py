"""Compact an audit log that is much longer than the state it describes.

The new log holds the marks, alarms, kept refusals, who got private files, and held files with their evidence. The old
one stays beside it until the next rotation.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from p2pmods.concurrency.supervision import stop_if_cancelled
from p2pmods.store.datadir import fs
from p2pmods.store.index.audit import alarm_line, entry_line, given_line, mark_line, read_audit, refusal_line
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.store.core import StoreCore

MIN_ROTATED: Final = 16 << 20  # bytes; a shorter log is left alone
BYTES_PER_FILE: Final = 2048  # of log for each file held: three times what the new log needs


def rotate_audit(core: StoreCore, *, least: int = MIN_ROTATED) -> bool:
    """Blocks: compact the log if it is due; False when it is not. On StoreError nothing has changed."""
    end = core.audit.size()
    if end <= max(least, core.rows.totals()[1] * BYTES_PER_FILE):
        return False
    fresh = core.layout.tmp / "audit.jsonl"
    fs.remove(fresh)
    try:
        descriptor = fs.create(fresh)
        try:
            for lines in _current_state(core):
                stop_if_cancelled()
                fs.write_all(descriptor, lines)
            core.audit.replace_with(fresh, descriptor, end)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise fs.store_error("rotate", core.layout.audit, error) from error
    finally:
        fs.remove(fresh)
    return True


def _current_state(core: StoreCore) -> Iterator[bytes]:
    for mark in core.marks.all():
        yield mark_line(mark.at, mark.state.value, mark.module, mark.kind, mark.reason)
    for alarm in core.notes.alarms():
        yield alarm_line(alarm.since, "alarm", alarm.id, alarm.text, alarm.evidence)
        if alarm.acknowledged:
            yield alarm_line(alarm.since, "acknowledged", alarm.id)
    for refusal in core.notes.all_refusals():
        yield refusal_line(refusal.source.at, refusal.key, refusal.source, refusal.reason)
    yield from _given(core)
    after = None
    while page := core.rows.page(after, core.limits.page, in_module_cache=False):
        yield b"".join(entry_line(row.source.at, row) for row in page if row.sha256 and not row.synthesised)
        after = page[-1].key


def _given(core: StoreCore) -> Iterator[bytes]:
    """When each node first got each private file: nothing else tells that."""
    first: BoundedDict[tuple[str, str, str, str], float] = BoundedDict(core.limits.receipts)
    for entry in read_audit(core.layout.audit):
        stop_if_cancelled()
        if entry.get("event") == "given":
            given = str(entry.get("path")), str(entry.get("version")), str(entry.get("kind")), str(entry.get("to"))
            if given not in first:
                first[given] = float(entry.get("at", 0))
    for (path, version, kind, node), at in first.items():
        yield given_line(at, {"path": path, "version": version, "kind": kind}, node)
