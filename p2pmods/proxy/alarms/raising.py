"""Raises, lists and clears alarms, and saves their evidence.

An alarm is raised when a file contradicts the checksum database or a signed manifest, when the database contradicts
itself, when teammates' signatures or copies conflict, or when the upstream withdraws a version. `kinds.py` reads the
evidence back and describes each kind.
"""

from __future__ import annotations

import json
import threading
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import structlog

from p2pmods.base.errors import StoreError
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.base.util.repositories import describe
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.protocol.wire.codec import encode
from p2pmods.proxy.alarms.kinds import (
    WITHDRAWAL_FILE,
    build_conflict_id,
    describe_withdrawal,
    mark_alarm_id,
    read_conflicting_hashes,
    read_withdrawal,
)
from p2pmods.store.trust.evidence import evidence_to_json, source_to_json

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from p2pmods.base.reports.projects import ProjectPlace
    from p2pmods.config.policy.marks import Mark
    from p2pmods.protocol.buildcache import AttestationConflict
    from p2pmods.sources.sumdb_client.interface import DatabaseAlarm
    from p2pmods.store.store import Store
    from p2pmods.store.trust.evidence import Source, SumdbProof
    from p2pmods.store.trust.manifest import SignedManifest

log = structlog.get_logger()

MAX_TRACKED_FILES: Final = 10_000  # Unverified files whose deliveries are remembered.
MAX_DELIVERIES_PER_FILE: Final = 20  # Deliveries remembered per file.
MAX_CONFLICTING_HASHES: Final = 100  # Hashes of one private version that an alarm lists.
OWN_CACHE: Final = "this node's cache"  # Stands in for a node ID as the source of a hash.


@dataclass(frozen=True, slots=True)
class ChecksumMismatch:
    """A checksum mismatch: `proof` lists the hash `want` for `key`, but the bytes from `source` hash to `got`."""

    key: FileKey
    want: str
    got: str
    proof: SumdbProof
    source: Source


