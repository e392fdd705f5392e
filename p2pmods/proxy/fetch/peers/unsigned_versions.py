"""Finds the hashes and the `.info` of private versions that no node has signed.

If `go` downloads a version from Git by itself, no node sees the origin, so the version has no manifest. Teammates
request its files by the hashes in their go.sum. A command such as `go get` has no such hash, and goes to the origin.

If the origin does not deliver, for whatever reason, that command relies on the hashes of the members' copies.
As with signed copies, an exact version then works, and `old_answers.py` decides about any other query. These hashes
are weaker than a manifest, so `agreed_hash` applies these rules to files and version lists alike:

- They count only for a request that may ask the origin first.
- They count only if they all agree, and only if the settings would accept any one member's signature. A machine
  that has two contents of a version disagrees with itself.
- They never count for a file that a manifest lists, even if its signer has been removed.
- A copy counts only while the team trusts its *witness*, the member whose `go` fetched it from Git. Passing it on
  adds no trust; see `protocol/transfer/witness_messages.py`.
- They pin nothing. The file is stored under its hash, so the next command asks the origin again.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.request_context import current_context
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.base.errors import Refused
from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.info import is_placeholder_info
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.proxy.alarms.raising import OWN_CACHE
from p2pmods.proxy.ingest.private_module_verifier import TEAMMATES_SOURCE, USE_GO_SUM
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.transfer.messages import UnsignedReply
    from p2pmods.proxy.alarms.raising import Alarms
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store
    from p2pmods.store.trust.manifest import Manifest, Signers

INFO_TIMEOUT: Final = 2.0  # seconds for an `.info`; a member may have to hash a zip before it responds


class UnsignedVersions:
    """Collects what this machine and its teammates have of an unsigned version."""

    def __init__(self, store: Store, signers: Signers, alarms: Alarms) -> None:
        self._store = store
        self._signers = signers
        self._alarms = alarms

    async def agreed_hash(self, mesh: Mesh, key: FileKey, *, is_requested: bool = True) -> str | None:
        """Return the hash of the team's copies of a `.mod` or zip, or None if it has none.

        Raises Refused if the copies differ, or if the settings require signatures. Copies that differ also raise an
        alarm if a client has requested the version. A teammate may have invented any other version.
        """
        if not current_context().purpose.may_use_vcs:
            return None
        if is_in_manifest(self._store, key):
            return None
        holders = await self._holders_by_hash(mesh, key)
        hashes = set(holders)
        if not hashes:
            return None
        if self._signers.allowed:
            raise Refused(
                TEAMMATES_SOURCE,
                f"the team's copies of {key.module} are unsigned, but the `signers` setting requires signatures",
                advice="copy its lines from a teammate's go.sum into yours, or get it from its Git host",
            )
        hashes |= await trio.to_thread.run_sync(unwitnessed_hashes, self._store, mesh.policy, key)
        if len(hashes) > 1:
            if is_requested:
                contents = [(h1, sorted(holders.get(h1, {OWN_CACHE}))) for h1 in sorted(hashes)]
                await trio.to_thread.run_sync(self._alarms.copies_differ, key, contents)
            listed = " and ".join(sorted(hashes)[:2])
            raise Refused(TEAMMATES_SOURCE, f"the team's copies of {key.module} differ: {listed}", advice=USE_GO_SUM)
        return hashes.pop()

    async def has_conflict(self, mesh: Mesh, manifest: Manifest) -> bool:
        """Return whether a member has a copy of the version with other content than `manifest` lists."""
        for kind in (FileKind.ZIP, FileKind.MOD):
            holders = await self._holders_by_hash(mesh, FileKey(manifest.module, kind))
            if any(h1 != manifest.h1(kind) for h1 in holders):
                return True
        return False

    async def _holders_by_hash(self, mesh: Mesh, key: FileKey) -> dict[str, set[str]]:
        """Return the hashes of the team's copies of a file, each with its holders: node IDs or OWN_CACHE."""
        copied = await trio.to_thread.run_sync(copied_hashes, self._store, mesh.policy, key)
        holders = {h1: {OWN_CACHE} for h1 in copied}

        def on_reply(node: str, reply: UnsignedReply) -> bool:
            for h1 in reply.hashes(key.kind):
                holders.setdefault(h1, set()).add(node)
            return bool(holders)

        await mesh.manifests.ask_unsigned(key.module, on_reply, has_enough=bool(holders))
        return holders

    async def record_sender(self, mesh: Mesh, key: FileKey, h1: str, sender: str) -> None:
        await record_witnesses(self._store, mesh, key, h1, sender)

    async def find_witness(self, mesh: Mesh, key: FileKey, h1: str) -> None:
        """Ask the members that list an unsigned copy's content for a statement, unless it has one that counts."""
        is_found = partial(has_witness, self._store, mesh.policy, key, h1)
        if is_found() or is_in_manifest(self._store, key):
            return
        holders = await self._holders_by_hash(mesh, key)
        for holder in holders.get(h1, set()) - {OWN_CACHE}:
            await record_witnesses(self._store, mesh, key, h1, holder)
            if is_found():
                return

    async def missing_info(self, mesh: Mesh, module: ModuleVersion) -> tuple[str, bytes] | None:
        """Return a trusted member's ID and its unverified `.info` with a commit time, unless the store has one."""
        found: list[tuple[str, bytes]] = []

        def on_reply(node: str, reply: UnsignedReply) -> bool:
            has_time = bool(reply.info) and not is_placeholder_info(module, reply.info)
            if has_time and self._signers.trusted([node], module.path):
                found.append((node, reply.info))
                scope.cancel()
            return bool(found)

        if not self._store.indexed_copies(FileKey(module, FileKind.INFO)):
            with lag_tolerant_timeout(INFO_TIMEOUT) as scope:
                await mesh.manifests.ask_unsigned(module, on_reply)
        return found[0] if found else None

    async def copied_versions(self, path: str) -> set[str]:
        return await trio.to_thread.run_sync(self._store.kept.versions_by_hash, path)


