"""Checks on a running node's status report: the upstream, the clock, the network and the peers."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

from p2pmods import __version__
from p2pmods.cli.client.version_check import describe_mismatch, restart_hint
from p2pmods.cli.doctor.finding import Finding, fine, fixable, reset_go, wrong
from p2pmods.cli.report.mesh import UNREACHED_HINT, called, living, peers_text, short, unreached, uploads_text
from p2pmods.cli.terminal.output import duration, plural, reached, split_hint
from p2pmods.errors import MESH_OFF, SUMDB_OFF, printable
from p2pmods.hints import hint
from p2pmods.system import macos

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.config import Config

WRONG_CLOCK: Final = 300.0  # Seconds. A larger error breaks certificate checks and file ages.
TRIED: Final = 30.0  # Seconds of uptime after which a peer should have tried to connect to the node.


def node_findings(report: dict[str, Any], config: Config) -> Iterator[Finding]:
    """Yield the result of every check on `report`, which is the output of `status --json`."""
    health = report.get("health")
    if health is None:
        yield wrong("versions", "the running node is older than the installed program", restart_hint())
        return
    if differs(report):
        yield wrong("node", describe_mismatch(report["version"]), restart_hint())
    yield check_upstream(report["upstream"], health)
    yield check_sumdb(report, config)
    yield check_clock(health["clock_error"])
    mesh = report["mesh"]
    if mesh["state"] == "off":
        yield check_no_mesh(mesh["problem"], config)
        return
    online = living(report["peers"])
    yield check_peers(mesh, online)
    yield check_firewall(report, online)
    yield check_neighbours(health)
    yield check_mdns(mesh, health["mdns"])
    yield check_vpn(health["vpn"])
    yield check_giving(mesh, config)
    yield check_versions(health["outdated"], report["peers"])


def _unreached(subject: str, text: str, cure: str) -> Finding:
    """Return a failed connection check, blaming macOS's local network permission if the error suggests it."""
    if macos.NO_ROUTE in text and macos.guards_local_network():
        cure = f"{macos.ALLOW}, or run `{hint('up')}` in Terminal"
        text += " (macOS may be blocking access to the local network)"
    return wrong(subject, text, cure)


def check_upstream(upstream: dict[str, Any], health: dict[str, Any]) -> Finding:
    for failure in health["failing"]:
        reason, host = printable(failure["reason"], 300), printable(failure["host"])
        if "certificate" in reason:
            remedy = (
                "if a corporate proxy inspects TLS, add its CA certificate to the system trust store or set "
                "SSL_CERT_FILE to it, then restart the node"
            )
            if "expired" in reason or "not yet valid" in reason:
                remedy = "check that the system clock is correct"
            return wrong("upstream", f"{host}: {reason}", remedy)
    if health["captive"]:
        return wrong("upstream", "a captive portal is intercepting downloads", "log in to the network in a browser")
    if upstream["state"] == "offline" and health["failing"]:
        failure = health["failing"][0]
        text = printable(f"{failure['host']}: {failure['reason']}", 300)
        return _unreached(
            "upstream", text, "check the internet connection, and set HTTPS_PROXY if your network requires it"
        )
    return fine("upstream", reached(upstream))


def check_sumdb(report: dict[str, Any], config: Config) -> Finding:
    sumdb = report["sumdb"]
    name, state = printable(sumdb["name"]), sumdb["state"]
    if state == "frozen":
        return fixable("checksums", f"{name} signed conflicting trees, so new records are rejected", hint("alarms"))
    if state == "unreached" and report["held"]["unproven"]:
        advice = f"check the connection, or use a mirror with `--sumdb '{name} URL'`"
        return wrong("checksums", f"{name} has not been reached, so new modules cannot be verified", advice)
    if state == "off":
        return no_checksums(config)
    return fine("checksums", f"{name}{' (not contacted yet)' * (state == 'unreached')}")


def no_checksums(config: Config) -> Finding:
    """Report that the checksum database is disabled, either in the settings or only in the running node."""
    text = "disabled, so modules cannot be verified"
    if config.sumdb is not None:
        return wrong("checksums", text, restart_hint())
    if "GOSUMDB" in config.origins["sumdb"]:
        return fixable("checksums", text, reset_go("GOSUMDB", "off".__eq__))
    return wrong("checksums", text, f"run `{hint('config')}` to see where `sumdb` is set")


