"""Uses the meshes of all of a node's swarms together, in the order in which they are tried."""

from __future__ import annotations

from itertools import chain, zip_longest
from typing import TYPE_CHECKING

import trio

from p2pmods.base.errors import PeerError, PeerTimeout

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.wire.sumdb_messages import SumdbRequest


def teams_first(meshes: Iterable[Mesh]) -> list[Mesh]:
    """Sort meshes into the order in which to try them: the teams, then the public swarm.

    During a rotation, a team's older mesh comes first: by the time it fails, its members have reached the newer one.
    All nodes must agree on this order; see `p2pmods.proxy.fetch.peers.claim_chain`.
    """
    return sorted(meshes, key=lambda mesh: (mesh.policy.is_public, mesh.swarm.name, mesh.created_at))


def directories(meshes: Iterable[Mesh], path: str | None = None) -> list[Mesh]:
    """Return the meshes that have peers, teams first. With `path`, return only those whose directory may see it.

    A private path is never sent to a directory, even that of a team that shares it.
    """
    return teams_first(
        mesh for mesh in meshes if not mesh.lookups.is_alone and (path is None or mesh.policy.may_look_up(path))
    )


class AllSumdbPeers:
    """The peers of several meshes, as one source for the checksum database client. Earlier meshes are preferred."""

    def __init__(self, meshes: Sequence[Mesh]) -> None:
        self._meshes = meshes

    async def candidates(self, module: ModuleVersion | None) -> Sequence[str]:
        """Return the nodes to ask. The meshes take turns, because the client tries only the first few nodes."""
        found: list[Sequence[str]] = [()] * len(self._meshes)

        async def find(index: int) -> None:
            found[index] = await self._meshes[index].sumdb_peers.candidates(module)

        async with trio.open_nursery() as nursery:
            for index in range(len(found)):
                nursery.start_soon(find, index)
        return list(dict.fromkeys(filter(None, chain.from_iterable(zip_longest(*found)))))

    async def ask(self, node_id: str, request: SumdbRequest) -> object:
        """Return the peer's response, preferably over an existing link. Raise PeerTimeout if the request fails."""
        if not self._meshes:
            raise PeerTimeout(node_id, "unreachable because this node has no peers")
        mesh = max(
            self._meshes, key=lambda mesh: (node_id in mesh.links.linked(), bool(mesh.records.addresses(node_id)))
        )
        return await mesh.sumdb_peers.ask(node_id, request)

    def ban(self, error: PeerError) -> None:
        """Ban the peer that caused `error` in every mesh."""
        for mesh in self._meshes:
            mesh.sumdb_peers.ban(error)
