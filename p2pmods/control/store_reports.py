"""Builds the JSON reports that need only the store, and so work without a running node."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

from p2pmods.alarms.kinds import alarm_kind, alarm_subject
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.eviction import is_above_high_water
from p2pmods.store.types import FileTraffic
from p2pmods.trust.evidence import source_to_json

if TYPE_CHECKING:
    from p2pmods.store.store import Store, StoreStatistics
    from p2pmods.store.types import Alarm, StoredFile, Usage

MAX_LISTED: Final = 100  # entries in one list


def status_report(
    held: StoreStatistics,
    unproven: int | None,
    limit: int | None,
    cached: Usage | None = None,
    zips: tuple[int, int] | None = None,
) -> dict[str, Any]:
    """The part of `status --json` that is known without a running node. `limit` is in bytes.

    `cached` is what only the module cache has; None while that is not known. `zips` is the result of
    `Store.zip_counts`, if known.
    """
    stored_zips, cached_zips = zips or (None, None)
    over = limit is not None and is_above_high_water(held.bytes, limit)
    return {
        "node_id": None,
        "name": None,
        "version": None,
        "api": None,
        "peer": None,
        "uptime_s": None,
        "held": {
            "modules": held.modules,
            "zips": stored_zips,
            "files": held.files,
            "bytes": held.bytes,
            "unproven": unproven,
            "limit": limit,
            "over": over,
            "module_cache": None if cached is None else {**asdict(cached), "zips": cached_zips},
        },
        "quarantined": held.quarantined,
        "traffic": {name: _traffic(traffic) for name, traffic in held.traffic.items()},
        "given": _traffic(held.uploaded),
        "today": {name: _traffic(held.traffic_today.get(name, FileTraffic())) for name in held.traffic},
        "commands": [],
        "upstream": {"state": "offline"},
        "peers": [],
        "mesh": {"state": "off", "problem": "the node is not running"},
        "swarms": [],
        "failures": [],
        "alarms": [alarm_json(alarm) for alarm in held.alarms if not alarm.acknowledged],
        "trouble": held.disk_error,
    }


def why_report(store: Store, module: ModuleVersion, cooldown: dict[str, Any] | None = None) -> dict[str, Any] | None:
    """Return `why --json`: each file's source and evidence, or None if the version is unknown. Blocks.

    `cooldown` is the result of `Cooldown.report`.
    """
    files = [_file(stored) for kind in FileKind for stored in store.indexed_copies(FileKey(module, kind))[:1]]
    pinned = [
        {"name": file.key.kind.value, "size": file.size, "h1": file.h1, "source": source_to_json(file.source)}
        for file in store.pinned.files_for(module)
    ]
    refusals = [
        {"name": r.key.kind.value, "source": source_to_json(r.source), "reason": r.reason}
        for r in store.refusals(module)
    ]
    marks = [{"state": m.state.value, "name": m.kind, "reason": m.reason, "at": m.at} for m in store.marks(module)]
    open_alarms = [alarm for alarm in store.alarms() if not alarm.acknowledged]
    related = [a for a in open_alarms if alarm_kind(a.id).concerns_module(alarm_subject(a.id), module)]
    alarms = list(map(alarm_json, related))
    given = [{"to": node, "at": at} for node, at in store.receivers(module).items()]
    if not (files or pinned or refusals or marks or alarms or cooldown or given):
        return None
    return {
        "module": module.path,
        "version": module.version,
        "files": files,
        "pinned": pinned,
        "refused": refusals,
        "marks": marks,
        "alarms": alarms,
        "cooldown": cooldown,
        "given": given,
    }


def held_report(store: Store, text: str) -> dict[str, Any]:
    """Return the cached versions whose PATH@VERSION contains `text`, or the newest if it is empty. Blocks."""
    count, rows = store.search(text, MAX_LISTED)
    names = ("module", "version", "bytes", "proven", "zip")
    return {"count": count, "modules": [dict(zip(names, row, strict=True)) for row in rows]}


def refused_report(store: Store) -> dict[str, Any]:
    """Return the blocked versions and the rejected downloads of all modules, newest first. Blocks."""
    marks = sorted(store.all_marks(), key=lambda mark: -mark.at)[:MAX_LISTED]
    refusals = store.all_refusals()[: -MAX_LISTED - 1 : -1]
    return {
        "withdrawn": [
            {"module": mark.module.path, "version": mark.module.version, "state": mark.state.value, "at": mark.at}
            for mark in marks
        ],
        "refused": [
            {
                "module": refusal.key.module.path,
                "version": refusal.key.module.version,
                "name": refusal.key.kind.value,
                "source": source_to_json(refusal.source),
                "reason": refusal.reason,
            }
            for refusal in refusals
        ],
    }


def alarm_json(alarm: Alarm) -> dict[str, Any]:
    """Return the alarm as it appears in `status --json`."""
    return {
        "id": alarm.id,
        "short": alarm.short_id,
        "since": alarm.since,
        "text": alarm.text,
        "evidence": alarm.evidence,
    }


def _file(stored: StoredFile) -> dict[str, Any]:
    return {"name": stored.key.kind.value, "sha256": stored.sha256, **stored.to_json(), "proven": stored.proven}


def _traffic(traffic: FileTraffic) -> dict[str, int]:
    return {"files": traffic.files, "bytes": traffic.bytes}
