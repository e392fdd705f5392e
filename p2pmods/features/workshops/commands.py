"""`p2pmods share`: serve this machine's verified modules and toolchains to machines without p2pmods."""

from __future__ import annotations

import math
import os
import re
import sys
import time
from contextlib import suppress
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import click
from click.core import ParameterSource

from p2pmods.base.errors import UsageError, UserError, describe_error, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.builds.projects.requirements.required_files import installed_go
from p2pmods.cli.client.control_api import http_request
from p2pmods.cli.client.node_lease import leased_node
from p2pmods.cli.client.sessions import open_session
from p2pmods.cli.commands.building.get import get_targets
from p2pmods.cli.options import with_default, with_settings
from p2pmods.cli.terminal.output import echo, echo_command, plural, size, table, with_retry_hint
from p2pmods.go.gocmd.guest_line import posix_line
from p2pmods.go.gocmd.toolchain_selection import LocalGo, newest, toolchain_module, toolchain_name
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from p2pmods.go.gomod.version_list import parse_list

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from p2pmods.base.reports.status import ShareReport
    from p2pmods.cli.client.control_api import RunningNode

POLL_INTERVAL: Final = 1.0  # Seconds between polls for new clients. Each poll also keeps the share open.
TOTALS_INTERVAL: Final = 10.0  # Minimum seconds between two lines of totals.
MAX_NAMED: Final = 3  # Maximum number of modules named for each client.
LIST_TIMEOUT: Final = 60.0  # Seconds that the node has to return the list of toolchains.
# Maps the names in --for to GOOS values.
SYSTEMS: Final = {"windows": "windows", "macos": "darwin", "linux": "linux"}
ARCHITECTURES: Final = ("amd64", "arm64")
_CACHED_ONLY: Final = "/cached-only"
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
    """Serves verified public modules and Go toolchains to the LAN over plain HTTP until you press Ctrl-C, for example
    in a classroom. Missing modules are downloaded once for everyone. It prints the address that students open.

    Examples:
      p2pmods share
      p2pmods share --get . --get go1.26  # prefetch a project and Go itself
    """
    has_systems = click.get_current_context().get_parameter_source("systems") is not ParameterSource.DEFAULT
    with leased_node(flags) as node:
        if has_systems and not wanted and (toolchains := rehearsed_toolchains(node)):
            prefetch(node, {"data": flags["data"]}, toolchains, systems)  # It reports failures, which stop no class.
        if wanted and (status := prefetch(node, {"data": flags["data"]}, wanted, systems)) != 0:
            return status
        report = node.post("share", {"open": True, "address": address})
        assert report is not None  # The node has just opened the share.
        try:
            _print_address("Sharing Go modules.", report)
            echo("Press Ctrl-C to stop sharing.")
            report = _watch_clients(node, report)
        except KeyboardInterrupt:
            echo()
        finally:
            with suppress(UserError):  # Ignore the error if the node has exited.
                report = node.delete("share") or report
            _print_client_summary(report)
    return 0


def _print_address(news: str, report: ShareReport) -> None:
    url, *others = report["urls"]
    echo(f"{news} Students open this page and copy one line from it:\n\n  {url}\n")
    echo("The line for Linux and macOS is:\n")
    echo_command(f"    {posix_line(url)}\n")
    for other in others:
        echo(f"Another address of this machine: {other}")


def _print_changes(before: ShareReport, report: ShareReport) -> None:
    if report["urls"] != before["urls"]:
        _print_address("This machine's address has changed.", report)
    if (reason := report.get("cached_only")) != before.get("cached_only"):
        echo(f"Serving only cached modules, because {reason}." if reason else "Downloading missing modules again.")
    for target in report.get("missing", []):
        if target not in before.get("missing", []):
            echo(f"Students lacked a module. To add it, run `{suggest(f'get {target}')}`.")


def _totals(report: ShareReport) -> str:
    students = plural(len(report["clients"]), "student")
    served = sum(client["bytes"] for client in report["clients"])
    return f"{students}: {size(served)} served, {size(report.get('downloaded', 0))} downloaded"


def _watch_clients(node: RunningNode, report: ShareReport) -> ShareReport:
    """Print what changes. Return the last report once the node has closed the share."""
    _print_changes({**report, "cached_only": None}, report)
    counted, counted_at = report["clients"], -math.inf
    while True:
        if report["clients"] != counted and time.monotonic() >= counted_at + TOTALS_INTERVAL:
            counted, counted_at = report["clients"], time.monotonic()
            echo(_totals(report))
        sys.stdout.flush()
        time.sleep(POLL_INTERVAL)
        latest = node.post("share", {})
        if latest is None:
            echo("Sharing stopped because this command was paused for too long (by Ctrl-Z or sleep).")
            echo("hint: run the command again to resume sharing")
            return report
        _print_changes(report, latest)
        report = latest


def _print_client_summary(report: ShareReport) -> None:
    if missing := report.get("missing"):
        echo(f"To add the modules that students lacked, run `{suggest('get ' + ' '.join(missing))}`.")
    if report["clients"]:
        echo(_totals(report))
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


def prefetch(node: RunningNode, flags: Mapping[str, object], wanted: Sequence[str], systems: str) -> int:
    """Download modules and toolchains for the guests' systems, and return the exit status."""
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
    return get_targets(flags, targets, platforms=platforms)


def rehearsed_toolchains(node: RunningNode) -> list[str]:
    """Return the cached toolchains that are newer than the installed Go, which has therefore switched to them."""
    local = installed_go(os.environ)
    names = []
    for module in _list_toolchains(node, _CACHED_ONLY):
        version = toolchain_name(module).removeprefix("go")
        if module == toolchain_module(f"go{version}", local) and newest([local.version, version]) != local.version:
            status, _ = _request(node, "HEAD", f"{_CACHED_ONLY}/{FileKey(module, FileKind.ZIP).url_path}")
            names += [f"go{version}"] if status == HTTPStatus.OK else []
    return names


def _list_toolchains(node: RunningNode, prefix: str) -> list[ModuleVersion]:
    status, body = _request(node, "GET", f"{prefix}/{TOOLCHAIN_PATH}/@v/list")
    listed = parse_list(body, TOOLCHAIN_PATH) if status == HTTPStatus.OK else []
    return [ModuleVersion(TOOLCHAIN_PATH, version) for version, _ in listed]


def _request(node: RunningNode, method: str, path: str) -> tuple[int, bytes]:
    session = open_session(node, None, None)
    try:
        return http_request(session.url, method, path, {}, None, LIST_TIMEOUT)
    except OSError as error:
        problem = f"cannot list Go toolchains: the node is not responding: {describe_error(error)}"
        raise UserError(with_retry_hint(problem)) from error
    finally:
        session.end()


def _releases(node: RunningNode, release: str) -> list[str]:
    """Return the toolchains to download for a release such as `1.26`. Raises UserError if it has none.

    These are the newest patch release and the ones that go.mod files are likely to name, since an older `go` requests
    exactly those: `go get` writes `go 1.26.0` if a module needs 1.26, and `go mod init` writes the version of this
    machine's `go`.
    """
    names = {toolchain_name(module) for module in _list_toolchains(node, "")}
    patches = [name.removeprefix("go") for name in names if name.startswith(f"go{release}.")]
    if not patches:
        raise UserError(f"no release of go{release} found\nhint: specify an exact release, such as go{release}.0")
    wanted = (newest(patches), f"{release}.0", installed_go(os.environ).version)
    return [f"go{patch}" for patch in dict.fromkeys(wanted) if patch in patches]
