"""`p2pmods alarms`: what is known of each alarm, and how alarms end. For the argument `frozen` see `Known`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from p2pmods.alarms.kinds import Known, kind_of, what_happened, what_to_do
from p2pmods.control.reports import alarm_json
from p2pmods.errors import UserError, printable
from p2pmods.hints import hint

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.store.store import Store
    from p2pmods.store.types import Alarm

SHORTEST: Final = 4  # characters of a short id that may stand for the whole
MAX_NAMED: Final = 5  # alarms that an error lists


class NoSuchAlarm(UserError):
    """What was typed stands for no alarm, or for several."""


def open_alarms(store: Store, *, frozen: str | None = None) -> dict[str, Any]:
    """`alarms --json`: those that nobody has cleared, oldest first. Blocks to read their evidence."""
    known = Known(store, store.alarms(), frozen)
    return {"alarms": [_report(alarm, known) for alarm in known.alarms if not alarm.acknowledged]}


def one_alarm(store: Store, name: str, *, frozen: str | None = None) -> dict[str, Any]:
    """`alarms show --json`, also of a cleared one. Raises NoSuchAlarm."""
    known = Known(store, store.alarms(), frozen)
    return _report(_find(_with_short_ids(known.alarms), name), known)


def clear_alarms(store: Store, names: Iterable[str], *, frozen: str | None = None) -> dict[str, Any]:
    """`alarms clear --json`: a person has looked at these. Blocks. Raises NoSuchAlarm, and then none is cleared.

    `frozen` in the result are those that must stay.
    """
    known = Known(store, store.alarms(), frozen)
    alarms = _with_short_ids(known.alarms)
    named = {(alarm := _find(alarms, name)).id: alarm for name in names}.values()
    stays = {alarm.id for alarm in named if kind_of(alarm.id).must_stay(alarm, known)}
    cleared = [alarm for alarm in named if not alarm.acknowledged and alarm.id not in stays]
    store.acknowledge(cleared)
    return {
        "cleared": [alarm_json(alarm) for alarm in cleared],
        "cleared_before": [alarm_json(alarm) for alarm in named if alarm.acknowledged and alarm.id not in stays],
        "frozen": [alarm_json(alarm) for alarm in named if alarm.id in stays],
    }


def _with_short_ids(alarms: Iterable[Alarm]) -> list[tuple[str, Alarm]]:
    return [(alarm.short, alarm) for alarm in alarms]


def _find(alarms: Sequence[tuple[str, Alarm]], name: str) -> Alarm:
    """The alarm with this id or short id, or the only one whose short id begins so."""
    found = [alarm for _, alarm in alarms if alarm.id == name]
    if not found and len(name) >= SHORTEST:
        found = [alarm for short, alarm in alarms if short.startswith(name)]
    if len(found) == 1:
        return found[0]
    if not found:
        raise NoSuchAlarm(f"no alarm with ID {printable(name)!r}\nhint: list the alarms with `{hint('alarms')}`")
    several = ", ".join(alarm.short for alarm in found[:MAX_NAMED]) + (", …" if len(found) > MAX_NAMED else "")
    raise NoSuchAlarm(f"ambiguous alarm ID {name}: it matches {len(found)} alarms ({several})\nhint: use the full ID")


def _report(alarm: Alarm, known: Known) -> dict[str, Any]:
    """As `status --json` has it, with `facts`, and both in words: `what` happened, and `advice`."""
    kind = kind_of(alarm.id)
    report = {
        **alarm_json(alarm),
        "evidence": kind.evidence(alarm, known),
        "cleared": alarm.acknowledged,
        "facts": kind.facts(alarm, known),
    }
    return {**report, "what": what_happened(report), "advice": what_to_do(report)}
