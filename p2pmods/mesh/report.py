"""Builds the JSON reports about a mesh and its peers for `p2pmods status` and `p2pmods peers`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from p2pmods.mesh.links.statistics import PeerStatistics
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.identity.records import SignedRecord
    from p2pmods.store.types import FileTraffic


def peer_reports(mesh: Mesh) -> list[dict[str, Any]]:
    """Return a report for each linked peer and each other director.

    - `node_id`, `address`, `state`, `swarm` and `linked` describe the peer.
    - `name` and `version` are None if the peer has not sent them.
    - `rtt_ms` is None without a link.
    - `given` and `received` count `files` and `bytes` since this node started.
    - `giving` and `receiving` are the module versions that were transferred most recently, or None.
    """
    links = {peer.node_id: peer for peer in mesh.links.statistics().peers}
    members = mesh.members.machine.members()
    nodes = (links.keys() | members.keys()) - {mesh.node_id}
    names = mesh.context.names
    display_names = names.display_names(nodes)
    return [
        {
            "name": display_names.get(node),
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
        "given": _traffic_report(mesh.sender.by_peer.for_peer(node)),
        "received": _traffic_report(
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
    state = mesh.members.machine.member_state(node)
    if state is not None:
        return state.name.lower()
    return "leaf" if mesh.records.is_director else "linked"


def mesh_report(mesh: Mesh) -> dict[str, Any]:
    """Return the report about the mesh itself.

    - `swarm`, `database` and `mdns` describe its configuration, and `problem` is always None.
    - `state` is `on` or `paused`, and `role` is `director` or `leaf`.
    - `unreached` lists the configured addresses at which no node responds, as `address` and `reason`.
    - `reluctance` is why the node is not uploading although it is not paused, or None.
    - `upload_limit` is in bytes per second, or None.
    - `offered` counts the advertised files, and `given_now` the uploads in flight.
    - `given`, `received` and `claims` count since the start. `claims` counts zips by `zip_claim.OUTCOMES`.
    - `crowded` is present only in a large cluster.
    """
    sent = mesh.sender.statistics()
    return {
        "state": "paused" if mesh.policy.paused else "on",
        "problem": None,
        "swarm": mesh.swarm.name,
        "database": mesh.policy.database,
        "role": "director" if mesh.records.is_director else "leaf",
        "mdns": mesh.has_mdns,
        "unreached": [{"address": str(address), "reason": reason} for address, reason in mesh.unreachable_addresses],
        "reluctance": mesh.policy.suspend_reason,
        "upload_limit": mesh.sender.rate_limiter.rate,
        "offered": len(mesh.store_advertiser),
        "given": {"files": sent.files, "bytes": sent.bytes},
        "given_now": sent.in_flight,
        "received": _traffic_report(mesh.receiver.by_peer.total + mesh.lookups.metadata_by_peer.total),
        "claims": dict(mesh.zip_claims.outcomes),
        **({"crowded": True} if mesh.roles.machine.view.is_crowded else {}),
    }


def _traffic_report(traffic: FileTraffic) -> dict[str, int]:
    return {"files": traffic.files, "bytes": traffic.bytes}
