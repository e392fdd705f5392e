"""Signs manifests, when a member asks, for the private module versions that this node got from their origin."""

from __future__ import annotations

import io
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import MalformedData, StoreError
from p2pmods.gomod.info import MAX_INFO, format_info, parse_info, synthesise_info, version_and_time
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.ingest.manifests import mod_h1_by_zip
from p2pmods.ingest.outcome import FetchFailed
from p2pmods.protocol.transfer.messages import Vouched
from p2pmods.sharing.conflict_reports import Notices
from p2pmods.store.datadir import fs
from p2pmods.trust.evidence import SourceKind
from p2pmods.trust.manifest import Manifest, SignedManifest, sign_manifest

if TYPE_CHECKING:
    from collections.abc import Callable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.fetch.fetcher import Fetcher
    from p2pmods.ingest.manifests import Manifests
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store

ORIGINS: Final = frozenset({SourceKind.UPSTREAM, SourceKind.VCS, SourceKind.PUBLISHED})


class Vouching:
    """`key` returns the node's private key."""

    def __init__(
        self,
        store: Store,
        module_cache: ModuleCache | None,
        fetcher: Fetcher,
        manifests: Manifests,
        key: Callable[[], Ed25519PrivateKey],
    ) -> None:
        self._store = store
        self._module_cache = module_cache
        self._fetcher = fetcher
        self._manifests = manifests
        self._key = key
        manifests.held, manifests.sign = self._held, self._sign
        self.warned = Notices(store, fetcher, manifests).heard

    async def vouch(self, module: ModuleVersion) -> Vouched | None:
        """The manifest that this node signs, or else the one that it has from others; None without either."""
        signed = await self._sign(module) or self._manifests.read(module)
        return None if signed is None else Vouched(signed.note, await self._info(module))

    async def _sign(self, module: ModuleVersion) -> SignedManifest | None:
        own = await self._from_origin(module)
        if own is None or self._store.marks(module):  # it may have been removed while it was being fetched
            return None
        return await self._manifests.add(sign_manifest(own, self._key()))

    async def _from_origin(self, module: ModuleVersion) -> Manifest | None:
        mod_h1, zip_h1 = [await self._h1(FileKey(module, kind)) for kind in (FileKind.MOD, FileKind.ZIP)]
        if mod_h1 is None and zip_h1 is not None and self._held(FileKey(module, FileKind.MOD)) is None:
            mod_h1 = await self._mod_h1_by_zip(module)
        return None if mod_h1 is None else Manifest(module, mod_h1, zip_h1)

    async def _mod_h1_by_zip(self, module: ModuleVersion) -> str | None:
        with suppress(FetchFailed, StoreError, OSError):
            served = await self._fetcher.get(FileKey(module, FileKind.ZIP), only_held=True)
            file = os.fdopen(served.open(), "rb") if served.open is not None else io.BytesIO(served.body or b"")
            return await trio.to_thread.run_sync(mod_h1_by_zip, module, file)
        return None

    def _held(self, key: FileKey) -> tuple[str, str] | None:
        """See Manifests."""
        pending = self._fetcher.get_uncommitted(key)
        if pending is not None and pending.h1 is not None:
            return pending.h1, pending.source.value
        counted = (held for held in self._store.held(key) if self._store.still_counts(held))
        return next(((held.h1, held.source.id) for held in counted if held.h1 is not None), None)

    async def _h1(self, key: FileKey) -> str | None:
        """The hash of a file that came from its origin; None for one from a colleague."""
        pending = self._fetcher.get_uncommitted(key)
        if pending is not None:
            return pending.h1 if pending.source in ORIGINS else None
        with suppress(FetchFailed, StoreError):
            await self._fetcher.get(key, only_held=True)  # hashes what lies only in the module cache
            rows = self._store.held(key)
            for held in rows:
                is_own = held.source.kind is SourceKind.MODULE_CACHE and self._is_from_origin(key.module)
                if held.h1 == rows[0].h1 and (is_own or held.source.kind in ORIGINS):  # go may have taken another one
                    return held.h1
        return None

    def _is_from_origin(self, module: ModuleVersion) -> bool:
        """Whether go itself put the version into its module cache: its `.info` has an Origin then, and none if the
        files came from a colleague through this node."""
        path = None if self._module_cache is None else self._module_cache.find(FileKey(module, FileKind.INFO))
        with suppress(OSError, MalformedData):
            if path is not None:
                with fs.stream_regular(path) as stream:
                    return parse_info(stream.read(MAX_INFO + 1)).origin is not None
        return False

    async def _info(self, module: ModuleVersion) -> bytes:
        info = synthesise_info(module)
        with suppress(FetchFailed, StoreError, MalformedData):
            served = await self._fetcher.get(FileKey(module, FileKind.INFO), only_held=True)
            if served.body is not None:
                info = version_and_time(parse_info(served.body))
        return format_info(info)
