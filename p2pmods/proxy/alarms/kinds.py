"""The kinds of alarm: how to read each one's evidence, how to describe it, and whether the user may clear it.

An alarm's ID is KIND:NAME, and `raising.py` raises it. Its `facts` are JSON values, so that a command can format
them.
"""

from __future__ import annotations

import base64
import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, printable
from p2pmods.config.policy.marks import UPSTREAM_STATES, MarkState
from p2pmods.go.sumdb.tlog import parse_tree

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.base.reports.alarms import AlarmFacts, AlarmReport, BuildResult, TreeHead
    from p2pmods.config.policy.marks import Mark
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.store.store import Store
    from p2pmods.store.types import Alarm

WITHDRAWAL_FILE: Final = "withdrawal.json"
MAX_PROJECTS_NAMED: Final = 5  # Projects named in a one-line summary. `p2pmods alarms show` lists all.


@dataclass(frozen=True, slots=True)
class AlarmContext:
    """The state that is needed to interpret an alarm.

    `frozen` names the checksum database that the running node has frozen, even if that is not recorded on disk.
    """

    store: Store
    alarms: Sequence[Alarm]
    frozen: str | None


class AlarmKind:
    """The base class of alarm kinds. Its defaults also handle kinds that only a later version of p2pmods knows."""

    def evidence(self, alarm: Alarm, context: AlarmContext) -> str | None:
        """Return the names of the alarm's evidence under DATA/evidence."""
        return alarm.evidence

    def facts(self, alarm: Alarm, context: AlarmContext) -> AlarmFacts | None:
        """Return the content of the evidence, or None if it cannot be read. Blocks."""
        return None

    def summary(self, name: str, facts: AlarmFacts) -> str | None:
        """Return a short description of what happened, or None to use the alarm's own text."""
        return None

    def advice(self, facts: AlarmFacts) -> str:
        """Return a short description of what the user should do."""
        return "inspect the evidence"

    def must_stay_active(self, alarm: Alarm, context: AlarmContext) -> bool:
        """Return whether `p2pmods alarms clear` must leave the alarm active."""
        return False

    def concerns_module(self, name: str, module: ModuleVersion) -> bool:
        """Return whether `p2pmods why` shows the alarm called `name` for `module`."""
        return False


class ChecksumMismatchAlarm(AlarmKind):
    """`hash:FILE:H1`: a file does not match the checksum database. See `Alarms.checksum_mismatch`."""

    def facts(self, alarm: Alarm, context: AlarmContext) -> AlarmFacts | None:
        return _read_mismatch(context.store, alarm.evidence)

    def summary(self, name: str, facts: AlarmFacts) -> str:
        source = facts.get("source")
        origin = f" from {printable(source['id'])}" if source else ""
        return f"checksum mismatch for {printable(name, 500)}{origin}"

    def advice(self, facts: AlarmFacts) -> str:
        if facts.get("served_to"):
            clients = ", ".join(dict.fromkeys(printable(delivery["client"]) for delivery in facts["served_to"]))
            return f"check that no go.sum lists the bad hash, because the file was already served to {clients}"
        match facts and facts["source"]["kind"]:
            case "module-cache":
                return "remove the bad copy with `go clean -modcache`"
            case "vcs":
                return "ask the module's author whether the tag was moved"
        return "do not use that source for this module until you know the cause"

    def concerns_module(self, name: str, module: ModuleVersion) -> bool:
        return name.startswith(f"{module}.")


class PoisonedVersionAlarm(AlarmKind):
    """`poisoned:MODULE@VERSION`: the database lists two hashes for the version, so it is not served.

    The store derives this alarm from the version's *mark*, the index entry that blocks it. Clearing the alarm removes
    the mark.
    """

    def evidence(self, alarm: Alarm, context: AlarmContext) -> str | None:
        """Return the evidence of the latest checksum mismatch for one of the version's files."""
        prefix = f"hash:{alarm.poisoned}."
        return next((other.evidence for other in reversed(context.alarms) if other.id.startswith(prefix)), None)

    def facts(self, alarm: Alarm, context: AlarmContext) -> AlarmFacts | None:
        return _read_mismatch(context.store, self.evidence(alarm, context))

    def summary(self, name: str, facts: AlarmFacts) -> str:
        return f"{printable(name, 500)} is quarantined: the checksum database returned two different hashes for it"

    def advice(self, facts: AlarmFacts) -> str:
        return "compare the hashes with other people's go.sum files before you clear this alarm"


