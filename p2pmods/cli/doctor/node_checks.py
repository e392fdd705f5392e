"""Checks on a running node's status report: the upstream, the clock, the network and the peers.

The first argument of `passed` and `failed` is the check's name in the JSON output. `cli/commands/doctor.py` maps it
to the label that users see, such as "Uploads" for `metered`.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods import __version__
from p2pmods.cli.client.version_check import describe_mismatch, restart_hint
from p2pmods.cli.doctor.finding import Finding, failed, fixable, go_reset_command, passed, skipped
from p2pmods.cli.report.mesh import (
    UNREACHABLE_PEER_HINT,
    all_peers,
    online_peers,
    peer_name,
    peers_text,
    short_node_id,
    swarms_of,
    teammates_text,
    unreachable_lines,
    uploads_text,
)
from p2pmods.cli.report.status_summary import bucket_text, https_text
from p2pmods.cli.terminal.output import duration, plural, split_hint, upstream_text
from p2pmods.config.joined_swarms import read_memberships
from p2pmods.control.verdict import DELIBERATELY_OFF, bucket_problem, certificate_problem, team_problem, teams
from p2pmods.errors import UserError, printable
from p2pmods.suggested_commands import suggest
from p2pmods.system import macos

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.config import Config
    from p2pmods.reports.mesh import MeshReport, PeerSummary, SwarmReport
    from p2pmods.reports.status import BucketReport, HealthReport, HttpsReport, StatusReport, UpstreamReport

MAX_CLOCK_ERROR: Final = 300.0  # Seconds. A larger error breaks certificate checks and file ages.
FIREWALL_CHECK_DELAY: Final = 30.0  # Seconds of uptime after which a peer should have tried to connect to the node.


def node_findings(report: StatusReport, config: Config) -> Iterator[Finding]:
    """Yield the result of every check on `report`, which is the output of `status --json`."""
    health = report.get("health")
    if health is None:
        yield failed("versions", "the running node is older than the installed program", restart_hint(config.data))
        return
    if (version := report.get("version")) is not None and version != __version__:
        yield failed("node", describe_mismatch(version), restart_hint(config.data))
    yield check_upstream(report["upstream"], health)
    yield check_sumdb(report, config)
    yield check_clock(health["clock_error"])
    if (https := report.get("https")) is not None:
        yield check_https(https)
    if (bucket := report.get("bucket")) is not None:
        yield check_bucket(bucket, report, config)
    mesh = report["mesh"]
    if mesh["state"] == "off":
        yield check_mesh_off(mesh["problem"] or "", config)
        return
    swarms, peers = swarms_of(report), all_peers(report)
    online = online_peers(peers)
    yield from map(check_team, teams(swarms))
    yield check_peers(swarms, online, _invite_addresses(config))
    yield check_firewall(swarms, report["uptime_s"] or 0)
    yield check_client_isolation(health, has_discovered=mesh["mdns"] and bool(online))
    yield check_mdns(mesh, health["mdns"])
    yield check_vpn(health["vpn"])
    yield check_uploads(mesh, config)
    yield check_versions(health["outdated"], peers)


def _connection_failure(subject: str, text: str, remedy: str) -> Finding:
    """Return a failed connection check, blaming macOS's local network permission if the error suggests it."""
    if macos.NO_ROUTE in text and macos.restricts_local_network():
        remedy = f"{macos.ALLOW_HINT}, or run `{suggest('up')}` in Terminal"
        text += " (macOS may be blocking access to the local network)"
    return failed(subject, text, remedy)


def check_upstream(upstream: UpstreamReport, health: HealthReport) -> Finding:
    for failure in health["failing"]:
        reason, host = printable(failure["reason"], 300), printable(failure["host"])
        if "certificate" in reason:
            remedy = (
                "if a corporate proxy inspects TLS, add its CA certificate to the system trust store or set "
                "SSL_CERT_FILE to it, then restart the node"
            )
            if "expired" in reason or "not yet valid" in reason:
                remedy = "check that the system clock is correct"
            return failed("upstream", f"{host}: {reason}", remedy)
    if health["captive"]:
        return failed("upstream", "a captive portal is intercepting downloads", "log in to the network in a browser")
    if upstream["state"] == "offline" and health["failing"]:
        failure = health["failing"][0]
        text = printable(f"{failure['host']}: {failure['reason']}", 300)
        return _connection_failure(
            "upstream", text, "check the internet connection, and set HTTPS_PROXY if your network requires it"
        )
    text = upstream_text(upstream)
    return passed("upstream", text) if text == "online" else skipped("upstream", text)


