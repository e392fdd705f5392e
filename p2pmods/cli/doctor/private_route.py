"""Check whether `go` gets the teams' private modules from the node, given this shell's Go settings."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError, printable, problem_of
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.doctor.finding import passed, skipped
from p2pmods.cli.installer.go.goprivate import private_route_warning, strict_mode_obstacle, team_patterns
from p2pmods.node.control.health import Finding, failed

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.base.reports.status import GoReport


def check_private_route(data: Path, go: GoReport) -> Iterator[Finding]:
    """Check that `go` can get the teams' private modules from teammates. Yield nothing if no team shares any."""
    try:
        patterns, warning = printable(str(team_patterns(data)), 300), private_route_warning(data, os.environ)
    except UserError as error:
        yield failed("team", problem_of(error), "join your teams again")
        return
    if not patterns or go.get("off"):
        return
    if warning is None and go["uses_node"]:
        yield passed("private", f"`go` requests {patterns} from the node")
    elif warning is None and go["set_up"]:  # The GOPROXY check reports the cause.
        yield skipped("private", "not checked (`go` does not use the node)")
    elif warning is not None and strict_mode_obstacle(os.environ) is not None:  # No setting of ours would fix it.
        yield skipped("private", "; ".join(filter(None, Problem.parse(warning))))
    else:
        text = warning or f"`go` does not get {patterns} from teammates, because it does not use the node"
        yield failed("private", text, f"run `{suggest('team setup')}`")