class ForkedDatabaseAlarm(AlarmKind):
    """`sumdb:NAME`: the checksum database NAME has signed two inconsistent trees."""

    def facts(self, alarm: Alarm, context: AlarmContext) -> AlarmFacts:
        """Return the two conflicting trees. A tree is None if its note cannot be read."""
        # "ours" is the smaller tree, or the stored one if their sizes are equal. "theirs" is the other.
        trees: dict[str, TreeHead | None] = {"ours": None, "theirs": None}
        for name in (alarm.evidence or "").split(", "):
            side = name.removesuffix(".note").rpartition("-")[2]
            if name.endswith(".note") and side in trees:
                try:
                    tree = parse_tree(context.store.alarms.read_evidence(name) or b"")
                except MalformedData:
                    continue
                trees[side] = {"tree": tree.size, "root": base64.b64encode(tree.root).decode()}
        return {
            "database": alarm_subject(alarm.id),
            "frozen": self.must_stay_active(alarm, context),
            "ours": trees["ours"],
            "theirs": trees["theirs"],
        }

    def summary(self, name: str, facts: AlarmFacts) -> str:
        return f"the checksum database {printable(name)} signed two conflicting trees"

    def advice(self, facts: AlarmFacts) -> str:
        is_frozen: bool = facts.get("frozen", False)
        if is_frozen:
            return "find out which tree is correct; the node rejects new records until you do"
        return "clear this alarm; the database is no longer frozen"

    def must_stay_active(self, alarm: Alarm, context: AlarmContext) -> bool:
        """Return True while the database is frozen. Only a person can find out which tree is correct."""
        name = alarm_subject(alarm.id)
        return name == context.frozen or context.store.is_frozen(name)


class ManifestConflictAlarm(AlarmKind):
    """`signed:MODULE@VERSION`: a private version was signed, cached or received with two different hashes."""

    def facts(self, alarm: Alarm, context: AlarmContext) -> AlarmFacts | None:
        contents = read_conflicting_hashes(context.store, alarm.evidence)
        return {"signed": [{"h1": h1, "by": nodes} for h1, nodes in contents.items()]} if contents else None

    def summary(self, name: str, facts: AlarmFacts) -> str:
        return f"conflicting contents for {printable(name, 500)}"

    def advice(self, facts: AlarmFacts) -> str:
        return (
            "ask the module's author or the signers which content is correct; "
            "until then, each project gets the content that matches its go.sum"
        )

    def concerns_module(self, name: str, module: ModuleVersion) -> bool:
        return name == str(module)


class BuildConflictAlarm(AlarmKind):
    """`compiled:NODE+NODE`: two nodes compiled a package differently. See `Alarms.attestation_conflict`."""

    def facts(self, alarm: Alarm, context: AlarmContext) -> AlarmFacts | None:
        try:
            saved = json.loads(context.store.alarms.read_evidence(f"{alarm.evidence}/evidence.json") or b"")
            results: list[BuildResult] = [
                {"sha256": str(result["sha256"]), "by": str(result["by"])} for result in saved["results"]
            ]
            return {"package": str(saved["package"]), "module": str(saved["module"]), "results": results}
        except (ValueError, KeyError, TypeError, RecursionError):
            return None

    def summary(self, name: str, facts: AlarmFacts) -> str | None:
        return f"two teammates compiled {printable(facts['package'], 500)} differently" if facts else None

    def advice(self, facts: AlarmFacts) -> str:
        return (
            "rebuild your programs and find out which result is wrong; both teammates' builds are ignored meanwhile"
        )


class WithdrawnVersionAlarm(AlarmKind):
    """`malware:MODULE@VERSION` and `blocked:MODULE@VERSION`: the upstream refuses it. See `Alarms.withdrawn`.

    Clearing the alarm does not reinstate the version. Only the upstream can do that.
    """

    def __init__(self, state: MarkState) -> None:
        self._state = state

    def facts(self, alarm: Alarm, context: AlarmContext) -> AlarmFacts | None:
        return read_withdrawal(context.store, alarm.evidence)

    def summary(self, name: str, facts: AlarmFacts) -> str | None:
        return describe_withdrawal(self._state, name, facts["used_by"]) if facts else None

    def advice(self, facts: AlarmFacts) -> str:
        if self._state is MarkState.BLOCKED:
            return "use another version, or ask the operator of the proxy"
        return "remove it from go.mod and run `go clean -modcache`; if its code has run, report a security incident"

    def concerns_module(self, name: str, module: ModuleVersion) -> bool:
        return name == str(module)


