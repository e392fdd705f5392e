"""Finds the hashes and the `.info` of private versions that no node has signed.

If `go` downloads a version from Git by itself, no node sees the origin, so the version has no manifest. Teammates
request its files by the hashes in their go.sum. A command such as `go get` has no such hash, and goes to the origin.

Only if the origin fails does that command rely on the hashes of the copies that members have. These are weaker than a
manifest, so:

- They count only if they all agree, and only if the settings would accept any one member's signature.
- They never count for a file that a manifest lists, even if its signer has been removed.
- They pin nothing. The file is stored under its hash, so the next command asks the origin again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.errors import Refused
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.proxy.ingest.private_module_verifier import TEAMMATES_SOURCE, USE_GO_SUM
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.transfer.messages import UnsignedReply
    from p2pmods.store.store import Store
    from p2pmods.store.trust.manifest import Signers

INFO_TIMEOUT: Final = 0.5  # seconds for an `.info`, which `go` can do without


class UnsignedVersions:
    """Collects what this machine and its teammates have of an unsigned version."""

    def __init__(self, store: Store, signers: Signers) -> None:
        self._store = store
        self._signers = signers

    async def agreed_hash(self, mesh: Mesh, key: FileKey) -> str | None:
        """Return the hash of the team's copies of a `.mod` or zip, or None if it has none.

        Raises Refused if the copies differ, or if the settings require signatures.
        """
        if is_in_manifest(self._store, key):
            return None
        hashes = await trio.to_thread.run_sync(copied_hashes, self._store, mesh.policy, key)

        def on_reply(_node: str, reply: UnsignedReply) -> bool:
            hashes.update(reply.zip_hashes if key.kind is FileKind.ZIP else reply.mod_hashes)
            return bool(hashes)

        await mesh.manifests.ask_unsigned(key.module, on_reply, has_enough=bool(hashes))
        if not hashes:
            return None
        if self._signers.allowed:
            raise Refused(
                TEAMMATES_SOURCE,
                f"the team's copies of {key.module} are unsigned, but the `signers` setting requires signatures",
                advice="copy its lines from a teammate's go.sum into yours, or try again when its Git host responds",
            )
        if len(hashes) > 1:
            listed = " and ".join(sorted(hashes)[:2])
            raise Refused(TEAMMATES_SOURCE, f"the team's copies of {key.module} differ: {listed}", advice=USE_GO_SUM)
        return hashes.pop()

    async def missing_info(self, mesh: Mesh, module: ModuleVersion) -> tuple[str, bytes] | None:
        """Return a trusted member's ID and its unverified `.info`, unless the store has one."""
        found: list[tuple[str, bytes]] = []

        def on_reply(node: str, reply: UnsignedReply) -> bool:
            if reply.info and self._signers.trusted([node], module.path):
                found.append((node, reply.info))
                scope.cancel()
            return bool(found)

        if not self._store.indexed_copies(FileKey(module, FileKind.INFO)):
            with lag_tolerant_timeout(INFO_TIMEOUT) as scope:
                await mesh.manifests.ask_unsigned(module, on_reply)
        return found[0] if found else None

    async def copied_versions(self, path: str) -> set[str]:
        return await trio.to_thread.run_sync(copied_versions, self._store, path)


def is_in_manifest(store: Store, key: FileKey) -> bool:
    """Return whether a manifest on this machine lists the file, whether or not its signers are still trusted."""
    found = (files.read(key.module) for files in (store.manifests, store.copied_manifests))
    return any(signed is not None and signed.manifest.h1(key.kind) is not None for signed in found)


def copied_hashes(store: Store, policy: SharingPolicy, key: FileKey) -> set[str]:
    """Return the hashes under which members have sent the file to this machine. Blocks."""
    copies = (file for file in store.pinned.files_for(key.module) if file.source.kind is SourceKind.PEER)
    return {file.h1 for file in copies if file.key == key and file.h1 and policy.access.may_sign(file.source.id)}


def copied_versions(store: Store, path: str) -> set[str]:
    """Return the versions of the module `path` that may be used, and of which a file is stored by hash. Blocks."""
    return {file.key.module.version for file in store.pinned.files_of_path(path) if not store.marks(file.key)}
