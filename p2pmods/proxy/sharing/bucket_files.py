"""Decides which files of a module version belong in the bucket, and uploads those that it lacks.

What verifies a file is uploaded before the file: the checksum record of a public module, or the signed manifest of a
private one. So a kill at any moment leaves no file that a reader cannot verify.

Writers need no lock and no conditional write. An object is replaced atomically, and only with bytes that have the
same `h1:` hash, so any writer may win. An object of the expected size is assumed to be intact until a reader rejects
it. Version lists and manifests do change, and a writer reads them back until they include what it knows.
"""

from __future__ import annotations

import os
from contextlib import nullcontext, suppress
from typing import IO, TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.errors import MalformedData, NotFound, StoreChanged
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.policy.marks import VersionRefused
from p2pmods.go.gomod.info import MAX_INFO, parse_info, shared_info
from p2pmods.go.gomod.module import FileKey, FileKind, escape_path
from p2pmods.go.gomod.version_list import MAX_LINES, MAX_LIST, format_list
from p2pmods.go.sumdb.note import MAX_NOTE
from p2pmods.proxy.sharing.bucket_checksums import read_or_empty
from p2pmods.sources.bucket.client import KeyWithheld
from p2pmods.sources.bucket.layout import file_key, list_key, versions_prefix
from p2pmods.store.datadir.layout import parse_names
from p2pmods.store.files.file_proxy import synthesized_info
from p2pmods.store.files.manifests import manifest_name
from p2pmods.store.trust.evidence import SumdbProof
from p2pmods.store.trust.manifest import open_manifest

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.config.privacy import Privacy
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.proxy.sharing.bucket_checksums import ChecksumUploader
    from p2pmods.proxy.sharing.manifest_signer import ManifestSigner
    from p2pmods.sources.bucket.client import Bucket
    from p2pmods.store.store import Store
    from p2pmods.store.trust.manifest import SignedManifest, Signers
    from p2pmods.store.types import StoredFile

MAX_LISTED_OBJECTS: Final = 4 * MAX_LINES  # of one module path; any beyond this count as missing
MAX_REWRITES: Final = 3  # of a version list or a manifest that other writers keep changing
MAX_REMEMBERED_KEYS: Final = 10_000  # of damaged objects, and of conflicts that have been logged
LARGE_FILE_SIZE: Final = 1 << 20  # Larger files are uploaded one at a time, because each buffers up to 15 MB.

log = structlog.get_logger()


