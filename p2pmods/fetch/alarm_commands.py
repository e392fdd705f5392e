"""`p2pmods alarms`: what is known of each alarm, and how alarms end.

`frozen` is the name of the checksum database that the running node has frozen, whatever the disk says.
"""

from __future__ import annotations

import base64
import json
from typing import TYPE_CHECKING, Any, Final

from p2pmods.errors import MalformedData, UserError, printable
from p2pmods.fetch.alarm_texts import what_happened, what_to_do
from p2pmods.fetch.alarms import contents_in
from p2pmods.fetch.store_report import alarm_json
from p2pmods.hints import hint
from p2pmods.sumdb.tlog import parse_tree

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.store.store import Store
    from p2pmods.store.stored import Alarm

SHORTEST: Final = 4  # characters of a short id that may stand for the whole
MAX_NAMED: Final = 5  # alarms that an error lists


class NoSuchAlarm(UserError):
    """What was typed stands for no alarm, or for several."""


def open_alarms(store: Store, *, frozen: str | None = None) -> dict[str, Any]:
    """`alarms --json`: those that nobody has cleared, oldest first. Blocks to read their evidence."""
    alarms = store.alarms()
    return {"alarms": [_report(store, alarm, alarms, frozen) for alarm in alarms if not alarm.acknowledged]}


def one_alarm(store: Store, name: str, *, frozen: str | None = None) -> dict[str, Any]:
    """`alarms show --json`, also of a cleared one. Raises NoSuchAlarm."""
    alarms = store.alarms()
    return _report(store, _find(_with_short_ids(alarms), name), alarms, frozen)


def clear_alarms(store: Store, names: Iterable[str], *, frozen: str | None = None) -> dict[str, Any]:
    """`alarms clear --json`: a person has looked at these. Blocks. Raises NoSuchAlarm, and then none is cleared.

    The alarm of a database that is still frozen stays: only people can find out which of its trees is the right one.
    """
    alarms = _with_short_ids(store.alarms())
    named = {(alarm := _find(alarms, name)).id: alarm for name in names}.values()
    stays = {alarm.id for alarm in named if _is_frozen(store, alarm, frozen)}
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
        raise NoSuchAlarm(f"no alarm has the id {printable(name)!r}: {hint('alarms')} lists them")
    several = ", ".join(alarm.short for alarm in found[:MAX_NAMED]) + (", …" if len(found) > MAX_NAMED else "")
    raise NoSuchAlarm(f"{len(found)} alarms have an id that begins with {name}: {several}")


def _is_frozen(store: Store, alarm: Alarm, frozen: str | None) -> bool:
    kind, _, name = alarm.id.partition(":")
    return kind == "sumdb" and (name == frozen or store.is_frozen(name))


def _report(store: Store, alarm: Alarm, alarms: Sequence[Alarm], frozen: str | None) -> dict[str, Any]:
    """As `status --json` has it, with `facts`, and both in words: `what` happened, and `advice`."""
    report = _with_facts(store, alarm, alarms, frozen)
    return {**report, "what": what_happened(report), "advice": what_to_do(report)}


def _with_facts(store: Store, alarm: Alarm, alarms: Sequence[Alarm], frozen: str | None) -> dict[str, Any]:
    """`facts` are those that its evidence holds; None when that cannot be read."""
    report = {**alarm_json(alarm), "cleared": alarm.acknowledged}
    if alarm.id.startswith("sumdb:"):
        return {**report, "facts": _fork(store, alarm, frozen)}
    if alarm.id.startswith("signed:"):
        return {**report, "facts": _signatures(store, alarm.evidence)}
    if alarm.poisoned is not None:  # its evidence is that of the contradiction
        own = f"hash:{alarm.poisoned}."
        report["evidence"] = next((one.evidence for one in reversed(alarms) if one.id.startswith(own)), None)
    return {**report, "facts": _contradiction(store, report["evidence"])}


def _signatures(store: Store, evidence: str | None) -> dict[str, Any] | None:
    """See `contents_in`."""
    contents = contents_in(store, evidence)
    return {"signed": [{"h1": h1, "by": who} for h1, who in contents.items()]} if contents else None


def _contradiction(store: Store, evidence: str | None) -> dict[str, Any] | None:
    """What evidence.json says, see `Alarms.contradicted`."""
    try:
        known = json.loads(store.read_evidence(f"{evidence}/evidence.json") or b"")
        proof, source = known["by"], known["source"]
        return {
            "file": str(known["file"]),
            "stated": str(known["stated"]),
            "found": str(known["found"]),
            "database": str(proof["database"]),
            "record": int(proof["record"]),
            "tree": int(proof["tree"]),
            "source": {"kind": str(source["kind"]), "id": str(source["id"]), "at": float(source["at"])},
            "served_to": [{"at": float(one["at"]), "client": str(one["client"])} for one in known["served_to"]],
        }
    except (ValueError, KeyError, TypeError, RecursionError):
        return None


def _fork(store: Store, alarm: Alarm, frozen: str | None) -> dict[str, Any]:
    """The two trees that cannot both be true. A tree is None when its note cannot be read."""
    trees: dict[str, dict[str, Any] | None] = {"ours": None, "theirs": None}
    for name in (alarm.evidence or "").split(", "):
        side = name.removesuffix(".note").rpartition("-")[2]
        if name.endswith(".note") and side in trees:
            try:
                tree = parse_tree(store.read_evidence(name) or b"")
            except MalformedData:
                continue
            trees[side] = {"tree": tree.size, "root": base64.b64encode(tree.root).decode()}
    return {"database": alarm.id.partition(":")[2], "frozen": _is_frozen(store, alarm, frozen), **trees}
