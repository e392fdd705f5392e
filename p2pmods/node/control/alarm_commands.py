"""Implements `p2pmods alarms`: listing, showing and clearing alarms.

In each function, `frozen` is the name of the checksum database if the running node has frozen it, which means that it
stopped trusting the database after seeing conflicting tree heads. Otherwise it is None.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.node.control.store_reports import alarm_json
from p2pmods.proxy.alarms.kinds import AlarmContext, alarm_advice, alarm_kind, alarm_summary

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.base.reports.alarms import AlarmReport, AlarmsReport, ClearReport
    from p2pmods.store.store import Store
    from p2pmods.store.types import Alarm

MIN_ID_PREFIX: Final = 4  # characters of a short ID that are accepted as an abbreviation
MAX_ALARMS_IN_ERROR: Final = 5


class NoSuchAlarm(UserError):
    """The given ID matches no alarm, or more than one."""


def list_alarms(store: Store, *, frozen: str | None = None) -> AlarmsReport:
    """Return `alarms --json`: the alarms that have not been cleared, oldest first. Blocks to read their evidence."""
    context = AlarmContext(store, store.alarms.all(), frozen)
    return {"alarms": [_report(alarm, context) for alarm in context.alarms if not alarm.acknowledged]}


def show_alarm(store: Store, name: str, *, frozen: str | None = None) -> AlarmReport:
    """Return `alarms show --json` for an alarm, even a cleared one. Raises NoSuchAlarm."""
    context = AlarmContext(store, store.alarms.all(), frozen)
    return _report(_find(_with_short_ids(context.alarms), name), context)


def clear_alarms(store: Store, names: Iterable[str], *, frozen: str | None = None) -> ClearReport:
    """Mark the named alarms as reviewed, and return `alarms clear --json`. Blocks.

    Alarms that cannot be cleared are listed under `frozen`. Raises NoSuchAlarm, in which case none is cleared.
    """
    context = AlarmContext(store, store.alarms.all(), frozen)
    alarms = _with_short_ids(context.alarms)
    named = {(alarm := _find(alarms, name)).id: alarm for name in names}.values()
    unclearable = {alarm.id for alarm in named if alarm_kind(alarm.id).must_stay_active(alarm, context)}
    cleared = [alarm for alarm in named if not alarm.acknowledged and alarm.id not in unclearable]
    store.alarms.acknowledge(cleared)
    return {
        "cleared": [alarm_json(alarm) for alarm in cleared],
        "cleared_before": [
            alarm_json(alarm) for alarm in named if alarm.acknowledged and alarm.id not in unclearable
        ],
        "frozen": [alarm_json(alarm) for alarm in named if alarm.id in unclearable],
    }


def _with_short_ids(alarms: Iterable[Alarm]) -> list[tuple[str, Alarm]]:
    return [(alarm.short_id, alarm) for alarm in alarms]


def _find(alarms: Sequence[tuple[str, Alarm]], name: str) -> Alarm:
    """Return the alarm with this ID, or the only one whose short ID starts with `name`."""
    found = [alarm for _, alarm in alarms if alarm.id == name]
    if not found and len(name) >= MIN_ID_PREFIX:
        found = [alarm for short, alarm in alarms if short.startswith(name)]
    if len(found) == 1:
        return found[0]
    if not found:
        raise NoSuchAlarm(f"no alarm with ID {printable(name)!r}\nhint: list the alarms with `{suggest('alarms')}`")
    several = ", ".join(alarm.short_id for alarm in found[:MAX_ALARMS_IN_ERROR]) + (
        ", …" if len(found) > MAX_ALARMS_IN_ERROR else ""
    )
    raise NoSuchAlarm(f"ambiguous alarm ID {name}: it matches {len(found)} alarms ({several})\nhint: use the full ID")


def _report(alarm: Alarm, context: AlarmContext) -> AlarmReport:
    """Return the alarm as in `status --json`, plus its `facts`, a description (`what`) and `advice`."""
    kind = alarm_kind(alarm.id)
    report: AlarmReport = {
        **alarm_json(alarm),
        "evidence": kind.evidence(alarm, context),
        "cleared": alarm.acknowledged,
        "facts": kind.facts(alarm, context),
        "what": "",
        "advice": "",
    }
    # These two are derived from the report itself, so that a command can derive them in the same way.
    report["what"], report["advice"] = alarm_summary(report), alarm_advice(report)
    return report
