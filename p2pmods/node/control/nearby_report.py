"""What the commands, `status` and `doctor` say about `p2pmods nearby`."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MESH_OFF, SUMDB_OFF, UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.config.settings.load import has_custom_sumdb
from p2pmods.node.control.verdict import PUBLIC, is_server

if TYPE_CHECKING:
    from p2pmods.base.reports.mesh import NearbyReport, PeersReport
    from p2pmods.base.reports.status import StatusReport
    from p2pmods.config import Config
    from p2pmods.config.state.nearby import Nearby

OPEN_EVERYWHERE: Final = "open on every network: any p2pmods node can see and download your public modules"


def nearby_refusal(config: Config) -> UserError | None:
    """Return the error for settings that rule out the public swarm, or None."""
    where = f"run `{suggest('config')}` to see where"
    if not config.mesh:
        return UserError(f"cannot share nearby: {MESH_OFF}", hint=f"{where} `mesh` is set")
    if config.sumdb is None:
        return UserError(f"cannot share nearby: {SUMDB_OFF}", hint=f"{where} `sumdb` is set")
    if has_custom_sumdb(config):
        cause = "this machine has a custom checksum database, and others verify modules with sum.golang.org"
        return UserError(f"cannot share nearby: {cause}", hint=f"{where} `sumdb` is set, or use `{suggest('share')}`")
    return None


def saved_report(nearby: Nearby | None) -> NearbyReport | None:
    """Describe the membership that a stopped node has saved, or return None if it has ended."""
    return None if nearby is None or nearby.has_ended(time.time()) else suspended_report(nearby)


def suspended_report(nearby: Nearby) -> NearbyReport:
    address = None if nearby.address is None else str(nearby.address)
    return {"active": False, "until": nearby.until, "interface": None, "address": address, "peers": 0}


def is_open_everywhere(report: StatusReport | PeersReport) -> bool:
    """Return whether the node is in the public swarm permanently, and not only through `p2pmods nearby`."""
    return "nearby" not in report and any(swarm["name"] == PUBLIC for swarm in report.get("swarms", []))


def closing_command() -> str:
    return suggest("swarm leave public")


def closing_advice() -> str:
    """Return the advice for a machine that is open on every network."""
    return f"to close this machine, run `{closing_command()}`"


def connect_command(report: StatusReport | PeersReport) -> str:
    """Return the command that gives this node the address of a peer. `nearby` does not use the `peers` setting."""
    is_nearby = "nearby" in report and report["nearby"]["active"]
    return suggest("nearby ADDRESS" if is_nearby else "config set peers ADDRESS")


def no_peers_advice(own_address: str | None, command: str) -> str:
    """Say how to meet in the public swarm without multicast. `command` is the one to run on this machine."""
    there = f", or `p2pmods nearby {printable(own_address)}` on that machine" if own_address else ""
    return f"if a peer is running but was not found, run `{command}` with its address{there}"


def nearby_advice(report: StatusReport) -> str:
    """Suggest the command while the upstream is down and the node has no peers. Otherwise return ""."""
    upstream, swarms = report["upstream"], report.get("swarms", [])
    is_down = upstream["state"] == "offline" and bool(upstream.get("unreachable"))
    is_closed_and_alone = not any(swarm["name"] == PUBLIC or swarm["members"] for swarm in swarms)
    is_possible = report.get("settings", {}).get("allows_nearby") and not is_server(report)
    if is_down and is_closed_and_alone and is_possible:
        return f"to get public modules from others on this network, run `{suggest('nearby')}` on both machines"
    return ""
