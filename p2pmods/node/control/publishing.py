"""Implements `p2pmods publish`: accepts a module version from its author and makes this node its origin.

The version does not have to exist in version control or on any proxy.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.waiting_clients import timeout_unless_client_waits
from p2pmods.base.errors import (
    FailureVerdict,
    HashMismatch,
    NotFound,
    P2pmodsError,
    SourceError,
    SumdbError,
    Unavailable,
    ZipRefused,
)
from p2pmods.config.policy.marks import MarkState, VersionRefused
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.info import Info, format_info, info_for_go, synthesize_info
from p2pmods.go.gomod.modfile import parse_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.go.gomod.zipcheck import module_of_zip
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.proxy.ingest.private_module_verifier import mod_h1_from_zip, open_content, read_go_mod
from p2pmods.store.trust.evidence import Source, SourceKind
from p2pmods.store.trust.file_verification import CheckedFile, NeedsProof, admit, check_info, check_mod, check_zip
from p2pmods.store.trust.manifest import Manifest

if TYPE_CHECKING:
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.peers.private_modules import PrivateModuleFetcher
    from p2pmods.proxy.ingest.private_module_verifier import ManifestVerifier
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.store.commit import Content
    from p2pmods.store.files.temp import TempFile
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store
    from p2pmods.store.trust.file_verification import VerifiedFile

RECORD_TIMEOUT: Final = 60.0  # seconds to wait for the checksum database's record


class NotPublishable(P2pmodsError):
    """The `go` command would not accept this zip, or its module path or version, from this node."""


class VersionConflict(P2pmodsError):
    """The version already exists with different content, and versions are immutable."""


@dataclass(frozen=True, slots=True)
class Published:
    """The result of publishing a version.

    `is_new` is False if the same content was already cached. `is_public` means that the checksum database lists the
    version.
    """

    module: ModuleVersion
    h1: str
    is_new: bool
    is_public: bool


@dataclass(frozen=True, slots=True)
class _VersionFiles:
    """The three checked files of one version, with the contents of its metadata."""

    zip: CheckedFile
    mod: CheckedFile
    info: CheckedFile
    mod_text: bytes
    info_text: bytes


class Publisher:
    """Makes this node the origin of a module version."""

    def __init__(
        self,
        store: Store,
        module_cache: ModuleCache | None,
        fetcher: Fetcher,
        prover: Prover,
        manifests: ManifestVerifier,
        private_modules: PrivateModuleFetcher | None,
    ) -> None:
        self._manifests = manifests
        self._module_cache = module_cache
        self._private_modules = private_modules
        self._store = store
        self._fetcher = fetcher
        self._prover = prover
        self._single_thread = trio.CapacityLimiter(1)

    async def publish(
        self, content: TempFile, publisher: str, *, at: str | None, is_public: bool, mod_h1: str | None = None
    ) -> Published:
        """Store the zip in `content`, together with the `.mod` and `.info` files derived from it.

        `at` is the version's time, by default now. `is_public` permits looking up a path that matches no private
        pattern in the checksum database. `mod_h1` is the hash of go.mod as it was committed, whose line endings may
        differ from those in the zip.

        Raises ZipRefused, MalformedData, NotPublishable, VersionConflict, Unavailable or StoreError. In that case
        nothing is stored, and a removed version stays blocked.
        """
        at = at or time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        checked_files = await trio.to_thread.run_sync(_check, content, at, mod_h1, limiter=self._single_thread)
        if self._prover.needs_proof(checked_files.zip.key):
            await self._fetch_record(checked_files.zip.key.module, may_look_up=is_public)
        return await self._store_version(checked_files, content, publisher)

    async def adopt(self, module: ModuleVersion, content: TempFile, mod: bytes, info: Info, origin: str) -> Published:
        """Publish a private version that another proxy has served, with that proxy's `.mod` and `.info`.

        Unlike a new version, it may lack a go.mod file or be `+incompatible`. Raises like `publish`.
        """
        info_text = info_for_go(module) if info.known_time is None else format_info(info)
        checked_files = await trio.to_thread.run_sync(
            _check_adopted, module, content, mod, info_text, limiter=self._single_thread
        )
        return await self._store_version(checked_files, content, origin)

    async def _store_version(self, checked_files: _VersionFiles, content: TempFile, publisher: str) -> Published:
        module = checked_files.zip.key.module
        source = Source(SourceKind.PUBLISHED, publisher, time.time())
        files = [
            self._admit(checked, source) for checked in (checked_files.zip, checked_files.mod, checked_files.info)
        ]
        is_new = not all([await self._is_held(verified) for verified in files[:2]])
        assert checked_files.mod.h1 is not None
        if is_new and await self._has_conflict(Manifest(module, checked_files.mod.h1, checked_files.zip.h1)):
            raise _conflict(module, "in your team")
        contents: list[Content] = [content, checked_files.mod_text, checked_files.info_text]
        await trio.to_thread.run_sync(self._commit, files, contents, limiter=self._single_thread)
        assert checked_files.zip.h1 is not None
        return Published(module, checked_files.zip.h1, is_new, files[0].proven)

    async def _has_conflict(self, manifest: Manifest) -> bool:
        if self._private_modules is None:
            return await self._manifests.has_conflict(None, manifest)
        return await self._private_modules.has_conflict(manifest)

    async def _fetch_record(self, module: ModuleVersion, *, may_look_up: bool) -> None:
        """Fetch the checksum record of a public version, without which `go` would reject it.

        Raises NotPublishable if there is no record or it may not be looked up, and Unavailable if the lookup fails.
        """
        if self._prover.cached_hashes(FileKey(module, FileKind.ZIP)):
            return
        advice = "hint: if the module is private, add its path to GOPRIVATE"
        if not may_look_up:
            raise NotPublishable(
                f"{module.path} is not marked as private, so `go` would send its path to the checksum database\n"
                f"{advice}\nhint: if it is public, pass `--public` to verify it against the checksum database"
            )
        try:
            with timeout_unless_client_waits(RECORD_TIMEOUT):
                await self._prover.start(module).wait()
                return
        except NotFound as error:
            raise NotPublishable(
                f"{module} is not in the checksum database, so `go` would reject it\n{advice}"
            ) from error
        except (SourceError, SumdbError) as error:
            raise Unavailable("checksum database", f"lookup of {module} failed: {error}") from error
        raise Unavailable("checksum database", f"lookup of {module} timed out")

    def _admit(self, checked: CheckedFile, source: Source) -> VerifiedFile:
        key = checked.key
        try:
            return admit(
                checked, source, self._prover.cached_hashes(key), require_proof=is_toolchain(key.module.path)
            )
        except HashMismatch as error:
            raise VersionConflict(
                f"{key.module}: checksum mismatch: the checksum database has a different hash"
            ) from error
        except NeedsProof as error:
            raise NotPublishable(f"{key.module}: a toolchain must be verified by the checksum database") from error

    async def _is_held(self, verified: VerifiedFile) -> bool:
        """Report whether the store or Go's module cache has the file. Raises VersionConflict if it differs."""
        key = verified.key
        try:
            self._store.check_allowed(key.module)
            held = await self._fetcher.get(FetchRequest(key, cached_only=True))
        except VersionRefused as error:
            if error.mark.state is not MarkState.REMOVED:
                raise VersionConflict(str(error)) from error
            return await trio.to_thread.run_sync(self._is_in_module_cache, verified)
        except FetchFailed as failure:
            if failure.verdict is FailureVerdict.REFUSED:
                raise VersionConflict(failure.summary) from failure
            return False
        if held.h1 != verified.file.h1 and not verified.proven:
            raise _conflict(
                key.module, "in Go's module cache" if held.source is SourceKind.MODULE_CACHE else "on this node"
            )
        return held.h1 == verified.file.h1

    def _is_in_module_cache(self, verified: VerifiedFile) -> bool:
        """Like `_is_held`, for a removed version, of which only Go's module cache can still have files."""
        h1 = None if self._module_cache is None else self._module_cache.read_h1(verified.key)
        if h1 not in (None, verified.file.h1) and not verified.proven:
            raise _conflict(verified.key.module, "in Go's module cache")
        return h1 == verified.file.h1

    def _commit(self, files: list[VerifiedFile], contents: list[Content]) -> None:
        """Commit all the files or none. A removed version is unblocked only after all are committed."""
        try:
            for verified, content in zip(files, contents, strict=True):
                stored = self._store.commit(verified, content)
                if stored.h1 != verified.file.h1:
                    raise _conflict(verified.key.module, "on this node")
            self._store.lift_tombstone(files[0].key.module)
        except BaseException:
            self._store.roll_back(files)
            raise


