"""What Go's settings mean for the private paths of teams, and the messages that explain it."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from p2pmods.base.suggested_commands import command_line
from p2pmods.cli.commands.teams.team_plan import current_teams
from p2pmods.cli.installer.go.editor import Stage, saved_settings
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.state.setup_record import read_setup_record
from p2pmods.config.values.pattern_normalization import (
    has_users_patterns,
    is_via_node,
)
from p2pmods.config.values.private_lists import GO_NAMES
from p2pmods.config.values.team_patterns import join_patterns, subtract_patterns
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.verdict import via_git

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

    from p2pmods.cli.installer.go.editor import Change


def team_paths(data: Path) -> SharedPaths:
    """Return the private paths of the node's teams. Raises UserError."""
    return SharedPaths(swarms=tuple(current_teams(data).values()))


def team_patterns(data: Path) -> Patterns:
    """Return the private patterns that this machine shares with its teams. Raises UserError."""
    return Patterns(team_paths(data).patterns())


def describe_private_edits(change: Change) -> Iterator[str]:
    """Yield a message for each edit to a private list."""
    for edit in change.edits:
        if edit.stage is Stage.PROXY:
            continue
        ran = f"Ran `{command_line('go', *edit.arguments)}`"
        if is_via_node(edit.value or ""):
            yield (
                f"Set GONOPROXY={edit.value}, so `go` also requests private modules from the node.\n"
                "hint: if you later change GOPROXY, first run `go env -u GONOPROXY`; "
                "otherwise `go` sends private module paths to the new proxy"
            )
        elif is_via_node(change.state.saved[edit.name]):
            yield f"{ran}, so `go` downloads private modules directly again."
        elif edit.stage is Stage.HIDE and edit.value:
            yield f"{ran} so that `go` does not send these paths to public servers."
        else:
            yield f"{ran} to remove the team's private patterns."


def kept_private_rows(private: Patterns, change: Change) -> list[tuple[str, str]]:
    """Return the row that says which paths `off` and `uninstall` leave in GOPRIVATE, if there are any.

    `private` has the teams' patterns, and is empty if the list of teams is damaged.
    """
    listed = change.file.get("GOPRIVATE", "").split(",")
    added = Patterns(",".join(item for item in change.added["GOPRIVATE"] if item in listed))
    kept = join_patterns(private, added)
    return [("GOPRIVATE", f"still has {kept}, so that these paths stay private")] if kept else []


def override_warnings(patterns: Patterns, environ: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each variable of this shell that overrides a private list and lacks some of `patterns`."""
    for name in GO_NAMES:
        if environ.get(name) and (missing := subtract_patterns(patterns, Patterns(environ[name]))):
            yield (
                f"warning: the {name} variable in this shell overrides Go's settings\n"
                f"hint: add {missing} to {name} in your shell"
            )


def hides_go_environment(environ: Mapping[str, str]) -> bool:
    """Return whether the system keeps the node from reading the credentials and patterns of `go` processes."""
    system: str = sys.platform
    if system != "darwin":
        return False
    from p2pmods.cli.installer.go.environment_probe import can_read_go_environment  # This is slow to load.

    return not can_read_go_environment(environ)


def node_route_obstacle(environ: Mapping[str, str]) -> str | None:
    """Return why a setup cannot make `go` request private modules from the node, or None if it can."""
    gonoproxy = GoSettings(environ).get("GONOPROXY")
    if has_users_patterns(gonoproxy):
        return "you have set GONOPROXY"
    if not gonoproxy and hides_go_environment(environ):
        return "macOS hides the environment of your `go` command, and so your Git credentials, from the node"
    return None


def shared_via_git(data: Path, environ: Mapping[str, str]) -> Patterns:
    """Return the patterns that a team shares, but that `go` does not request from the node. Raises UserError."""
    return via_git(team_patterns(data), GoSettings(environ))


def is_strict(data: Path, environ: Mapping[str, str]) -> bool:
    """Return whether Go's settings still have the GOPROXY of a strict setup. This does not run `go`."""
    record = read_setup_record(data)
    return record is not None and record.strict and saved_settings(environ).get("GOPROXY") == record.written
