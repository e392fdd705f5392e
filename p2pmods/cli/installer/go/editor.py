"""The one editor of Go's settings: read them, plan the edits that a command needs, and apply all of them or none.

`go` may run between any two edits, and this process may be killed there. The order of the edits therefore keeps
private paths private at every step:

1. Edits that hide more: new private patterns, and the removal of GONOPROXY=p2pmods.
2. GOPROXY.
3. Edits that hide less: GONOPROXY=p2pmods, which is safe only once the node is the only proxy, and dropped patterns.

Two records make the edits reversible. DATA/setup.json has the earlier GOPROXY, and DATA/go-private.json has the
patterns that were added for teams.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import IntEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, describe_error, printable
from p2pmods.base.system.files import read_regular
from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.cli.installer.go.open_programs import SavedSettings, restart_request
from p2pmods.cli.terminal.output import echo, echo_command, warn
from p2pmods.config.state import setup_record
from p2pmods.config.state.broken_files import read_or_tolerate, tolerate
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.secret_files import write_private_json
from p2pmods.config.state.setup_record import PrivateVia
from p2pmods.config.values.pattern_normalization import (
    VIA_NODE,
    has_users_patterns,
    is_via_node,
    split_via_node,
    via_node_except,
    without_via_node,
)
from p2pmods.config.values.private_lists import GO_NAMES
from p2pmods.config.values.team_patterns import NO_PATTERNS, split_patterns, subtract_patterns
from p2pmods.go.gocmd.run_go import find_go, find_real_go, read_go_env, run_go
from p2pmods.go.gocmd.settings import MAX_ENV_FILE_SIZE, GoSettings, env_file, parse_env_file
from p2pmods.go.gomod.goproxy import redact_goproxy
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.base.problems import Problem
    from p2pmods.cli.installer.rollback import Rollback
    from p2pmods.config.state.setup_record import SetupRecord

AWAITS_EDITS: Final = "waits for the changes above"  # the state of `go` if a change `is_left_to_user`
ADDED_FILE: Final = DeclaredFile.GO_PRIVATE.file_name


@dataclass(frozen=True, slots=True)
class GoState:
    """Go's settings, and the records of what the node on `data` has changed in them.

    `goproxy` is what `go env` reports, and `file` has the settings in `env_file`. `saved` has the three private lists
    without this shell's variables. If the setup record is damaged, `record` is None and `damage` is the error.
    """

    data: Path
    go: Path
    env_file: Path
    goproxy: str
    file: Mapping[str, str]
    saved: Mapping[str, str]
    added: Mapping[str, list[str]]
    record: SetupRecord | None
    damage: BrokenFile | None = None
    goprivate: str = ""  # this shell's variable
    is_read_only: bool = False  # `env_file` belongs to a tool such as Home Manager

    @property
    def setup(self) -> SetupRecord | None:
        """The record, unless the user has changed GOPROXY since it was written."""
        return self.record if self.record and self.file.get("GOPROXY") == self.record.written else None

    @property
    def added_patterns(self) -> Patterns:
        """The patterns that were added to any of the private lists."""
        return Patterns(",".join(dict.fromkeys(item for items in self.added.values() for item in items)))

    @property
    def is_strict(self) -> bool:
        return self.setup is not None and self.setup.strict


@dataclass(frozen=True, slots=True)
class Wanted:
    """The settings that a command asks for.

    `goproxy` is the value for Go's env file, or None to remove it, and `record` is the setup record afterward.
    `private` must be in Go's private lists. Patterns that were added earlier are removed, unless `private` or `kept`
    matches them. `via_node` asks for GONOPROXY=p2pmods, which is granted only in strict mode. The `direct`
    patterns are exempt from it.
    """

    goproxy: str | None
    record: SetupRecord | None
    private: Patterns = NO_PATTERNS
    kept: Patterns = NO_PATTERNS
    via_node: bool = False
    direct: Patterns = NO_PATTERNS


class Stage(IntEnum):
    """When an edit is made. See the module's docstring."""

    HIDE = 1
    PROXY = 2
    REVEAL = 3


