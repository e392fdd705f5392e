"""The files that this node uploads to peers: those verified by the checksum database, even if not yet committed.

An `.info` is sent only for a version that has a proof, and is reduced to its Version and Time. A teammate that knows
a file's hash can also get an unverified file, unless it may have needed this user's Git login.
"""

from __future__ import annotations

import os
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import MalformedData, SourceError, StoreError, SumdbError
from p2pmods.config.privacy.privacy import suspecting
from p2pmods.config.settings.network_policy import Purpose
from p2pmods.go.gomod.info import info_for_go, parse_info, shared_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.version_list import sort_versions
from p2pmods.mesh.transfer.sender import OpenFile
from p2pmods.protocol.transfer.messages import (
    MAX_METADATA,
    MAX_UNSIGNED_HASHES,
    GetMetadata,
    ManifestReply,
    MetadataBody,
    MetadataFiles,
    UnsignedReply,
)
from p2pmods.protocol.transfer.witness_messages import Witnesses
from p2pmods.protocol.wire.sumdb_messages import AskRecord, RecordBundle
from p2pmods.proxy.fetch.cache_contents import listed_kind
from p2pmods.proxy.fetch.peers.unsigned_versions import (
    copied_hashes,
    is_in_manifest,
    unwitnessed_hashes,
    was_received,
)
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.store.files.file_proxy import synthesized_info
from p2pmods.store.trust.evidence import VCS_WITH_LOGIN, SourceKind

if TYPE_CHECKING:
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.interfaces import Archive
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.proxy.ingest.peer_sumdb import PeerSumdbClient
    from p2pmods.proxy.sharing.manifest_signer import ManifestSigner
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile

MAX_LISTED_VERSIONS: Final = 200  # Versions of one module in a response to a peer.