def check_clock(error: float | None) -> Finding:
    if error is None:
        return fine("clock", "not checked (the upstream has not reported the time yet)")
    if abs(error) > WRONG_CLOCK:
        side = "ahead of" if error > 0 else "behind"
        remedy = f"enable time synchronization{' with `timedatectl set-ntp true`' * (sys.platform == 'linux')}"
        return wrong("clock", f"{duration(abs(error))} {side} the upstream's clock", remedy)
    return fine("clock", "in sync with the upstream")


def check_no_mesh(problem: str, config: Config) -> Finding:
    reason, advice = split_hint(problem)
    text = f"peer sharing is off: {reason}"
    if reason in (MESH_OFF, SUMDB_OFF) or not config.mesh or config.sumdb is None:
        return fine("peers", text)
    return wrong("peers", text, advice or f"run `{hint('config')}` and check `mesh`, `sumdb` and `swarm`")


def check_peers(mesh: dict[str, Any], others: list[dict[str, Any]]) -> Finding:
    if lines := unreached(mesh):
        return _unreached("peers", lines[0], UNREACHED_HINT)
    return fine("peers", peers_text(others))


def check_firewall(report: dict[str, Any], others: list[dict[str, Any]]) -> Finding:
    address = printable(report["peer"] or "")
    if report["mesh"]["role"] == "director":
        return fine("firewall", f"peers can connect to {address}")
    if report["mesh"].get("crowded"):
        return fine("firewall", "not checked (not every node needs incoming connections in a swarm this large)")
    if not others or report["uptime_s"] < TRIED:
        return fine("firewall", "not checked (no peer has tried to connect yet)")
    port = address.rpartition(":")[2]
    advice = f"allow incoming TCP and UDP on port {port} in this machine's firewall"
    return wrong("firewall", f"peers are online, but none can connect to {address}", advice)


def check_neighbours(health: dict[str, Any]) -> Finding:
    if count := health["silent"]:
        text = f"cannot connect to {plural(count, 'peer')} discovered by mDNS; the network may isolate its clients"
        if health["vpn"]:
            return wrong("network", text, "allow local network access in your VPN's settings")
        return wrong("network", text, "start every node with `--peer HOST`, where HOST is a node on a wired network")
    return fine("network", "no connection problems detected")


def check_mdns(mesh: dict[str, Any], problem: str | None) -> Finding:
    if not mesh["mdns"]:
        return fine("mDNS", "off (peers must be configured with --peer)")
    if problem is not None:
        return _unreached("mDNS", split_hint(problem)[0], "allow UDP port 5353, or connect with `--peer HOST`")
    return fine("mDNS", "on")


def check_vpn(vpn: str | None) -> Finding:
    if vpn == "alone":
        advice = "to share over the VPN, restart the node with `--peer-listen VPN_ADDRESS:3071`"
        return wrong("VPN", "the only network is a VPN, which is not used for peers by default", advice)
    return fine("VPN", "none detected" if vpn is None else "detected, not used for peers")


def check_giving(mesh: dict[str, Any], config: Config) -> Finding:
    """Check that uploads are not suspended unexpectedly.

    Only a connection that was detected as metered is a problem. The `metered` setting and a low battery are not.
    """
    reason = mesh["reluctance"]
    if reason and "metered" in reason and config.metered is None:
        advice = "if this connection has no data cap, restart the node with `--metered no`"
        return wrong("metered", f"suspended ({printable(reason)})", advice)
    return fine("metered", uploads_text(mesh))


def check_versions(outdated: list[str], peers: list[dict[str, Any]]) -> Finding:
    """Check that all peers are compatible, and list those whose version differs from this program's."""
    if outdated:
        names = {peer["node_id"]: called(peer) for peer in peers}
        listed = ", ".join(names.get(node, short(node)) for node in outdated[:4])
        text = f"{plural(len(outdated), 'peer')} too old to support some requests: {listed}"
        return wrong("versions", text, "upgrade p2pmods on those machines")
    others = [f"{called(peer)} {printable(peer['version'])}" for peer in living(peers) if differs(peer)]
    suffix = f" (other versions: {', '.join(others[:4])}{', …' * (len(others) > 4)})" if others else ""
    return fine("versions", f"{__version__}, no incompatible peers{suffix}")


def differs(node: dict[str, Any]) -> bool:
    """Return whether a node reported a version other than this program's."""
    return node.get("version") not in (None, __version__)
