"""Put a node first in GOPROXY, and later restore exactly the previous value.

Changes are made with `go env -w` and `go env -u`, and checked with `go env`.
"""

from __future__ import annotations

import os
import re
import secrets
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.config.pattern_normalization import VIA_NODE
from p2pmods.config.private_lists import GO_NAMES
from p2pmods.config.self_address import SelfAddresses, without_self
from p2pmods.config.setup_record import FILE_NAME, SetupRecord
from p2pmods.errors import MalformedData, UserError
from p2pmods.gocmd.run_go import find_go, read_go_env, run_go
from p2pmods.gomod.goproxy import format_goproxy, parse_goproxy, redact_goproxy
from p2pmods.suggested_commands import command_line
from p2pmods.system.files import open_for_reading

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.config import Config

MAX_ENV_FILE: Final = 1 << 20
_STRICT_TOKEN: Final = re.compile(r"/[0-9a-f]{32}(?=[,|]|\Z)")


@dataclass(frozen=True, slots=True)
class GoProxySetting:
    """The current GOPROXY. `effective` is what `go env` reports, and `file` holds all settings in Go's env file."""

    go: Path
    effective: str
    file: Mapping[str, str]

    @property
    def in_file(self) -> str | None:
        """GOPROXY in the env file, or None if it is absent."""
        return self.file.get("GOPROXY")


def read_goproxy(environ: Mapping[str, str]) -> GoProxySetting:
    """Return the current GOPROXY. Raises UserError if there is no `go` command or GOENV is off."""
    go = find_go(environ)
    if go is None:
        raise UserError("cannot find the `go` command\nhint: install Go, or add it to PATH")
    values = read_go_env(go, ["GOPROXY", "GOENV"], environ)
    file = values.get("GOENV", "")
    if file in ("", "off"):
        raise UserError(
            "cannot change Go's settings: GOENV is off\n"
            "hint: unset GOENV, or add the node to the GOPROXY environment variable"
        )
    return GoProxySetting(go, values.get("GOPROXY", ""), read_env_file(Path(file)))


def read_env_file(path: Path) -> dict[str, str]:
    """Parse Go's env file as cmd/go does: NAME=value lines that start with a capital. The last one wins."""
    try:
        with open_for_reading(path) as file:
            text = file.read(MAX_ENV_FILE).decode("utf-8", "surrogateescape")
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise UserError(f"cannot read Go's settings in {path}: {error.strerror}") from error
    pairs = (line.removesuffix("\r").partition("=") for line in text.split("\n"))
    return {name: value for name, equals, value in pairs if equals and "A" <= name[:1] <= "Z"}


def plan_setup(
    setting: GoProxySetting,
    record: SetupRecord | None,
    urls: tuple[str, str],
    own_addresses: SelfAddresses,
    *,
    strict: bool,
) -> SetupRecord:
    """Return what `setup` should write and record. A repeated setup keeps the original value for `--undo`.

    `urls` are the node's bare URL and the URL that includes the API token, if one is set.
    """
    node, with_token = urls
    if record is not None and setting.in_file == record.written:
        before, upstream = record.before, record.upstream
    else:
        before, upstream = (
            _without_node(setting.in_file, own_addresses),
            _without_node(setting.effective, own_addresses) or "",
        )
    if strict:
        token = (record.token if record else None) or secrets.token_hex(16)
        return SetupRecord(node, f"{node}/{token}", before, upstream, token)
    return SetupRecord(node, f"{with_token}|{upstream}" if upstream else with_token, before, upstream, None)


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


def value_to_restore(setting: GoProxySetting, record: SetupRecord | None, own_addresses: SelfAddresses) -> str | None:
    """Return the GOPROXY value for Go's env file without the node, or None if GOPROXY should be removed from it."""
    if record is not None and setting.in_file == record.written:
        return record.before
    return _without_node(setting.in_file, own_addresses)


def go_arguments(value: str | None) -> list[str]:
    """Return the `go` arguments that write `value` to the env file, or remove GOPROXY from it if `value` is None."""
    return ["env", "-u", "GOPROXY"] if value is None else ["env", "-w", f"GOPROXY={value}"]


def redacted_value(value: str, config: Config) -> str:
    """Return a GOPROXY value without passwords, signatures and, if this node requires one, its access tokens."""
    shown = redact_goproxy(value)
    if config.api_token:
        shown = _STRICT_TOKEN.sub("/TOKEN", shown.replace(f"/{config.api_token}", "/TOKEN"))
    return shown


def redacted_command(value: str | None, config: Config) -> str:
    """Return the command for `go_arguments(value)` as a line to display, without secrets."""
    return command_line("go", *go_arguments(None if value is None else redacted_value(value, config)))


def private_settings_to_restore(
    before: GoProxySetting, after: GoProxySetting, *, strict: bool
) -> dict[str, str | None]:
    """Return the private-path settings that undoing the setup must restore. None means that a setting was absent.

    A strict setup also sets GONOPROXY when the user joins a team later, so it is listed even if it is still unset.
    """
    changed = {name: before.file.get(name) for name in GO_NAMES if before.file.get(name) != after.file.get(name)}
    if changed.get("GONOPROXY") == VIA_NODE:  # An earlier strict setup wrote this value, not the user.
        del changed["GONOPROXY"]
    if strict and after.file.get("GONOPROXY", "") in ("", VIA_NODE):
        changed["GONOPROXY"] = "" if before.file.get("GONOPROXY") == "" else None
    return changed


def restore_commands(values: Mapping[str, str | None]) -> list[list[str]]:
    """Return the `go` commands that write these values to the env file and remove those that are None."""
    removed = [name for name, value in values.items() if value is None]
    written = [f"{name}={value}" for name, value in values.items() if value is not None]
    return [["go", "env", flag, *words] for flag, words in (("-u", removed), ("-w", written)) if words]


def manual_undo_command(record: SetupRecord, config: Config, private: Mapping[str, str | None]) -> str:
    """Return the command line that undoes the setup without p2pmods, and where to find the secrets that it omits.

    `private` is the result of `private_settings_to_restore`.
    """
    values = {"GOPROXY": record.before and redacted_value(record.before, config), **private}
    if os.name == "nt" and len(restore_commands(values)) > 1:
        # cmd and Windows PowerShell share no command separator. An empty value means "unset" to `go`.
        values = {name: value or "" for name, value in values.items()}
    line = " && ".join(command_line(*command) for command in restore_commands(values))
    if record.before is None or redacted_value(record.before, config) == record.before:
        return line
    return f"{line}   (replace … with the credentials saved in {config.data / FILE_NAME})"


def overriding_variable(wanted: str, environ: Mapping[str, str]) -> str | None:
    """Return the GOPROXY environment variable if it would override `wanted` in Go's env file, or else None."""
    variable = environ.get("GOPROXY", "")
    return variable if variable and variable != wanted else None


def write_goproxy(setting: GoProxySetting, value: str | None, environ: Mapping[str, str]) -> str:
    """Write `value` to Go's env file and return what `go env GOPROXY` reports afterward."""
    run_go(setting.go, go_arguments(value), environ)
    return read_go_env(setting.go, ["GOPROXY"], environ).get("GOPROXY", "")
