"""Builds the JSON reports about a mesh and its peers for `p2pmods status` and `p2pmods peers`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.base.problems import Code
from p2pmods.config.settings.network_policy import Purpose
from p2pmods.mesh.links.unwelcome import OtherSecret
from p2pmods.protocol.membership.table import MemberState
from p2pmods.store.types import traffic_report

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.base.reports.common import TrafficReport
    from p2pmods.base.reports.mesh import MeshReport, PeerReport, PeerSummary, SwarmReport, UnreachedPeer
    from p2pmods.mesh.links.statistics import PeerStatistics
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.identity.records import SignedRecord


def peer_reports(mesh: Mesh) -> list[PeerReport]:
    """Return a report for each peer that is online."""
    links = {peer.node_id: peer for peer in mesh.links.statistics().peers}
    members = mesh.roles.machine.directors
    nodes = mesh.connected()
    names = mesh.context.names.display_names(nodes)
    return [_peer_report(mesh, node, names.get(node), links.get(node), members.get(node)) for node in sorted(nodes)]


def peer_summary(peer: PeerReport) -> PeerSummary:
    """Return the part of a peer's report that `status` lists."""
    summary: PeerSummary = {
        "node_id": peer["node_id"],
        "name": peer["name"],
        "version": peer["version"],
        "address": peer["address"],
        "state": peer["state"],
        "swarm": peer["swarm"],
        "rtt_ms": peer["rtt_ms"],
        "not_uploading": peer["not_uploading"],
    }
    if "swarms" in peer:
        summary["swarms"], summary["teammate"] = peer["swarms"], peer["teammate"]
    return summary


def merged_peer_reports(meshes: Iterable[Mesh]) -> list[PeerReport]:
    """Return the peers of all `meshes`, each machine once, with its traffic in all of them.

    Only the swarms in which a machine is online count. A revoked machine that is still in the public swarm is
    therefore no teammate, although the team may remember it for a while.
    """
    by_node: dict[str, list[tuple[PeerReport, bool]]] = {}
    for mesh in meshes:
        for peer in peer_reports(mesh):
            by_node.setdefault(peer["node_id"], []).append((peer, not mesh.policy.is_public))
    return list(map(_merge, by_node.values()))


def _merge(entries: list[tuple[PeerReport, bool]]) -> PeerReport:
    """Merge the reports on one machine. Each is paired with whether it comes from a team."""
    reports = [peer for peer, _ in entries]
    best, _ = max(entries, key=lambda entry: (entry[0]["linked"], entry[1]))
    return {
        **best,
        "name": next(filter(None, (peer["name"] for peer in (best, *reports))), None),
        "given": _total([peer["given"] for peer in reports]),
        "received": _total([peer["received"] for peer in reports]),
        "giving": next(filter(None, (peer["giving"] for peer in (best, *reports))), None),
        "receiving": next(filter(None, (peer["receiving"] for peer in (best, *reports))), None),
        "swarms": list(dict.fromkeys(peer["swarm"] for peer in reports)),
        "teammate": any(is_team for _, is_team in entries),
        "not_uploading": next(filter(None, (peer["not_uploading"] for peer in reports)), None),
    }


def _total(counts: list[TrafficReport]) -> TrafficReport:
    return {"files": sum(count["files"] for count in counts), "bytes": sum(count["bytes"] for count in counts)}


def swarm_report(name: str, mesh: Mesh | None, *, is_team: bool, patterns: str) -> SwarmReport:
    """Return one item of `swarms`. `mesh` is None if the node is not connected to that swarm."""
    report: SwarmReport = {
        "name": name,
        "members": 0,
        "nodes": [],
        "address": None,
        "patterns": patterns,
        "team": is_team,
    }
    if mesh is None:
        return report
    nodes = sorted(mesh.connected())
    names = mesh.context.names.display_names(nodes)
    return {
        **report,
        "members": len(nodes),
        "nodes": [
            {
                "node_id": node,
                "name": names.get(node),
                "address": _host(mesh, node),
                "not_uploading": mesh.teammates.why_not_uploading(node),
            }
            for node in nodes
        ],
        "address": _own_address(mesh),
        "role": _role(mesh),
        "crowded": mesh.roles.machine.view.is_crowded,
        "unreached": _unreached(mesh),
    }


