"""`p2pmods share`: serve this machine's verified modules and toolchains to machines without p2pmods."""

from __future__ import annotations

import os
import re
import sys
import time
from contextlib import suppress
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final

from p2pmods.cli.client.control_api import exchange
from p2pmods.cli.client.node_lease import leased_node
from p2pmods.cli.client.sessions import open_session
from p2pmods.cli.commands.get import get
from p2pmods.cli.go.required_files import go_of_machine
from p2pmods.cli.terminal.output import plural, say, size, table, with_retry_hint
from p2pmods.errors import UsageError, UserError, printable, words
from p2pmods.gocmd.toolchain import TOOLCHAIN_PATH, LocalGo, newest, toolchain_module, toolchain_name
from p2pmods.gomod.listing import parse_list
from p2pmods.gomod.module import ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.cli.client.control_api import RunningNode

EVERY: Final = 1.0  # Seconds between polls for new clients. Each poll also keeps the share open.
LIST_TIME: Final = 60.0  # Seconds that the node has to return the list of toolchains.
# Maps the names in --for to GOOS values.
SYSTEMS: Final = {"windows": "windows", "macos": "darwin", "linux": "linux"}
MACHINES: Final = ("amd64", "arm64")
MAX_NAMED: Final = 3  # Maximum number of modules named for each client.
_GO: Final = re.compile(r"go(1\.[0-9]+)((?:\.|rc|beta)[0-9]+)?")


def share(flags: Mapping[str, object], wanted: list[str], systems: str, address: str | None) -> int:
    """Share until Ctrl-C. First download `wanted`, which are toolchains for `systems` or targets as for `get`."""
    with leased_node(flags) as node:
        if wanted and (status := _fetch(node, {"data": flags["data"]}, wanted, systems)) != 0:
            return status
        report = node.post("share", {"open": True, "address": address})
        try:
            _explain(report, node.get("status")["held"]["unproven"])
            report = _follow(node, report)
        except KeyboardInterrupt:
            say()
        finally:
            with suppress(UserError):  # The node has exited.
                report = node.delete("share") or report
            _say_who_took_what(report)
    return 0


def _fetch(node: RunningNode, flags: Mapping[str, object], wanted: list[str], systems: str) -> int:
    unknown = [name for name in systems.split(",") if name not in SYSTEMS]
    if unknown:
        raise UsageError(
            f"invalid value for --for: unknown system {printable(unknown[0])!r}\n"
            f"hint: use a comma-separated list of {', '.join(SYSTEMS)}"
        )
    platforms = [LocalGo("", SYSTEMS[name], platform) for name in systems.split(",") for platform in MACHINES]
    targets = []
    for target in wanted:
        go = _GO.fullmatch(target)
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
        status, body = exchange(session.url, "GET", f"/{TOOLCHAIN_PATH}/@v/list", {}, None, LIST_TIME)
    except OSError as error:
        problem = f"cannot list Go toolchains: the node is not responding: {words(error)}"
        raise UserError(with_retry_hint(problem)) from error
    finally:
        session.end()
    listed = parse_list(body, TOOLCHAIN_PATH) if status == HTTPStatus.OK else []
    names = {toolchain_name(ModuleVersion(TOOLCHAIN_PATH, version)) for version, _ in listed}
    patches = [name.removeprefix("go") for name in names if name.startswith(f"go{release}.")]
    if not patches:
        raise UserError(f"no release of go{release} found\nhint: specify an exact release, such as go{release}.0")
    wanted = (newest(patches), f"{release}.0", go_of_machine(os.environ).version)
    return [f"go{patch}" for patch in dict.fromkeys(wanted) if patch in patches]


def _explain(report: Mapping[str, Any], unproven: int | None) -> None:
    url, *others = report["urls"]
    say(f"Sharing this machine's verified modules. On the other machines, run:\n\n    {report['line']}\n")
    say(f"For Windows instructions and how to undo this, open {url}")
    for other in others:
        say(f"Address on another network interface: {other}")
    if unproven:
        say(f"warning: {plural(unproven, 'file')} will not be served until verified")
    say("Press Ctrl-C to stop sharing.")


def _follow(node: RunningNode, report: dict[str, Any]) -> dict[str, Any]:
    """Announce each client when it starts to download. Return the last report once the node has closed the share."""
    known: set[str] = set()
    while True:
        for client in report["clients"]:
            if client["address"] not in known:
                known.add(client["address"])
                say(f"{client['address']} started downloading.")
        sys.stdout.flush()
        time.sleep(EVERY)
        latest = node.post("share", {})
        if latest is None:
            say("Sharing stopped because this command was paused for too long (by Ctrl-Z or sleep).")
            say("hint: run the command again to resume sharing")
            return report
        report = latest


def _say_who_took_what(report: Mapping[str, Any]) -> None:
    rows = []
    for client in report["clients"]:
        modules = client["modules"]
        toolchains = [name for name in modules if name.startswith(TOOLCHAIN_PATH)]
        named = [*toolchains, *(name for name in modules if name not in toolchains)]
        more = ", …" if len(named) > MAX_NAMED else ""
        rows.append((client["address"], f"{len(modules):,}", size(client["bytes"]),
                     ", ".join(named[:MAX_NAMED]) + more))  # fmt: skip
    for line in table([("CLIENT", "MODULES", "SIZE", "INCLUDING"), *rows]) if rows else ["Nothing was downloaded."]:
        say(line)
