"""The files that a node with a bucket shares with its team: those on its disk, and those that it can get back."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from p2pmods.go.gomod.version_list import sort_versions
from p2pmods.protocol.transfer.messages import UnsignedReply
from p2pmods.proxy.sharing.shared_files import MAX_LISTED_VERSIONS, SharedFiles, _open_result
from p2pmods.store.trust.manifest import open_manifest

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.sender import OpenFile
    from p2pmods.protocol.transfer.messages import ManifestReply
    from p2pmods.proxy.fetch.bucket_recovery import BucketRecovery
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.ingest.peer_sumdb import PeerSumdbClient
    from p2pmods.proxy.sharing.manifest_signer import ManifestSigner
    from p2pmods.store.store import Store


class BucketBackedFiles(SharedFiles):
    """Turns to the bucket for what a teammate requests and the disk lacks. `policy` must be a team's."""

    def __init__(
        self,
        store: Store,
        sumdb: PeerSumdbClient,
        policy: SharingPolicy,
        local_files: LocalFiles,
        fetcher: Fetcher,
        manifest_signer: ManifestSigner,
        bucket: BucketRecovery,
    ) -> None:
        super().__init__(store, sumdb, policy, local_files, fetcher, manifest_signer)
        self.signed_manifest = self._signed_manifest
        self._signer = manifest_signer
        self._bucket = bucket

    async def open_by_hash(self, key: FileKey, h1: str) -> OpenFile | None:
        opened = await super().open_by_hash(key, h1)
        if opened is not None or not self._policy.may_ask(key.module.path) or self.is_personal(key.module):
            return opened
        result = await self._bucket.by_hash(key, h1)
        return None if result is None else _open_result(result)

    async def _signed_manifest(self, module: ModuleVersion, *, or_copy: bool = False) -> ManifestReply | None:
        """Like the manifest of a copy, the bucket's is only for a teammate whose origin has failed."""
        local = await self._signer.signed_manifest(module, or_copy=or_copy)
        if not or_copy or (local is not None and open_manifest(local.manifest, module).manifest.zip_h1 is not None):
            return local
        return await self._bucket.manifest(module) or local

    async def describe_unsigned(self, module: ModuleVersion) -> UnsignedReply | None:
        local = await super().describe_unsigned(module)
        if (local is not None and local.info) or not (info := await self._bucket.info(module)):
            return local
        return UnsignedReply((), (), info) if local is None else replace(local, info=info)

    def versions(self, path: str) -> list[str]:
        """Add the bucket's signed versions of a private module. Call this in a trio worker thread."""
        local = super().versions(path)
        if not self._policy.is_team_module(path):
            return local
        in_bucket = trio.from_thread.run(self._bucket.versions, path)
        return sort_versions({*local, *in_bucket})[-MAX_LISTED_VERSIONS:]
