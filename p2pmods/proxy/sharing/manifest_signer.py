"""Signs manifests for the private module versions that this node downloaded from their origin.

`p2pmods/proxy/ingest/private_module_verifier.py` explains what manifests are for.

A file from Go's module cache is never signed, whatever its `.info` says: `go` may have taken it from any proxy,
an old clone or an unpushed tag.
"""

from __future__ import annotations

import io
import os
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.base.errors import MalformedData, StoreError
from p2pmods.go.gomod.info import format_info, shared_info, synthesize_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.transfer.messages import ManifestReply
from p2pmods.protocol.transfer.witness_messages import Witness
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.proxy.ingest.private_module_verifier import mod_h1_from_zip
from p2pmods.proxy.sharing.conflict_reports import ConflictReports
from p2pmods.store.trust.evidence import SourceKind
from p2pmods.store.trust.manifest import Manifest, SignedManifest, sign_manifest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.ingest.private_module_verifier import ManifestVerifier
    from p2pmods.store.store import Store

ORIGIN_SOURCES: Final = frozenset({SourceKind.UPSTREAM, SourceKind.VCS, SourceKind.PUBLISHED})


class ManifestSigner:
    """Creates this node's manifests and answers teammates' requests for them.

    `key` returns the node's private key.
    """

    def __init__(
        self,
        store: Store,
        fetcher: Fetcher,
        manifests: ManifestVerifier,
        key: Callable[[], Ed25519PrivateKey],
        nursery: Tasks,
    ) -> None:
        self._store = store
        self._fetcher = fetcher
        self._manifests = manifests
        self._key = key
        self._signing: Singleflight[SignedManifest | None] = Singleflight(nursery, ())
        manifests.on_origin_download.append(self._start_signing)
        self.handle_conflict = ConflictReports(fetcher.local_files, manifests).on_report

    async def signed_manifest(self, module: ModuleVersion, *, or_copy: bool = False) -> ManifestReply | None:
        """Return the manifest to send to a teammate, if any. With `or_copy`, that of a copy counts too."""
        signed = await self.manifest(module)
        if or_copy and (signed is None or signed.manifest.zip_h1 is None):
            kept = self._store.copied_manifests.read(module)
            if kept is not None and (signed is None or not signed.manifest.contradicts(kept.manifest)):
                signed = kept
        return None if signed is None else ManifestReply(signed.note, await self._info(module))

    async def manifest(self, module: ModuleVersion) -> SignedManifest | None:
        """Sign and return a manifest if this node got the version from its origin, or else return the stored one."""
        return await self._sign(module) or self._manifests.read(module)

    def sign_witnesses(self, key: FileKey, h1: str, kept: Iterable[Witness], *, is_witness: bool) -> list[Witness]:
        """Return the `kept` statements with signatures, after this node's own if it `is_witness`."""
        own = [Witness(node_id(self._key()))] if is_witness else []
        return [witness.signed(key, h1, self._key()) for witness in (*own, *kept)]

    def _start_signing(self, module: ModuleVersion) -> None:
        self._signing.start(module, partial(self._sign, module))

    async def _sign(self, module: ModuleVersion) -> SignedManifest | None:
        manifest = await self._origin_manifest(module)
        # The version may have been blocked while it was downloading.
        if manifest is None or self._store.marks(module):
            return None
        return await self._manifests.add_own(sign_manifest(manifest, self._key()))

    async def _origin_manifest(self, module: ModuleVersion) -> Manifest | None:
        mod_h1, zip_h1 = [await self._origin_hash(FileKey(module, kind)) for kind in (FileKind.MOD, FileKind.ZIP)]
        if mod_h1 is None and zip_h1 is not None:
            # The `.mod` may have come from a teammate that had no zip. The origin's zip then has to confirm it.
            mod_h1 = await self._mod_h1_from_zip(module)
            local = self._manifests.local_hash(FileKey(module, FileKind.MOD))
            if local is not None and local[0] != mod_h1:
                return None
        return None if mod_h1 is None else Manifest(module, mod_h1, zip_h1)

    async def _mod_h1_from_zip(self, module: ModuleVersion) -> str | None:
        with suppress(FetchFailed, StoreError, OSError):
            result = await self._fetcher.get(FetchRequest(FileKey(module, FileKind.ZIP), cached_only=True))
            file = os.fdopen(result.open(), "rb") if result.open is not None else io.BytesIO(result.body or b"")
            return await trio.to_thread.run_sync(mod_h1_from_zip, module, file)
        return None

    async def _origin_hash(self, key: FileKey) -> str | None:
        """Return the hash of a cached file that came from its origin, or None if this node has no such copy."""
        pending = self._fetcher.get_uncommitted(key)
        if pending is not None:
            return pending.h1 if pending.source in ORIGIN_SOURCES else None
        with suppress(FetchFailed, StoreError):
            await self._fetcher.get(FetchRequest(key, cached_only=True))  # This verifies a file that has changed.
            rows = self._store.indexed_copies(key)
            for stored in rows:
                # The store and Go's module cache may have different content. Sign only the hash of the first copy.
                if stored.h1 == rows[0].h1 and stored.source.kind in ORIGIN_SOURCES:
                    return stored.h1
        return None

    async def _info(self, module: ModuleVersion) -> bytes:
        with suppress(FetchFailed, StoreError, MalformedData):
            result = await self._fetcher.get(FetchRequest(FileKey(module, FileKind.INFO), cached_only=True))
            if result.body is not None:
                return shared_info(result.body, with_origin=True)
        return format_info(synthesize_info(module))
