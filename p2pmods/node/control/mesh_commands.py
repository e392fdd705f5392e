"""Implements `p2pmods peers`, `offered`, `pause` and `resume`, and finds the peers that have a file."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from p2pmods.base.problems import Code, Problem
from p2pmods.mesh.report import merged_peer_reports, mesh_report, peer_reports
from p2pmods.mesh.transfer.hash_requests import requests_for

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from p2pmods.base.reports.dashboard import UploadTotals
    from p2pmods.base.reports.mesh import (
        MeshReport,
        OfferedFile,
        OfferedReport,
        PauseReport,
        PeerReport,
        PeersReport,
        SeedReport,
    )
    from p2pmods.base.reports.sessions import ProviderCounts
    from p2pmods.builds.replication.seed_queue import SeedQueue
    from p2pmods.config.settings.network_policy import NetworkPolicy
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.directory.messages import Holding


class MeshCommands:
    """The commands and queries that span a node's meshes.

    `meshes` returns the mesh of each swarm. If there is none, `problem` says why.
    """

    def __init__(
        self,
        meshes: Callable[[], list[Mesh]],
        network: NetworkPolicy,
        problem: Problem | None,
        seed_queue: Callable[[], SeedQueue | None],
    ) -> None:
        self._meshes = meshes
        self.problem = problem
        self._network = network
        self.seed_queue = seed_queue  # returns None unless the node is a seed

    def _first(self) -> Mesh | None:
        return next(iter(self._meshes()), None)

    def mesh(self) -> MeshReport:
        """Return `mesh` of the reports: the state of the node's first mesh."""
        mesh = self._first()
        if mesh is None:
            problem = self.problem or Problem("")
            return {"state": "off", "problem": str(problem) or None, "cause": problem.text, "code": problem.code}
        report: MeshReport = {**mesh_report(mesh), "seed": self._seed()}
        if mesh.policy.is_uploading and all(other.is_cut_off_by_vpn for other in self._meshes()):
            report["reluctance"] = "only teammates are served over a VPN"
        if not mesh.policy.is_uploading and self.uploading_teams():
            report["code"] = Code.LAST_RESORT
        return report

    def peers(self) -> PeersReport:
        """Return `mesh` and `peers` of `peers --json`, which describe the node's first mesh."""
        mesh = self._first()
        return {"mesh": self.mesh(), "peers": [] if mesh is None else peer_reports(mesh)}

    def peers_in_all_swarms(self) -> list[PeerReport]:
        """Return the peers of all swarms, each machine once."""
        return merged_peer_reports(self._meshes())

    def upload_totals(self) -> UploadTotals:
        """Return the bytes uploaded in all swarms since the node started, and the number of recipients."""
        senders = [mesh.sender.by_peer for mesh in self._meshes()]
        return {
            "bytes": sum(sender.total.bytes for sender in senders),
            "machines": len(set[str]().union(*(sender.nodes() for sender in senders))),
        }

    def classify_peers(self, nodes: Collection[str]) -> ProviderCounts:
        """Count the `colleagues` (team or LAN peers), `teammates` (a subset of those) and `strangers` in `nodes`."""
        nearby = len(self.team_or_lan_peers(nodes))
        teams = [mesh for mesh in self._meshes() if not mesh.policy.is_public]
        teammates = sum(any(team.is_team_or_lan_peer(node) for team in teams) for node in nodes)
        return {"colleagues": nearby, "strangers": len(nodes) - nearby, "teammates": teammates}

    def team_or_lan_peers(self, nodes: Iterable[str]) -> set[str]:
        """Return those of `nodes` that are teammates or are in this machine's subnet."""
        meshes = self._meshes()
        return {node for node in nodes if any(mesh.is_team_or_lan_peer(node) for mesh in meshes)}

    def count_team_or_lan_peers(self) -> int:
        """Return the number of team or LAN peers that are online."""
        meshes = self._meshes()
        nodes = {node for mesh in meshes for node in mesh.connected()}
        return len(self.team_or_lan_peers(nodes))

    def _seed(self) -> SeedReport | None:
        if (queue := self.seed_queue()) is None:
            return None
        statistics = queue.statistics()
        return {"copied": statistics.copied, "waiting": statistics.waiting, "problem": statistics.problem}

    async def offered(self) -> OfferedReport:
        """Return the part of `offered --json` that lists the verified public files."""
        meshes = self._meshes()
        files = {key: holding for mesh in meshes for key, holding in mesh.store_advertiser.offered().items()}
        listed = await trio.to_thread.run_sync(_list_files, files)
        return {
            "mesh": self.mesh(),
            "files": listed,
            "bytes": sum(file["bytes"] for file in listed),
            "swarms": list(dict.fromkeys(mesh.swarm.name for mesh in meshes)),
        }

    def uploading_teams(self) -> list[Mesh]:
        """Return the meshes of the teams that this node uploads to, if only as a last resort."""
        return [mesh for mesh in self._meshes() if not mesh.policy.is_public and mesh.policy.is_serving]

    def pause(self, paused: bool) -> PauseReport:
        """Pause or resume all uploads and advertising, until the node stops. Downloads from peers continue."""
        self._network.set_paused(paused)
        return {"mesh": self.mesh()}

    async def locate(self, keys: Iterable[FileKey]) -> dict[FileKey, list[str]]:
        """Return the IDs of the peers that have each of these zips and go.mod files.

        Files that no peer has are left out. Private paths are not looked up.
        """
        keys = list(keys)
        holders: dict[FileKey, dict[str, None]] = {}

        async def locate_in(mesh: Mesh) -> None:
            for key, found in (await mesh.lookups.locate_all(keys)).items():
                if nodes := dict.fromkeys(holder.node for holder in found if holder.node != mesh.node_id):
                    holders.setdefault(key, {}).update(nodes)

        async with trio.open_nursery() as nursery:
            for mesh in self._meshes():
                if not mesh.lookups.is_alone:
                    nursery.start_soon(locate_in, mesh)
        return {key: list(nodes) for key, nodes in holders.items()}

    async def locate_by_hash(self, hashes: Mapping[FileKey, str]) -> dict[FileKey, list[str]]:
        """Return the teammates that can send each file when it is requested by hash, whether verified or not."""
        located: dict[FileKey, list[str]] = {}
        for mesh in self._meshes():
            if not mesh.policy.is_public:
                for key, nodes in (await mesh.by_hash.locate(requests_for(hashes))).items():
                    located.setdefault(key, []).extend(nodes)
        return located


def _list_files(files: dict[FileKey, Holding]) -> list[OfferedFile]:
    """Return the files in sorted order. This is slow for a large cache, so call it in a worker thread."""
    return [
        {"module": key.module.path, "version": key.module.version, "kind": key.kind.value, "bytes": files[key].size}
        for key in sorted(files)
    ]