class SharedFiles:
    """Finds and opens the files that peers may download under one sharing policy.

    `sumdb` has the cached proofs, including those fetched for peers, and looks up records anonymously. `archive`,
    if given, supplies what a teammate requests and the disk lacks.
    """

    def __init__(
        self,
        store: Store,
        sumdb: PeerSumdbClient,
        policy: SharingPolicy,
        local_files: LocalFiles,
        fetcher: Fetcher,
        manifest_signer: ManifestSigner,
        archive: Archive | None = None,
    ) -> None:
        self._archive = archive
        self._local_manifest = manifest_signer.signed_manifest
        self.handle_conflict = manifest_signer.handle_conflict
        self._sign_witnesses = manifest_signer.sign_witnesses
        self._store = store
        self._sumdb = sumdb
        self._policy = policy
        self._local_files = local_files
        self._fetcher = fetcher

    def open_file(self, key: FileKey, sha256: str | None) -> OpenFile | None:
        """Open a verified file that may be uploaded, or return None. The caller must close it.

        If `sha256` is not None, the file must have that hash.
        """
        if not self._policy.may_ask(key.module.path):
            return None
        for stored in self._store.indexed_copies(key):
            if self._policy.may_upload(stored) and sha256 in (None, stored.sha256):
                try:
                    return OpenFile(stored.size, stored.sha256, self._store.open_file(stored))
                except StoreError:
                    continue  # The file changed on disk. It is verified again if no other copy is found.
        result = self._fetcher.get_uncommitted(key)
        if result is None or sha256 not in (None, result.sha256) or not self._is_proven(result):
            return None
        return _open_result(result)

    async def open_by_hash(self, key: FileKey, h1: str) -> OpenFile | None:
        """Open the `.mod` or zip with this hash, wherever it is on this machine, or return None.

        The caller must close the file. A teammate gets it even if it is unverified. A peer in the public swarm gets
        only files that are offered to everyone, and no other file is read on its behalf.
        """
        if not self._policy.may_ask(key.module.path):
            return None
        if key.kind is FileKind.ZIP:
            await self._fetcher.wait_checked({key.module.path})
        if not (self._policy.is_public or self.is_personal(key.module)):
            result = await self._fetcher.local_by_hash.find(key, h1)
            if result is None and self._archive is not None:
                result = await self._archive.by_hash(key, h1)
            return None if result is None else _open_result(result)
        if not await trio.to_thread.run_sync(self._local_files.has_usable, key, h1):
            return None
        return self._open_offered(key, h1) or await self._prove_and_open(key, h1)

    async def signed_manifest(self, module: ModuleVersion, *, or_copy: bool = False) -> ManifestReply | None:
        """Return the manifest to send to a teammate. With `or_copy`, that of a copy or the archive counts too."""
        local = await self._local_manifest(module, or_copy=or_copy)
        if not or_copy or self._archive is None or self._store.signed_h1(FileKey(module, FileKind.ZIP)) is not None:
            return local
        return await self._archive.manifest(module) or local

    async def describe_unsigned(self, module: ModuleVersion) -> UnsignedReply | None:
        """Return the hashes of a private version that no manifest lists, and its `.info`, or None without any."""
        if self._store.marks(module):
            return None
        info = await self._private_info(module)
        if not info and self._archive is not None:
            info = await self._archive.info(module)
        mod_hashes = await self._unsigned_hashes(FileKey(module, FileKind.MOD))
        zip_hashes = await self._unsigned_hashes(FileKey(module, FileKind.ZIP))
        return UnsignedReply(mod_hashes, zip_hashes, info) if mod_hashes or zip_hashes or info else None

    async def witnesses(self, key: FileKey, h1: str) -> Witnesses | None:
        """Return the statements about an unsigned file, unless this machine has a reason to doubt that content."""
        is_excluded = self._store.marks(key) or is_in_manifest(self._store, key)
        if is_excluded or any(other != h1 for other in await self._unsigned_hashes(key)):
            return None
        kept = await trio.to_thread.run_sync(self._store.witnesses.read, key, h1)
        found = self._sign_witnesses(key, h1, kept or (), is_witness=await self._hash_from_git(key) == h1)
        return Witnesses(tuple(found)) if found else None

    async def _private_info(self, module: ModuleVersion) -> bytes:
        """Return the `.info` for teammates, or no bytes if this machine has no real one."""
        info = b""
        with suppress(FetchFailed, StoreError, MalformedData):
            data = await self._fetcher.read(module, FileKind.INFO, cached_only=True)
            if data not in (info_for_go(module), synthesized_info(module)):
                info = shared_info(data, with_origin=True)
        return info

    async def _hash_from_git(self, key: FileKey) -> str | None:
        """Return the hash of the file that `go` has fetched from Git on this machine, if any.

        An Origin in the `.info` is not enough, because a teammate's files reach Go's module cache with theirs.
        """
        with suppress(FetchFailed, StoreError, MalformedData):
            has_origin = parse_info(await self._private_info(key.module)).origin is not None
            if has_origin and (h1 := (await self._fetcher.get(FetchRequest(key, cached_only=True))).h1):
                return None if await trio.to_thread.run_sync(was_received, self._store, key, h1) else h1
        return None

    async def _unsigned_hashes(self, key: FileKey) -> tuple[str, ...]:
        """Return the hashes of the contents that have a trusted witness, which may be this node.

        If this machine has several contents, as after a tag has moved, the result shows that.
        """
        if is_in_manifest(self._store, key):
            return ()
        hashes: set[str] = set()
        with suppress(StoreError):
            hashes = await trio.to_thread.run_sync(copied_hashes, self._store, self._policy, key)
            if (h1 := await self._hash_from_git(key)) is not None:
                hashes.add(h1)
            cache = self._local_files.module_cache
            others = await trio.to_thread.run_sync(unwitnessed_hashes, self._store, self._policy, key, cache)
            if len(hashes | others) > 1:
                hashes |= others
        return tuple(sorted(hashes)[:MAX_UNSIGNED_HASHES])

    def is_personal(self, module: ModuleVersion) -> bool:
        """Return whether the version came from Git with this user's login, and is neither public nor the team's."""
        keys = [FileKey(module, kind) for kind in FileKind]
        pending = list(filter(None, map(self._fetcher.get_uncommitted, keys)))
        stored = [file for key in keys for file in self._store.indexed_copies(key)]
        if self._policy.is_team_module(module.path) or any(file.proven for file in stored):
            return False
        # An uncommitted file does not show whose login was used.
        may_be_personal = any(file.source is SourceKind.VCS for file in pending)
        return may_be_personal or any(file.source.id == VCS_WITH_LOGIN for file in stored)

    def _open_offered(self, key: FileKey, h1: str) -> OpenFile | None:
        files: list[StoredFile | FetchResult | None] = [
            *self._store.indexed_copies(key),
            self._fetcher.get_uncommitted(key),
        ]
        matching = (self.open_file(key, file.sha256) for file in files if file is not None and file.h1 == h1)
        return next((opened for opened in matching if opened is not None), None)

    async def _prove_and_open(self, key: FileKey, h1: str) -> OpenFile | None:
        """Fetch the proof for a cached but unverified file, then open the file if it can now be offered."""
        with trio.move_on_after(self._sumdb.limits.proof_timeout), suppress(SourceError, SumdbError):
            await self._fetcher.attach_proof(key.module, await self._sumdb.start(key.module).wait())
        return self._open_offered(key, h1)

    def has_by_hash(self, key: FileKey, h1: str) -> bool:
        """Return whether `open_by_hash` would probably find the file on this machine. Blocks briefly."""
        if not self._policy.may_ask(key.module.path):
            return False
        return self._local_files.has_usable(key, h1) and not self.is_personal(key.module)

    async def reverify(self, module: ModuleVersion) -> bool:
        """Verify again any files of `module` that changed on disk, and return whether there were any.

        Files change, for example, when the store is copied or restored from a backup. Does nothing and returns False
        if the version's proof is not cached.
        """
        changed = [key for kind in (FileKind.MOD, FileKind.ZIP) if self._has_changed(key := FileKey(module, kind))]
        if self._sumdb.cached_proof(module) is None:
            return False  # Without a cached proof, verifying would query the database with this user's settings.
        for key in changed:
            with suppress(FetchFailed, StoreError):
                await self._fetcher.get(FetchRequest(key, cached_only=True))
        return bool(changed)

    def _has_changed(self, key: FileKey) -> bool:
        for stored in self._store.indexed_copies(key):
            if self._policy.may_upload(stored):
                try:
                    os.close(self._store.open_file(stored))
                except StoreError:
                    return True
        return False

    def versions(self, path: str) -> list[str]:
        """Return the highest MAX_LISTED_VERSIONS versions of a module whose `listed_kind` may be uploaded.

        Call this in a trio worker thread.
        """
        if not self._policy.may_ask(path) or not self._policy.is_serving:
            return []
        kind = listed_kind(path)
        cached = (version for version, kinds in self._local_files.listed_kinds(path).items() if kind in kinds)
        if self._policy.is_team_module(path):  # The requester checks the evidence for each version.
            in_archive = [] if self._archive is None else trio.from_thread.run(self._archive.versions, path)
            copied = self._store.kept.versions_by_hash(path)
            return sort_versions({*cached, *in_archive, *copied})[-MAX_LISTED_VERSIONS:]
        highest = sort_versions(cached)[-MAX_LISTED_VERSIONS:]
        return [version for version in highest if self._may_upload(FileKey(ModuleVersion(path, version), kind))]

    def _may_upload(self, key: FileKey) -> bool:
        return any(map(self._policy.may_upload, self._store.indexed_copies(key)))

    def cached_metadata(self, request: GetMetadata) -> MetadataBody | None:
        """Return the cached `.info` and `.mod` that may be uploaded, or None if the requested one is missing."""
        key = request.key
        metadata = self._collect(key.module, request)
        requested = metadata.files.info if key.kind is FileKind.INFO else metadata.files.mod
        return metadata if requested is not None else None

    async def fetch_metadata(self, request: GetMetadata) -> MetadataBody | None:
        """Fetch the requested metadata anonymously from the upstream, then return it as if it were cached.

        Returns None if the fetch fails or the network policy forbids it.
        """
        if not await self._policy.network.may_download(Purpose.FETCH_FOR_PEER):
            return None
        with nullcontext() if self._policy.is_public else suspecting(request.key.module.path):
            return await self._fetch_metadata(request)

    async def _fetch_metadata(self, request: GetMetadata) -> MetadataBody | None:
        key = request.key
        # The peer needs the record too. But an `.info` may be a probe for the parent of a private path, which `go`
        # would never send to the checksum database, so that lookup waits until the version is known to exist.
        lookup = None if key.kind is FileKind.INFO else self._sumdb.start(key.module)
        try:
            await self._fetcher.get_for_peer(key)
            with trio.move_on_after(self._sumdb.limits.proof_timeout):
                found = await (lookup or self._sumdb.start(key.module)).wait()
                if self._store.indexed_copies(key):  # Files in Go's module cache may be waiting for such a request.
                    await self._fetcher.attach_proof(key.module, found)
        except (FetchFailed, SourceError, SumdbError, StoreError):
            return None
        return self.cached_metadata(request)

    def _collect(self, module: ModuleVersion, request: GetMetadata) -> MetadataBody:
        mod = self._mod(module)
        info = self._info(module) if mod is not None or self._sumdb.cached_proof(module) is not None else None
        bundle = None
        if mod is not None or info is not None:
            bundle = self._sumdb.reply(
                AskRecord(self._sumdb.name, module.path, module.version, request.tree, request.levels)
            )
        return MetadataBody(MetadataFiles(info, mod), bundle if isinstance(bundle, RecordBundle) else None)

    def _mod(self, module: ModuleVersion) -> bytes | None:
        key = FileKey(module, FileKind.MOD)
        opened = self.open_file(key, None)
        if opened is None:
            return None
        with opened:
            if opened.size > MAX_METADATA:
                return None
            return opened.read(0, opened.size)

    def _info(self, module: ModuleVersion) -> bytes | None:
        key = FileKey(module, FileKind.INFO)
        data = self._read_metadata(key)
        if data is None:
            return None
        try:
            body = shared_info(data, with_origin=not self._policy.is_public)
        except MalformedData:
            return None
        return body if len(body) <= MAX_METADATA else None

    def _read_metadata(self, key: FileKey) -> bytes | None:
        result = self._fetcher.get_uncommitted(key)
        if result is not None:
            return result.body
        for stored in self._store.indexed_copies(key):
            try:
                return self._store.read_file(stored)
            except (StoreError, OSError):
                continue
        return None

    def _is_proven(self, result: FetchResult) -> bool:
        """Return whether the file was verified when it was ingested, or by a proof that has arrived since."""
        if result.proven:
            return True
        proof = self._sumdb.cached_proof(result.key.module)
        h1 = None if proof is None else {FileKind.MOD: proof.mod_h1, FileKind.ZIP: proof.zip_h1}.get(result.key.kind)
        return h1 is not None and h1 == result.h1


def _open_result(result: FetchResult) -> OpenFile:
    if result.open is not None:
        return OpenFile(result.size, result.sha256, result.open())
    assert result.body is not None
    return OpenFile(result.size, result.sha256, None, result.body)