def _conflict(module: ModuleVersion, location: str) -> VersionConflict:
    return VersionConflict(
        f"{module} already exists {location} with different content\n"
        "hint: publish a new version, because versions are immutable"
    )


def _check(content: TempFile, at: str, mod_h1: str | None) -> _VersionFiles:
    """Check the zip and derive its metadata files. Blocks while it reads the whole zip.

    Raises ZipRefused, MalformedData or NotPublishable.
    """
    module = module_of_zip(content.size, content.pread)
    key = FileKey(module, FileKind.ZIP)
    if module.version.endswith("+incompatible"):
        raise NotPublishable(f"{module}: a module with a go.mod file cannot have a +incompatible version")
    checked = check_zip(key, content.size, content.pread, untrusted=True)
    mod_text = read_go_mod(module, open_content(content))
    if mod_text is None:
        raise ZipRefused(f"missing {module}/go.mod")
    if mod_h1 not in (None, hash_go_mod(mod_text)):
        mod_text = mod_text.replace(b"\r\n", b"\n")
        if mod_h1 != hash_go_mod(mod_text):
            raise NotPublishable("the go.mod file in the zip does not match the go_mod parameter")
    declared_path = parse_go_mod(mod_text).module_path
    if declared_path != module.path:
        raise NotPublishable(f"go.mod declares {declared_path or 'no module path'}, but the zip is for {module.path}")
    info = synthesize_info(module)
    if info.time is None:
        info = Info(module.version, at)
    info_text = format_info(info)
    return _VersionFiles(
        checked,
        check_mod(FileKey(module, FileKind.MOD), mod_text),
        check_info(FileKey(module, FileKind.INFO), info_text),
        mod_text,
        info_text,
    )


def _check_adopted(module: ModuleVersion, content: TempFile, mod_text: bytes, info_text: bytes) -> _VersionFiles:
    """Check a version's existing files. Blocks, and raises like `_check`."""
    checked = check_zip(FileKey(module, FileKind.ZIP), content.size, content.pread, untrusted=True)
    mod = check_mod(FileKey(module, FileKind.MOD), mod_text)
    if mod_h1_from_zip(module, open_content(content)) not in (None, mod.h1):
        raise NotPublishable("the go.mod file in the zip differs from the one next to it")
    return _VersionFiles(checked, mod, check_info(FileKey(module, FileKind.INFO), info_text), mod_text, info_text)
