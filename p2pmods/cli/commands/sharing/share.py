"""`p2pmods share`: serve this machine's verified modules and toolchains to machines without p2pmods."""

from __future__ import annotations

import os
import re
import sys
import time
from contextlib import suppress
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UsageError, UserError, describe_error, printable
from p2pmods.builds.projects.required_files import installed_go
from p2pmods.cli.client.control_api import http_request
from p2pmods.cli.client.node_lease import leased_node
from p2pmods.cli.client.sessions import open_session
from p2pmods.cli.commands.building.get import get
from p2pmods.cli.options import with_default, with_settings
from p2pmods.cli.terminal.output import echo, plural, size, table, with_retry_hint
from p2pmods.go.gocmd.toolchain_selection import LocalGo, newest, toolchain_module, toolchain_name
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from p2pmods.go.gomod.version_list import parse_list

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from p2pmods.base.reports.status import ShareReport
    from p2pmods.cli.client.control_api import RunningNode

POLL_INTERVAL: Final = 1.0  # Seconds between polls for new clients. Each poll also keeps the share open.
LIST_TIMEOUT: Final = 60.0  # Seconds that the node has to return the list of toolchains.
# Maps the names in --for to GOOS values.
SYSTEMS: Final = {"windows": "windows", "macos": "darwin", "linux": "linux"}
ARCHITECTURES: Final = ("amd64", "arm64")
MAX_NAMED: Final = 3  # Maximum number of modules named for each client.
_GO_RELEASE: Final = re.compile(r"go(1\.[0-9]+)((?:\.|rc|beta)[0-9]+)?")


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
        if wanted and (status := _fetch(node, {"data": flags["data"]}, wanted, systems)) != 0:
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


def _fetch(node: RunningNode, flags: Mapping[str, object], wanted: Sequence[str], systems: str) -> int:
    unknown = [name for name in systems.split(",") if name not in SYSTEMS]
    if unknown:
        raise UsageError(
            f"invalid value for --for: unknown system {printable(unknown[0])!r}\n"
            f"hint: use a comma-separated list of {', '.join(SYSTEMS)}"
        )
    platforms = [LocalGo("", SYSTEMS[name], platform) for name in systems.split(",") for platform in ARCHITECTURES]
    targets = []
    for target in wanted:
        go = _GO_RELEASE.fullmatch(target)
        if go is None:
            targets.append(target)
            continue
        names = [target] if go[2] else _releases(node, go[1])
        targets += [str(toolchain_module(name, platform)) for name in names for platform in platforms]
    return get(flags, targets, as_json=False)


def _releases(node: RunningNode, release: str) -> list[str]:
    """Return the toolchains to download for a release such as `1.26`. Raises UserError if it has none.

    These are the newest patch release and the ones that go.mod files are likely to name, since an older `go` requests
    exactly those: `go get` writes `go 1.26.0` if a module needs 1.26, and `go mod init` writes the version of this
    machine's `go`.
    """
    session = open_session(node, None, None)
    try:
        status, body = http_request(session.url, "GET", f"/{TOOLCHAIN_PATH}/@v/list", {}, None, LIST_TIMEOUT)
    except OSError as error:
        problem = f"cannot list Go toolchains: the node is not responding: {describe_error(error)}"
        raise UserError(with_retry_hint(problem)) from error
    finally:
        session.end()
    listed = parse_list(body, TOOLCHAIN_PATH) if status == HTTPStatus.OK else []
    names = {toolchain_name(ModuleVersion(TOOLCHAIN_PATH, version)) for version, _ in listed}
    patches = [name.removeprefix("go") for name in names if name.startswith(f"go{release}.")]
    if not patches:
        raise UserError(f"no release of go{release} found\nhint: specify an exact release, such as go{release}.0")
    wanted = (newest(patches), f"{release}.0", installed_go(os.environ).version)
    return [f"go{patch}" for patch in dict.fromkeys(wanted) if patch in patches]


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
