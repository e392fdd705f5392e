"""Implements `p2pmods import`: ingests module files from an untrusted directory, such as a USB stick.

The directory is laid out like a module proxy, and its copy of the checksum database verifies most files. A private
version is accepted if its manifest was signed by nodes in the `signers` setting. Any other file is stored as pinned:
it is served only to commands whose go.sum lists its hash.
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
from p2pmods.store.space import using_reserve
from p2pmods.sumdb_client.upstream_source import RemoteLog
from p2pmods.trust.evidence import Signed, Source, SourceKind
from p2pmods.trust.files import Statement
from p2pmods.upstream.file_url import fetch_from_directory
from p2pmods.upstream.limits import WANTS, Want
from p2pmods.upstream.sink import BytesSink

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.ingest.ingester import Intake
    from p2pmods.ingest.manifests import Manifests
    from p2pmods.ingest.prover import Proofs
    from p2pmods.ingest.write_behind import WriteBehind
    from p2pmods.store.store import Store
    from p2pmods.sumdb_client.interface import Checksums

READERS: Final = 4  # more would only make the drive seek
_ORDER: Final = (FileKind.MOD, FileKind.ZIP, FileKind.INFO)


class Outcome(StrEnum):
    """What happened to a file. PINNED means that it is served only to commands whose go.sum lists its hash."""

    TAKEN = "taken"
    HELD = "held"
    PINNED = "pinned"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class Imported:
    """The result for one file. If the file was refused, `size` is 0 and `reason` says why."""

    key: FileKey
    outcome: Outcome
    size: int = 0
    reason: str = ""


class DirectorySumdb:
    """A `SumdbSource` that reads the copy of the checksum database in a directory."""

    def __init__(self, url: str) -> None:
        self._url = url

    async def fetch_sumdb(self, name: str, endpoint: str, *, url: str | None = None) -> bytes:
        sink = BytesSink()
        await fetch_from_directory(self._url, f"sumdb/{name}/{endpoint}", Want.SUMDB, sink, follow_links=False)
        return sink.getvalue()


class Importer:
    """Imports files from a directory into the store, with the same checks as for files from a peer."""

    def __init__(
        self,
        store: Store,
        intake: Intake,
        proofs: Proofs,
        checksums: Checksums,
        manifests: Manifests,
        write_behind: WriteBehind,
    ) -> None:
        self._store = store
        self._intake = intake
        self._proofs = proofs
        self._checksums = checksums
        self._manifests = manifests
        self._write_behind = write_behind

    async def take(self, directory: Path, keys: Sequence[FileKey]) -> list[Imported]:
        """Import the files and return once they are on disk. A file that fails does not affect the others."""
        by_module: dict[ModuleVersion, list[FileKey]] = {}
        for key in sorted(keys, key=lambda key: _ORDER.index(key.kind)):
            by_module.setdefault(key.module, []).append(key)
        log = RemoteLog(self._checksums.name, DirectorySumdb(directory.as_uri()))
        limiter = trio.CapacityLimiter(READERS)
        results: list[Imported] = []

        async def import_one(module: ModuleVersion, keys: list[FileKey]) -> None:
            async with limiter:
                with using_reserve():
                    results.extend(await self._take_module(directory, log, module, keys))

        async with trio.open_nursery() as nursery:
            for module, module_keys in by_module.items():
                nursery.start_soon(import_one, module, module_keys)
        await self._write_behind.wait_empty()
        return await trio.to_thread.run_sync(lambda: list(map(self._confirmed, results)))

    async def _take_module(
        self, directory: Path, log: RemoteLog, module: ModuleVersion, keys: list[FileKey]
    ) -> list[Imported]:
        try:
            self._store.check_allowed(module)
        except (Poisoned, Tombstoned) as error:
            return [Imported(key, Outcome.REFUSED, reason=str(error)) for key in keys]
        missing = [key for key in keys if not self._is_held(key)]
        if any(map(self._proofs.is_wanted, missing)):
            with suppress(SourceError, SumdbError):  # The upstream may still have the record.
                await self._checksums.prove_from(module, log)
        held = [Imported(key, Outcome.HELD) for key in keys if key not in missing]
        return held + [
            await self._take_file(directory, key)
            for key in missing
            if key.kind is not FileKind.INFO or self._has_mod(module)
        ]

    def _has_mod(self, module: ModuleVersion) -> bool:
        """Report whether the version's go.mod is cached.

        An `.info` file is imported only then, because one for an invented version would hide the list of real
        versions.
        """
        mod = FileKey(module, FileKind.MOD)
        return self._write_behind.get(mod) is not None or bool(self._store.held(mod))

    def _is_held(self, key: FileKey) -> bool:
        """Report whether the store has the file and it needs no further verification."""
        try:
            held = self._store.get_nowait(key)
        except (trio.WouldBlock, Poisoned, Tombstoned):
            return False
        return held is not None and (held.proven or key.kind is FileKind.INFO)

    async def _take_file(self, directory: Path, key: FileKey) -> Imported:
        spool = Spool(self._store.temp)
        source = Source(SourceKind.IMPORT, str(directory), time.time())
        try:
            await fetch_from_directory(directory.as_uri(), key.url_path, WANTS[key.kind], spool, follow_links=False)
            size = spool.size
            return Imported(key, await self._let_in(directory, key, spool, source), size)
        except (SourceError, StoreError, MalformedData) as error:
            spool.discard()
            reason = error.reason if isinstance(error, SourceError) else str(error)
            return Imported(key, Outcome.REFUSED, reason=reason)

    async def _let_in(self, directory: Path, key: FileKey, spool: Spool, source: Source) -> Outcome:
        content = spool.content()
        if key.kind is FileKind.INFO:
            info = format_info(version_and_time(parse_info(spool.read(0, spool.size))))
            await self._intake.take_small(key, info, source)
            return Outcome.TAKEN
        if is_toolchain(key.module.path) or await self._proofs.statements(key, is_needed=True):
            if key.kind is FileKind.ZIP:
                await self._intake.take_zip(key, content, source)
            else:
                await self._intake.take_small(key, spool.read(0, spool.size), source)
                spool.discard()
            return Outcome.TAKEN
        expected_hash = None if self._proofs.is_wanted(key) else await self._signed(directory, key)
        if expected_hash is not None:
            await self._intake.take_signed(key, content, source, expected_hash)
            return Outcome.TAKEN
        result = await self._intake.take_pinned(key, content, source)
        if result.h1 is None or not self._store.pinned.has(key, result.h1):
            raise StoreError(self._store.look_at_disk() or "failed to write it to disk")
        self._store.pinned.give_way(key, result.h1)
        return Outcome.PINNED

    async def _signed(self, directory: Path, key: FileKey) -> Statement | None:
        """Return the hash in the manifest next to the file, if that manifest is trusted."""
        signed = await trio.to_thread.run_sync(read_manifest, directory, key.module)
        h1 = None if signed is None else signed.manifest.h1(key.kind)
        if signed is None or h1 is None or not await self._manifests.take(signed):
            return None
        return Statement(h1, Signed(tuple(sorted(signed.signatures))))

    def _confirmed(self, one: Imported) -> Imported:
        """Turn the result into a refusal if the file was accepted but did not reach the disk. Blocks briefly."""
        if one.outcome is not Outcome.TAKEN or self._store.held(one.key):
            return one
        return Imported(one.key, Outcome.REFUSED, reason=self._store.look_at_disk() or "failed to write it to disk")
