"""Implements `p2pmods import`: ingests module files from an untrusted directory, such as a USB stick.

The directory is laid out like a module proxy, and its copy of the checksum database verifies most files. A private
version is accepted if its manifest was signed by nodes in the `signers` setting. Any other file is stored as
*pinned*: it is served only to commands whose go.sum lists its hash. Pinning does not protect a file from eviction.
If a public file is pinned only because the checksum database did not answer, its result has a reason, and the import
fails.

Private modules from another proxy's storage have no manifests, and may exist nowhere else. With
`--trust-private`, they are published on this node, which then signs them and never evicts them.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.waiting_clients import timeout_unless_client_waits
from p2pmods.base.errors import (
    MalformedData,
    NotFound,
    SourceError,
    StoreError,
    SumdbError,
    ZipRefused,
    problem_of,
)
from p2pmods.go.gomod.info import format_info, parse_info, synthesize_info, version_and_time
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.node.control.publishing import NotPublishable, VersionConflict
from p2pmods.proxy.fetch.cache_contents import final_file_nowait
from p2pmods.proxy.ingest.prover import REQUIRED_PROOF_TIMEOUT
from p2pmods.proxy.ingest.spool import Spool
from p2pmods.sources.sumdb_client.upstream_source import RemoteLog
from p2pmods.sources.upstream.file_url import fetch_from_directory, is_read_failure
from p2pmods.sources.upstream.limits import RESOURCE_KINDS, ResourceKind
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.store.files.manifests import manifest_name
from p2pmods.store.free_space import using_reserved_space
from p2pmods.store.trust.evidence import Signed, Source, SourceKind
from p2pmods.store.trust.file_verification import ExpectedHash
from p2pmods.store.trust.manifest import open_manifest

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from p2pmods.base.reports.modules import ImportPlanReport
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.node.control.publishing import Publisher
    from p2pmods.proxy.ingest.ingester import Ingester
    from p2pmods.proxy.ingest.private_module_verifier import ManifestVerifier
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.proxy.ingest.write_behind import WriteBehind
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.sources.upstream.sink import Sink
    from p2pmods.store.store import Store

MAX_CONCURRENT_MODULES: Final = 4  # more would only make the drive seek
_IMPORT_ORDER: Final = (FileKind.MOD, FileKind.ZIP, FileKind.INFO)


class ImportOutcome(StrEnum):
    """What happened to a file. The values are part of the control API and must not change."""

    IMPORTED = "taken"
    # it was already cached
    HELD = "held"
    # it is served only to commands whose go.sum lists its hash
    PINNED = "pinned"
    # it is private, and the user passed --trust-private
    PUBLISHED = "published"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class ImportJob:
    """The directory to read. `source` names the place that its files came from, which may be the directory itself."""

    directory: Path
    source: str
    trusts_private: bool

    async def read(self, key: FileKey, sink: Sink) -> None:
        """Write a file to `sink`. Raises SourceError."""
        url = self.directory.as_uri()
        await fetch_from_directory(url, key.url_path, RESOURCE_KINDS[key.kind], sink, follow_links=False)

    async def read_optional(self, name: str, kind: ResourceKind) -> bytes:
        """Return a file, or no bytes if it is missing or invalid. Raises SourceError if it cannot be read."""
        sink = BytesSink()
        try:
            await fetch_from_directory(self.directory.as_uri(), name, kind, sink, follow_links=False)
        except SourceError as error:
            if is_read_failure(error):
                raise
            return b""
        return sink.getvalue()


@dataclass(frozen=True, slots=True)
class ImportResult:
    """The result for one file. `reason` says what has failed, if anything. A refused file has the `size` 0."""

    key: FileKey
    outcome: ImportOutcome
    size: int = 0
    reason: str = ""


class DirectorySumdb:
    """A `SumdbSource` that reads the copy of the checksum database in a directory.

    `missing` collects the paths of the files that were not there.
    """

    def __init__(self, url: str) -> None:
        self._url = url
        self.missing: set[str] = set()

    async def fetch_sumdb(self, name: str, endpoint: str, *, url: str | None = None) -> bytes:
        sink, path = BytesSink(), f"sumdb/{name}/{endpoint}"
        try:
            await fetch_from_directory(self._url, path, ResourceKind.SUMDB, sink, follow_links=False)
        except NotFound:
            self.missing.add(path)
            raise
        return sink.getvalue()


@dataclass(eq=False)
class Importer:
    """Imports files from a directory into the store, with the same checks as for files from a peer."""

    store: Store
    ingester: Ingester
    prover: Prover
    sumdb: SumdbClient
    manifests: ManifestVerifier
    write_behind: WriteBehind
    publisher: Publisher
    privacy: Privacy

    async def plan(self, job: ImportJob, keys: Sequence[FileKey]) -> ImportPlanReport:
        """Verify the checksum records that the directory has so far, and return what else it must contain."""
        database = DirectorySumdb(job.directory.as_uri())
        log = RemoteLog(self.sumdb.name, database)
        missing = [key for key in keys if not self._refusal(key) and not final_file_nowait(self.store, key)]
        for module in {key.module for key in missing if self.prover.needs_proof(key)}:
            with suppress(SourceError, SumdbError):
                await self.sumdb.prove_from(module, log)
        private = {key.module for key in missing if not self.privacy.may_ask_sumdb(key.module.path)}
        return {
            "files": [str(key) for key in keys if key in missing or key.module in private],
            "private": [str(key) for key in keys if key.module in private],
            "names": sorted(database.missing),
        }

    async def import_files(self, job: ImportJob, keys: Sequence[FileKey]) -> list[ImportResult]:
        """Import the files and return once they are on disk. A file that fails does not affect the others."""
        by_module: dict[ModuleVersion, list[FileKey]] = {}
        for key in sorted(keys, key=lambda key: _IMPORT_ORDER.index(key.kind)):
            by_module.setdefault(key.module, []).append(key)
        log = RemoteLog(self.sumdb.name, DirectorySumdb(job.directory.as_uri()))
        limiter = trio.CapacityLimiter(MAX_CONCURRENT_MODULES)
        results: list[ImportResult] = []

        async def import_one(module: ModuleVersion, keys: list[FileKey]) -> None:
            async with limiter:
                with using_reserved_space(), self.privacy.serving(module.path, None):
                    if self.privacy.is_newly_unchecked(module.path):
                        await trio.to_thread.run_sync(self.privacy.remember_unchecked, [module.path])
                    results.extend(await self._import_module(job, log, module, keys))

        async with trio.open_nursery() as nursery:
            for module, module_keys in by_module.items():
                nursery.start_soon(import_one, module, module_keys)
        await self.write_behind.wait_empty()
        confirmed = await trio.to_thread.run_sync(lambda: list(map(self._confirm_stored, results)))
        stored = (
            result.key for result in confirmed if result.outcome in (ImportOutcome.IMPORTED, ImportOutcome.HELD)
        )
        zips = [key.module for key in stored if key.kind is FileKind.ZIP]
        await trio.to_thread.run_sync(self.store.file_rows.record_imports, zips)
        return confirmed

    async def _import_module(
        self, job: ImportJob, log: RemoteLog, module: ModuleVersion, keys: list[FileKey]
    ) -> list[ImportResult]:
        refused = [result for key in keys if (result := self._refusal(key))]
        keys = [key for key in keys if all(key != result.key for result in refused)]
        missing = [key for key in keys if not final_file_nowait(self.store, key)]
        try:
            if await self._may_publish(job, module, keys):
                return refused + await self._publish(job, module, keys)
        except (SourceError, StoreError, MalformedData, ZipRefused, NotPublishable, VersionConflict) as error:
            return refused + [ImportResult(key, ImportOutcome.REFUSED, reason=_reason(error)) for key in keys]
        failure = await self._look_up(module, log) if any(map(self.prover.needs_proof, missing)) else ""
        held = [ImportResult(key, ImportOutcome.HELD) for key in keys if key not in missing]
        imported = [
            await self._import_file(job, key, failure)
            for key in missing
            if key.kind is not FileKind.INFO or self._has_mod(module)
        ]
        return refused + held + imported

    async def _look_up(self, module: ModuleVersion, log: RemoteLog) -> str:
        """Get the version's record from `log` or the checksum database. If that gives no answer, return why."""
        with suppress(SourceError, SumdbError):
            await self.sumdb.prove_from(module, log)
        if self.sumdb.cached_proof(module) is not None:
            return ""
        cause = "timed out"
        with timeout_unless_client_waits(REQUIRED_PROOF_TIMEOUT):
            try:
                with suppress(NotFound):
                    await self.prover.prove_for_command(module)
            except (SourceError, SumdbError, StoreError) as error:
                cause = _reason(error)
            else:
                return ""
        return f"not verified, because the checksum database is unreachable: {cause}"

    def _refusal(self, key: FileKey) -> ImportResult | None:
        """Return the result for a blocked file. A denied version's metadata is not blocked, only its zip."""
        mark = self.store.refusal(key)
        return None if mark is None else ImportResult(key, ImportOutcome.REFUSED, reason=str(mark))

    async def _may_publish(self, job: ImportJob, module: ModuleVersion, keys: list[FileKey]) -> bool:
        """Report whether this is a complete private version that only the user's trust can admit."""
        return (
            job.trusts_private
            and not self.privacy.counts_as_public(module.path)
            and not self.privacy.may_ask_sumdb(module.path)
            and {FileKind.MOD, FileKind.ZIP} <= {key.kind for key in keys}
            and await self._signed_hash(job, FileKey(module, FileKind.ZIP)) is None
        )

    async def _publish(self, job: ImportJob, module: ModuleVersion, keys: list[FileKey]) -> list[ImportResult]:
        mod, info = BytesSink(), synthesize_info(module)
        with suppress(MalformedData):
            name = FileKey(module, FileKind.INFO).url_path
            info = version_and_time(parse_info(await job.read_optional(name, ResourceKind.INFO)))
        await job.read(FileKey(module, FileKind.MOD), mod)
        content = self.store.temp()
        try:
            await job.read(FileKey(module, FileKind.ZIP), content)
            published = await self.publisher.adopt(module, content, mod.getvalue(), info, job.source)
        finally:
            content.discard()
        return [
            ImportResult(key, ImportOutcome.PUBLISHED if published.is_new else ImportOutcome.HELD) for key in keys
        ]

    def _has_mod(self, module: ModuleVersion) -> bool:
        """Report whether the version's go.mod is cached.

        An `.info` file is imported only then, because one for an invented version would hide the list of real
        versions.
        """
        mod = FileKey(module, FileKind.MOD)
        return self.write_behind.get(mod) is not None or bool(self.store.indexed_copies(mod))

    async def _import_file(self, job: ImportJob, key: FileKey, lookup_failure: str) -> ImportResult:
        spool = Spool(self.store.temp)
        source = Source(SourceKind.IMPORT, job.source, time.time())
        try:
            await job.read(key, spool)
            size, outcome = spool.size, await self._ingest(job, key, spool, source)
            return ImportResult(key, outcome, size, lookup_failure if outcome is ImportOutcome.PINNED else "")
        except (SourceError, StoreError, MalformedData) as error:
            spool.discard()
            return ImportResult(key, ImportOutcome.REFUSED, reason=_reason(error))

    async def _ingest(self, job: ImportJob, key: FileKey, spool: Spool, source: Source) -> ImportOutcome:
        content = spool.content()
        if key.kind is FileKind.INFO:
            info = format_info(version_and_time(parse_info(spool.read(0, spool.size))))
            await self.ingester.ingest_metadata(key, info, source)
            return ImportOutcome.IMPORTED
        if is_toolchain(key.module.path) or self.prover.cached_hashes(key):
            if key.kind is FileKind.ZIP:
                await self.ingester.ingest_zip(key, content, source)
            else:
                await self.ingester.ingest_metadata(key, spool.read(0, spool.size), source)
                spool.discard()
            return ImportOutcome.IMPORTED
        expected_hash = None if self.prover.needs_proof(key) else await self._signed_hash(job, key)
        if expected_hash is not None:
            await self.ingester.ingest_signed(key, content, source, expected_hash)
            return ImportOutcome.IMPORTED
        result = await self.ingester.ingest_pinned(key, content, source)
        if result.h1 is None or not self.store.pinned.has(key, result.h1):
            raise StoreError(self.store.check_disk() or "failed to write it to disk")
        self.store.pinned.mark_expendable(key, result.h1)
        return ImportOutcome.PINNED

    async def _signed_hash(self, job: ImportJob, key: FileKey) -> ExpectedHash | None:
        """Return the hash in the manifest next to the file, or None without a trusted one. Raises SourceError."""
        try:
            signed = open_manifest(await job.read_optional(manifest_name(key.module), ResourceKind.SUMDB), key.module)
        except MalformedData:
            return None
        h1 = signed.manifest.h1(key.kind)
        if h1 is None or not await self.manifests.import_manifest(signed):
            return None
        return ExpectedHash(h1, Signed(tuple(sorted(signed.signatures))))

    def _confirm_stored(self, result: ImportResult) -> ImportResult:
        """Turn the result into a refusal if the file was accepted but did not reach the disk. Blocks briefly."""
        if result.outcome is not ImportOutcome.IMPORTED or self.store.indexed_copies(result.key):
            return result
        return ImportResult(
            result.key, ImportOutcome.REFUSED, reason=self.store.check_disk() or "failed to write it to disk"
        )


def _reason(error: Exception) -> str:
    """Return the cause of an error, without its source or a hint that is meant for another command."""
    return error.reason if isinstance(error, SourceError) else problem_of(error).text
