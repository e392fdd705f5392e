"""The files that this node gives to peers: those that the checksum database proves, even if not committed yet.

An `.info` is given only for a version with a proof, and only with its Version and Time.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import MalformedData, SourceError, StoreError, SumdbError
from p2pmods.fetch.local_files import needed
from p2pmods.gomod.info import format_info, parse_info, synthesise_info, version_and_time
from p2pmods.gomod.listing import in_order
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.ingest.outcome import FetchFailed
from p2pmods.mesh.sharing_policy import SharingPolicy
from p2pmods.mesh.transfer.sender import OpenFile
from p2pmods.protocol.transfer.messages import MAX_SMALL, GetSmall, SmallFiles, SmallFilesBody
from p2pmods.protocol.wire.sumdb_messages import AskRecord, RecordBundle
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.fetch.fetcher import Fetcher
    from p2pmods.fetch.local_files import HeldVersions
    from p2pmods.ingest.outcome import Served
    from p2pmods.ingest.peer_prover import ChecksumsForPeers
    from p2pmods.sharing.manifest_signer import Vouching
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile

MOST_LISTED: Final = 200  # versions of one module in an answer to a peer


class PeerFiles:
    """`checksums` has the proofs, also those made for other nodes, and looks up records anonymously."""

    def __init__(
        self,
        store: Store,
        checksums: ChecksumsForPeers,
        policy: SharingPolicy,
        holdings: HeldVersions,
        fetcher: Fetcher,
        vouching: Vouching,
    ) -> None:
        self.vouch = vouching.vouch
        self.warned = vouching.warned
        self._store = store
        self._checksums = checksums
        self._policy = policy
        self._holdings = holdings
        self._fetcher = fetcher

    def open_file(self, key: FileKey, sha256: str | None) -> OpenFile | None:
        """A proven file that may be given, with this `sha256` if that is not None. The caller closes it."""
        if not self._policy.may_ask(key.module.path):
            return None
        for stored in self._store.held(key):
            if self._policy.may_give(stored) and sha256 in (None, stored.sha256):
                try:
                    return OpenFile(stored.size, stored.sha256, self._store.open_file(stored))
                except StoreError:
                    continue  # the file changed on disk: see look_again
        served = self._fetcher.get_uncommitted(key)
        if served is None or sha256 not in (None, served.sha256) or not self._is_proven(served):
            return None
        return _open_served(served)

    async def open_by_hash(self, key: FileKey, h1: str) -> OpenFile | None:
        """A `.mod` or zip with this hash, proven or not, from wherever it lies here. The caller closes it.

        Strangers get what is offered to all, and no other file is read for them.
        """
        if not self._policy.may_ask(key.module.path):
            return None
        if not self._policy.is_public:
            served = await self._fetcher.held.find(key, h1)
            return None if served is None else _open_served(served)
        if not await trio.to_thread.run_sync(self._fetcher.held.has, key, h1):
            return None
        return self._open_offered(key, h1) or await self._prove_and_open(key, h1)

    def _open_offered(self, key: FileKey, h1: str) -> OpenFile | None:
        files: list[StoredFile | Served | None] = [*self._store.held(key), self._fetcher.get_uncommitted(key)]
        right = (self.open_file(key, file.sha256) for file in files if file is not None and file.h1 == h1)
        return next((opened for opened in right if opened is not None), None)

    async def _prove_and_open(self, key: FileKey, h1: str) -> OpenFile | None:
        """A file that is held without a proof is offered once that has been fetched."""
        with trio.move_on_after(self._checksums.limits.proof), suppress(SourceError, SumdbError):
            await self._fetcher.attach_proof(key.module, await self._checksums.start(key.module).wait())
        return self._open_offered(key, h1)

    def has_by_hash(self, key: FileKey, h1: str) -> bool:
        """Whether `open_by_hash` would probably find it. Blocks a little."""
        return self._policy.may_ask(key.module.path) and self._fetcher.held.has(key, h1)

    async def look_again(self, module: ModuleVersion) -> bool:
        """Verify the files again that changed on disk, as after a copy or restore of the store. Whether any did."""
        changed = [key for kind in (FileKind.MOD, FileKind.ZIP) if self._has_changed(key := FileKey(module, kind))]
        if self._checksums.held_proof(module) is None:
            return False  # without it, verifying would ask the database with this user's settings
        for key in changed:
            with suppress(FetchFailed, StoreError):
                await self._fetcher.get(key, only_held=True)
        return bool(changed)

    def _has_changed(self, key: FileKey) -> bool:
        for stored in self._store.held(key):
            if self._policy.may_give(stored):
                try:
                    os.close(self._store.open_file(stored))
                except StoreError:
                    return True
        return False

    def versions(self, path: str) -> list[str]:
        """The versions of a module that may be given, at most MOST_LISTED of the highest."""
        if not self._policy.may_ask(path) or not self._policy.gives:
            return []
        highest = in_order(self._holdings.deliverable(path))[-MOST_LISTED:]
        if self._policy.owns(path):
            return highest  # the asker believes those that somebody signed
        return [version for version in highest if self._gives_all(ModuleVersion(path, version))]

    def _gives_all(self, module: ModuleVersion) -> bool:
        return all(
            any(map(self._policy.may_give, self._store.held(FileKey(module, kind)))) for kind in needed(module.path)
        )

    def held_small(self, question: GetSmall) -> SmallFilesBody | None:
        """The `.info` and `.mod` that are held and may be given; None when the requested one is not among them."""
        key = question.key
        small = self._collect(key.module, question)
        wanted = small.files.info if key.kind is FileKind.INFO else small.files.mod
        return small if wanted is not None else None

    async def fetch_small(self, question: GetSmall) -> SmallFilesBody | None:
        """As `held_small`, after an anonymous fetch from upstream. None when that fails, or the line is metered."""
        if self._policy.is_metered:
            return None
        key = question.key
        proof = self._checksums.start(key.module)  # at the same time as the file: the peer needs both
        try:
            await self._fetcher.get_for_peer(key)
            with trio.move_on_after(self._checksums.limits.proof):
                await proof.wait()
        except (FetchFailed, SourceError, SumdbError, StoreError):
            return None
        return self.held_small(question)

    def _collect(self, module: ModuleVersion, question: GetSmall) -> SmallFilesBody:
        mod = self._mod(module)
        info = self._info(module) if mod is not None or self._checksums.held_proof(module) is not None else None
        bundle = None
        if mod is not None or info is not None:
            bundle = self._checksums.reply(
                AskRecord(self._checksums.name, module.path, module.version, question.tree, question.levels)
            )
        return SmallFilesBody(SmallFiles(info, mod), bundle if isinstance(bundle, RecordBundle) else None)

    def _mod(self, module: ModuleVersion) -> bytes | None:
        key = FileKey(module, FileKind.MOD)
        opened = self.open_file(key, None)
        if opened is None:
            return None
        with opened:
            if opened.size > MAX_SMALL:
                return None
            return opened.read(0, opened.size)

    def info(self, module: ModuleVersion) -> bytes | None:
        """Version and Time of a version whose `.mod` or zip may be given, else None. Nothing proves the Time."""
        files = [held for kind in (FileKind.MOD, FileKind.ZIP) for held in self._store.held(FileKey(module, kind))]
        if not any(map(self._policy.may_give, files)):
            return None
        return self._info(module) or format_info(synthesise_info(module))

    def _info(self, module: ModuleVersion) -> bytes | None:
        key = FileKey(module, FileKind.INFO)
        data = self._small_bytes(key)
        if data is None:
            return None
        try:
            body = format_info(version_and_time(parse_info(data)))
        except MalformedData:
            return None
        return body if len(body) <= MAX_SMALL else None

    def _small_bytes(self, key: FileKey) -> bytes | None:
        served = self._fetcher.get_uncommitted(key)
        if served is not None:
            return served.body
        for stored in self._store.held(key):
            try:
                return self._read(stored)
            except (StoreError, OSError):
                continue
        return None

    def _read(self, stored: StoredFile) -> bytes:
        descriptor = self._store.open_file(stored)
        try:
            return fs.pread(descriptor, 0, stored.size)
        finally:
            os.close(descriptor)

    def _is_proven(self, served: Served) -> bool:
        """Whether it was proven when it was verified, or by a proof that came since."""
        if served.proven:
            return True
        proof = self._checksums.held_proof(served.key.module)
        h1 = None if proof is None else {FileKind.MOD: proof.mod_h1, FileKind.ZIP: proof.zip_h1}.get(served.key.kind)
        return h1 is not None and h1 == served.h1


def public_files(
    store: Store,
    checksums: ChecksumsForPeers,
    is_private: Callable[[str], bool],
    holdings: HeldVersions,
    fetcher: Fetcher,
    vouching: Vouching,
) -> PeerFiles:
    """What anybody may get, whatever the meshes of this node share now."""
    policy = SharingPolicy(checksums.name, is_private, is_public=True)
    return PeerFiles(store, checksums, policy, holdings, fetcher, vouching)


def _open_served(served: Served) -> OpenFile:
    if served.open is not None:
        return OpenFile(served.size, served.sha256, served.open())
    assert served.body is not None
    return OpenFile(served.size, served.sha256, None, served.body)