@dataclass(frozen=True, slots=True)
class Edit:
    """A change to one setting in Go's env file. `value` is None to remove it."""

    stage: Stage
    name: str
    value: str | None

    @property
    def arguments(self) -> list[str]:
        """The arguments of the `go` command that makes the change."""
        return ["env", "-u", self.name] if self.value is None else ["env", "-w", f"{self.name}={self.value}"]


@dataclass(frozen=True, slots=True)
class Change:
    """The edits to `state` in their order, and the two records afterward."""

    state: GoState
    edits: tuple[Edit, ...]
    record: SetupRecord | None
    added: Mapping[str, list[str]]

    @property
    def is_empty(self) -> bool:
        return not self.edits and self.record == self.state.record

    @property
    def is_left_to_user(self) -> bool:
        return bool(self.edits) and self.state.is_read_only

    @property
    def proxy_edit(self) -> Edit | None:
        return next((edit for edit in self.edits if edit.stage is Stage.PROXY), None)

    @property
    def file(self) -> dict[str, str]:
        """The settings in Go's env file afterward."""
        edited = {**self.state.file, **{edit.name: edit.value for edit in self.edits}}
        return {name: value for name, value in edited.items() if value is not None}

    def restart_request(self) -> Problem | None:
        """Return which running programs must be restarted, if this change begins or ends strict mode."""
        state = self.state
        return restart_request(state.file, SavedSettings(state.env_file, self.file, self.record))


def read_state(data: Path, environ: Mapping[str, str]) -> GoState:
    """Return the current state. Raises UserError if there is no `go` command or GOENV is off."""
    go = find_go(environ)
    if go is None:
        raise UserError("cannot find the `go` command\nhint: install Go, or add it to PATH")
    values = _go_env(go, environ)
    if values.get("GOENV", "") in ("", "off"):
        raise UserError(
            "cannot change Go's settings: GOENV is off\n"
            "hint: unset GOENV, or add the node to the GOPROXY environment variable"
        )
    record, damage = None, None
    try:
        record = setup_record.require_intact_record(data)
    except BrokenFile as error:
        damage = error
    file, settings = Path(values["GOENV"]), saved_settings(environ)
    saved = {name: settings.get(name) for name in GO_NAMES}
    goproxy = values.get("GOPROXY", "")
    goprivate = environ.get("GOPRIVATE", "")
    contents, added = read_env_file(file), read_added(data)
    return GoState(data, go, file, goproxy, contents, saved, added, record, damage, goprivate, _is_read_only(file))


def _is_read_only(file: Path) -> bool:
    existing = next((path for path in (file, *file.parents) if path.exists()), file)
    return not os.access(existing, os.W_OK)


def _go_env(go: Path, environ: Mapping[str, str]) -> Mapping[str, str]:
    """Return GOPROXY and GOENV. After an invalid setting such as GO111MODULE, `go env` works only with -w and -u."""
    try:
        return read_go_env(go, ["GOPROXY", "GOENV"], environ)
    except UserError as error:
        tolerate(file := env_file(environ), error)
        return {"GOPROXY": GoSettings(environ).get("GOPROXY"), "GOENV": str(file or "")}


def saved_settings(environ: Mapping[str, str]) -> GoSettings:
    """Return Go's settings without this shell's GOPROXY and private lists."""
    return GoSettings({**environ, **dict.fromkeys(("GOPROXY", *GO_NAMES), "")})


def read_env_file(path: Path) -> dict[str, str]:
    """Return the settings in Go's env file, which may be missing. Raises UserError."""
    try:
        return parse_env_file(read_regular(path, MAX_ENV_FILE_SIZE))
    except FileNotFoundError:
        return {}
    except OSError as error:
        problem = f"cannot read Go's settings in {path}: {error.strerror}"
        raise UserError(problem, hint="make it a file that you can read, then try again") from error