def check_sumdb(report: StatusReport, config: Config) -> Finding:
    sumdb = report["sumdb"]
    name, state = printable(sumdb["name"]), sumdb["state"]
    if state == "frozen":
        return fixable(
            "checksums", f"{name} signed conflicting trees, so new records are rejected", suggest("alarms")
        )
    if state == "unreached" and report["held"]["unproven"]:
        advice = f"check the connection, or use a mirror with `--sumdb '{name} URL'`"
        return failed("checksums", f"{name} has not been reached, so new modules cannot be verified", advice)
    if state == "off":
        return sumdb_disabled(config)
    return skipped("checksums", f"{name} (not contacted yet)") if state == "unreached" else passed("checksums", name)


def sumdb_disabled(config: Config) -> Finding:
    """Report that the checksum database is disabled, either in the settings or only in the running node."""
    text = "disabled, so modules cannot be verified"
    if config.sumdb is not None:
        return failed("checksums", text, restart_hint(config.data))
    if "GOSUMDB" in config.origins["sumdb"]:
        return fixable("checksums", text, go_reset_command("GOSUMDB", "off".__eq__))
    return failed("checksums", text, f"run `{suggest('config')}` to see where `sumdb` is set")


def check_https(https: HttpsReport) -> Finding:
    if (problem := certificate_problem(https)) is not None:
        return failed("HTTPS", problem["text"], problem["hint"])
    return passed("HTTPS", https_text(https))


def check_bucket(bucket: BucketReport, report: StatusReport, config: Config) -> Finding:
    """Check that the bucket works, and that a replacement for this node could verify what is in it."""
    if (problem := bucket_problem(bucket)) is not None:
        return failed("bucket", problem["text"], problem["hint"])
    if bucket["private"] and not config.signers:
        advice = f"set `signers` to the IDs of the nodes that download them (this node is {report['node_id']})"
        return failed("bucket", "`signers` is empty, so a new node would not trust its private modules", advice)
    if report["sumdb"]["state"] == "off":
        return skipped("bucket", "not used for public modules, because they cannot be verified")
    return passed("bucket", bucket_text(bucket))


def check_clock(error: float | None) -> Finding:
    """Check the system clock. `error` is the number of seconds that it is ahead of the upstream's, if known."""
    if error is None:
        return skipped("clock", "not checked (the upstream has not reported the time yet)")
    if abs(error) > MAX_CLOCK_ERROR:
        side = "ahead of" if error > 0 else "behind"
        remedy = f"enable time synchronization{' with `timedatectl set-ntp true`' * (sys.platform == 'linux')}"
        return failed("clock", f"{duration(abs(error))} {side} the upstream's clock", remedy)
    return passed("clock", "in sync with the upstream")


def check_mesh_off(problem: str, config: Config) -> Finding:
    reason, advice = split_hint(problem)
    text = f"peer sharing is off: {reason}"
    if reason in DELIBERATELY_OFF or not config.mesh or config.sumdb is None:
        return skipped("peers", text)
    return failed("peers", text, advice or f"run `{suggest('config')}` and check `mesh`, `sumdb` and `swarm`")


def check_team(team: SwarmReport) -> Finding:
    """Check that a teammate is connected."""
    if (problem := team_problem(team)) is not None:
        return _connection_failure("team", problem["text"], problem["hint"])
    return passed("team", f"{printable(team['name'])}: {teammates_text(team)}")


def _invite_addresses(config: Config) -> set[str]:
    """Return the addresses that the node knows only from invites."""
    with suppress(UserError):  # `check_private_route` reports a damaged list of teams.
        invited = {address for team in read_memberships(config).teams.values() for address in team.peers}
        return set(map(str, invited.difference(config.peers)))
    return set()


