"""Implements `p2pmods import`: ingests module files from an untrusted directory, such as a USB stick.

The directory is laid out like a module proxy, and its copy of the checksum database verifies most files. A private
version is accepted if its manifest was signed by nodes in the `signers` setting. Any other file is stored as
*pinned*: it is served only to commands whose go.sum lists its hash. Pinning does not protect a file from eviction.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import MalformedData, Poisoned, SourceError, StoreError, SumdbError, Tombstoned
from p2pmods.gomod.info import format_info, parse_info, version_and_time
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.gomod.paths import is_toolchain
from p2pmods.ingest.spool import Spool
from p2pmods.store.files.manifests import read_manifest
from p2pmods.store.free_space import using_reserved_space
from p2pmods.sumdb_client.upstream_source import RemoteLog
from p2pmods.trust.evidence import Signed, Source, SourceKind
from p2pmods.trust.file_verification import ExpectedHash
from p2pmods.upstream.file_url import fetch_from_directory
from p2pmods.upstream.limits import RESOURCE_KINDS, ResourceKind
from p2pmods.upstream.sink import BytesSink

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.ingest.ingester import Ingester
    from p2pmods.ingest.private_module_verifier import ManifestVerifier
    from p2pmods.ingest.prover import Prover
    from p2pmods.ingest.write_behind import WriteBehind
    from p2pmods.store.store import Store
    from p2pmods.sumdb_client.interface import SumdbClient

MAX_CONCURRENT_MODULES: Final = 4  # more would only make the drive seek
_IMPORT_ORDER: Final = (FileKind.MOD, FileKind.ZIP, FileKind.INFO)


class ImportOutcome(StrEnum):
    """What happened to a file. The values are part of the control API and must not change."""

    IMPORTED = "taken"
    # it was already cached
    HELD = "held"
    # it is served only to commands whose go.sum lists its hash
    PINNED = "pinned"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class ImportResult:
    """The result for one file. If the file was refused, `size` is 0 and `reason` says why."""

    key: FileKey
    outcome: ImportOutcome
    size: int = 0
    reason: str = ""


class DirectorySumdb:
    """A `SumdbSource` that reads the copy of the checksum database in a directory."""

    def __init__(self, url: str) -> None:
        self._url = url

    async def fetch_sumdb(self, name: str, endpoint: str, *, url: str | None = None) -> bytes:
        sink = BytesSink()
        await fetch_from_directory(
            self._url, f"sumdb/{name}/{endpoint}", ResourceKind.SUMDB, sink, follow_links=False
        )
        return sink.getvalue()


class Importer:
    """Imports files from a directory into the store, with the same checks as for files from a peer."""

    def __init__(
        self,
        store: Store,
        ingester: Ingester,
        prover: Prover,
        sumdb: SumdbClient,
        manifests: ManifestVerifier,
        write_behind: WriteBehind,
    ) -> None:
        self._store = store
        self._ingester = ingester
        self._prover = prover
        self._sumdb = sumdb
        self._manifests = manifests
        self._write_behind = write_behind

    async def import_files(self, directory: Path, keys: Sequence[FileKey]) -> list[ImportResult]:
        """Import the files and return once they are on disk. A file that fails does not affect the others."""
        by_module: dict[ModuleVersion, list[FileKey]] = {}
        for key in sorted(keys, key=lambda key: _IMPORT_ORDER.index(key.kind)):
            by_module.setdefault(key.module, []).append(key)
        log = RemoteLog(self._sumdb.name, DirectorySumdb(directory.as_uri()))
        limiter = trio.CapacityLimiter(MAX_CONCURRENT_MODULES)
        results: list[ImportResult] = []

        async def import_one(module: ModuleVersion, keys: list[FileKey]) -> None:
            async with limiter:
                with using_reserved_space():
                    results.extend(await self._import_module(directory, log, module, keys))

        async with trio.open_nursery() as nursery:
            for module, module_keys in by_module.items():
                nursery.start_soon(import_one, module, module_keys)
        await self._write_behind.wait_empty()
        return await trio.to_thread.run_sync(lambda: list(map(self._confirm_stored, results)))

    async def _import_module(
        self, directory: Path, log: RemoteLog, module: ModuleVersion, keys: list[FileKey]
    ) -> list[ImportResult]:
        try:
            self._store.check_allowed(module)
        except (Poisoned, Tombstoned) as error:
            return [ImportResult(key, ImportOutcome.REFUSED, reason=str(error)) for key in keys]
        missing = [key for key in keys if not self._is_held(key)]
        if any(map(self._prover.needs_proof, missing)):
            # Ignore errors: if the directory lacks the record, `_ingest` looks it up upstream.
            with suppress(SourceError, SumdbError):
                await self._sumdb.prove_from(module, log)
        held = [ImportResult(key, ImportOutcome.HELD) for key in keys if key not in missing]
        return held + [
            await self._import_file(directory, key)
            for key in missing
            if key.kind is not FileKind.INFO or self._has_mod(module)
        ]

    def _has_mod(self, module: ModuleVersion) -> bool:
        """Report whether the version's go.mod is cached.

        An `.info` file is imported only then, because one for an invented version would hide the list of real
        versions.
        """
        mod = FileKey(module, FileKind.MOD)
        return self._write_behind.get(mod) is not None or bool(self._store.indexed_copies(mod))

    def _is_held(self, key: FileKey) -> bool:
        """Report whether the store has the file and it needs no further verification."""
        try:
            held = self._store.get_nowait(key)
        except (trio.WouldBlock, Poisoned, Tombstoned):
            return False
        return held is not None and (held.proven or key.kind is FileKind.INFO)

    async def _import_file(self, directory: Path, key: FileKey) -> ImportResult:
        spool = Spool(self._store.temp)
        source = Source(SourceKind.IMPORT, str(directory), time.time())
        try:
            await fetch_from_directory(
                directory.as_uri(), key.url_path, RESOURCE_KINDS[key.kind], spool, follow_links=False
            )
            size = spool.size
            return ImportResult(key, await self._ingest(directory, key, spool, source), size)
        except (SourceError, StoreError, MalformedData) as error:
            spool.discard()
            reason = error.reason if isinstance(error, SourceError) else str(error)
            return ImportResult(key, ImportOutcome.REFUSED, reason=reason)

    async def _ingest(self, directory: Path, key: FileKey, spool: Spool, source: Source) -> ImportOutcome:
        content = spool.content()
        if key.kind is FileKind.INFO:
            info = format_info(version_and_time(parse_info(spool.read(0, spool.size))))
            await self._ingester.ingest_metadata(key, info, source)
            return ImportOutcome.IMPORTED
        if is_toolchain(key.module.path) or await self._prover.expected_hashes(key, is_required=True):
            if key.kind is FileKind.ZIP:
                await self._ingester.ingest_zip(key, content, source)
            else:
                await self._ingester.ingest_metadata(key, spool.read(0, spool.size), source)
                spool.discard()
            return ImportOutcome.IMPORTED
        expected_hash = None if self._prover.needs_proof(key) else await self._signed_hash(directory, key)
        if expected_hash is not None:
            await self._ingester.ingest_signed(key, content, source, expected_hash)
            return ImportOutcome.IMPORTED
        result = await self._ingester.ingest_pinned(key, content, source)
        if result.h1 is None or not self._store.pinned.has(key, result.h1):
            raise StoreError(self._store.check_disk() or "failed to write it to disk")
        self._store.pinned.mark_expendable(key, result.h1)
        return ImportOutcome.PINNED

    async def _signed_hash(self, directory: Path, key: FileKey) -> ExpectedHash | None:
        """Return the hash in the manifest next to the file, or None if there is no trusted manifest."""
        signed = await trio.to_thread.run_sync(read_manifest, directory, key.module)
        h1 = None if signed is None else signed.manifest.h1(key.kind)
        if signed is None or h1 is None or not await self._manifests.import_manifest(signed):
            return None
        return ExpectedHash(h1, Signed(tuple(sorted(signed.signatures))))

    def _confirm_stored(self, result: ImportResult) -> ImportResult:
        """Turn the result into a refusal if the file was accepted but did not reach the disk. Blocks briefly."""
        if result.outcome is not ImportOutcome.IMPORTED or self._store.indexed_copies(result.key):
            return result
        return ImportResult(
            result.key, ImportOutcome.REFUSED, reason=self._store.check_disk() or "failed to write it to disk"
        )
