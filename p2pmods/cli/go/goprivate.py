"""Add the private patterns of joined teams to Go's GOPRIVATE, and later remove exactly those again.

Without this, the first plain `go build` of someone who has just joined a team would leak its private module paths to
the public proxy and checksum database. The patterns that were added are recorded in DATA/go-private.json.
"""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.team_plan import current_teams
from p2pmods.config.pattern_normalization import VIA_NODE
from p2pmods.config.private_lists import GO_NAMES
from p2pmods.config.secret_files import write_private_json
from p2pmods.config.setup_record import read_setup_record
from p2pmods.config.team_paths import SharedPaths
from p2pmods.config.team_patterns import subtract_patterns
from p2pmods.errors import UserError, describe_error
from p2pmods.gocmd.run_go import find_real_go, run_go
from p2pmods.gocmd.settings import GoSettings, env_file
from p2pmods.gomod.patterns import Patterns
from p2pmods.suggested_commands import command_line, suggest
from p2pmods.system.files import open_for_reading

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

FILE_NAME: Final = "go-private.json"
MAX_FILE_SIZE: Final = 1 << 20


def team_patterns(data: Path) -> Patterns:
    """Return the private patterns of all teams."""
    return Patterns(SharedPaths(swarms=tuple(current_teams(data).values())).patterns())


def add_to_go(data: Path, patterns: Patterns, environ: Mapping[str, str]) -> list[str]:
    """Add the `patterns` that Go's settings lack, and return the messages to show to the user.

    GONOPROXY and GONOSUMDB default to GOPRIVATE, so they are changed only if they are set. Nothing is done if there
    is no `go` command.
    """
    go = find_real_go(environ) if patterns else None
    if go is None:
        return []
    lines = [
        line
        for name in GO_NAMES
        if environ.get(name) and (missing := subtract_patterns(patterns, Patterns(environ[name])))
        for line in (
            f"warning: the {name} variable in this shell overrides Go's settings",
            f"hint: add {missing} to {name} in your shell",
        )
    ]
    if env_file(environ) is None:
        if not environ.get("GOPRIVATE"):
            lines.append("warning: cannot update Go's settings because GOENV=off")
            lines.append(f"hint: set GOPRIVATE={patterns} in your environment")
        return lines
    values, added = _saved_values(environ), read_added(data)
    wanted = {}
    for name in GO_NAMES:
        missing = subtract_patterns(patterns, Patterns(values[name]))
        if name == "GONOPROXY":  # Paths in GOPRIVATE that GONOPROXY omits are meant to come from a corporate proxy.
            missing = subtract_patterns(missing, Patterns(values["GOPRIVATE"]))
        if (
            not missing
            or (name != "GOPRIVATE" and not values[name])
            or (name == "GONOPROXY" and is_strict(data, environ))
        ):
            continue
        wanted[name] = f"{values[name]},{missing}".lstrip(",")
        added[name] = [*added.get(name, []), *str(missing).split(",")]
    if wanted:
        arguments = ["env", "-w", *(f"{name}={value}" for name, value in wanted.items())]
        command = command_line("go", *arguments)
        try:
            write_private_json(data / FILE_NAME, added)
            run_go(go, arguments, environ)
        except (UserError, OSError) as error:
            return [
                *lines,
                f"warning: failed to update Go's settings: {describe_error(error)}",
                f"hint: run `{command}` so that `go` does not send these paths to public servers",
            ]
        lines.append(f"Ran `{command}` so that `go` does not send these paths to public servers.")
    return lines


def remove_from_go(data: Path, keep: Patterns, environ: Mapping[str, str]) -> list[str]:
    """Remove the patterns that `add_to_go` added, and return the messages to show to the user.

    Patterns that `keep` matches, such as those of the remaining teams, are left in place.
    """
    added = read_added(data)
    kept = {name: [pattern for pattern in patterns if keep.matches(pattern)] for name, patterns in added.items()}
    go = find_real_go(environ) if added != kept else None
    if go is None or env_file(environ) is None:
        return []
    values, lines = _saved_values(environ), list[str]()
    for name, patterns in added.items():
        removed = set(patterns).difference(kept[name])
        value = ",".join(pattern for pattern in values[name].split(",") if pattern not in removed)
        if value == values[name]:
            continue
        arguments = ["env", "-w", f"{name}={value}"] if value else ["env", "-u", name]
        command = command_line("go", *arguments)
        try:
            run_go(go, arguments, environ)
        except UserError as error:
            return [
                *lines,
                f"warning: failed to update Go's settings: {describe_error(error)}",
                f"hint: run `{command}` to remove the team's private patterns",
            ]
        lines.append(f"Ran `{command}` to remove the team's private patterns.")
    with suppress(OSError):
        write_private_json(data / FILE_NAME, kept)
    return lines


