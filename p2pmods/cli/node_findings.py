"""What a running node's status says is wrong around it: the upstream, the clock, the network, the peers."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

from p2pmods import __version__, macos
from p2pmods.cli.finding import Finding, fine, reset_go, wrong
from p2pmods.cli.mesh_text import called, living, names_of, short, unreached
from p2pmods.cli.output import duration, plural, reached
from p2pmods.cli.version_check import describe_mismatch, restart_hint
from p2pmods.errors import printable
from p2pmods.hints import hint

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.config import Config

WRONG_CLOCK: Final = 300.0  # seconds; certificates, and the ages of files, bear less
TRIED: Final = 30.0  # seconds after which a peer has tried to reach a node


def node_findings(report: dict[str, Any], config: Config) -> Iterator[Finding]:
    """`report`: `status --json`."""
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
    others = living(report["peers"])
    yield check_peers(mesh, others)
    yield check_firewall(report, others)
    yield check_neighbours(health)
    yield check_mdns(mesh, health["mdns"])
    yield check_vpn(health["vpn"])
    yield check_giving(mesh, config)
    yield check_versions(health["outdated"], report["peers"])


def _unreached(subject: str, text: str, cure: str) -> Finding:
    if macos.NO_ROUTE in text and macos.guards_local_network():
        cure = f"macOS may keep the node from this network: {macos.ALLOW}, or run {hint('up')} in Terminal"
    return wrong(subject, text, cure)


def check_upstream(upstream: dict[str, Any], health: dict[str, Any]) -> Finding:
    for one in health["failing"]:
        reason, host = printable(one["reason"], 300), printable(one["host"])
        if "certificate" in reason:
            cure = (
                "a company's TLS inspection needs its certificate in the system's store, or in SSL_CERT_FILE=FILE; "
                "then start the node again"
            )
            if "expired" in reason or "not yet valid" in reason:
                cure = "is the clock right?"
            return wrong("upstream", f"{host}: {reason}", cure)
    if health["captive"]:
        return wrong("upstream", "a login page comes instead of files", "log in to this network with a browser")
    if upstream["state"] == "offline" and health["failing"]:
        one = health["failing"][0]
        text = printable(f"{one['host']}: {one['reason']}", 300)
        return _unreached("upstream", text, "is there a network, and HTTPS_PROXY where one is needed?")
    return fine("upstream", reached(upstream))


def check_sumdb(report: dict[str, Any], config: Config) -> Finding:
    sumdb = report["sumdb"]
    name, state = printable(sumdb["name"]), sumdb["state"]
    if state == "frozen":
        return wrong("checksums", f"{name} contradicted itself, and nothing new is taken from it", hint("alarms"))
    if state == "unreached" and report["held"]["unproven"]:
        return wrong("checksums", f"{name} was not reached, so nothing new is proven", "set sumdb to a mirror of it")
    if state == "off":
        return no_checksums(config)
    return fine("checksums", f"{name}{', not asked yet' * (state == 'unreached')}")


def no_checksums(config: Config) -> Finding:
    """The database is off, by the settings or only for the node that runs."""
    if config.sumdb is not None:
        cure = f"{hint('stop')}, then start it again"
    elif "GOSUMDB" in config.origins["sumdb"]:
        cure = reset_go("GOSUMDB", "off".__eq__)
    else:
        cure = f"{hint('config')} shows where sumdb is set"
    return wrong("checksums", "no checksum database, so nothing is proven", cure)


def check_clock(error: float | None) -> Finding:
    if error is None:
        return fine("clock", "no server has told the time yet")
    if abs(error) > WRONG_CLOCK:
        side = "fast" if error > 0 else "slow"
        cure = f"have the system set it{': timedatectl set-ntp true' * (sys.platform == 'linux')}"
        return wrong("clock", f"{duration(abs(error))} {side} by the upstream's", cure)
    return fine("clock", "as the upstream's")


def check_no_mesh(problem: str, config: Config) -> Finding:
    if not config.mesh or config.sumdb is None:
        return fine("peers", f"none: {printable(problem)}")
    return wrong("peers", printable(problem), f"{hint('config')} shows mesh, sumdb and swarm")


def check_peers(mesh: dict[str, Any], others: list[dict[str, Any]]) -> Finding:
    if lines := unreached(mesh):
        return _unreached("peers", lines[0], "is p2pmods up there, at that port, and open to you?")
    names = names_of(others)
    there = f"{plural(len(others), 'other node')} there{f': {names}' * bool(names)}"
    return fine("peers", there if others else "no other node is there")


def check_firewall(report: dict[str, Any], others: list[dict[str, Any]]) -> Finding:
    address = printable(report["peer"] or "")
    if report["mesh"]["role"] == "director":
        return fine("firewall", f"others reach this node at {address}")
    if report["mesh"].get("crowded"):
        return fine("firewall", "not tried: there are directors enough, and this node is a leaf")
    if not others or report["uptime_s"] < TRIED:
        return fine("firewall", "no other node has tried to reach this one yet")
    port = address.rpartition(":")[2]
    return wrong("firewall", f"others are there, and none reaches {address}", f"open port {port} here, TCP and UDP")


def check_neighbours(health: dict[str, Any]) -> Finding:
    if silent := health["silent"]:
        text = f"{plural(silent, 'node')} found by mDNS, but out of reach: the network keeps machines apart"
        cure = "allow the local network in the VPN's settings" if health["vpn"] else "--peer ONE-ON-A-CABLE on all"
        return wrong("network", text, cure)
    return fine("network", "each node that was found answers")


def check_mdns(mesh: dict[str, Any], problem: str | None) -> Finding:
    if not mesh["mdns"]:
        return fine("mDNS", "off: nodes are found by --peer")
    if problem is not None:
        return _unreached("mDNS", printable(problem), "open UDP port 5353, or name a node by --peer HOST")
    return fine("mDNS", "on")


def check_vpn(vpn: str | None) -> Finding:
    if vpn == "alone":
        return wrong("VPN", "the only network is a VPN, not used for peers", "--peer-listen ITS-ADDRESS:3071")
    return fine("VPN", "none" if vpn is None else "there is one, not used for peers")


def check_giving(mesh: dict[str, Any], config: Config) -> Finding:
    """A metered connection that was set is no surprise; neither is a weak battery."""
    reason = mesh["reluctance"]
    if reason and "metered" in reason and config.metered is None:
        return wrong("metered", f"{printable(reason)}, so peers get nothing", "--metered no, if it costs nothing")
    return fine("metered", f"nothing is given now: {printable(reason)}" if reason else "no")


def check_versions(outdated: list[str], peers: list[dict[str, Any]]) -> Finding:
    """Whether all understand each other, and which peers run another version than this command."""
    if outdated:
        names = {peer["node_id"]: called(peer) for peer in peers}
        who = ", ".join(names.get(node, short(node)) for node in outdated[:4])
        text = f"{plural(len(outdated), 'peer')} did not know a question: {who}"
        return wrong("versions", text, "upgrade p2pmods there")
    others = [f"{called(peer)} {printable(peer['version'])}" for peer in living(peers) if differs(peer)]
    there = f"; others: {', '.join(others[:4])}{', …' * (len(others) > 4)}" if others else ""
    return fine("versions", f"each peer understands this node, {__version__}{there}")


def differs(node: dict[str, Any]) -> bool:
    """Whether a node told another version than that of this command."""
    return node.get("version") not in (None, __version__)
