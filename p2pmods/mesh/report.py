"""The mesh as `p2pmods status` shows it: peers, traffic and state."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from p2pmods.mesh.links.statistics import PeerStatistics
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.identity.records import SignedRecord
    from p2pmods.store.types import FileTraffic


def peer_reports(mesh: Mesh) -> list[dict[str, Any]]:
    """Linked peers and other directors: `node_id`, `name` and `version` (None if not told), `address`, `state`,
    `swarm`, `rtt_ms` (None without a link), `linked`, `given` and `received` {`files`, `bytes`}, both since the
    start, and `giving` and `receiving`: the module version whose bytes went last, or None."""
    links = {peer.node_id: peer for peer in mesh.links.statistics().peers}
    members = mesh.members.machine.members()
    nodes = (links.keys() | members.keys()) - {mesh.node_id}
    names = mesh.context.names
    shown = names.shown(nodes)
    return [
        {
            "name": shown.get(node),
            "version": names.version(node),
            **_peer_report(mesh, node, links.get(node), members.get(node)),
        }
        for node in sorted(nodes)
    ]


def _peer_report(mesh: Mesh, node: str, link: PeerStatistics | None, record: SignedRecord | None) -> dict[str, Any]:
    return {
        "node_id": node,
        "address": _address(link, record),
        "state": _state(mesh, node),
        "swarm": mesh.swarm.name,
        "rtt_ms": None if link is None or link.round_trip is None else round(link.round_trip * 1e3, 2),
        "linked": link is not None,
        "given": _tally(mesh.sender.by_peer.of(node)),
        "received": _tally(mesh.receiving.by_peer.of(node) + mesh.peers.small_by_peer.of(node)),
        "giving": mesh.sender.by_peer.newest(node),
        "receiving": mesh.receiving.by_peer.newest(node),
    }


def _address(link: PeerStatistics | None, record: SignedRecord | None) -> str | None:
    """The address in its record, else the one at the other end of the link."""
    if record is not None and record.record.endpoints:
        return str(record.record.endpoints[0])
    return link.host if link is not None else None


def _state(mesh: Mesh, node: str) -> str:
    state = mesh.members.machine.state_of(node)
    if state is not None:
        return state.name.lower()
    return "leaf" if mesh.own_record.is_director else "linked"


def mesh_report(mesh: Mesh) -> dict[str, Any]:
    """The mesh itself: `swarm`, `database`, `state` (`on`, `paused`), `problem` (None), `role` (`director`, `leaf`),
    `mdns`, `unreached` (configured addresses where no node answers: `address`, `reason`), `reluctance` (why nothing
    is shared now, though not paused; None), `upload_limit` (bytes a second, None), `offered` (files), `given_now`
    (uploads under way), and since the start `given`, `received` and `claims`: how many zips came from where
    (zip_claim.OUTCOMES). In a crowd also `crowded`."""
    given = mesh.sender.statistics()
    return {
        "state": "paused" if mesh.policy.paused else "on",
        "problem": None,
        "swarm": mesh.swarm.name,
        "database": mesh.policy.database,
        "role": "director" if mesh.own_record.is_director else "leaf",
        "mdns": mesh.has_mdns,
        "unreached": [{"address": str(address), "reason": reason} for address, reason in mesh.unreached],
        "reluctance": mesh.policy.reluctance,
        "upload_limit": mesh.sender.rate_cap.rate,
        "offered": len(mesh.offers),
        "given": {"files": given.files, "bytes": given.bytes},
        "given_now": given.now,
        "received": _tally(mesh.receiving.by_peer.total + mesh.peers.small_by_peer.total),
        "claims": dict(mesh.zip_claims.outcomes),
        **({"crowded": True} if mesh.roles.machine.view.is_crowded else {}),
    }


def _tally(tally: FileTraffic) -> dict[str, int]:
    return {"files": tally.files, "bytes": tally.bytes}
