"""Builds the JSON reports that need only the store, and so work without a running node."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.proxy.alarms.kinds import alarm_kind, alarm_subject
from p2pmods.store.deletion_rule import is_above_high_water
from p2pmods.store.trust.evidence import source_report
from p2pmods.store.types import FileTraffic, traffic_report

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.base.reports.alarms import AlarmSummary
    from p2pmods.base.reports.dashboard import RefusedReport
    from p2pmods.base.reports.mesh import PrivateFile
    from p2pmods.base.reports.modules import (
        CachedVersion,
        CooldownReport,
        FileReport,
        MarkReport,
        PinnedFileReport,
        RefusalReport,
        SearchReport,
        UploadReport,
        WhyReport,
    )
    from p2pmods.base.reports.status import BenefitReport, SavedReport, StatusReport, UsageReport
    from p2pmods.store.counts import StoreStatistics
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.savings import PeriodSavings
    from p2pmods.store.store import Store
    from p2pmods.store.types import Alarm, StoredFile, Usage

MAX_LISTED: Final = 100  # entries in one list


def status_report(
    statistics: StoreStatistics,
    unproven: int | None,
    limit: int | None,
    module_cache: Usage | None = None,
    zips: tuple[int, int] | None = None,
) -> StatusReport:
    """Return `status --json` for a stopped node. A running node overwrites the fields that it knows better.

    `limit` is the disk limit in bytes. `module_cache` counts the files that only Go's module cache has, and `zips` is
    the result of `Store.zip_counts`. Both are None while they are unknown.
    """
    stored_zips, module_cache_zips = zips or (None, None)
    over = limit is not None and is_above_high_water(statistics.unshared_bytes, limit)
    return {
        "node_id": None,
        "name": None,
        "version": None,
        "api": None,
        "peer": None,
        "uptime_s": None,
        "held": {
            "modules": statistics.modules,
            "zips": stored_zips,
            "files": statistics.files,
            "bytes": statistics.total_bytes,
            "linked": statistics.linked_bytes,
            "unproven": unproven,
            "private": None,
            "limit": limit,
            "over": over,
            "module_cache": None if module_cache is None else _usage(module_cache, module_cache_zips),
        },
        "quarantined": statistics.quarantined,
        "traffic": {name: traffic_report(traffic) for name, traffic in statistics.traffic.items()},
        "given": traffic_report(statistics.uploaded),
        "deltas": traffic_report(statistics.deltas),
        "today": {
            name: traffic_report(statistics.traffic_today.get(name, FileTraffic())) for name in statistics.traffic
        },
        "saved_today": _saved_report(statistics.saved_today),
        "last_30_days": _benefit_report(statistics.saved_recently),
        "commands": [],
        "upstream": {"state": "offline"},
        "peers": [],
        "mesh": {"state": "off", "problem": "the node is not running"},
        "swarms": [],
        "all_peers": [],
        "failures": [],
        "alarms": [alarm_json(alarm) for alarm in statistics.alarms if not alarm.acknowledged],
        "trouble": statistics.disk_error,
    }


def _saved_report(savings: PeriodSavings) -> SavedReport:
    return {
        "peers": traffic_report(savings.peers),
        "cache": traffic_report(savings.cache),
        "deltas": traffic_report(savings.deltas),
    }


def _benefit_report(savings: PeriodSavings) -> BenefitReport:
    return {
        "outage_commands": savings.outage_commands,
        "saved": _saved_report(savings),
        "background": {
            "peers": traffic_report(savings.background_peers),
            "upstream": traffic_report(savings.background_upstream),
        },
    }


def why_report(
    store: Store, module: ModuleVersion, cooldown: CooldownReport | None = None, *, is_needed: bool = False
) -> WhyReport | None:
    """Return `why --json`: each file's source and evidence, or None if the version is unknown. Blocks.

    `cooldown` is the result of `Cooldown.report`. `is_needed` means that some project needs the version.
    """
    files = [_file(store, stored) for kind in FileKind for stored in store.indexed_copies(FileKey(module, kind))[:1]]
    pinned: list[PinnedFileReport] = [
        {"name": file.key.kind.value, "size": file.size, "h1": file.h1, "source": source_report(file.source)}
        for kind in FileKind
        for file in store.kept.copies(FileKey(module, kind))
        if file.is_pinned
    ]
    refusals: list[RefusalReport] = [
        {"name": r.key.kind.value, "source": source_report(r.source), "reason": r.reason}
        for r in store.side_tables.refusals(module)
    ]
    marks: list[MarkReport] = [
        {"state": m.state.value, "name": m.kind, "reason": m.reason, "at": m.at} for m in store.marks(module)
    ]
    open_alarms = [alarm for alarm in store.alarms.all() if not alarm.acknowledged]
    related = [a for a in open_alarms if alarm_kind(a.id).concerns_module(alarm_subject(a.id), module)]
    alarms = list(map(alarm_json, related))
    given: list[UploadReport] = [{"to": node, "at": at} for node, at in store.audit.receivers(module).items()]
    if not (files or pinned or refusals or marks or alarms or cooldown or given or is_needed):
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


def held_report(store: Store, text: str, is_private: Callable[[str], bool]) -> SearchReport:
    """Return the cached versions whose PATH@VERSION contains `text`, or the newest if it is empty. Blocks."""
    count, rows = store.kept.search(text, MAX_LISTED)
    modules: list[CachedVersion] = [
        {
            "module": path,
            "version": version,
            "bytes": size,
            "proven": proven,
            "zip": has_zip,
            "private": is_private(path),
        }
        for path, version, size, proven, has_zip in rows
    ]
    return {"count": count, "modules": modules}


def private_files(
    store: Store, module_cache: ModuleCache | None, team_for: Callable[[str], str | None]
) -> list[PrivateFile]:
    """Return the cached zips and go.mod files of the paths that `team_for` assigns to a team. Blocks.

    Go's module cache is read directly, because the index learns of new files there only at the next scan.
    """
    sizes: dict[FileKey, int] = {}
    if module_cache is not None:
        sizes |= module_cache.sizes(lambda path: team_for(path) is not None)
    sizes |= {file.key: file.size for file in store.kept.all() if team_for(file.key.module.path)}
    return [
        {
            "module": key.module.path,
            "version": key.module.version,
            "kind": key.kind.value,
            "bytes": size,
            "team": team,
        }
        for key, size in sorted(sizes.items())
        if key.kind is not FileKind.INFO and (team := team_for(key.module.path)) and not store.marks(key)
    ]


def refused_report(store: Store) -> RefusedReport:
    """Return the blocked versions and the rejected downloads of all modules, newest first. Blocks."""
    marks = sorted(store.all_marks(), key=lambda mark: -mark.at)[:MAX_LISTED]
    refusals = store.side_tables.all_refusals()[: -MAX_LISTED - 1 : -1]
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
                "source": source_report(refusal.source),
                "reason": refusal.reason,
            }
            for refusal in refusals
        ],
    }


def alarm_json(alarm: Alarm) -> AlarmSummary:
    """Return the alarm as it appears in `status --json`."""
    return {
        "id": alarm.id,
        "short": alarm.short_id,
        "since": alarm.since,
        "text": alarm.text,
        "evidence": alarm.evidence,
    }


def _file(store: Store, stored: StoredFile) -> FileReport:
    return {
        "name": stored.key.kind.value,
        "sha256": stored.sha256,
        **stored.to_json(),
        "source": source_report(replace(stored.source, delta=store.file_rows.delta(stored))),
        "proven": stored.proven,
    }


def _usage(usage: Usage, zips: int | None) -> UsageReport:
    return {"modules": usage.modules, "files": usage.files, "bytes": usage.bytes, "zips": zips}
