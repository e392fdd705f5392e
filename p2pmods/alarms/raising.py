"""Raises an alarm, with evidence, when bytes contradict the checksum database, or what members signed each other.

`alarm_kinds.py` reads that evidence, and says what each kind means.
"""

from __future__ import annotations

import json
import threading
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import structlog

from p2pmods.alarms.kinds import (
    WITHDRAWAL_FILE,
    alarm_of_builds,
    alarm_of_mark,
    contents_in,
    describe_withdrawal,
    withdrawal_in,
)
from p2pmods.errors import StoreError
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.protocol.wire.codec import encode
from p2pmods.trust.evidence import evidence_to_json, source_to_json

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from p2pmods.protocol.buildcache import WordsDiffer
    from p2pmods.store.index.side_tables import Mark
    from p2pmods.store.store import Store
    from p2pmods.sumdb_client.interface import DatabaseAlarm
    from p2pmods.trust.evidence import Source, SumdbProof
    from p2pmods.trust.manifest import SignedManifest

log = structlog.get_logger()

MAX_REMEMBERED: Final = 10_000  # unproven files whose receivers are remembered
MAX_RECEIVERS: Final = 20  # remembered for each file
MAX_CONTENTS: Final = 100  # of one private version that an alarm names


@dataclass(frozen=True, slots=True)
class Contradiction:
    """`proof` states the h1 `want` for `key`, whose bytes from `source` have the h1 `got`."""

    key: FileKey
    want: str
    got: str
    proof: SumdbProof
    source: Source