class FileUploader:
    """Uploads module files. Its methods raise SourceError, SumdbError or StoreError.

    `checksums` is None with GOSUMDB=off, and `signer` is None unless private modules may be uploaded.
    """

    def __init__(
        self,
        bucket: Bucket,
        store: Store,
        checksums: ChecksumUploader | None,
        signer: ManifestSigner | None,
        signers: Signers,
        privacy: Privacy,
    ) -> None:
        self._bucket = bucket
        self._store = store
        self._checksums = checksums
        self._signer = signer
        self._signers = signers
        self._privacy = privacy
        self._large_files = trio.Lock()
        self._conflicts: BoundedDict[ModuleVersion, None] = BoundedDict(MAX_REMEMBERED_KEYS)
        self.damaged: BoundedDict[str, None] = BoundedDict(MAX_REMEMBERED_KEYS)  # keys to overwrite regardless
        self.uploaded_files = self.uploaded_bytes = 0

    def may_upload(self, module: ModuleVersion, kind: FileKind = FileKind.MOD) -> bool:
        """Return False if the bucket must not even see the version's name, or this file must not be served.

        The `.mod` of a denied version is still served, because `go` needs it for the module graph.
        """
        if self._privacy.counts_as_public(module.path) and not any(file.proven for file in self._copies(module)):
            return False  # It may be a module from Go's module cache that is private in another shell.
        return not self._is_hidden(module) and not self._store.marks(FileKey(module, kind))

    def _is_hidden(self, module: ModuleVersion) -> bool:
        return self._signer is None and not self._privacy.counts_as_public(module.path)

    async def has(self, key: FileKey) -> bool:
        """Return whether the bucket has the file. It is not asked about a path that it must not see."""
        with suppress(KeyWithheld):
            return await self._bucket.head(file_key(key)) is not None
        return False

    async def object_sizes(self, path: str) -> dict[str, int]:
        """Return the key and size of each object of the module `path`."""
        sizes: dict[str, int] = {}
        async for page in self._bucket.pages(versions_prefix(path)):
            sizes.update((found.key, found.size) for found in page)
            if len(sizes) >= MAX_LISTED_OBJECTS:
                break
        return sizes

    async def upload(self, module: ModuleVersion, sizes: Mapping[str, int]) -> set[FileKind]:
        """Upload the verified files that `sizes` lacks, and return the kinds of file that are now in the bucket."""
        files = await self._upload_evidence(module) if self.may_upload(module) else []
        if not files:
            return set()
        uploaded = {FileKind.INFO}
        for file in files:
            kind = file.key.kind
            if kind not in uploaded and self.may_upload(module, kind) and await self._upload_file(file, sizes):
                uploaded.add(kind)
        await self._upload_info(FileKey(module, FileKind.INFO), sizes)
        return uploaded

    async def remove(self, module: ModuleVersion) -> None:
        """Delete the version's files, the zip first, and take it off the list."""
        if self._is_hidden(module):
            return
        sizes = await self.object_sizes(module.path)
        for kind in (FileKind.ZIP, FileKind.MOD, FileKind.INFO):
            if (key := file_key(FileKey(module, kind))) in sizes:
                with suppress(NotFound):  # Another writer was faster.
                    await self._bucket.delete(key)
        await self.update_list(module.path)

    async def update_list(self, path: str) -> None:
        """Make the module's `list` name the versions whose zips are in the bucket.

        Another writer may add a zip and write its list before ours arrives, so we look again after writing.
        """
        for _ in range(MAX_REWRITES):
            wanted = await trio.to_thread.run_sync(_version_list, path, await self.object_sizes(path))
            if await read_or_empty(self._bucket, list_key(path), MAX_LIST) == wanted:
                return
            await self._bucket.put(list_key(path), wanted)

    async def _upload_evidence(self, module: ModuleVersion) -> list[StoredFile]:
        """Upload the version's record or manifest, and return the local `.mod` files and zips that it verifies."""
        if not self._privacy.counts_as_public(module.path):
            signed = None if self._signer is None else await self._signer.manifest(module)
            if signed is None or not self._signers.accepts(signed):
                return []
            files = [file for file in self._copies(module) if file.h1 == signed.manifest.h1(file.key.kind)]
            return files if files and await self._upload_manifest(signed) else []
        if (checksums := self._checksums) is None:
            return []
        files = [
            file
            for file in self._copies(module)
            if any(isinstance(item, SumdbProof) and item.database == checksums.name for item in file.evidence)
        ]
        if files:
            await checksums.upload(module, self.damaged)
        return files

    def _copies(self, module: ModuleVersion) -> list[StoredFile]:
        keys = (FileKey(module, FileKind.MOD), FileKey(module, FileKind.ZIP))
        return [file for key in keys for file in self._store.indexed_copies(key) if file.h1 is not None]

    async def _upload_manifest(self, signed: SignedManifest) -> bool:
        """Add our signatures to the bucket's manifest. Return False if that describes different content.

        The bucket may have the only copy of the content from before a tag was moved, so it is never replaced.
        """
        module = signed.manifest.module
        for _ in range(MAX_REWRITES):
            with suppress(MalformedData):
                existing = open_manifest(await read_or_empty(self._bucket, manifest_name(module), MAX_NOTE), module)
                if existing.manifest.contradicts(signed.manifest):
                    if module not in self._conflicts:
                        self._conflicts[module] = None
                        log.warning(
                            "not uploading a private module: the bucket has different content for this version",
                            module=str(module),
                            hint="if the bucket's copy is wrong, delete its files and its manifest",
                        )
                    return False
                if existing.manifest == signed.manifest:
                    signed = existing.merge_signatures(signed, self._signers)
                    if signed == existing:
                        break
                elif signed.manifest.zip_h1 is None:
                    break  # The existing manifest also lists the zip.
            await self._bucket.put(manifest_name(module), signed.note)
        return True

    async def _upload_info(self, key: FileKey, sizes: Mapping[str, int]) -> None:
        """Upload the shared part of the `.info`. Without one, upload the placeholder that a static proxy needs."""
        data = placeholder = synthesized_info(key.module)
        for file in self._store.indexed_copies(key):
            with suppress(StoreChanged, MalformedData), await self._open(file) as content:
                info = shared_info(content.read(MAX_INFO + 1), with_origin=True)
                if file.sha256 and parse_info(info).version == key.module.version:
                    data = info
                    break
        size = sizes.get(file_key(key))
        # A longer object may have an Origin that this copy lacks.
        if size is None or file_key(key) in self.damaged or (data != placeholder and size < len(data)):
            await self._put(key, data, len(data))

    async def _upload_file(self, file: StoredFile, sizes: Mapping[str, int]) -> bool:
        """Upload `file` unless the bucket has it. Return False if the local copy is gone or has changed."""
        if sizes.get(file_key(file.key)) == file.size and file_key(file.key) not in self.damaged:
            return True
        async with self._large_files if file.size > LARGE_FILE_SIZE else nullcontext():
            with suppress(StoreChanged), await self._open(file) as content:
                await self._put(file.key, content, file.size)
                return True
        return False

    async def _open(self, file: StoredFile) -> IO[bytes]:
        """Open a verified file. If it has changed, verify it again, which queues it again, and raise StoreChanged."""
        try:
            return os.fdopen(self._store.open_file(file), "rb")
        except StoreChanged:
            with suppress(VersionRefused):
                await self._store.get(file.key)
            raise

    async def _put(self, key: FileKey, content: bytes | IO[bytes], size: int) -> None:
        await self._bucket.put(file_key(key), content, size)
        self.damaged.pop(file_key(key), None)
        self.uploaded_files += 1
        self.uploaded_bytes += size


def _version_list(path: str, sizes: Mapping[str, int]) -> bytes:
    """Return the version list of `path` for the objects in `sizes`. Blocks in proportion to their number."""
    prefix = versions_prefix(path)
    names = (key.removeprefix(prefix) for key in sizes if key.endswith(".zip"))
    return format_list(key.module.version for key, _ in parse_names(escape_path(path), names))