def route_private(data: Path, environ: Mapping[str, str], *, is_only_proxy: bool) -> list[str]:
    """Set or unset GONOPROXY so that `go` requests private modules from the node, as it does under `p2pmods run`.

    It is set only if the node is the only entry in GOPROXY (`is_only_proxy`), a team shares private modules, and the
    node can read the credentials and patterns of `go` processes. macOS may hide those, and older nodes do not read
    them.

    Returns the messages to show to the user. Raises UserError.
    """
    current = _saved_values(environ)["GONOPROXY"]
    wanted = VIA_NODE if is_only_proxy and team_patterns(data) and sys.platform != "darwin" else ""
    if current == wanted or current not in ("", VIA_NODE) or (go := find_real_go(environ)) is None:
        return []
    if not wanted:
        run_go(go, ["env", "-u", "GONOPROXY"], environ)
        return ["Ran `go env -u GONOPROXY`, so `go` downloads private modules directly again."]
    if (node := find_node(data)) is not None and "commands" not in node.get("status"):
        return [
            "warning: the running node is too old to serve private modules to the `go` command",
            f"hint: restart the node, then run `{suggest('setup --strict')}`",
        ]
    run_go(go, ["env", "-w", f"GONOPROXY={VIA_NODE}"], environ)
    return [
        f"Set GONOPROXY={VIA_NODE}, so `go` also requests private modules from the node.",
        (
            "hint: if you later change GOPROXY, first run `go env -u GONOPROXY`; "
            "otherwise `go` sends private module paths to the new proxy"
        ),
    ]


def strict_mode_obstacle(environ: Mapping[str, str]) -> str | None:
    """Return why `setup --strict` would not make `go` request private modules from the node, or None if it would."""
    if sys.platform == "darwin":
        return "macOS may hide your Git credentials from the node"
    if GoSettings(environ).get("GONOPROXY") not in ("", VIA_NODE):
        return "you have set GONOPROXY"
    return None


def private_route_warning(data: Path, environ: Mapping[str, str]) -> str | None:
    """Return a message with a hint if the `go` command bypasses the node for private paths that a team shares."""
    go, shared = GoSettings(environ), team_patterns(data)
    routed = subtract_patterns(shared, Patterns(go.get("GONOPROXY") or go.get("GOPRIVATE")))
    if not (direct := subtract_patterns(shared, routed)):
        return None
    problem = f"`go` downloads {direct} only from your Git host, not from teammates"
    wrapper = f"build with `{suggest('run -- go build ./...')}`"
    if (obstacle := strict_mode_obstacle(environ)) is not None:
        return f"{problem}, because {obstacle}\nhint: {wrapper}"
    return f"{problem}\nhint: run `{suggest('setup --strict')}` once, or {wrapper}"


def _saved_values(environ: Mapping[str, str]) -> dict[str, str]:
    """Return GOPROXY and the three private pattern lists from Go's env files, ignoring environment variables."""
    names = ("GOPROXY", *GO_NAMES)
    settings = GoSettings({name: value for name, value in environ.items() if name not in names})
    return {name: settings.get(name) for name in names}


def is_strict(data: Path, environ: Mapping[str, str]) -> bool:
    """Return whether the GOPROXY that `setup --strict` wrote, which lists only this node, is still in Go's
    settings.
    """
    record = read_setup_record(data)
    return record is not None and record.strict and _saved_values(environ)["GOPROXY"] == record.written


def read_added(data: Path) -> dict[str, list[str]]:
    """Return the patterns that were added to each Go variable, or nothing if the record is missing or damaged."""
    try:
        with open_for_reading(data / FILE_NAME) as file:
            record = json.loads(file.read(MAX_FILE_SIZE))
        return {name: [str(pattern) for pattern in record.get(name, [])] for name in GO_NAMES}
    except (OSError, ValueError, TypeError, AttributeError, RecursionError):
        return {}