def read_added(data: Path) -> dict[str, list[str]]:
    """Return the patterns that were added to each private list. A missing or damaged record has none."""
    with suppress(BrokenFile):
        return read_or_tolerate(_require_added, data) or _parse_added({})
    return _parse_added({})


def _require_added(data: Path) -> dict[str, list[str]]:
    hint = "delete it, and remove the patterns of former teams from GOPRIVATE yourself"
    return read_json(data / ADDED_FILE, DeclaredFile.GO_PRIVATE.limit, _parse_added, hint=hint) or _parse_added({})


def _parse_added(record: Mapping[str, list[object]]) -> dict[str, list[str]]:
    return {name: [str(pattern) for pattern in record.get(name, [])] for name in GO_NAMES}


def plan(state: GoState, wanted: Wanted) -> Change:
    """Return the change that leads from `state` to `wanted`. Nothing is read or written."""
    record = wanted.record
    is_strict = record is not None and record.strict and wanted.goproxy == record.written
    may_use_node = is_strict and record is not None and record.private_via is not PrivateVia.GIT
    edits = [] if wanted.goproxy == state.file.get("GOPROXY") else [Edit(Stage.PROXY, "GOPROXY", wanted.goproxy)]
    added = {}
    for name in GO_NAMES:
        old = state.saved[name]
        items, _ = split_via_node(old)
        drops_via_node = name == "GONOPROXY" and is_via_node(old) and has_users_patterns(old) and not may_use_node
        if drops_via_node:
            items = without_via_node(old, state.saved["GOPRIVATE"], state.goprivate)
        earlier = [*state.added[name], *(state.added["GOPRIVATE"] if drops_via_node else ())]
        ours = [item for item in earlier if wanted.private.matches(item) or wanted.kept.matches(item)]
        rest = ",".join(item for item in items.split(",") if item in ours or item not in earlier)
        new = list(split_patterns(_missing_patterns(state, name, rest, wanted.private, may_use_node=may_use_node)))
        value = ",".join(filter(None, [rest, *new]))
        stage = Stage.HIDE if new or drops_via_node else Stage.REVEAL
        if name == "GONOPROXY" and value in ("", VIA_NODE):
            value = VIA_NODE if wanted.via_node and is_strict else ""
            stage = Stage.REVEAL if value else Stage.HIDE
        added[name] = list(dict.fromkeys([*ours, *new]))
        # Until GOPROXY is repaired, the running node may remove GONOPROXY at any moment.
        may_be_removed = value == VIA_NODE and not state.is_strict
        if name == "GONOPROXY":
            value = ",".join(
                via_node_except(wanted.direct) if item == VIA_NODE else item for item in value.split(",")
            )
        if value != old or may_be_removed:
            edits.append(Edit(stage, name, value or None))
    return Change(state, tuple(sorted(edits, key=lambda edit: edit.stage)), record, added)


def _missing_patterns(state: GoState, name: str, value: str, private: Patterns, *, may_use_node: bool) -> Patterns:
    """Return the patterns to add to the list `name`, which is `value`, so that `go` keeps `private` to itself."""
    missing = subtract_patterns(private, Patterns(value))
    if name == "GOPRIVATE":
        return missing
    if not value:  # The other two lists default to GOPRIVATE.
        return NO_PATTERNS
    if name == "GONOSUMDB":
        return missing
    if may_use_node or value == VIA_NODE:
        return NO_PATTERNS
    # Paths in GOPRIVATE that GONOPROXY omits are meant to come from a corporate proxy. That does not apply to those
    # that were added in strict mode, in which GONOPROXY did not need them. If a command was killed while it ended
    # that mode, only the recorded route still shows it.
    record = state.record
    was_strict = record is not None and (record.strict or record.private_via is PrivateVia.NODE)
    ours = state.added["GOPRIVATE"] if was_strict else []
    chosen = ",".join(item for item in state.saved["GOPRIVATE"].split(",") if item not in ours)
    return subtract_patterns(missing, Patterns(chosen))


