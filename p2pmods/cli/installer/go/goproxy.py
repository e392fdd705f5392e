"""The node's URL for GOPROXY, and how to display and undo a change to GOPROXY without revealing secrets."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UsageError, UserError
from p2pmods.base.suggested_commands import command_line, suggest
from p2pmods.cli.installer.go.editor import Stage
from p2pmods.config.state.setup_record import FILE_NAME, TOKEN_PATTERN
from p2pmods.config.values.pattern_normalization import (
    has_users_patterns,
    is_via_node,
    without_via_node,
)
from p2pmods.go.gomod.goproxy import redact_goproxy

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.cli.installer.go.editor import Change, Edit
    from p2pmods.config import Config

_STRICT_TOKEN: Final = re.compile(rf"/{TOKEN_PATTERN}(?=[,|]|\Z)")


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


def overriding_variable(change: Change, config: Config) -> str | None:
    """Return this shell's GOPROXY, without secrets, if it overrides the value in Go's env file after `change`."""
    variable = os.environ.get("GOPROXY", "")
    return redacted_value(variable, config) if variable and variable != change.file.get("GOPROXY") else None


def require_effect(change: Change, config: Config) -> None:
    """Raise UserError if this shell's GOPROXY would override `change`."""
    if (variable := overriding_variable(change, config)) is not None:
        raise UserError(
            f"cannot set GOPROXY: the environment variable GOPROXY={variable} overrides "
            "`go env -w`\nhint: unset it (check your shell's startup files), then run this command again; "
            "to keep using that proxy, first save it with `go env -w GOPROXY=…`"
        )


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
    if not has_users_patterns(file.get("GONOPROXY", "")):
        lists.pop("GONOPROXY", None)
        if change.record is not None and change.record.strict:
            lists["GONOPROXY"] = "" if file.get("GONOPROXY") == "" else None
    elif is_via_node(file["GONOPROXY"]):
        lists["GONOPROXY"] = without_via_node(file["GONOPROXY"], file.get("GOPRIVATE", ""), change.state.goprivate)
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
