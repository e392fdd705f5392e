"""`p2pmods share`: serve this machine's verified modules and toolchains to machines without p2pmods."""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UserError
from p2pmods.cli.client.node_lease import leased_node
from p2pmods.cli.commands.sharing.share_prefetch import prefetch
from p2pmods.cli.options import with_default, with_settings
from p2pmods.cli.terminal.output import echo, plural, size, table
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from p2pmods.base.reports.status import ShareReport
    from p2pmods.cli.client.control_api import RunningNode

POLL_INTERVAL: Final = 1.0  # Seconds between polls for new clients. Each poll also keeps the share open.
MAX_NAMED: Final = 3  # Maximum number of modules named for each client.


@click.option(
    "--get",
    "wanted",
    metavar="TARGET",
    multiple=True,
    help=with_default("Prefetch a Go toolchain, such as go1.26, or a target of `p2pmods get`; repeatable.", "none"),
)
@click.option(
    "--for",
    "systems",
    metavar="LIST",
    default="windows,macos,linux",
    show_default=True,
    help="Prefetch toolchains for these operating systems.",
)
@click.option(
    "--address", metavar="IP", help=with_default("Use this IP address of this machine.", "detected automatically")
)
@with_settings
def share(flags: Mapping[str, object], wanted: Sequence[str], systems: str, address: str | None) -> int:
    """Serves the verified public modules and Go toolchains in your cache to the LAN over plain HTTP until you press
    Ctrl-C, for example in a classroom. It prints the GOPROXY setting for the other machines.

    Examples:
      p2pmods share
      p2pmods share --get . --get go1.26  # prefetch a project and Go itself
    """
    with leased_node(flags) as node:
        if wanted and (status := prefetch(node, {"data": flags["data"]}, wanted, systems)) != 0:
            return status
        report = node.post("share", {"open": True, "address": address})
        assert report is not None  # The node has just opened the share.
        try:
            _print_instructions(report, node.get("status")["held"]["unproven"])
            report = _watch_clients(node, report)
        except KeyboardInterrupt:
            echo()
        finally:
            with suppress(UserError):  # Ignore the error if the node has exited.
                report = node.delete("share") or report
            _print_client_summary(report)
    return 0


def _print_instructions(report: ShareReport, unproven: int | None) -> None:
    url, *others = report["urls"]
    echo(f"Sharing this machine's verified modules. On the other machines, run:\n\n    {report['line']}\n")
    echo(f"For Windows instructions and how to undo this, open {url}")
    for other in others:
        echo(f"Address on another network interface: {other}")
    if unproven:
        echo(f"warning: {plural(unproven, 'file')} will not be served until verified")
    echo("Press Ctrl-C to stop sharing.")


def _watch_clients(node: RunningNode, report: ShareReport) -> ShareReport:
    """Announce each client when it starts to download. Return the last report once the node has closed the share."""
    known: set[str] = set()
    while True:
        for client in report["clients"]:
            if client["address"] not in known:
                known.add(client["address"])
                echo(f"{client['address']} started downloading.")
        sys.stdout.flush()
        time.sleep(POLL_INTERVAL)
        latest = node.post("share", {})
        if latest is None:
            echo("Sharing stopped because this command was paused for too long (by Ctrl-Z or sleep).")
            echo("hint: run the command again to resume sharing")
            return report
        report = latest


def _print_client_summary(report: ShareReport) -> None:
    rows = []
    for client in report["clients"]:
        modules = client["modules"]
        toolchains = [name for name in modules if name.startswith(TOOLCHAIN_PATH)]
        named = [*toolchains, *(name for name in modules if name not in toolchains)]
        more = ", …" if len(named) > MAX_NAMED else ""
        rows.append((client["address"], f"{len(modules):,}", size(client["bytes"]),
                     ", ".join(named[:MAX_NAMED]) + more))  # fmt: skip
    for line in table([("CLIENT", "MODULES", "SIZE", "INCLUDING"), *rows]) if rows else ["Nothing was downloaded."]:
        echo(line)