class Receivers:
    """Remembers which clients got a file before it was proven, so that a late contradiction can name them."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._given: OrderedDict[FileKey, list[tuple[float, str]]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._given)

    def note(self, key: FileKey, client: str) -> None:
        """`client` (an address, or the go.sum of a command) gets this file now."""
        receivers = self._given.setdefault(key, [])
        if len(receivers) < MAX_RECEIVERS:
            receivers.append((self._clock(), client))
        if len(self._given) > MAX_REMEMBERED:
            self._given.popitem(last=False)

    def forget(self, key: FileKey) -> None:
        """The file is proven now."""
        self._given.pop(key, None)

    def of(self, key: FileKey) -> tuple[tuple[float, str], ...]:
        return tuple(self._given.get(key, ()))


class Alarms:
    """Turns a contradiction into evidence, a log line and an alarm. The methods block while they write evidence."""

    def __init__(self, store: Store, receivers: Receivers) -> None:
        self._store = store
        self._receivers = receivers
        self._withdrawing = threading.Lock()

    def contradicted(self, found: Contradiction, blob: bytes | Path | None) -> None:
        """The bytes were refused, or will now be taken out of service. `blob` is None when they cannot be kept."""
        receivers = self._receivers.of(found.key)
        served = f", but had already been served to {', '.join(who for _, who in receivers)}" if receivers else ""
        text = (
            f"checksum mismatch for {found.key} from {found.source.id}: got {found.got}, but {found.proof.database} "
            f"(record {found.proof.record}) has {found.want}; the file was rejected{served}"
        )
        log.error("file does not match the checksum database", file=str(found.key), served_to=receivers)
        self._store.refuse(found.key, found.source, text)
        statement = {
            "stated": found.want,
            "found": found.got,
            "by": evidence_to_json(found.proof),
            "source": source_to_json(found.source),
            "served_to": [{"at": at, "client": who} for at, who in receivers],
        }
        blobs: Mapping[str, bytes | Path] = {} if blob is None else {f"refused.{found.key.kind.value}": blob}
        kept = None
        try:
            kept = self._store.keep_contradiction(found.key, statement, blobs)
        except StoreError as error:
            log.warning("failed to save the evidence of an alarm", file=str(found.key), error=str(error))
        self._raise(f"hash:{found.key}:{found.got}", text, kept)

    def database_contradicted_itself(self, name: str, alarm: DatabaseAlarm) -> None:
        """A fork or rollback: CheckedLog has frozen the database and kept both tree heads."""
        log.error("the checksum database signed conflicting trees", reason=alarm.reason)
        self._raise(f"sumdb:{name}", f"{name}: {alarm.reason}", ", ".join(alarm.evidence))

    def signed_twice(self, first: SignedManifest, second: SignedManifest) -> bool:
        """Members signed two contents of one private version. False when there was an alarm about both before."""
        kind = FileKind.MOD if first.manifest.mod_h1 != second.manifest.mod_h1 else FileKind.ZIP
        said = [(str(one.manifest.h1(kind)), list(one.signatures)) for one in (first, second)]
        notes = {"first.manifest": first.note, "second.manifest": second.note}
        return self._two_contents(FileKey(first.manifest.module, kind), said, notes)

    def signed_otherwise(self, signed: SignedManifest, key: FileKey, h1: str, source: str) -> bool:
        """`source` gave the file `key` with another hash than members signed. False as above."""
        said = [(str(signed.manifest.h1(key.kind)), list(signed.signatures)), (h1, [source])]
        return self._two_contents(key, said, {"first.manifest": signed.note})

    def _two_contents(self, key: FileKey, said: list[tuple[str, list[str]]], notes: dict[str, bytes]) -> bool:
        """One more content is added to those of an earlier alarm: a false one must not keep the true one out."""
        module, contents, kept = key.module, dict(said), None
        alarm_id = f"signed:{module}"
        try:
            known = next((alarm for alarm in self._store.alarms() if alarm.id == alarm_id), None)
            if known is not None:
                before = contents_in(self._store, known.evidence)
                if not before or contents.keys() <= before.keys() or len(before) >= MAX_CONTENTS:
                    return False
                contents = before | contents
            facts = {"signed": [{"h1": h1, "by": who} for h1, who in contents.items()]}
            kept = self._store.keep_contradiction(key, facts, dict(notes))
        except StoreError as error:
            log.warning("failed to save the evidence of an alarm", module=str(module), error=str(error))
        log.error("conflicting contents for a private module version", module=str(module), contents=len(contents))
        given = " and ".join(f"{h1} from {', '.join(who)}" for h1, who in contents.items())
        self._raise(alarm_id, f"conflicting contents for {module}: {given}", kept)
        return True

    def compiled_otherwise(self, difference: WordsDiffer, files: Mapping[bytes, bytes]) -> None:
        """Two members signed other results of one action. `files` has those that could be had, by their hashes."""
        both, about, kept = (difference.first, difference.second), difference.first.compiled, None
        results = [{"sha256": word.compiled.output.hex(), "by": word.node} for word in both]
        facts = {"package": about.package, "module": about.module, "action": about.action.hex(), "results": results}
        blobs = {"words": encode(difference), **{f"{name.hex()}.a": content for name, content in files.items()}}
        try:
            kept = self._store.keep_contradiction(about.package, facts, blobs)
        except StoreError as error:
            log.warning("failed to save the evidence of an alarm", package=about.package, error=str(error))
        log.error("teammates compiled a package differently", package=about.package, by=[word.node for word in both])
        given = " and ".join(f"{one['sha256']} from {one['by']}" for one in results)
        text = f"conflicting build results for {about.package} in {about.module}: {given}"
        self._raise(alarm_of_builds(*(word.node for word in both)), text, kept)

    def withdrawn(self, mark: Mark, projects: list[str]) -> None:
        """The upstream refuses a version that these projects use. Only a new project raises the alarm again."""
        alarm_id, module, kept = alarm_of_mark(mark), str(mark.module), None
        facts: dict[str, Any] = {"module": module, "reason": mark.reason, "projects": projects}
        with self._withdrawing:
            try:
                known = next((alarm for alarm in self._store.alarms() if alarm.id == alarm_id), None)
                before = None if known is None else withdrawal_in(self._store, known.evidence)
                if before is not None and before["at"] == mark.at and set(projects) <= set(before["projects"]):
                    return
                blobs = {WITHDRAWAL_FILE: json.dumps({**facts, "at": mark.at}, indent=1).encode()}
                kept = self._store.keep_contradiction(module, {}, blobs)
            except StoreError as error:
                log.warning("failed to save the evidence of an alarm", module=module, error=str(error))
            log.error("the upstream has blocked a version; it is no longer served", state=mark.state.value, **facts)
            self._raise(alarm_id, f"{describe_withdrawal(mark.state, module, projects)} ({mark.reason})", kept)

    def reinstated(self, mark: Mark) -> None:
        """The upstream no longer refuses the version: clear its alarm. Raises StoreError."""
        log.info("the upstream has unblocked a version; it is served again", module=str(mark.module))
        alarms = self._store.alarms()
        self._store.acknowledge([one for one in alarms if one.id == alarm_of_mark(mark) and not one.acknowledged])

    def standing(self) -> set[str]:
        """The ids of those that nobody has cleared. Raises StoreError."""
        return {alarm.id for alarm in self._store.alarms() if not alarm.acknowledged}

    def _raise(self, alarm_id: str, text: str, evidence: str | None) -> None:
        try:
            self._store.raise_alarm(alarm_id, text, evidence)
        except StoreError as error:
            log.warning("failed to record an alarm", error=str(error))