def check_peers(swarms: list[SwarmReport], online: list[PeerSummary], optional: set[str]) -> Finding:
    """Check that the configured peers respond, except at the `optional` addresses: an invite's author may be away."""
    first = swarms[0]  # A configured address belongs to the swarm that has the main port.
    if unreached := [entry for entry in first.get("unreached", []) if entry["address"] not in optional]:
        text = unreachable_lines({**first, "unreached": unreached})[0]
        return _connection_failure("peers", text, UNREACHABLE_PEER_HINT)
    return (passed if online else skipped)("peers", peers_text(online))


def check_firewall(swarms: list[SwarmReport], uptime: float) -> Finding:
    """Check that peers can connect to this node in each swarm. Only a reachable node stays a `director`."""
    reachable, skip_reason = [], "no peer has tried to connect yet"
    for swarm in swarms:
        address = printable(swarm["address"] or "")
        if not swarm["members"] or "role" not in swarm:
            continue
        if swarm["role"] == "director":
            reachable.append(address)
        elif swarm.get("crowded"):
            skip_reason = "not every node needs incoming connections in a swarm this large"
        elif uptime >= FIREWALL_CHECK_DELAY:
            advice = f"allow incoming TCP and UDP on port {address.rpartition(':')[2]} in this machine's firewall"
            return failed("firewall", f"peers are online, but none can connect to {address}", advice)
    if not reachable:
        return skipped("firewall", f"not checked ({skip_reason})")
    return passed("firewall", f"peers can connect to {' and '.join(reachable)}")


def check_client_isolation(health: HealthReport, *, has_discovered: bool) -> Finding:
    """Check that every peer discovered by mDNS responds. `silent` in the report counts those that do not."""
    if count := health["silent"]:
        text = f"cannot connect to {plural(count, 'peer')} discovered by mDNS; the network may isolate its clients"
        if health["vpn"]:
            return failed("network", text, "allow local network access in your VPN's settings")
        return failed("network", text, "start every node with `--peer HOST`, where HOST is a node on a wired network")
    if not has_discovered:
        return skipped("network", "not checked (mDNS has discovered no peer)")
    return passed("network", "no connection problems detected")


def check_mdns(mesh: MeshReport, problem: str | None) -> Finding:
    if not mesh["mdns"]:
        return skipped("mDNS", "off (peers must be configured with --peer)")
    if problem is not None:
        return _connection_failure(
            "mDNS", split_hint(problem)[0], "allow UDP port 5353, or connect with `--peer HOST`"
        )
    return passed("mDNS", "on")


def check_vpn(vpn: str | None) -> Finding:
    """Check that a VPN is not the only network, which the node reports as `alone`."""
    if vpn == "alone":
        advice = "to share over the VPN, restart the node with `--peer-listen VPN_ADDRESS:3071`"
        return failed("VPN", "the only network is a VPN, which is not used for peers by default", advice)
    return passed("VPN", "none detected" if vpn is None else "detected, not used for peers")


def check_uploads(mesh: MeshReport, config: Config) -> Finding:
    """Check that uploads are not suspended unexpectedly. `reluctance` in the report is the reason for a suspension.

    Only a connection that was detected as metered is a problem. The `metered` setting and a low battery are not.
    """
    reason = mesh["reluctance"]
    if reason and "metered" in reason and config.metered is None:
        advice = "if this connection has no data cap, restart the node with `--metered no`"
        return failed("metered", f"suspended ({printable(reason)})", advice)
    return (skipped if reason or mesh["state"] == "paused" else passed)("metered", uploads_text(mesh))


def check_versions(outdated: list[str], peers: list[PeerSummary]) -> Finding:
    """Check that all peers are compatible, and list those whose version differs from this program's."""
    if outdated:
        names = {peer["node_id"]: peer_name(peer) for peer in peers}
        listed = ", ".join(names.get(node, short_node_id(node)) for node in outdated[:4])
        text = f"{plural(len(outdated), 'peer')} too old to support some requests: {listed}"
        return failed("versions", text, "upgrade p2pmods on those machines")
    if not online_peers(peers):
        return skipped("versions", f"{__version__}, no peers to compare with")
    others = [
        f"{peer_name(peer)} {printable(version)}"
        for peer in online_peers(peers)
        if (version := peer.get("version")) is not None and version != __version__
    ]
    suffix = f" (other versions: {', '.join(others[:4])}{', …' * (len(others) > 4)})" if others else ""
    return passed("versions", f"{__version__}, no incompatible peers{suffix}")
