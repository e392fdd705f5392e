"""Downloads public modules from the bucket, and lists their versions.

The bucket is as untrusted as a peer. A `.mod` file or zip must match its record in the checksum database. Of an
`.info` file, only the version and the time are used, and only if that version has a record.
During a burst, the hash in the client's go.sum stands in for the record; see `proxy/ingest/deferred_proofs.py`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.errors import (
    InvalidPath,
    InvalidVersion,
    NotFound,
    Refused,
    SourceError,
    StoreError,
    SumdbError,
    Unavailable,
)
from p2pmods.features.buckets.client import BUCKET
from p2pmods.features.buckets.layout import file_key, versions_prefix
from p2pmods.go.gomod.info import parse_info, shared_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion, unescape_version
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.go.gomod.version_list import latest, sort_versions
from p2pmods.proxy.fetch.interfaces import PlaceholderInfo
from p2pmods.proxy.ingest.prover import REQUIRED_PROOF_TIMEOUT
from p2pmods.sources.upstream.limits import RESOURCE_KINDS
from p2pmods.sources.upstream.sink import NULL_LISTENER, TransferListener

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.features.buckets.reader import BucketReader
    from p2pmods.mesh.transfer.incoming_files import IncomingFile
    from p2pmods.proxy.fetch.limits import SearchLimits
    from p2pmods.proxy.fetch.upstream_block_check import UpstreamBlockCheck
    from p2pmods.proxy.ingest.deferred_proofs import DeferredProofs
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.proxy.ingest.ingester import Ingester
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.proxy.ingest.spool import Spool
    from p2pmods.store.trust.file_verification import VerifiedFile


class _OnResponse(TransferListener):
    """Calls `found` as soon as the object is known to exist."""

    def __init__(self, found: Callable[[], None]) -> None:
        self._found = found

    def on_response(self, length: int | None) -> None:
        self._found()


class BucketModules:
    """The bucket as an `OptionalSource` of public modules. See BucketReader for `is_last_resort`."""

    def __init__(
        self,
        reader: BucketReader,
        ingester: Ingester,
        prover: Prover,
        deferred: DeferredProofs,
        block_check: UpstreamBlockCheck,
        *,
        privacy: Privacy,
        limits: SearchLimits,
    ) -> None:
        self.url = reader.source().id
        self._reader = reader
        self._ingester = ingester
        self._prover = prover
        self._deferred = deferred
        self._block_check = block_check
        self._privacy = privacy
        self._limits = limits
        self._had_last_file = False

    def covers(self, path: str) -> bool:
        """Return whether the module is public and can be verified, so that the bucket may be asked for it."""
        return self._privacy.counts_as_public(path) and not self._privacy.is_unchecked(path)

    def is_promising(self, module: ModuleVersion) -> bool:
        """Return whether the bucket works and is not known to lack the version."""
        return self._reader.problem is None and not self._reader.lacks(module)

    async def fetch(
        self,
        key: FileKey,
        spool: Spool,
        incoming: IncomingFile | None = None,
        *,
        h1: str | None,
        is_last_resort: bool,
    ) -> FetchResult:
        """Download a file to the empty `spool` and verify it. Raises SourceError, and leaves `spool` to the caller.

        Peers that read `incoming` get the file only after it has been verified. If none do, and the client's go.sum
        has the hash `h1`, the lookup of the record may be deferred.
        """
        if not is_last_resort and self._reader.lacks(key.module):
            raise Unavailable(BUCKET, "not found")
        self._prover.record_fetch()
        await trio.lowlevel.checkpoint()  # Let the downloads that start together with this one count toward a burst.
        is_go_sum_enough = h1 is not None and not is_toolchain(key.module.path)
        is_only_for_client = is_go_sum_enough and incoming is None
        may_defer = is_only_for_client and self._deferred.is_deferring
        try:
            await self._download(key, incoming or spool, may_defer=may_defer, is_last_resort=is_last_resort)
            if may_defer and key.kind is FileKind.INFO:  # The go.sum shows that the version exists.
                return await self._ingest(key, spool)
            if may_defer and (found := await self._defer(key, spool, h1)) is not None:
                return found
            await self._wait_for_record(key.module, is_last_resort=is_last_resort)
            if incoming is not None:
                incoming.finish()
            return await self._ingest(key, spool)
        except StoreError as error:
            raise Unavailable("cache", str(error)) from error

    async def download_by_hash(self, key: FileKey, h1: str, spool: Spool, *, is_last_resort: bool) -> VerifiedFile:
        """Download the `.mod` or zip to `spool` and compare it with `h1`. Raises SourceError and StoreError."""
        limit = RESOURCE_KINDS[key.kind].max_size
        await self._reader.download(file_key(key), spool, limit, is_last_resort=is_last_resort)
        return await self._ingester.admit_pinned(key, spool.content(), self._reader.source(), h1)

    async def _download(
        self, key: FileKey, sink: Spool | IncomingFile, *, may_defer: bool, is_last_resort: bool
    ) -> None:
        def start_checks() -> None:
            if not may_defer:
                self._prover.store_record(FileKey(key.module, FileKind.MOD))
            self._block_check.start(key)

        # The checks run in parallel with the download, unless they would probably be wasted.
        listener: TransferListener = _OnResponse(start_checks)
        if self._had_last_file and self._reader.problem is None:
            listener = NULL_LISTENER
            start_checks()
        try:
            limit = RESOURCE_KINDS[key.kind].max_size
            await self._reader.download(file_key(key), sink, limit, listener, is_last_resort=is_last_resort)
        except NotFound:
            self._had_last_file = False
            if key.kind is FileKind.MOD:  # Writers upload it before the other files.
                self._reader.record_miss(key.module)
            raise
        self._had_last_file = True

    async def _defer(self, key: FileKey, spool: Spool, h1: str | None) -> FetchResult | None:
        """Return the file if it has the hash `h1` and its lookup can wait. Otherwise its record must decide now."""
        content = spool.content()
        if self._prover.cached_hashes(key) or not self._deferred.room.fits(content):
            return None
        try:
            pinned = await self._ingester.admit_pinned(key, content, self._reader.source(), h1)
        except Refused:
            return None
        return self._deferred.add(pinned, content)

    async def _wait_for_record(self, module: ModuleVersion, *, is_last_resort: bool) -> None:
        if self._prover.cached_hashes(FileKey(module, FileKind.MOD)):
            return
        reason = "timed out"
        with lag_tolerant_timeout(
            REQUIRED_PROOF_TIMEOUT if is_last_resort else self._reader.bucket.limits.proof_timeout
        ):
            if is_last_resort and self._reader.problem is not None:
                # A lookup that began before the client waited has skipped the bucket, so its failure is not final.
                await self._prover.start(module).wait_done()
            try:
                await self._prover.start(module).wait()
            except (SourceError, SumdbError) as error:
                reason = str(error)
            else:
                return
        raise Unavailable(BUCKET, f"cannot verify the file against the checksum database: {reason}")

    async def _ingest(self, key: FileKey, spool: Spool) -> FetchResult:
        with self._reader.verifying(file_key(key)) as source:
            if key.kind is FileKind.ZIP:
                return await self._ingester.ingest_zip(key, spool.content(), source)
            data = spool.read(0, spool.size)
            spool.discard()
            return await self._ingester.ingest_metadata(
                key, trim_info(data) if key.kind is FileKind.INFO else data, source
            )

    async def versions(self, path: str, *, is_last_resort: bool) -> list[str]:
        """Return the versions of a module whose zips are in the bucket, or none if it cannot be listed.

        The highest versions, from which `go` picks the latest, are left out if they have no checksum record.
        """
        try:
            names = await self._reader.names(
                versions_prefix(path), lambda key: key.endswith(".zip"), is_last_resort=is_last_resort
            )
        except SourceError:
            return []
        versions, highest = await trio.to_thread.run_sync(
            parse_versions, path, names, self._limits.max_listed_versions
        )
        unverifiable: set[str] = set()

        async def prove(version: str) -> None:
            try:
                await self._prover.start(ModuleVersion(path, version)).wait()
            except (SourceError, SumdbError, StoreError):
                unverifiable.add(version)

        # After a timeout a version stays in the list, or a slow lookup would make `go get` pick an older one.
        with trio.move_on_after(self._limits.version_list_timeout):
            async with trio.open_nursery() as nursery:
                for version in highest:
                    nursery.start_soon(prove, version)
        return [version for version in versions if version not in unverifiable]


def trim_info(data: bytes) -> bytes:
    """Return the shared part of an `.info` file. Raises MalformedData and PlaceholderInfo."""
    if parse_info(data).known_time is None:
        raise PlaceholderInfo(BUCKET, "has only a placeholder")
    return shared_info(data, with_origin=True)


def parse_versions(path: str, names: list[str], count: int) -> tuple[list[str], set[str]]:
    """Return the valid versions among the zips' names, and the `count` highest and the latest of them. Blocks."""
    versions = []
    for name in names:
        with suppress(InvalidPath, InvalidVersion):
            versions.append(ModuleVersion(path, unescape_version(name.removesuffix(".zip"))).version)
    return versions, {*sort_versions(versions)[-count:], *filter(None, [latest(versions)])}