def is_in_manifest(store: Store, key: FileKey) -> bool:
    """Return whether a manifest on this machine lists the file, whether or not its signers are still trusted."""
    found = (files.read(key.module) for files in (store.manifests, store.copied_manifests))
    return any(signed is not None and signed.manifest.h1(key.kind) is not None for signed in found)


async def record_witnesses(store: Store, mesh: Mesh, key: FileKey, h1: str, holder: str) -> None:
    """Record that a pinned file is a teammate's, with the statements that the node `holder` has about it."""
    if not mesh.policy.is_team_module(key.module.path):
        return
    found = await mesh.manifests.ask_witnesses(holder, key, h1)
    is_synced = not has_waiting_client()  # A build does not wait for the disk.

    def save() -> None:
        with suppress(OSError):  # The copy then needs a go.sum hash until a later attempt succeeds.
            store.witnesses.add(key, h1, found, mesh.policy.access.may_sign, is_synced=is_synced)
        if store.marks(FileKey(key.module, FileKind.MOD)):  # The version was removed meanwhile.
            store.witnesses.remove(key.module)

    await trio.to_thread.run_sync(save)


def has_witness(store: Store, policy: SharingPolicy, key: FileKey, h1: str) -> bool:
    """Return whether this content came from a member that the team still trusts. Blocks briefly."""
    return any(witness.counts(policy.access.may_sign) for witness in store.witnesses.read(key, h1) or ())


def was_received(store: Store, key: FileKey, h1: str) -> bool:
    """Return whether this content came from a peer, a bucket or a drive. Blocks."""
    is_kept = any(file.h1 == h1 and file.source.kind.is_untrusted for file in store.recorded_copies(key))
    return is_kept or store.witnesses.read(key, h1) is not None


def copied_hashes(store: Store, policy: SharingPolicy, key: FileKey) -> set[str]:
    """Return the hashes of this machine's copies of the file that have a trusted witness. Blocks."""
    hashes = store.kept.hashes(key) | store.bucket_queue.uploaded_hashes(key)  # It can get an evicted one back.
    return {h1 for h1 in hashes if has_witness(store, policy, key, h1)}


def unwitnessed_hashes(
    store: Store, policy: SharingPolicy, key: FileKey, module_cache: ModuleCache | None = None
) -> set[str]:
    """Return the hashes of the contents without a statement that are this machine's own or a member's. Blocks.

    Not all of them came from the origin, so they can contradict a copy, but do not count as one.
    """
    hashes = {
        file.h1
        for file in store.recorded_copies(key)
        if file.source.kind is not SourceKind.PEER or policy.access.may_sign(file.source.id)
    }
    if module_cache is not None:
        hashes.add(module_cache.read_h1(key))
    return {h1 for h1 in hashes if h1 and h1_digest(h1) and not store.witnesses.read(key, h1)}
