"""Raises alarms and saves their evidence.

An alarm is raised when a file contradicts the checksum database, when the database contradicts itself, when
teammates' signatures conflict, or when the upstream withdraws a version. `kinds.py` reads the evidence back and
describes each kind.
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

MAX_REMEMBERED: Final = 10_000  # Unverified files whose deliveries are remembered.
MAX_RECEIVERS: Final = 20  # Deliveries remembered per file.
MAX_CONTENTS: Final = 100  # Hashes of one private version that an alarm lists.


@dataclass(frozen=True, slots=True)
class Contradiction:
    """A checksum mismatch: `proof` lists the hash `want` for `key`, but the bytes from `source` hash to `got`."""

    key: FileKey
    want: str
    got: str
    proof: SumdbProof
    source: Source


class Receivers:
    """Remembers which clients received a file before it was verified, so that a later mismatch can name them."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._given: OrderedDict[FileKey, list[tuple[float, str]]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._given)

    def note(self, key: FileKey, client: str) -> None:
        """Record that `client` (an address, or a command's go.sum) is receiving this file now."""
        deliveries = self._given.setdefault(key, [])
        if len(deliveries) < MAX_RECEIVERS:
            deliveries.append((self._clock(), client))
        if len(self._given) > MAX_REMEMBERED:
            self._given.popitem(last=False)

    def forget(self, key: FileKey) -> None:
        """Forget the deliveries of a file that has been verified."""
        self._given.pop(key, None)

    def of(self, key: FileKey) -> tuple[tuple[float, str], ...]:
        """Return the time and client of each remembered delivery of `key`."""
        return tuple(self._given.get(key, ()))


