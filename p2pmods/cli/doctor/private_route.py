"""Check by which route `go` gets the teams' private modules, given this shell's Go settings."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError, printable, problem_of
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.doctor.finding import passed, skipped
from p2pmods.cli.installer.go.goprivate import team_patterns
from p2pmods.config.values.team_patterns import subtract_patterns
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.health import Finding, failed
from p2pmods.node.control.verdict import via_git

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.base.reports.status import GoReport


def check_private_route(data: Path, go: GoReport) -> Iterator[Finding]:
    """Check that `go` is set up for the teams' private modules. Yield nothing if no team shares any."""
    try:
        shared = team_patterns(data)
    except UserError as error:
        yield failed("team", problem_of(error), "join your teams again")
        return
    direct = printable(str(via_git(shared, GoSettings(os.environ))), 300)
    patterns = printable(str(shared), 300)
    if not patterns or go.get("off"):
        return
    if go["uses_node"] and not go["strict"] and (exposed := _treated_as_public(shared)):
        text = f"GOPRIVATE does not cover {exposed}, so `go` can send those paths to public servers"
        if os.environ.get("GOPRIVATE"):
            yield failed("private", text, f"add {exposed} to the GOPRIVATE variable in your shell")
        else:
            yield failed("private", text, f"run `{suggest('team setup')}`")
    elif go["uses_node"] and direct:
        yield passed("private", f"`go` downloads {direct} from your Git host, and the team keeps copies")
    elif go["uses_node"]:
        yield passed("private", f"`go` requests {patterns} from the node")
    elif go["set_up"]:  # The GOPROXY check reports the cause.
        yield skipped("private", "not checked (`go` does not use the node)")
    else:
        text = f"`go` does not get {patterns} from teammates, because it does not use the node"
        yield failed("private", text, f"run `{suggest('team setup')}`")


def _treated_as_public(shared: Patterns) -> str:
    """Return the `shared` patterns that neither GOPRIVATE nor GONOSUMDB covers, ready to print.

    GONOPROXY may omit private paths on purpose, so that they come from a corporate proxy.
    """
    go = GoSettings(os.environ)
    private = Patterns(f"{go.get('GOPRIVATE')},{go.get('GONOSUMDB')}")
    return printable(str(subtract_patterns(shared, private)), 300)