def apply(change: Change, rollback: Rollback, environ: Mapping[str, str], *, has_warned: bool = False) -> None:
    """Make the edits and save the records, after telling `rollback` how to undo that. Raises UserError.

    The request for a restart comes first, unless the caller `has_warned` the user. If Go's env file is read-only,
    the edits are printed instead.
    """
    state, data = change.state, change.state.data
    if change.is_empty and change.added == state.added:
        return
    if not has_warned and (request := change.restart_request()) is not None:
        warn(str(request))
    if change.is_left_to_user:
        _ask_for_edits(change)
        change = replace(change, edits=(), added=_both_added(change))
    try:
        _set_aside_if_damaged(data)
        rollback.keep_go_file(state.env_file, records=[data / setup_record.FILE_NAME, data / ADDED_FILE])
        # The records must cover every edit that has been made, even if this process is killed.
        if change.record is not None and change.record != state.record:
            setup_record.write_setup_record(data, change.record)
        both = _both_added(change)
        if both != state.added:
            write_private_json(data / ADDED_FILE, both)
        make_edits(change, environ)
        if both != change.added:
            write_private_json(data / ADDED_FILE, change.added)
        if change.record is None and state.record is not None:
            setup_record.delete_setup_record(data)
    except OSError as error:
        raise UserError(f"cannot change {error.filename or data}: {describe_error(error)}") from error


def make_edits(change: Change, environ: Mapping[str, str]) -> None:
    """Like `apply`, but without the records and without a rollback."""
    go = _working_go(change.state.go, environ)
    for edit in change.edits:
        run_go(go, edit.arguments, environ)
        if edit.stage is Stage.PROXY and edit.value:
            _check_goproxy(go, edit.value, environ)


def _both_added(change: Change) -> dict[str, list[str]]:
    return {name: list(dict.fromkeys([*change.state.added[name], *change.added[name]])) for name in GO_NAMES}


def _ask_for_edits(change: Change) -> None:
    """Print the edits for a read-only file. Raises UserError if `go` would stop working without them."""
    echo(f"{printable(str(change.state.env_file))} is read-only. Make these changes in the tool that manages it:")
    for edit in change.edits:
        if edit.value is None:
            echo_command(f"  Remove {edit.name}.")
            continue
        shown = redact_goproxy(edit.value) if edit.stage is Stage.PROXY else edit.value
        echo_command(f"  {edit.name}={shown}")
        if shown != edit.value:
            echo("  Replace … with the credentials in your present GOPROXY.")
    if change.state.is_strict and change.proxy_edit:
        raise UserError("the node is still the only proxy", hint="make those changes, then run this command again")


def _set_aside_if_damaged(data: Path) -> None:
    """Replace a damaged record of the added patterns with a backup of it. Raises OSError."""
    try:
        _require_added(data)
    except BrokenFile as broken:
        broken.back_up()
        broken.path.unlink(missing_ok=True)


def _working_go(go: Path, environ: Mapping[str, str]) -> Path:
    """Return `go`, unless it is a version manager's script that does not work in this directory."""
    try:
        run_go(go, ["env", "GOENV"], environ)
    except UserError:
        return find_real_go(environ) or go
    return go


def _check_goproxy(go: Path, value: str, environ: Mapping[str, str]) -> None:
    current = _go_env(go, {**environ, "GOPROXY": ""}).get("GOPROXY", "")
    if current != value:
        raise UserError(
            f"cannot set GOPROXY: `go env GOPROXY` still reports {redact_goproxy(current)}\n"
            f"hint: check whether {go} is a script that overrides Go's settings"
        )