class Alarms:
    """Raises alarms, each with its evidence and a log line. The methods block while they write the evidence."""

    def __init__(self, store: Store, receivers: Receivers) -> None:
        self._store = store
        self._receivers = receivers
        self._withdrawing = threading.Lock()

    def contradicted(self, found: Contradiction, blob: bytes | Path | None) -> None:
        """Raise an alarm for a file that does not match the checksum database.

        The caller has rejected the file or is about to stop serving it. `blob` is its content, or None if that cannot
        be saved.
        """
        deliveries = self._receivers.of(found.key)
        served = (
            f", but had already been served to {', '.join(client for _, client in deliveries)}" if deliveries else ""
        )
        text = (
            f"checksum mismatch for {found.key} from {found.source.id}: got {found.got}, but {found.proof.database} "
            f"(record {found.proof.record}) has {found.want}; the file was rejected{served}"
        )
        log.error("file does not match the checksum database", file=str(found.key), served_to=deliveries)
        self._store.refuse(found.key, found.source, text)
        facts = {
            "stated": found.want,
            "found": found.got,
            "by": evidence_to_json(found.proof),
            "source": source_to_json(found.source),
            "served_to": [{"at": at, "client": client} for at, client in deliveries],
        }
        blobs: Mapping[str, bytes | Path] = {} if blob is None else {f"refused.{found.key.kind.value}": blob}
        evidence = None
        try:
            evidence = self._store.keep_contradiction(found.key, facts, blobs)
        except StoreError as error:
            log.warning("failed to save the evidence of an alarm", file=str(found.key), error=str(error))
        self._raise(f"hash:{found.key}:{found.got}", text, evidence)

    def database_contradicted_itself(self, name: str, alarm: DatabaseAlarm) -> None:
        """Raise an alarm for a fork or rollback. VerifiedLog has already frozen the log and saved both tree heads."""
        log.error("the checksum database signed conflicting trees", reason=alarm.reason)
        self._raise(f"sumdb:{name}", f"{name}: {alarm.reason}", ", ".join(alarm.evidence))

    def signed_twice(self, first: SignedManifest, second: SignedManifest) -> bool:
        """Raise an alarm for two conflicting manifests. Return False if an alarm already lists both hashes."""
        kind = FileKind.MOD if first.manifest.mod_h1 != second.manifest.mod_h1 else FileKind.ZIP
        claims = [(str(signed.manifest.h1(kind)), list(signed.signatures)) for signed in (first, second)]
        notes = {"first.manifest": first.note, "second.manifest": second.note}
        return self._two_contents(FileKey(first.manifest.module, kind), claims, notes)

    def signed_otherwise(self, signed: SignedManifest, key: FileKey, h1: str, source: str) -> bool:
        """Raise an alarm because `source` sent `key` with a different hash than teammates signed.

        Returns False if an alarm already lists both hashes.
        """
        claims = [(str(signed.manifest.h1(key.kind)), list(signed.signatures)), (h1, [source])]
        return self._two_contents(key, claims, {"first.manifest": signed.note})

    def _two_contents(self, key: FileKey, said: list[tuple[str, list[str]]], notes: dict[str, bytes]) -> bool:
        """Raise or extend the alarm for a private version with conflicting hashes.

        New hashes are added to an existing alarm, so that a forged hash cannot keep the genuine one out of it.
        """
        module, contents, evidence = key.module, dict(said), None
        alarm_id = f"signed:{module}"
        try:
            existing = next((alarm for alarm in self._store.alarms() if alarm.id == alarm_id), None)
            if existing is not None:
                before = contents_in(self._store, existing.evidence)
                if not before or contents.keys() <= before.keys() or len(before) >= MAX_CONTENTS:
                    return False
                contents = before | contents
            facts = {"signed": [{"h1": h1, "by": nodes} for h1, nodes in contents.items()]}
            evidence = self._store.keep_contradiction(key, facts, dict(notes))
        except StoreError as error:
            log.warning("failed to save the evidence of an alarm", module=str(module), error=str(error))
        log.error("conflicting contents for a private module version", module=str(module), contents=len(contents))
        details = " and ".join(f"{h1} from {', '.join(nodes)}" for h1, nodes in contents.items())
        self._raise(alarm_id, f"conflicting contents for {module}: {details}", evidence)
        return True

    def compiled_otherwise(self, difference: WordsDiffer, files: Mapping[bytes, bytes]) -> None:
        """Raise an alarm because two teammates attested different outputs for one action.

        `files` has the archives that could be obtained, keyed by their hashes.
        """
        both, compiled, evidence = (difference.first, difference.second), difference.first.compiled, None
        results = [{"sha256": attestation.compiled.output.hex(), "by": attestation.node} for attestation in both]
        facts = {
            "package": compiled.package,
            "module": compiled.module,
            "action": compiled.action.hex(),
            "results": results,
        }
        blobs = {"words": encode(difference), **{f"{name.hex()}.a": content for name, content in files.items()}}
        try:
            evidence = self._store.keep_contradiction(compiled.package, facts, blobs)
        except StoreError as error:
            log.warning("failed to save the evidence of an alarm", package=compiled.package, error=str(error))
        log.error(
            "teammates compiled a package differently",
            package=compiled.package,
            by=[attestation.node for attestation in both],
        )
        details = " and ".join(f"{result['sha256']} from {result['by']}" for result in results)
        text = f"conflicting build results for {compiled.package} in {compiled.module}: {details}"
        self._raise(alarm_of_builds(*(attestation.node for attestation in both)), text, evidence)

    def withdrawn(self, mark: Mark, projects: list[str]) -> None:
        """Raise an alarm because the upstream has withdrawn or blocked a version that `projects` use.

        The alarm is raised again only if a new project is affected.
        """
        alarm_id, module, evidence = alarm_of_mark(mark), str(mark.module), None
        facts: dict[str, Any] = {"module": module, "reason": mark.reason, "projects": projects}
        with self._withdrawing:
            try:
                existing = next((alarm for alarm in self._store.alarms() if alarm.id == alarm_id), None)
                before = None if existing is None else withdrawal_in(self._store, existing.evidence)
                if before is not None and before["at"] == mark.at and set(projects) <= set(before["projects"]):
                    return
                blobs = {WITHDRAWAL_FILE: json.dumps({**facts, "at": mark.at}, indent=1).encode()}
                evidence = self._store.keep_contradiction(module, {}, blobs)
            except StoreError as error:
                log.warning("failed to save the evidence of an alarm", module=module, error=str(error))
            log.error("the upstream has blocked a version; it is no longer served", state=mark.state.value, **facts)
            self._raise(alarm_id, f"{describe_withdrawal(mark.state, module, projects)} ({mark.reason})", evidence)

    def reinstated(self, mark: Mark) -> None:
        """Clear the alarm for a version that the upstream serves again. Raises StoreError."""
        log.info("the upstream has unblocked a version; it is served again", module=str(mark.module))
        alarms = self._store.alarms()
        self._store.acknowledge(
            [alarm for alarm in alarms if alarm.id == alarm_of_mark(mark) and not alarm.acknowledged]
        )

    def standing(self) -> set[str]:
        """Return the IDs of the alarms that have not been cleared. Raises StoreError."""
        return {alarm.id for alarm in self._store.alarms() if not alarm.acknowledged}

    def _raise(self, alarm_id: str, text: str, evidence: str | None) -> None:
        try:
            self._store.raise_alarm(alarm_id, text, evidence)
        except StoreError as error:
            log.warning("failed to record an alarm", error=str(error))
