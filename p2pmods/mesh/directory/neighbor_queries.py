"""Asks peers directly for what the directory does not index: version lists and manifests of private modules.

`p2pmods.mesh.search` decides which peers are asked.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import chain, zip_longest
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.race import DEFAULT_HEAD_START
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import InvalidPath, InvalidVersion, MalformedData, PeerError, PeerRefused
from p2pmods.go.gomod.h1 import h1_digest, h1_text
from p2pmods.go.gomod.paths import check_path
from p2pmods.go.gomod.version_list import sort_versions
from p2pmods.mesh.membership.fallback_peers import neighbors
from p2pmods.protocol.transfer.messages import (
    KINDS,
    MAX_VERSIONS,
    NOT_HELD,
    GetCopiedManifest,
    GetManifest,
    GetUnsigned,
    GetVersions,
    ManifestConflict,
    ManifestReply,
    UnsignedReply,
    Versions,
)
from p2pmods.protocol.transfer.witness_messages import GetWitnesses, Witness, Witnesses
from p2pmods.protocol.wire.events import Code
from p2pmods.store.trust.manifest import open_manifest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.mesh.directory.forwarding import DirectorForwarding
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.search.holders import Holders
    from p2pmods.mesh.search.survey import Surveys
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.sender import FilesForPeers


QUERY_TIMEOUT: Final = 2.0  # seconds that neighbors have to respond
TEAM_QUERY_TIMEOUT: Final = 4.0  # seconds for a whole team; enough to give up on the members that are offline


class NeighborVersions:
    """Exchanges version lists with neighbors or a whole team, for use when the upstream does not respond.

    `shareable_versions(path)` returns the versions of a module that this node can upload.
    """

    def __init__(
        self,
        links: Links,
        directors: Callable[[], Iterable[str]],
        forwarding: DirectorForwarding,
        surveys: Surveys,
        shareable_versions: Callable[[str], list[str]],
        policy: SharingPolicy,
    ) -> None:
        self._links = links
        self._directors = directors
        self._forwarding = forwarding
        self._surveys = surveys
        self._shareable_versions = shareable_versions
        self._policy = policy
        links.on(GetVersions, self._handle_request)

    async def ask(self, path: str, own: Sequence[str] = ()) -> list[str]:
        """Return the versions of a module that peers claim to have, as unvalidated strings.

        The lists are interleaved, starting with each peer's highest version, so that a peer that invents many
        versions cannot crowd out those of another. `own` is one more list, in ascending order.
        """
        found = await (self._ask_neighbors(path) if self._policy.is_public else self._ask_team(path))
        found.append(tuple(own))
        interleaved = chain.from_iterable(zip_longest(*map(reversed, found)))
        return [version for version in dict.fromkeys(interleaved) if version is not None]

    async def _ask_team(self, path: str) -> list[tuple[str, ...]]:
        """Ask every member, because any of them may be the only one that has the newest version."""
        found = []
        with lag_tolerant_timeout(TEAM_QUERY_TIMEOUT), self._surveys.ask(GetVersions(path)) as answers:
            async for answer in answers:
                if isinstance(answer.response, Versions):
                    found.append(answer.response.versions)  # noqa: PERF401 - a timeout keeps the earlier answers
        return found

    async def _ask_neighbors(self, path: str) -> list[tuple[str, ...]]:
        nodes = dict.fromkeys([*neighbors(self._links, self._directors()), *await self._forwarding.fellow_clients()])
        found: list[tuple[str, ...]] = []

        async def ask_one(node: str) -> None:
            try:
                response = await self._forwarding.ask(node, GetVersions(path), QUERY_TIMEOUT)
            except PeerError:
                return
            if isinstance(response, Versions):
                found.append(response.versions)

        async with open_tasks() as nursery:
            for node in nodes:
                nursery.start_soon(ask_one, node)
        return found

    async def _handle_request(self, call: PeerRequest) -> None:
        path = call.message.path
        try:
            check_path(path)
        except InvalidPath as error:
            await call.refuse(NOT_HELD, str(error))
            return
        versions: list[str] = []
        if self._policy.is_serving_over(call.local_host):
            # This runs in a thread because it is slow if there are many versions.
            versions = await trio.to_thread.run_sync(self._shareable_versions, path)
        await call.reply(Versions(tuple(sort_versions(versions)[-MAX_VERSIONS:])))


MANIFEST_TIMEOUT: Final = 10.0  # seconds for the first response; a teammate may have to hash a zip before it responds
EXTRA_MANIFESTS_TIMEOUT: Final = 0.25  # seconds for the remaining responses once enough manifests have arrived


class TeamManifests:
    """Exchanges the manifests and unsigned hashes of private modules. `peer_files` supplies this node's own."""

    def __init__(
        self, links: Links, holders: Holders, surveys: Surveys, policy: SharingPolicy, peer_files: FilesForPeers
    ) -> None:
        self._links = links
        self._holders = holders
        self._surveys = surveys
        self._policy = policy
        self._peer_files = peer_files
        links.on(GetManifest, self._handle_request)
        links.on(GetCopiedManifest, self._handle_request)
        links.on(GetUnsigned, self._handle_request)
        links.on(GetWitnesses, self._handle_request)
        links.on(ManifestConflict, self._handle_conflict)

    async def ask(
        self, module: ModuleVersion, on_reply: Callable[[str, ManifestReply], bool], *, with_copies: bool = False
    ) -> None:
        """Request a manifest, and pass each sender's ID and unverified response to `on_reply`.

        `on_reply` returns whether enough manifests have arrived, in which case the remaining teammates get less time
        and no survey starts. Neighbors are asked along with the likely holders, so that a conflict is noticed.
        """
        request = (GetCopiedManifest if with_copies else GetManifest)(module.path, module.version)

        def on_answer(node: str, via: str, response: object) -> bool:
            # The sender of a malformed manifest is banned, and a director could name anyone.
            if not isinstance(response, ManifestReply) or not (node == via or _is_well_formed(response, module)):
                return False
            self._holders.remember(module, node)
            return on_reply(node, response)

        await self._ask(request, on_answer)

    async def ask_unsigned(
        self, module: ModuleVersion, on_reply: Callable[[str, UnsignedReply], bool], *, has_enough: bool = False
    ) -> None:
        """Like `ask`, for unsigned hashes. With `has_enough`, wait only long enough to notice a conflict."""

        def on_answer(node: str, via: str, response: object) -> bool:
            if not isinstance(response, UnsignedReply) or not all(map(self._policy.access.may_sign, (node, via))):
                return False
            self._holders.remember(module, node)
            return on_reply(node, response)

        with lag_tolerant_timeout(EXTRA_MANIFESTS_TIMEOUT if has_enough else MANIFEST_TIMEOUT):
            await self._ask(GetUnsigned(module.path, module.version), on_answer)

    async def ask_witnesses(self, node: str, key: FileKey, h1: str) -> list[Witness]:
        """Return the valid statements that `node` has about a file, or none if it does not respond in time."""
        if (digest := h1_digest(h1)) is None:
            return []
        request = GetWitnesses(key.module.path, key.module.version, KINDS.index(key.kind), digest)
        with suppress(PeerError), lag_tolerant_timeout(QUERY_TIMEOUT):
            try:
                response = await self._request(node, request)
            except PeerRefused as error:
                return await self._ask_older_witness(node, key, h1) if error.code == Code.UNKNOWN else []
            if isinstance(response, Witnesses):
                return [witness for witness in response.witnesses if witness.is_signed_for(key, h1)]
        return []

    async def _ask_older_witness(self, node: str, key: FileKey, h1: str) -> list[Witness]:
        """An older node makes no statements, so it is the witness of the content that it lists. Raises PeerError."""
        response = await self._request(node, GetUnsigned(key.module.path, key.module.version))
        is_listed = isinstance(response, UnsignedReply) and response.hashes(key.kind) == (h1,)
        return [Witness(node)] if is_listed else []

    async def _request(self, node: str, request: object) -> object:
        response = await self._holders.request(node, request, deadline=trio.current_time() + MANIFEST_TIMEOUT)
        await response.discard()
        return response.message

    async def _ask(
        self, request: GetManifest | GetCopiedManifest | GetUnsigned, on_answer: Callable[[str, str, object], bool]
    ) -> None:
        """Pass the fields of each `Answer` to `on_answer`, which returns whether enough have arrived."""
        has_enough = False

        def receive(node: str, via: str, response: object) -> None:
            nonlocal has_enough
            if on_answer(node, via, response) and not has_enough:
                has_enough = True
                tasks.cancel_scope.deadline = trio.current_time() + EXTRA_MANIFESTS_TIMEOUT

        async def ask_one(node: str, done: trio.Event) -> None:
            with suppress(PeerError):
                receive(node, node, await self._request(node, request))
            done.set()

        async with open_tasks() as tasks:
            asked = {node: trio.Event() for node in chain.from_iterable(self._holders.stages(request.module))}
            for node, done in asked.items():
                tasks.start_soon(ask_one, node, done)
            with lag_tolerant_timeout(DEFAULT_HEAD_START):
                for done in asked.values():
                    await done.wait()
            if not has_enough:
                with self._surveys.ask(request) as answers:
                    async for answer in answers:
                        receive(*answer)

    async def report_conflict(self, module: ModuleVersion, first: bytes, second: bytes) -> None:
        """Send two conflicting signed manifests to the teammates that pass them on to the whole team."""
        notice = ManifestConflict(module.path, module.version, first, second)
        async with open_tasks() as nursery:
            for node in self._holders.gossip_peers():
                nursery.start_soon(self._links.notify, node, notice)

    async def _handle_request(self, call: PeerRequest) -> None:
        found: ManifestReply | UnsignedReply | Witnesses | None = None
        try:
            module = call.message.module
        except (InvalidPath, InvalidVersion):
            module = None
        if (
            module is not None
            and self._policy.is_team_module(module.path)
            and self._policy.is_serving_over(call.local_host)
        ):
            if isinstance(call.message, GetUnsigned):
                found = await self._peer_files.describe_unsigned(module)
            elif isinstance(call.message, GetWitnesses):
                found = await self._peer_files.witnesses(call.message.key, h1_text(call.message.h1))
            else:
                or_copy = isinstance(call.message, GetCopiedManifest)
                found = await self._peer_files.signed_manifest(module, or_copy=or_copy)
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
        is_credible = self._policy.is_team_module(module.path) and self._policy.access.may_sign(call.peer)
        if is_credible and await self._peer_files.handle_conflict(call.peer, *conflict):
            await self.report_conflict(*conflict)


def _is_well_formed(response: object, module: ModuleVersion) -> bool:
    with suppress(MalformedData):
        if isinstance(response, ManifestReply):
            open_manifest(response.manifest, module)
            return True
    return False