class UnprovenDeliveries:
    """Remembers which clients received a file before it was verified, so that a later mismatch can name them."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._deliveries: BoundedDict[FileKey, list[tuple[float, str]]] = BoundedDict(MAX_TRACKED_FILES)

    def __len__(self) -> int:
        return len(self._deliveries)

    def record(self, key: FileKey, client: str) -> None:
        """Record that `client` (an address, or a command's go.sum) is receiving this file now."""
        deliveries = self._deliveries.setdefault(key, [])
        if len(deliveries) < MAX_DELIVERIES_PER_FILE:
            deliveries.append((self._clock(), client))

    def forget(self, key: FileKey) -> None:
        """Forget the deliveries of a file that has been verified."""
        self._deliveries.pop(key, None)

    def get(self, key: FileKey) -> tuple[tuple[float, str], ...]:
        """Return the time and client of each remembered delivery of `key`."""
        return tuple(self._deliveries.get(key, ()))


class Alarms:
    """Raises alarms, each with its evidence and a log line. The methods block while they write the evidence."""

    def __init__(self, store: Store, unproven_deliveries: UnprovenDeliveries) -> None:
        self._store = store
        self._unproven_deliveries = unproven_deliveries
        self._update_lock = threading.Lock()  # for reading an alarm and replacing it

    def checksum_mismatch(self, mismatch: ChecksumMismatch, blob: bytes | Path | None) -> None:
        """Raise an alarm for a file that does not match the checksum database.

        The caller has rejected the file or is about to stop serving it. `blob` is its content, or None if that cannot
        be saved.
        """
        deliveries = self._unproven_deliveries.get(mismatch.key)
        served = (
            f", but had already been served to {', '.join(client for _, client in deliveries)}" if deliveries else ""
        )
        text = (
            f"checksum mismatch for {mismatch.key} from {mismatch.source.id}: got {mismatch.got}, "
            f"but {mismatch.proof.database} (record {mismatch.proof.record}) has {mismatch.want}; "
            f"the file was rejected{served}"
        )
        log.error("file does not match the checksum database", file=str(mismatch.key), served_to=deliveries)
        self._store.refuse(mismatch.key, mismatch.source, text)
        # In the saved evidence, "stated" is the database's hash, "found" the file's, and "by" the proof.
        facts = {
            "stated": mismatch.want,
            "found": mismatch.got,
            "by": evidence_to_json(mismatch.proof),
            "source": source_to_json(mismatch.source),
            "served_to": [{"at": at, "client": client} for at, client in deliveries],
        }
        blobs: Mapping[str, bytes | Path] = {} if blob is None else {f"refused.{mismatch.key.kind.value}": blob}
        evidence = None
        try:
            evidence = self._store.alarms.save_conflict(mismatch.key, facts, blobs)
        except StoreError as error:
            log.warning("failed to save the evidence of an alarm", file=str(mismatch.key), error=str(error))
        self._raise(f"hash:{mismatch.key}:{mismatch.got}", text, evidence)

    def database_forked(self, name: str, alarm: DatabaseAlarm) -> None:
        """Raise an alarm for a fork or rollback. VerifiedLog has already frozen the log and saved both tree heads."""
        log.error("the checksum database signed conflicting trees", reason=alarm.reason)
        self._raise(f"sumdb:{name}", f"{name}: {alarm.reason}", ", ".join(alarm.evidence))

    def manifest_conflict(self, first: SignedManifest, second: SignedManifest) -> bool:
        """Raise an alarm for two conflicting manifests. Return False if an alarm already lists both hashes."""
        kind = FileKind.MOD if first.manifest.mod_h1 != second.manifest.mod_h1 else FileKind.ZIP
        hashes = [(str(signed.manifest.h1(kind)), list(signed.signatures)) for signed in (first, second)]
        notes = {"first.manifest": first.note, "second.manifest": second.note}
        return self._conflicting_hashes(FileKey(first.manifest.module, kind), hashes, notes)

    def manifest_mismatch(self, signed: SignedManifest, key: FileKey, h1: str, source: str) -> bool:
        """Raise an alarm because `source` sent `key` with a different hash than teammates signed.

        Returns False if an alarm already lists both hashes.
        """
        hashes = [(str(signed.manifest.h1(key.kind)), list(signed.signatures)), (h1, [source])]
        return self._conflicting_hashes(key, hashes, {"first.manifest": signed.note})

    def tag_moved(self, key: FileKey, cached_h1: str, h1: str) -> None:
        """Raise an alarm because the tag of a cached file now leads to content with the hash `h1`."""
        hashes = [(cached_h1, [OWN_CACHE]), (h1, ["the current tag in version control"])]
        self._conflicting_hashes(key, hashes, {})

    def copies_differ(self, key: FileKey, hashes: list[tuple[str, list[str]]]) -> None:
        """Raise an alarm because the team's unsigned copies have these hashes, each paired with its holders."""
        self._conflicting_hashes(key, hashes[:MAX_CONFLICTING_HASHES], {})

    def _conflicting_hashes(self, key: FileKey, hashes: list[tuple[str, list[str]]], notes: dict[str, bytes]) -> bool:
        """Raise or extend the alarm for a private version with conflicting hashes. Return whether it changed.

        `hashes` pairs each hash with the nodes that signed or sent it. New hashes are added to an existing alarm, so
        that a forged hash cannot keep the genuine one out of it.
        """
        module, contents, evidence = key.module, dict(hashes), None
        alarm_id = f"signed:{module}"
        with self._update_lock:
            try:
                existing = next((alarm for alarm in self._store.alarms.all() if alarm.id == alarm_id), None)
                if existing is not None:
                    before = read_conflicting_hashes(self._store, existing.evidence)
                    if not before or contents.keys() <= before.keys() or len(before) >= MAX_CONFLICTING_HASHES:
                        return False
                    contents = before | contents
                facts = {"signed": [{"h1": h1, "by": nodes} for h1, nodes in contents.items()]}
                evidence = self._store.alarms.save_conflict(key, facts, dict(notes))
            except StoreError as error:
                log.warning("failed to save the evidence of an alarm", module=str(module), error=str(error))
            log.error("conflicting contents for a private module version", module=str(module), contents=len(contents))
            details = " and ".join(f"{h1} from {', '.join(nodes)}" for h1, nodes in contents.items())
            self._raise(alarm_id, f"conflicting contents for {module}: {details}", evidence)
        return True

    def attestation_conflict(self, conflict: AttestationConflict, files: Mapping[bytes, bytes]) -> None:
        """Raise an alarm because two teammates attested different outputs for one action.

        `files` has the archives that could be obtained, keyed by their hashes.
        """
        both, compiled, evidence = (conflict.first, conflict.second), conflict.first.compiled, None
        results = [{"sha256": attestation.compiled.output.hex(), "by": attestation.node} for attestation in both]
        facts = {
            "package": compiled.package,
            "module": compiled.module,
            "action": compiled.action.hex(),
            "results": results,
        }
        # The evidence file "words" holds the two signed attestations.
        blobs = {"words": encode(conflict), **{f"{name.hex()}.a": content for name, content in files.items()}}
        try:
            evidence = self._store.alarms.save_conflict(compiled.package, facts, blobs)
        except StoreError as error:
            log.warning("failed to save the evidence of an alarm", package=compiled.package, error=str(error))
        log.error(
            "teammates compiled a package differently",
            package=compiled.package,
            by=[attestation.node for attestation in both],
        )
        details = " and ".join(f"{result['sha256']} from {result['by']}" for result in results)
        text = f"conflicting build results for {compiled.package} in {compiled.module}: {details}"
        self._raise(build_conflict_id(*(attestation.node for attestation in both)), text, evidence)

    def withdrawn(self, mark: Mark, users: list[ProjectPlace]) -> None:
        """Raise an alarm because the upstream has withdrawn or blocked a version that the projects `users` need.

        The alarm is raised again only if a new project is affected.
        """
        alarm_id, module, evidence = mark_alarm_id(mark), str(mark.module), None
        projects = [place["directory"] for place in users]
        used_by = describe(users)
        facts: dict[str, Any] = {"module": module, "reason": mark.reason, "projects": projects}
        with self._update_lock:
            try:
                existing = next((alarm for alarm in self._store.alarms.all() if alarm.id == alarm_id), None)
                before = None if existing is None else read_withdrawal(self._store, existing.evidence)
                if before is not None and before["at"] == mark.at and set(projects) <= set(before["projects"]):
                    return
                blobs = {WITHDRAWAL_FILE: json.dumps({**facts, "used_by": used_by, "at": mark.at}, indent=1).encode()}
                evidence = self._store.alarms.save_conflict(module, {}, blobs)
            except StoreError as error:
                log.warning("failed to save the evidence of an alarm", module=module, error=str(error))
            log.error("the upstream has blocked a version; it is no longer served", state=mark.state.value, **facts)
            self._raise(alarm_id, f"{describe_withdrawal(mark.state, module, used_by)} ({mark.reason})", evidence)

    def reinstated(self, mark: Mark) -> None:
        """Clear the alarm for a version that the upstream serves again. Raises StoreError."""
        log.info("the upstream has unblocked a version; it is served again", module=str(mark.module))
        alarms = self._store.alarms.all()
        self._store.alarms.acknowledge(
            [alarm for alarm in alarms if alarm.id == mark_alarm_id(mark) and not alarm.acknowledged]
        )

    def active(self) -> set[str]:
        """Return the IDs of the alarms that have not been cleared. Raises StoreError."""
        return {alarm.id for alarm in self._store.alarms.all() if not alarm.acknowledged}

    def _raise(self, alarm_id: str, text: str, evidence: str | None) -> None:
        try:
            self._store.alarms.raise_alarm(alarm_id, text, evidence)
        except StoreError as error:
            log.warning("failed to record an alarm", error=str(error))
