"""`p2pmods nearby`: join the public swarm on this network, for a limited time."""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UsageError, UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.settings_and_store import data_directory
from p2pmods.cli.commands.machine.on_off import can_set_up_alone, on, set_up_alone
from p2pmods.cli.installer.service.lifecycle import load_node_settings
from p2pmods.cli.options import data_option, with_default, yes_option
from p2pmods.cli.report.mesh import nearby_hints
from p2pmods.cli.report.nearby import nearby_texts
from p2pmods.cli.terminal.output import echo, hint_lines, print_messages, require_yes
from p2pmods.config.state.joined_swarms import read_memberships
from p2pmods.config.state.nearby import MAX_DURATION, parse_one_peer
from p2pmods.config.state.off_record import is_off
from p2pmods.node.control.health import UNREACHABLE_PEER_HINT
from p2pmods.node.control.nearby_report import nearby_refusal
from p2pmods.node.control.verdict import PUBLIC
from p2pmods.store.datadir.node_leases import is_leased

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.base.reports.mesh import NearbyResponse, PeersReport

PEER_TIMEOUT: Final = 3.0  # seconds to wait for the first peer
SETTLE_DELAY: Final = 0.5  # seconds that the first peer gets to introduce the others
POLL_INTERVAL: Final = 0.1  # seconds
_UNITS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_DURATION_PART: Final = r"([0-9]{1,9}(?:\.[0-9]{1,9})?)([smhd])"


@click.argument("address", metavar="[ADDRESS | off]", required=False)
@click.option(
    "--for", "period", metavar="DURATION", help=with_default("Stop after this time, such as 90m or 3d.", "12h")
)
@yes_option
@data_option
def nearby(address: str | None, period: str | None, data: Path | None, *, skip_confirmation: bool) -> None:
    """For conferences and hack days. It ends by itself after 12 hours, and is suspended while this machine is on any
    other network. Every download is verified, private modules are never shared, and your teams are not affected.

    ADDRESS is a node that the organizers have named, for networks on which machines cannot find each other.

    Examples:
      p2pmods nearby
      p2pmods nearby 10.20.0.5 --for 3d
      p2pmods nearby off                 # stop now
    """
    directory = data_directory(data)
    if address is not None and address.lower() == "off":
        if period is not None:
            raise UsageError("--for does not apply to `nearby off`", hint=f"run `{suggest('nearby off')}`")
        _stop(directory)
        return
    body = {"seconds": _parse_duration(period), "address": _parse_address(address)}
    if not _ensure_node(directory, skip_confirmation=skip_confirmation):
        return
    with connect_to_node(directory) as node:
        response: NearbyResponse = node.post("nearby", body)
        deadline = time.monotonic() + PEER_TIMEOUT
        while (report := response["nearby"]) and not report["peers"] and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL)
            response = node.get("nearby")
        if report and report["peers"]:
            time.sleep(SETTLE_DELAY)
            report = node.get("nearby")["nearby"]
        peers: PeersReport = node.get("peers")
    if response["permanent"]:
        _print_permanent()
    elif report is None:
        echo("Sharing nearby has already ended.")
    else:
        audience, end, *count = nearby_texts(report)
        sentences = [audience if report["active"] else f"sharing is {audience}", f"sharing {end}", *count]
        print_messages(f"{text[0].upper()}{text[1:]}." for text in sentences)
        public = [swarm for swarm in peers["swarms"] if swarm["name"] == PUBLIC]
        for entry in (entry for swarm in public for entry in swarm.get("unreached", [])):
            problem = printable(f"cannot connect to {entry['address']} yet: {entry['reason']}", 300)
            print_messages([f"warning: {problem}", *hint_lines(UNREACHABLE_PEER_HINT)])
        if report["address"] is None:
            print_messages(hint_lines(*nearby_hints(peers)))


def _parse_duration(text: str | None) -> float | None:
    if text is None:
        return None
    parts = re.findall(_DURATION_PART, text) if re.fullmatch(f"(?:{_DURATION_PART})+", text) else []
    seconds = sum(float(number) * _UNITS[unit] for number, unit in parts)
    if not 1 <= seconds <= MAX_DURATION:
        raise UsageError(
            f"invalid duration {printable(text)!r}", hint="use a time of up to 30d, such as 90m, 8h or 3d"
        )
    return seconds


def _parse_address(text: str | None) -> str | None:
    if text is not None and text.lower() in ("on", "status", "stop"):  # Each would pass for a host name.
        hint = f"run `{suggest('nearby')}`, `{suggest('nearby off')}` or `{suggest('status')}`"
        raise UsageError(f"`nearby` has no command {text}", hint=hint)
    try:
        return None if text is None else str(parse_one_peer(text))
    except ValueError as error:
        hint = "use a host or HOST:PORT, such as 10.20.0.5 or [2001:db8::5]:3071"
        raise UsageError(f"invalid address: {printable(str(error))}", hint=hint) from error


def _ensure_node(data: Path, *, skip_confirmation: bool) -> bool:
    """Set up or start the node if necessary. Return False if it is permanently open, after saying so."""
    if find_node(data) is not None and not is_leased(data):
        return True
    config = load_node_settings(data)
    if (refusal := nearby_refusal(config)) is not None:
        raise refusal
    if can_set_up_alone(data):
        echo(f"p2pmods is not set up yet, so `{suggest('on')}` comes first.")
        set_up_alone(data, skip_confirmation=skip_confirmation)
    elif read_memberships(config).public:
        _print_permanent()
        return False
    else:
        if is_off(data):
            echo(f"p2pmods is off, so `{suggest('on')}` comes first.")
            require_yes(skip=skip_confirmation)
        on(data, skip_confirmation=True)
    echo()
    return True


def _print_permanent() -> None:
    echo("This machine already shares public modules with anyone, on every network and with no end.")
    echo(f"hint: to limit that, run `{suggest('swarm leave public')}`, and then `{suggest('nearby')}` again")


def _stop(data: Path) -> None:
    if not data.is_dir():
        echo("This machine is not sharing nearby.")
        return
    with connect_to_node(data) as node:
        before: NearbyResponse = node.get("nearby")
        if before["permanent"]:
            raise UserError(
                "this machine shares public modules on every network, which `nearby off` does not change",
                hint=f"to stop that, run `{suggest('swarm leave public')}`",
            )
        node.delete("nearby")
    echo("Stopped sharing nearby." if before["nearby"] else "This machine is not sharing nearby.")
