"""What `p2pmods doctor` says about a running node's upstream, network and peers when their checks find no problem."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods import __version__
from p2pmods.base.errors import printable
from p2pmods.cli.doctor.finding import passed, skipped
from p2pmods.cli.report.mesh import all_peers, mesh_off_reason, online_peers, peer_name, peers_text, uploads_text
from p2pmods.cli.report.status_summary import bucket_text, https_text, unreached_text
from p2pmods.cli.terminal.output import upstream_text
from p2pmods.node.control.verdict import teams

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.base.reports.mesh import PeerSummary, SwarmReport
    from p2pmods.base.reports.status import StatusReport
    from p2pmods.node.control.health import Finding


def describe_node(report: StatusReport) -> Iterator[Finding]:
    """Yield a passed or skipped row for each subject. A problem with the same name takes its place."""
    upstream, sumdb, health, mesh = report["upstream"], report["sumdb"], report["health"], report["mesh"]
    is_online = upstream["state"] == "online" and upstream.get("asked", True)
    yield (passed if is_online else skipped)("upstream", upstream_text(upstream))
    name = printable(sumdb["name"])
    if sumdb["state"] == "ok":
        yield passed("checksums", name)
    else:
        yield skipped("checksums", f"{name} ({unreached_text(sumdb)})")
    if health["clock_error"] is None:
        yield skipped("clock", "not checked (the upstream has not reported the time yet)")
    else:
        yield passed("clock", "in sync with the upstream")
    if "https" in report:
        yield passed("HTTPS", https_text(report["https"]))
    if "bucket" in report and sumdb["state"] == "off":
        yield skipped("bucket", "not used for public modules, because they cannot be verified")
    elif "bucket" in report:
        yield passed("bucket", bucket_text(report["bucket"]))
    if mesh["state"] == "off":
        yield skipped("peers", f"peer sharing is off: {mesh_off_reason(mesh).text}")
        return
    online = online_peers(all_peers(report))
    yield (passed if online else skipped)("peers", peers_text(online))
    yield _firewall(report["swarms"])
    if mesh["mdns"] and online:
        yield passed("network", "no connection problems detected")
    else:
        yield skipped("network", "not checked (mDNS has discovered no peer)")
    yield passed("mDNS", "on") if mesh["mdns"] else skipped("mDNS", "off (peers must be listed in `peers`)")
    vpn_use = "used only for teammates" if teams(report["swarms"]) else "not used for peers"
    yield passed("VPN", f"detected, {vpn_use}" if health["vpn"] else "none detected")
    if mesh["reluctance"] or mesh["state"] == "paused":
        yield skipped("metered", uploads_text(mesh))
    elif online:
        yield passed("metered", uploads_text(mesh))
    else:
        yield skipped("metered", "none, because no peer is online")
    yield _versions(online)


def _firewall(swarms: list[SwarmReport]) -> Finding:
    swarms = [swarm for swarm in swarms if swarm["members"]]
    if reachable := [printable(swarm["address"] or "") for swarm in swarms if swarm.get("role") == "director"]:
        return passed("firewall", f"peers can connect to {' and '.join(reachable)}")
    if any(swarm.get("crowded") for swarm in swarms):
        return skipped("firewall", "not checked (not every node needs incoming connections in a swarm this large)")
    return skipped("firewall", "not checked (no peer has tried to connect yet)")


def _versions(online: list[PeerSummary]) -> Finding:
    if not online:
        return skipped("versions", f"{__version__}, no peers to compare with")
    others = [
        f"{peer_name(peer)} {printable(version)}"
        for peer in online
        if (version := peer.get("version")) is not None and version != __version__
    ]
    suffix = f" (other versions: {', '.join(others[:4])}{', …' * (len(others) > 4)})" if others else ""
    return passed("versions", f"{__version__}, no incompatible peers{suffix}")
