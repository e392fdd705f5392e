"""Decide what GOPROXY should be after `setup`, after a change of teams, or without the node, and display it.

The functions that start with `plan_` return a change for `editor.apply`, and write nothing.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import replace
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, UsageError, UserError
from p2pmods.base.suggested_commands import command_line, suggest
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.go.editor import Stage, Wanted, plan
from p2pmods.cli.go.goprivate import hides_go_environment
from p2pmods.config.pattern_normalization import VIA_NODE
from p2pmods.config.self_address import FALLBACK_MARK, SelfAddresses, without_self
from p2pmods.config.setup_record import FILE_NAME, TOKEN_PATTERN, SetupRecord, new_strict_token
from p2pmods.config.team_patterns import NO_PATTERNS, subtract_patterns
from p2pmods.go.gomod.goproxy import format_goproxy, parse_goproxy, redact_goproxy
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.cli.go.editor import Change, Edit, GoState
    from p2pmods.config import Config
    from p2pmods.config.team_paths import SharedPaths

_STRICT_TOKEN: Final = re.compile(rf"/{TOKEN_PATTERN}(?=[,|]|\Z)")


class Mode(Enum):
    """The node's place in GOPROXY."""

    FALLBACK = auto()  # first, before the user's proxies
    STRICT = auto()  # alone, because the user chose that
    STRICT_FOR_TEAMS = auto()  # alone, for as long as a team shares private modules


def mode_for_teams(state: GoState, *, needs_strict: bool) -> Mode:
    """Return the mode for a machine whose teams need strict mode or not. The user's own choice of it stays."""
    if state.setup is not None and state.is_strict:
        if not state.setup.strict_for_teams:
            return Mode.STRICT
        # The user has since routed private paths to the node by hand, so a fallback proxy would receive them.
        own_list, private = state.saved["GONOPROXY"], Patterns(state.saved["GOPRIVATE"])
        chosen = subtract_patterns(private, Patterns(",".join(state.added["GOPRIVATE"])))
        if own_list not in ("", VIA_NODE) and subtract_patterns(chosen, Patterns(own_list)):
            return Mode.STRICT_FOR_TEAMS
    return Mode.STRICT_FOR_TEAMS if needs_strict else Mode.FALLBACK


def plan_setup(config: Config, state: GoState, teams: SharedPaths, mode: Mode) -> Change:
    """Put the node in GOPROXY. A repeated setup keeps the original value for `--undo`. Raises UserError."""
    if state.damage is not None:  # It may have the only copy of the user's own GOPROXY.
        raise state.damage
    old, url, addresses = state.record, node_url(config), _own_addresses(config, state)
    if state.setup is not None:
        before, upstream = state.setup.before, state.setup.upstream
    else:
        before = _without_node(state.file.get("GOPROXY"), addresses)
        upstream = _without_node(state.goproxy, addresses) or ""
    earlier = old.team_patterns if old else str(state.added_patterns)
    record = SetupRecord(url, url, before, upstream, None, earlier, mode is Mode.STRICT_FOR_TEAMS)
    if mode is Mode.FALLBACK:
        record = _with_fallback(record, config, old)
    else:
        token = (old.token if old else None) or new_strict_token()
        record = replace(record, written=f"{url}/{token}", token=token)
    return _plan(state, record.written, record, teams)


def plan_for_teams(config: Config, state: GoState, teams: SharedPaths) -> Change:
    """Follow a change of teams. GOPROXY changes only if no team needs the strict mode that was chosen for one."""
    goproxy, record = state.file.get("GOPROXY"), state.record
    if record and state.is_strict and mode_for_teams(state, needs_strict=bool(teams.patterns())) is Mode.FALLBACK:
        record = _with_fallback(record, config, record)
        goproxy = record.written
    return _plan(state, goproxy, record, teams)


def plan_removal(config: Config, state: GoState, *, everything: bool) -> Change:
    """Remove the node and the teams' patterns. Those from before the setup stay, unless `everything` is set."""
    if state.setup is not None:
        goproxy = state.setup.before
    else:
        goproxy, addresses = state.file.get("GOPROXY"), _own_addresses(config, state)
        try:
            goproxy = _without_node(goproxy, addresses)
        except UserError:  # The invalid entries are the user's, so they stay as they are.
            entries = re.findall("[^,|]*[,|]?", goproxy or "")
            others = [entry for entry in entries if not addresses.matches(entry.strip(" \t,|"))]
            goproxy = "".join(others) or None
    kept = NO_PATTERNS if everything or state.record is None else Patterns(state.record.team_patterns)
    return plan(state, Wanted(goproxy, None, kept=kept))


def _with_fallback(record: SetupRecord, config: Config, old: SetupRecord | None) -> SetupRecord:
    """Return `record` with the user's proxies after the node. An `old` value that lacks only the mark is kept."""
    node = f"{record.node}/{config.api_token}" if config.api_token else record.node
    written = f"{node}|{record.upstream}" if record.upstream else node
    if record.upstream and (old is None or old.written != written) and _knows_fallback_mark(config):
        written = f"{node}{FALLBACK_MARK}|{record.upstream}"
    return replace(record, written=written, token=None, strict_for_teams=False)