def _own_address(mesh: Mesh) -> str:
    """Return the tunnel's address if that is where a teammate has reached this node, or else the best one."""
    reached = [end for end in mesh.records.record.record.endpoints[:1] if end in mesh.local_addresses.tunnels]
    return str(reached[0]) if reached and not mesh.policy.is_public else mesh.address


def _host(mesh: Mesh, node: str) -> str | None:
    return mesh.links.host(node) or next((endpoint.host for endpoint in mesh.records.addresses(node)), None)


def _role(mesh: Mesh) -> str:
    return "director" if mesh.records.is_director else "leaf"


def _unreached(mesh: Mesh) -> list[UnreachedPeer]:
    """Return the failing addresses, except those of peers that are online at another, such as a tunnel's."""
    online = {str(endpoint) for node in mesh.links.linked() for endpoint in mesh.records.addresses(node)}
    return [
        {"address": str(at), "reason": reason, "code": Code.OTHER_SECRET if isinstance(reason, OtherSecret) else ""}
        for at, reason in mesh.unreachable_addresses
        if str(at) not in online
    ]


def _peer_report(
    mesh: Mesh, node: str, name: str | None, link: PeerStatistics | None, record: SignedRecord | None
) -> PeerReport:
    return {
        "name": name,
        "version": mesh.context.names.version(node),
        "node_id": node,
        "address": _address(link, record),
        "state": _state(mesh, node),
        "swarm": mesh.swarm.name,
        "rtt_ms": None if link is None or link.round_trip is None else round(link.round_trip * 1e3, 2),
        "linked": link is not None,
        "not_uploading": mesh.teammates.why_not_uploading(node),
        "given": traffic_report(mesh.sender.by_peer.for_peer(node)),
        "received": traffic_report(
            mesh.receiver.by_peer.for_peer(node) + mesh.lookups.metadata_by_peer.for_peer(node)
        ),
        "giving": mesh.sender.by_peer.latest_module(node),
        "receiving": mesh.receiver.by_peer.latest_module(node),
    }


def _address(link: PeerStatistics | None, record: SignedRecord | None) -> str | None:
    """Return the address in the peer's record, or else the remote address of the link."""
    if record is not None and record.record.endpoints:
        return str(record.record.endpoints[0])
    return link.host if link is not None else None


def _state(mesh: Mesh, node: str) -> str:
    """Return how this node knows that `node` is online. Only a director keeps its table of members up to date."""
    if not mesh.records.is_director:
        return "linked" if mesh.links.is_linked(node) else "alive"
    state = mesh.members.machine.member_state(node)
    return state.name.lower() if state in (MemberState.ALIVE, MemberState.SUSPECT) else "leaf"


def mesh_report(mesh: Mesh) -> MeshReport:
    """Return the state of the mesh itself."""
    sent = mesh.sender.statistics()
    network = mesh.policy.network
    suspension = None if network.is_paused else network.problem(Purpose.UPLOAD)
    report: MeshReport = {
        "state": "paused" if network.is_paused else "on",
        "problem": None,
        "swarm": mesh.swarm.name,
        "database": mesh.policy.database,
        "role": _role(mesh),
        "mdns": mesh.has_mdns,
        # The JSON keys are frozen: "unreached" lists failing configured addresses, "reluctance" is why uploads are
        # suspended, and "given" counts uploads.
        "unreached": _unreached(mesh),
        "reluctance": None if suspension is None else suspension.text,
        "code": "" if suspension is None else suspension.code,
        "upload_limit": mesh.sender.rate_limiter.rate,
        "offered": len(mesh.store_advertiser),
        "given": {"files": sent.files, "bytes": sent.bytes},
        "given_now": sent.in_flight,
        "received": traffic_report(mesh.receiver.by_peer.total + mesh.lookups.metadata_by_peer.total),
        "claims": dict(mesh.zip_claims.outcomes),
    }
    if mesh.roles.machine.view.is_crowded:
        report["crowded"] = True
    return report
