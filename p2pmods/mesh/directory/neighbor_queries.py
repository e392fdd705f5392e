"""Asks neighbours what the directory does not know: which versions they have, and what vouches for private ones."""

from __future__ import annotations

from itertools import chain, zip_longest
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.supervision import open_tasks
from p2pmods.errors import InvalidPath, InvalidVersion, PeerError, PeerRefused
from p2pmods.gomod.listing import in_order
from p2pmods.gomod.paths import check_path
from p2pmods.mesh.membership.neighbors import neighbours
from p2pmods.protocol.transfer.messages import (
    MAX_VERSIONS,
    NOT_HELD,
    GetManifest,
    GetVersions,
    ManifestsDiffer,
    Versions,
    Vouched,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.membership.bans import Penalties
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.sender import FilesForPeers


LIST_TIME: Final = 2.0  # seconds for their answers


class NeighbourVersions:
    """Version lists for when the own upstream does not answer. `deliverable(path)`: what this node can share."""

    def __init__(
        self,
        links: Links,
        directors: Callable[[], Iterable[str]],
        deliverable: Callable[[str], list[str]],
        policy: SharingPolicy,
    ) -> None:
        self._links = links
        self._directors = directors
        self._deliverable = deliverable
        self._policy = policy
        links.on(GetVersions, self._answer)

    async def ask(self, path: str) -> list[str]:
        """The versions of the module that neighbours claim to have, as unchecked strings.

        First the highest of each, and so on: one who makes up many keeps out nothing that another has.
        """
        nodes = neighbours(self._links, self._directors())
        found: list[tuple[str, ...]] = []

        async def ask_one(node: str) -> None:
            try:
                answer = await self._links.ask(node, GetVersions(path), LIST_TIME)
            except PeerError:
                return
            if isinstance(answer, Versions):
                found.append(answer.versions)

        async with open_tasks() as nursery:
            for node in nodes:
                nursery.start_soon(ask_one, node)
        in_turn = chain.from_iterable(zip_longest(*map(reversed, found)))
        return [version for version in dict.fromkeys(in_turn) if version is not None]

    async def _answer(self, call: PeerRequest) -> None:
        path = call.message.path
        try:
            check_path(path)
        except InvalidPath as error:
            await call.refuse(NOT_HELD, str(error))
            return
        versions: list[str] = []
        if self._policy.gives_over(call.here):
            versions = await trio.to_thread.run_sync(self._deliverable, path)  # slow when there are many
        await call.reply(Versions(tuple(in_order(versions)[-MAX_VERSIONS:])))


VOUCH_TIME: Final = 10.0  # seconds for the first answer: a zip may have to be hashed before it
MORE_VOUCHERS: Final = 0.25  # seconds for the others after that


class MemberManifests:
    """The manifests that members have. `peer_files` has this node's."""

    def __init__(
        self,
        links: Links,
        directors: Callable[[], Iterable[str]],
        policy: SharingPolicy,
        peer_files: FilesForPeers,
        blame: Penalties,
    ) -> None:
        self._links = links
        self._directors = directors
        self._policy = policy
        self._peer_files = peer_files
        self._blame = blame
        links.on(GetManifest, self._answer)
        links.on(ManifestsDiffer, self._warned)

    async def ask(self, module: ModuleVersion, take: Callable[[str, Vouched], bool]) -> None:
        """Pass each unchecked answer to `take`, with the id of the node that gave it.

        `take` returns whether enough is known now: the others then have less time.
        """
        question = GetManifest(module.path, module.version)

        async def ask_one(node: str) -> None:
            try:
                answer = await self._links.request(node, question, deadline=deadline)
                await answer.discard()
                if isinstance(answer.message, Vouched):
                    left = MORE_VOUCHERS if take(node, answer.message) else LIST_TIME
                    scope.deadline = min(scope.deadline, trio.current_time() + left)
            except PeerRefused:
                pass
            except PeerError:
                self._blame.unreached.strike(node, now=trio.current_time())

        deadline = trio.current_time() + VOUCH_TIME
        async with open_tasks() as nursery:
            scope = nursery.cancel_scope
            for node in self._asked():
                nursery.start_soon(ask_one, node)

    def _asked(self) -> list[str]:
        absent = self._blame.absent()
        known = neighbours(self._links, self._directors())
        return [node for node in known if node not in absent]

    async def warn(self, module: ModuleVersion, first: bytes, second: bytes) -> None:
        """Send the notes of two manifests that differ to all neighbours."""
        notice = ManifestsDiffer(module.path, module.version, first, second)
        async with open_tasks() as nursery:
            for node in neighbours(self._links, self._directors()):
                nursery.start_soon(self._links.notify, node, notice)

    async def _answer(self, call: PeerRequest) -> None:
        found = None
        try:
            module = call.message.module
        except (InvalidPath, InvalidVersion):
            module = None
        if module is not None and self._policy.owns(module.path) and self._policy.gives_over(call.here):
            found = await self._peer_files.vouch(module)
        if found is None:
            await call.refuse(NOT_HELD, "no signed manifest for this module")
        else:
            await call.reply(found)

    async def _warned(self, call: PeerRequest) -> None:
        notice = call.message
        try:
            module = notice.module
        except (InvalidPath, InvalidVersion):
            return
        said = module, notice.first, notice.second
        if self._policy.owns(module.path) and await self._peer_files.warned(call.peer, *said):
            await self.warn(*said)
