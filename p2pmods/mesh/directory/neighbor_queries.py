"""Asks neighbors directly for what the directory does not index: version lists and manifests of private modules.

The neighbors are the few peers that `membership/fallback_peers.py` selects.
"""

from __future__ import annotations

from itertools import chain, zip_longest
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.supervision import open_tasks
from p2pmods.errors import InvalidPath, InvalidVersion, PeerError, PeerRefused
from p2pmods.gomod.paths import check_path
from p2pmods.gomod.version_list import sort_versions
from p2pmods.mesh.membership.fallback_peers import neighbors
from p2pmods.protocol.transfer.messages import (
    MAX_VERSIONS,
    NOT_HELD,
    GetCopiedManifest,
    GetManifest,
    GetVersions,
    ManifestConflict,
    ManifestReply,
    Versions,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.membership.bans import PeerBans
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.sender import FilesForPeers


QUERY_TIMEOUT: Final = 2.0  # seconds that neighbors have to respond


class NeighborVersions:
    """Exchanges version lists with neighbors, for use when the upstream does not respond.

    `shareable_versions(path)` returns the versions of a module that this node can upload.
    """

    def __init__(
        self,
        links: Links,
        directors: Callable[[], Iterable[str]],
        shareable_versions: Callable[[str], list[str]],
        policy: SharingPolicy,
    ) -> None:
        self._links = links
        self._directors = directors
        self._shareable_versions = shareable_versions
        self._policy = policy
        links.on(GetVersions, self._handle_request)

    async def ask(self, path: str) -> list[str]:
        """Return the versions of a module that neighbors claim to have, as unvalidated strings.

        The lists are interleaved, starting with each neighbor's highest version, so that a peer that invents many
        versions cannot crowd out those of another.
        """
        nodes = neighbors(self._links, self._directors())
        found: list[tuple[str, ...]] = []

        async def ask_one(node: str) -> None:
            try:
                response = await self._links.ask(node, GetVersions(path), QUERY_TIMEOUT)
            except PeerError:
                return
            if isinstance(response, Versions):
                found.append(response.versions)

        async with open_tasks() as nursery:
            for node in nodes:
                nursery.start_soon(ask_one, node)
        interleaved = chain.from_iterable(zip_longest(*map(reversed, found)))
        return [version for version in dict.fromkeys(interleaved) if version is not None]

    async def _handle_request(self, call: PeerRequest) -> None:
        path = call.message.path
        try:
            check_path(path)
        except InvalidPath as error:
            await call.refuse(NOT_HELD, str(error))
            return
        versions: list[str] = []
        if self._policy.is_uploading_over(call.local_host):
            # This runs in a thread because it is slow if there are many versions.
            versions = await trio.to_thread.run_sync(self._shareable_versions, path)
        await call.reply(Versions(tuple(sort_versions(versions)[-MAX_VERSIONS:])))


MANIFEST_TIMEOUT: Final = 10.0  # seconds for the first response; a teammate may have to hash a zip before it responds
EXTRA_MANIFESTS_TIMEOUT: Final = 0.25  # seconds for the remaining responses once enough manifests have arrived


class TeamManifests:
    """Exchanges the signed manifests of private modules with teammates. `peer_files` supplies this node's own.

    `keepers` returns the teammates that take part in replication. Older nodes do not know the request for the
    manifest of a copy, so only these get it.
    """

    def __init__(
        self,
        links: Links,
        directors: Callable[[], Iterable[str]],
        policy: SharingPolicy,
        peer_files: FilesForPeers,
        bans: PeerBans,
    ) -> None:
        self._links = links
        self._directors = directors
        self._policy = policy
        self._peer_files = peer_files
        self._bans = bans
        self.keepers: Callable[[], Iterable[str]] = tuple
        links.on(GetManifest, self._handle_request)
        links.on(GetCopiedManifest, self._handle_request)
        links.on(ManifestConflict, self._handle_conflict)

    async def ask(
        self, module: ModuleVersion, on_reply: Callable[[str, ManifestReply], bool], *, with_copies: bool = False
    ) -> None:
        """Request a manifest from all neighbors, and pass each sender's ID and unverified response to `on_reply`.

        `on_reply` returns whether enough manifests have arrived, in which case the remaining neighbors get less time.
        """
        keepers = set(self.keepers() if with_copies else ())

        async def ask_one(node: str) -> None:
            request = (GetCopiedManifest if node in keepers else GetManifest)(module.path, module.version)
            try:
                response = await self._links.request(node, request, deadline=deadline)
                await response.discard()
                if isinstance(response.message, ManifestReply):
                    remaining = EXTRA_MANIFESTS_TIMEOUT if on_reply(node, response.message) else QUERY_TIMEOUT
                    scope.deadline = min(scope.deadline, trio.current_time() + remaining)
            except PeerRefused:
                pass
            except PeerError:
                self._bans.unreachable.ban(node, now=trio.current_time())

        deadline = trio.current_time() + MANIFEST_TIMEOUT
        async with open_tasks() as nursery:
            scope = nursery.cancel_scope
            for node in self._candidates():
                nursery.start_soon(ask_one, node)

    def _candidates(self) -> list[str]:
        unreachable = self._bans.unreachable_nodes()
        known = neighbors(self._links, self._directors())
        return [node for node in known if node not in unreachable]

    async def report_conflict(self, module: ModuleVersion, first: bytes, second: bytes) -> None:
        """Send two conflicting signed manifests to all neighbors."""
        notice = ManifestConflict(module.path, module.version, first, second)
        async with open_tasks() as nursery:
            for node in neighbors(self._links, self._directors()):
                nursery.start_soon(self._links.notify, node, notice)

    async def _handle_request(self, call: PeerRequest) -> None:
        found = None
        try:
            module = call.message.module
        except (InvalidPath, InvalidVersion):
            module = None
        if (
            module is not None
            and self._policy.is_team_module(module.path)
            and self._policy.is_uploading_over(call.local_host)
        ):
            found = await self._peer_files.signed_manifest(
                module, or_copy=isinstance(call.message, GetCopiedManifest)
            )
        if found is None:
            await call.refuse(NOT_HELD, "no signed manifest for this module")
        else:
            await call.reply(found)

    async def _handle_conflict(self, call: PeerRequest) -> None:
        notice = call.message
        try:
            module = notice.module
        except (InvalidPath, InvalidVersion):
            return
        conflict = module, notice.first, notice.second
        is_credible = self._policy.is_team_module(module.path) and self._policy.may_sign(call.peer)
        if is_credible and await self._peer_files.handle_conflict(call.peer, *conflict):
            await self.report_conflict(*conflict)