KINDS: Final = {
    "hash": ChecksumMismatchAlarm(),
    "poisoned": PoisonedVersionAlarm(),
    "sumdb": ForkedDatabaseAlarm(),
    "signed": ManifestConflictAlarm(),
    "compiled": BuildConflictAlarm(),
    **{state.value: WithdrawnVersionAlarm(state) for state in UPSTREAM_STATES},
}


def alarm_kind(alarm_id: str) -> AlarmKind:
    """Return the kind of an alarm, or a generic kind if this version does not know it."""
    return KINDS.get(alarm_id.partition(":")[0], AlarmKind())


def alarm_subject(alarm_id: str) -> str:
    """Return the file, module version or database that the alarm is about."""
    return alarm_id.partition(":")[2].partition(":h1:")[0]


def build_conflict_id(node: str, other_node: str) -> str:
    return f"compiled:{'+'.join(sorted((node, other_node)))}"


def mark_alarm_id(mark: Mark) -> str:
    """Return the ID of the alarm for a mark, the index entry that blocks a withdrawn version."""
    return f"{mark.state.value}:{mark.module}"


def describe_withdrawal(state: MarkState, module: str, projects: Sequence[str]) -> str:
    """Return one line that says what the upstream did, and which local projects are affected."""
    summary = state.summary(printable(module, 500))
    if not projects:
        return f"{summary}; no known project uses it"
    more = f" and {len(projects) - MAX_PROJECTS_NAMED} more" if len(projects) > MAX_PROJECTS_NAMED else ""
    listed = ", ".join(printable(project, 500) for project in projects[:MAX_PROJECTS_NAMED])
    return f"{summary}; it is used by {listed}{more}"


def read_withdrawal(store: Store, evidence: str | None) -> AlarmFacts | None:
    """Return the facts of an alarm about a withdrawn version, or None if its evidence cannot be read."""
    try:
        saved = json.loads(store.alarms.read_evidence(f"{evidence}/{WITHDRAWAL_FILE}") or b"")
        projects = list(map(str, saved["projects"]))
        return {
            "module": str(saved["module"]),
            "reason": str(saved["reason"]),
            "at": float(saved["at"]),
            "projects": projects,
            "used_by": list(map(str, saved.get("used_by", projects))),
        }
    except (ValueError, KeyError, TypeError, RecursionError):
        return None


def conflicting_builders(alarm_id: str) -> list[str]:
    """Return the two nodes in an ID from `build_conflict_id`, or an empty list for any other kind of alarm."""
    return alarm_subject(alarm_id).split("+") if isinstance(alarm_kind(alarm_id), BuildConflictAlarm) else []


def alarm_summary(alarm: AlarmReport) -> str:
    """Return a short description of an alarm, given its entry in the JSON of `p2pmods alarms`."""
    return alarm_kind(alarm["id"]).summary(alarm_subject(alarm["id"]), alarm["facts"] or {}) or printable(
        alarm["text"], 500
    )


def alarm_advice(alarm: AlarmReport) -> str:
    """Return short advice for an alarm, given its entry in the JSON of `p2pmods alarms`."""
    return alarm_kind(alarm["id"]).advice(alarm["facts"] or {})


def read_conflicting_hashes(store: Store, evidence: str | None) -> dict[str, list[str]]:
    """Return the hashes in a manifest conflict's evidence, each with the nodes that signed or sent it.

    Returns an empty dict if the evidence cannot be read.
    """
    try:
        saved = json.loads(store.alarms.read_evidence(f"{evidence}/evidence.json") or b"")
        return {str(entry["h1"]): list(map(str, entry["by"])) for entry in saved["signed"]}
    except (ValueError, KeyError, TypeError, RecursionError):
        return {}


def _read_mismatch(store: Store, evidence: str | None) -> AlarmFacts | None:
    try:
        saved = json.loads(store.alarms.read_evidence(f"{evidence}/evidence.json") or b"")
        proof, source = saved["by"], saved["source"]
        return {
            "file": str(saved["file"]),
            "stated": str(saved["stated"]),
            "found": str(saved["found"]),
            "database": str(proof["database"]),
            "record": int(proof["record"]),
            "tree": int(proof["tree"]),
            "source": {"kind": str(source["kind"]), "id": str(source["id"]), "at": float(source["at"])},
            "served_to": [
                {"at": float(delivery["at"]), "client": str(delivery["client"])} for delivery in saved["served_to"]
            ],
        }
    except (ValueError, KeyError, TypeError, RecursionError):
        return None
