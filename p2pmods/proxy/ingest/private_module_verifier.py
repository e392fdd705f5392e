"""Verification of private modules against the manifests that teammates have signed.

Private modules are not in the checksum database, so no public record says what their hashes are. Instead, a node that
downloads a version from its origin signs a *manifest*, which lists the hashes of the version's `.mod` and zip.
Another node accepts the files from a teammate if enough trusted nodes have signed their hash. The team's `signers`
and `need` settings say which nodes are trusted and how many are enough. A manifest that has enough such signatures is
called *trusted* here.

Manifests can disagree, for example after a tag was moved. The rules are:

- Trust on first use. The first trusted manifest that this node accepts for a version is stored, and files that
  contradict it are rejected, whatever their source.
- If two trusted manifests conflict and none is stored yet, neither is accepted. A go.sum hash then decides for its
  own project, and the origin decides for as long as it is reachable.
- A conflict between trusted manifests raises an alarm, and the node that finds it notifies its teammates.
- The manifest of a *copy*, which no local build has requested, is kept apart and pins nothing. Otherwise one
  teammate could fix the contents of an unreleased tag on every machine. It is accepted when a build uses the copy,
  and it counts without a go.sum only after the origin has failed.

`store/trust/manifest.py` defines the format and the signature policy, and `proxy/sharing/manifest_signer.py` creates
this node's manifests.
"""

from __future__ import annotations

import io
import os
import zipfile
from functools import partial
from itertools import combinations
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

import structlog
import trio

from p2pmods.base.concurrency.request_context import current_context
from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.base.errors import MalformedData, Refused
from p2pmods.base.system.files import open_for_reading
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.base.util.listeners import Listeners
from p2pmods.config.policy.marks import MarkState
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.store.files.file_proxy import synthesized_info
from p2pmods.store.files.temp import TempFile
from p2pmods.store.trust.evidence import Signed
from p2pmods.store.trust.file_verification import ExpectedHash
from p2pmods.store.trust.manifest import open_manifest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from typing import IO

    from p2pmods.base.concurrency.deferred_writes import DeferredWrites
    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.transfer.messages import ManifestReply
    from p2pmods.proxy.alarms.raising import Alarms
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.store.commit import Content
    from p2pmods.store.files.manifests import ManifestFiles
    from p2pmods.store.store import Store
    from p2pmods.store.trust.file_verification import CheckedFile
    from p2pmods.store.trust.manifest import Manifest, SignedManifest, Signers

TEAMMATES_SOURCE: Final = "teammates"
USE_GO_SUM: Final = "ask the module's author which hash is correct, then add it to go.sum"
SHORT_ID_LENGTH: Final = 8  # Characters of a node ID shown in an error message.
_MAX_CACHED_REPLIES: Final = 1000  # Files for which teammates' replies are kept in memory.

log = structlog.get_logger()