def _plan(state: GoState, goproxy: str | None, record: SetupRecord | None, teams: SharedPaths) -> Change:
    via_node = bool(teams.patterns()) and record is not None and record.strict
    if via_node and state.saved["GONOPROXY"] != VIA_NODE:
        via_node = not is_node_too_old(state) and not hides_go_environment(os.environ)
    return plan(state, Wanted(goproxy, record, teams.private_patterns(), via_node=via_node))


def is_node_too_old(state: GoState) -> bool:
    """Return whether the running node does not read the credentials and patterns of `go` processes."""
    node = find_node(state.data)
    return node is not None and "commands" not in node.get("status")


def _knows_fallback_mark(config: Config) -> bool:
    """Return whether the node that is running, or else the installed one, serves URLs with FALLBACK_MARK."""
    with suppress(UserError):
        node = find_node(config.data)
        return node is None or "uninspected" in node.get("status")
    return False


def node_url(config: Config) -> str:
    """Return the node's URL for GOPROXY. Raises UsageError for port 0, which changes at every start."""
    if config.listen.port == 0:
        raise UsageError(
            "cannot set GOPROXY: listen has port 0, which changes at every start\n"
            f"hint: choose a fixed port with `{suggest('config set listen 127.0.0.1:PORT')}`"
        )
    listen = config.listen
    host = "127.0.0.1" if listen.host in ("0.0.0.0", "::") else str(listen).rpartition(":")[0]  # noqa: S104
    return f"http://{host}:{listen.port}"


def _own_addresses(config: Config, state: GoState) -> SelfAddresses:
    return SelfAddresses(config.listen, state.record.node if state.record else None)


def _without_node(value: str | None, own_addresses: SelfAddresses) -> str | None:
    """Return `value` without this node's URLs, or None if nothing else is left.

    A value that does not contain the node is returned unchanged. Raises UserError if it is malformed.
    """
    if value is None or value == "":
        return value
    try:
        kept, removed = without_self(parse_goproxy(value), own_addresses)
    except MalformedData as error:
        raise UserError(
            f"invalid GOPROXY={redact_goproxy(value)}: {error.reason}\nhint: fix it with `go env -w GOPROXY=…`"
        ) from error
    if not removed:
        return value
    return format_goproxy(kept) if kept else None


def overriding_variable(change: Change, config: Config) -> str | None:
    """Return this shell's GOPROXY, without secrets, if it overrides the value in Go's env file after `change`."""
    variable = os.environ.get("GOPROXY", "")
    return redacted_value(variable, config) if variable and variable != change.file.get("GOPROXY") else None


def require_effect(change: Change, config: Config) -> Change:
    """Return `change`. Raises UserError if this shell's GOPROXY would override it."""
    if (variable := overriding_variable(change, config)) is not None:
        raise UserError(
            f"cannot set GOPROXY: the environment variable GOPROXY={variable} overrides "
            "`go env -w`\nhint: unset it (check your shell's startup files), then run this command again; "
            "to keep using that proxy, first save it with `go env -w GOPROXY=…`"
        )
    return change


def redacted_value(value: str, config: Config) -> str:
    """Return a GOPROXY value without passwords, signatures and, if this node requires one, its access tokens."""
    shown = redact_goproxy(value)
    if config.api_token:
        shown = _STRICT_TOKEN.sub("/TOKEN", shown.replace(f"/{config.api_token}", "/TOKEN"))
    return shown


def redacted_command(edit: Edit, config: Config) -> str:
    """Return the command that makes an edit, as a line to display, without secrets."""
    if edit.stage is Stage.PROXY and edit.value:
        edit = replace(edit, value=redacted_value(edit.value, config))
    return command_line("go", *edit.arguments)


def private_lists_to_restore(change: Change) -> dict[str, str | None]:
    """Return the private lists that undoing a setup must restore. None means that a list was absent.

    A strict setup also sets GONOPROXY when the user joins a team later, so it is listed even if it is still unset.
    """
    file = change.state.file
    lists = {edit.name: file.get(edit.name) for edit in change.edits if edit.stage is not Stage.PROXY}
    if file.get("GONOPROXY", "") in ("", VIA_NODE):  # An earlier strict setup wrote that value, not the user.
        lists.pop("GONOPROXY", None)
        if change.record is not None and change.record.strict:
            lists["GONOPROXY"] = "" if file.get("GONOPROXY") == "" else None
    return lists


def restore_commands(values: Mapping[str, str | None]) -> list[list[str]]:
    """Return the `go` commands that write these values to the env file and remove those that are None."""
    removed = [name for name, value in values.items() if value is None]
    written = [f"{name}={value}" for name, value in values.items() if value is not None]
    return [["go", "env", flag, *words] for flag, words in (("-u", removed), ("-w", written)) if words]


def manual_undo_command(change: Change, config: Config) -> str:
    """Return the command line that undoes a setup without p2pmods, and where to find the secrets that it omits."""
    before = change.record.before if change.record else None
    values = {"GOPROXY": before and redacted_value(before, config), **private_lists_to_restore(change)}
    if os.name == "nt" and len(restore_commands(values)) > 1:
        # cmd and Windows PowerShell share no command separator. An empty value means "unset" to `go`.
        values = {name: value or "" for name, value in values.items()}
    line = " && ".join(command_line(*command) for command in restore_commands(values))
    if before is None or redacted_value(before, config) == before:
        return line
    return f"{line}   (replace … with the credentials saved in {config.data / FILE_NAME})"