class ManifestVerifier:
    """Decides which hashes of a private module to trust, from stored manifests and those of teammates."""

    def __init__(
        self,
        store: Store,
        get_uncommitted: Callable[[FileKey], FetchResult | None],
        signers: Signers,
        alarms: Alarms,
        nursery: Tasks,
        *,
        deferred_writes: DeferredWrites,
    ) -> None:
        self.on_origin_download: Listeners[[ModuleVersion]] = Listeners()  # This node can sign such a version.
        self._cache = store
        self._get_uncommitted = get_uncommitted
        self._files = store.manifests
        self._copies = store.copied_manifests
        self._signers = signers
        self._alarms = alarms
        self._deferred_writes = deferred_writes
        self._infos: BoundedDict[ModuleVersion, tuple[str, bytes]] = BoundedDict(_MAX_CACHED_REPLIES)
        # The manifests behind each expected hash, until its file has arrived.
        self._replies: BoundedDict[FileKey, tuple[SignedManifest, ...]] = BoundedDict(_MAX_CACHED_REPLIES)
        self._singleflight: Singleflight[tuple[SignedManifest, ...]] = Singleflight(nursery, ())
        self._locks: WeakValueDictionary[ModuleVersion, trio.Lock] = WeakValueDictionary()

    async def expected_hash(
        self, mesh: Mesh, key: FileKey, *, is_requested: bool = True, with_copies: bool = False
    ) -> ExpectedHash | None:
        """Return the hash of `key` that enough teammates in `mesh` have signed, or None if nobody has signed one.

        Raises Refused if there are too few signatures, if two different hashes are signed, or if the signed hash
        contradicts what this node accepted first.

        Pass `is_requested=False` if no client has requested the version. Conflicts between the teammates' replies
        then raise no alarm, because a teammate may have invented the version for a version list. With
        `with_copies`, the manifests of copies count too.
        """
        stored = self._files.read(key.module)
        first = stored if stored is not None and self._signers.accepts(stored) else None
        trusted = self._trusted_hashes(key, [] if first is None else [first])
        if not trusted:
            received = await self._query_teammates(mesh, key, is_requested, with_copies=with_copies)
            replies = [*([] if stored is None else [stored]), *received]
            consistent = [reply for reply in replies if await self._is_consistent(reply, first, skip_kind=key.kind)]
            trusted = self._trusted_hashes(key, consistent)
            if not trusted:
                self._raise_if_signed(key, replies, consistent)
                return None
            self._replies[key] = received
        if len(trusted) > 1:
            details = " and ".join(f"{h1} by {_short_ids(nodes)}" for h1, nodes in trusted.items())
            raise Refused(
                TEAMMATES_SOURCE, f"conflicting signed hashes for {key.module}: {details}", advice=USE_GO_SUM
            )
        ((h1, nodes),) = trusted.items()
        return ExpectedHash(h1, Signed(tuple(sorted(nodes))))

    async def record_from_teammate(self, key: FileKey, h1: str) -> None:
        """Store the manifest that lists `h1`, after a file with that hash was accepted from a teammate.

        The manifest then applies to the version's other files too.
        """
        async with self._lock(key.module):
            first = self._first_trusted(key.module)
            known = [*([] if first is None else [first]), *self._replies.get(key, ())]
            matching = [
                signed for signed in known if signed.manifest.h1(key.kind) == h1 and self._signers.accepts(signed)
            ]
            if first is not None:  # It may have been accepted during the download.
                matching = [signed for signed in matching if await self._is_consistent(signed, first)]
            if not any(signed.manifest.contradicts(other.manifest) for signed, other in combinations(matching, 2)):
                await self._store_best(key.module, matching)
                self._replies.pop(key, None)

    async def keep_for_copy(self, mesh: Mesh, key: FileKey, h1: str) -> None:
        """Keep the manifest that lists `h1` with a copy of the file, unless trusted teammates disagree about it.

        A member's manifest that does not satisfy this node's `signers` is kept too, because it may satisfy those of
        the next holder.
        """
        if self._has_accepted(key):
            return
        kept = self._copies.read(key.module)
        if kept is not None and kept.manifest.h1(key.kind) == h1 and self._signers.accepts(kept):
            return
        replies = await self._query_teammates(mesh, key, report_conflicts=False, with_copies=True)
        trusted = list(filter(self._signers.accepts, replies))
        if any(signed.manifest.contradicts(other.manifest) for signed, other in combinations(trusted, 2)):
            await trio.to_thread.run_sync(self._copies.remove, key.module)
        elif matching := [signed for signed in trusted or replies if signed.manifest.h1(key.kind) == h1]:
            best = self._best(matching)
            if best != kept:
                await self._store(best, self._copies)

    async def accept_copy(self, key: FileKey, h1: str) -> None:
        """Accept the manifest that was kept with a copy, because a build whose go.sum lists `h1` is using it."""
        kept = self._copies.read(key.module) if self._copies.has(key.module) else None
        if kept is None or kept.manifest.h1(key.kind) != h1 or not self._signers.accepts(kept):
            return
        if self._has_accepted(key):  # A cache hit does not wait for the lock.
            return
        async with self._lock(key.module):
            if not self._has_accepted(key) and await self._is_consistent(kept, self._files.read(key.module)):
                await self._store(kept)

    def _has_accepted(self, key: FileKey) -> bool:
        accepted = self._files.read(key.module)
        return accepted is not None and accepted.manifest.h1(key.kind) is not None  # It may list only the `.mod`.

    def local_hash(self, key: FileKey) -> tuple[str, str] | None:
        """Return the hash and the source of a file that is already on this machine, or None."""
        pending = self._get_uncommitted(key)
        if pending is not None and pending.h1 is not None:
            return pending.h1, pending.source.value
        servable = (stored for stored in self._cache.indexed_copies(key) if self._cache.is_still_trusted(stored))
        return next(((stored.h1, stored.source.id) for stored in servable if stored.h1 is not None), None)

    def has(self, module: ModuleVersion) -> bool:
        """Return whether a manifest may be stored for `module`."""
        return self._files.has(module)

    def find_conflict(self, checked: CheckedFile, source: str, content: Content) -> str | None:
        """Compare a private module's file with the stored manifest. Blocks.

        If they conflict, raises an alarm and returns the reason to reject the file. Otherwise returns None. If the
        manifest lists only the `.mod`, the go.mod inside a zip must match that.
        """
        key, actual_h1, first = checked.key, checked.h1, self._first_trusted(checked.key.module)
        signed_h1 = None if first is None else first.manifest.h1(key.kind)
        if first is not None and signed_h1 is None and key.kind is FileKind.ZIP:
            key, signed_h1 = FileKey(key.module, FileKind.MOD), first.manifest.mod_h1
            actual_h1 = mod_h1_from_zip(key.module, open_content(content))
        if first is None or None in (signed_h1, actual_h1) or signed_h1 == actual_h1:
            return None
        self._alarms.manifest_mismatch(first, key, str(actual_h1), source)
        earlier = f"it was first cached as {signed_h1} (signed by {self._describe_signers(first)})"
        return f"checksum mismatch for {key}: {earlier}, but is now {actual_h1}"

    async def info(self, mesh: Mesh, module: ModuleVersion) -> tuple[str, bytes]:
        """Return a teammate's node ID and its unverified `.info` for `module`, or empty values if none has one."""
        if module not in self._infos:
            await self._query_teammates(mesh, FileKey(module, FileKind.MOD))
        return self._infos.get(module, ("", b""))

    async def has_conflict(self, mesh: Mesh | None, manifest: Manifest) -> bool:
        """Return whether a trusted signer has signed different content for this version, here or in `mesh`."""
        stored = self._files.read(manifest.module)
        known = [
            *([] if stored is None else [stored]),
            *([] if mesh is None else await self._query_teammates(mesh, FileKey(manifest.module, FileKind.ZIP))),
        ]
        return any(
            signed.manifest.contradicts(manifest) and self._signers.trusted(signed.signatures, manifest.module.path)
            for signed in known
        )

    async def add_own(self, signed: SignedManifest) -> SignedManifest:
        """Store a manifest that this node has signed, and return the manifest that is now in effect.

        If the stored manifest has the same text, the signatures are merged. A stored, trusted manifest that agrees
        with the new one and lists the zip is kept instead. Replacing a conflicting manifest raises an alarm.
        """
        async with self._lock(signed.manifest.module):
            stored = self._files.read(signed.manifest.module)
            if stored is not None:
                await self.report_conflict(stored, signed)
                if stored.manifest == signed.manifest:
                    signed = signed.merge_signatures(stored, self._signers)
                elif (
                    self._signers.accepts(stored)
                    and stored.manifest.zip_h1
                    and not stored.manifest.contradicts(signed.manifest)
                ):
                    return stored
            if signed != stored:
                await self._store(signed)
        return signed

    async def import_manifest(self, manifest: SignedManifest) -> bool:
        """Store a manifest that did not come from a teammate, and return whether it was accepted.

        It must be trusted and must not contradict anything that was accepted earlier. Anyone can generate a key and
        sign with it, so only the nodes listed in the `signers` setting count here. If that setting is empty, nothing
        is accepted.
        """
        return bool(self._signers.allowed) and await self.accept_manifest(manifest)

    async def accept_manifest(self, manifest: SignedManifest) -> bool:
        """Like `import_manifest`, for a caller that has checked who the signers are."""
        module = manifest.manifest.module
        async with self._lock(module):
            first = self._first_trusted(module)
            if not self._signers.accepts(manifest) or not await self._is_consistent(manifest, first):
                return False
            await self._store_best(module, [*([] if first is None else [first]), manifest])
        return True

    def read(self, module: ModuleVersion) -> SignedManifest | None:
        """Return the stored manifest of `module`, if any."""
        return self._files.read(module)

    async def report_conflict(self, first: SignedManifest, second: SignedManifest) -> bool:
        """Raise an alarm if two trusted manifests conflict. Return whether a new alarm was raised."""
        if not first.manifest.contradicts(second.manifest) or not (
            self._signers.accepts(first) and self._signers.accepts(second)
        ):
            return False
        return await trio.to_thread.run_sync(self._alarms.manifest_conflict, first, second)

    def is_own(self, manifest: SignedManifest) -> bool:
        """Return whether this node is among the signers of `manifest`."""
        return self._signers.local_id in manifest.signatures

    def _describe_signers(self, manifest: SignedManifest) -> str:
        return "this node" if self.is_own(manifest) else _short_ids(manifest.signatures)

    def _first_trusted(self, module: ModuleVersion) -> SignedManifest | None:
        """Return the manifest that this node accepted first, if it is still trusted under the current settings."""
        stored = self._files.read(module)
        return stored if stored is not None and self._signers.accepts(stored) else None

    async def _is_consistent(
        self, manifest: SignedManifest, first: SignedManifest | None, skip_kind: FileKind | None = None
    ) -> bool:
        """Return whether `manifest` agrees with `first` or, if that is None, with the files already on this machine.

        `skip_kind` is a kind of file that is known to be missing, and is not compared.
        """
        if first is not None:
            await self.report_conflict(first, manifest)
            return not first.manifest.contradicts(manifest.manifest)
        for kind in {FileKind.MOD, FileKind.ZIP} - {skip_kind}:
            key, signed_h1 = FileKey(manifest.manifest.module, kind), manifest.manifest.h1(kind)
            local = None if signed_h1 is None else self.local_hash(key)
            if local is not None and local[0] != signed_h1:
                if self._signers.accepts(manifest):
                    await trio.to_thread.run_sync(self._alarms.manifest_mismatch, manifest, key, *local)
                return False
        return True

    def _trusted_hashes(self, key: FileKey, manifests: Iterable[SignedManifest]) -> dict[str, frozenset[str]]:
        """Return the hashes that enough trusted nodes have signed, each with its signers."""
        signers: dict[str, set[str]] = {}
        for signed in manifests:
            h1 = signed.manifest.h1(key.kind)
            if h1 is not None:
                signers.setdefault(h1, set()).update(signed.signatures)
        return {
            h1: self._signers.trusted(nodes, key.module.path)
            for h1, nodes in signers.items()
            if self._signers.is_satisfied_by(nodes, key.module.path)
        }

    def _raise_if_signed(
        self, key: FileKey, replies: Sequence[SignedManifest], consistent: Sequence[SignedManifest]
    ) -> None:
        """Raise Refused, explaining why no hash was accepted, if anyone has signed the file at all."""
        nodes = {node for reply in replies if reply.manifest.h1(key.kind) is not None for node in reply.signatures}
        if nodes and self._trusted_hashes(key, replies):
            raise Refused(
                TEAMMATES_SOURCE,
                f"the cached copy of {key.module} differs from the one signed by {_short_ids(nodes)}",
                advice=USE_GO_SUM,
            )
        if nodes:
            count = len(self._signers.trusted(nodes, key.module.path))
            raise Refused(
                TEAMMATES_SOURCE,
                f"{key.module} has {count} of {self._signers.required} required signatures "
                f"(signed by {_short_ids(nodes)})",
                advice="ask another trusted signer to download it, or check the team's `signers` and `need` settings",
            )

    async def _query_teammates(
        self, mesh: Mesh, key: FileKey, report_conflicts: bool = True, *, with_copies: bool = False
    ) -> tuple[SignedManifest, ...]:
        """Return teammates' manifests of a version. The search goes on until enough of them list the file `key`."""
        arguments = mesh, key, report_conflicts, with_copies
        return await self._singleflight.get(arguments, partial(self._collect_replies, *arguments))

    async def _collect_replies(
        self, mesh: Mesh, key: FileKey, report_conflicts: bool, with_copies: bool
    ) -> tuple[SignedManifest, ...]:
        module = key.module
        kept = self._copies.read(module) if with_copies else None
        manifests: dict[Manifest, SignedManifest] = {} if kept is None else {kept.manifest: kept}

        def on_reply(node: str, reply: ManifestReply) -> bool:
            """Record one reply, and return whether enough trusted nodes have signed to stop waiting."""
            try:
                signed = open_manifest(reply.manifest, module).signed_by(mesh.policy.access.may_sign)
            except MalformedData as error:
                log.info("rejected a manifest from a peer", peer=node, reason=str(error))
                mesh.bans.ban(node)
                return False
            if signed is None:
                return False
            same = manifests.get(signed.manifest)
            manifests[signed.manifest] = signed if same is None else same.merge_signatures(signed, self._signers)
            is_placeholder = reply.info == synthesized_info(module)
            if module not in self._infos or (self._signers.accepts(signed) and not is_placeholder):
                self._infos[module] = node, reply.info
            return bool(self._trusted_hashes(key, manifests.values()))

        await mesh.manifests.ask(module, on_reply, with_copies=with_copies)
        replies = tuple(manifests.values())
        if report_conflicts:
            await self._broadcast_conflict(mesh, module, replies)
        return replies

    async def _broadcast_conflict(self, mesh: Mesh, module: ModuleVersion, replies: Sequence[SignedManifest]) -> None:
        """Notify all teammates if two of the known manifests conflict."""
        stored = self._files.read(module)
        for first, second in combinations([*([] if stored is None else [stored]), *replies], 2):
            if await self.report_conflict(first, second):
                await mesh.manifests.report_conflict(module, first.note, second.note)
                return

    def _lock(self, module: ModuleVersion) -> trio.Lock:
        """Return the lock to hold from reading the accepted manifest of `module` until its successor is saved."""
        return self._locks.setdefault(module, trio.Lock())

    async def _store_best(self, module: ModuleVersion, manifests: Sequence[SignedManifest]) -> None:
        if manifests and (best := self._best(manifests)) != self._files.read(module):
            await self._store(best)

    def _best(self, manifests: Sequence[SignedManifest]) -> SignedManifest:
        """Return the most complete of `manifests`, which must agree, with all the signatures on the same text."""
        best = max(manifests, key=lambda signed: (signed.manifest.zip_h1 is not None, len(signed.signatures)))
        for other in manifests:
            if other.manifest == best.manifest:
                best = best.merge_signatures(other, self._signers)
        return best

    async def _store(self, manifest: SignedManifest, files: ManifestFiles | None = None) -> None:
        files, module = files or self._files, manifest.manifest.module
        is_synced = current_context().may_wait_for_sync
        try:
            await trio.to_thread.run_sync(partial(files.save, manifest, is_synced=is_synced))
        except OSError as error:
            log.warning("failed to save a manifest", module=str(module), error=error.strerror)
        if any(mark.state is MarkState.REMOVED for mark in self._cache.marks(module)):  # `rm` has run meanwhile.
            files.remove(module)
        elif not is_synced:
            await self._deferred_writes.sync_later(partial(files.sync, module))


def _short_ids(nodes: Iterable[str]) -> str:
    return ", ".join(sorted(node[:SHORT_ID_LENGTH] for node in nodes))


def open_content(content: Content) -> IO[bytes]:
    """Return a seekable file object for the content of a zip."""
    if isinstance(content, bytes):
        return io.BytesIO(content)
    return os.fdopen(content.open(), "rb") if isinstance(content, TempFile) else open_for_reading(content)


def read_go_mod(module: ModuleVersion, file: IO[bytes]) -> bytes | None:
    """Return the go.mod in a checked zip, or None if it has none. Closes `file`. Blocks."""
    with file, zipfile.ZipFile(file) as archive:
        try:
            return archive.read(f"{module}/go.mod")
        except KeyError:
            return None


def mod_h1_from_zip(module: ModuleVersion, file: IO[bytes]) -> str | None:
    """Return the hash that the `.mod` must have according to the zip in `file`. Blocks.

    Returns None if the zip does not determine it: a module need not have a go.mod, and Git may change its line
    endings in an archive.
    """
    text = read_go_mod(module, file)
    return None if text is None or b"\r" in text else hash_go_mod(text)
