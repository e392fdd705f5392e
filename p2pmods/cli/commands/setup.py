"""`p2pmods setup`, `setup --undo` and `setup --print`: put the node first in GOPROXY, undo that, or preview it."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass, replace
from itertools import chain
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.port_holder import find_listener
from p2pmods.cli.client.settings_and_store import load_settings
from p2pmods.cli.client.version_check import restart_hint
from p2pmods.cli.doctor.finding import go_set_command
from p2pmods.cli.go.goprivate import (
    add_to_go,
    private_route_warning,
    read_added,
    remove_from_go,
    route_private,
    team_patterns,
)
from p2pmods.cli.go.goproxy import (
    manual_undo_command,
    overriding_variable,
    plan_setup,
    private_settings_to_restore,
    read_goproxy,
    redacted_command,
    redacted_value,
    restore_commands,
    value_to_restore,
    write_goproxy,
)
from p2pmods.cli.listen_port import ensure_free_port, replacement_port
from p2pmods.cli.service.activation import held_address, start_hint
from p2pmods.cli.terminal.output import echo, echo_json, table
from p2pmods.config.self_address import SelfAddresses
from p2pmods.config.setup_record import FILE_NAME, delete_setup_record, read_setup_record, write_setup_record
from p2pmods.config.team_patterns import NO_PATTERNS, split_patterns, subtract_patterns
from p2pmods.errors import UsageError, UserError, printable
from p2pmods.gocmd.settings import GoSettings
from p2pmods.gomod.patterns import Patterns
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

    from p2pmods.cli.go.goproxy import GoProxySetting
    from p2pmods.config import Config
    from p2pmods.config.setup_record import SetupRecord
    from p2pmods.reports.cli_json_output import SetupReport


MAX_LINE: Final = 4096  # Characters in a printed line. A team's patterns can take 2,000.


@dataclass(frozen=True, slots=True)
class GoProxyChange:
    """The current GOPROXY and setup record, and the `wanted` record, which includes the new GOPROXY."""

    setting: GoProxySetting
    record: SetupRecord | None
    wanted: SetupRecord

    @property
    def is_done(self) -> bool:
        return self.setting.in_file == self.wanted.written and self.record == self.wanted


def setup(flags: Mapping[str, object], *, strict: bool) -> None:
    """Put the node first in GOPROXY and record the old value."""
    ensure_free_port(flags)
    config = load_settings(flags, show_notices=False)
    change = plan_goproxy(config, strict=strict)
    setting, wanted = change.setting, change.wanted
    # Stop routing private modules to the proxy list before a fallback proxy is added to it.
    private = [] if strict else route_private(config.data, os.environ, is_only_proxy=False)
    if change.is_done:
        echo("The `go` command is already set up to use p2pmods.")
        rows = [("GOPROXY", redacted_value(wanted.written, config))]
    else:
        apply_goproxy(config, change)
        echo("The `go` command now uses p2pmods.")
        rows = [
            ("Old GOPROXY", redacted_value(setting.effective, config)),
            ("New GOPROXY", redacted_value(wanted.written, config)),
        ]
    try:
        private += add_to_go(config.data, team_patterns(config.data), os.environ)
        private += route_private(config.data, os.environ, is_only_proxy=strict)
    finally:
        current = read_goproxy(os.environ)
        manual = manual_undo_command(wanted, config, private_settings_to_restore(setting, current, strict=strict))
        _print_rows([*rows, ("Undo", f"`{suggest('setup --undo')}`, or without p2pmods: {manual}")])
    echo()
    if (bypass := private_route_warning(config.data, os.environ)) is not None:
        private.append(f"warning: {bypass}")
    print_messages([*sharing_lines(config), *node_lines(config), *private])


def plan_goproxy(config: Config, *, strict: bool) -> GoProxyChange:
    """Return the change that puts the node first in GOPROXY. Raises UserError if it could not take effect."""
    setting, record = read_goproxy(os.environ), read_setup_record(config.data)
    wanted = _plan(config, setting, record, strict=strict)
    if (variable := overriding_variable(wanted.written, os.environ)) is not None:
        raise UserError(
            f"cannot set GOPROXY: the environment variable GOPROXY={redacted_value(variable, config)} overrides "
            "`go env -w`\nhint: unset it (check your shell's startup files), then run this command again; "
            "to keep using that proxy, first save it with `go env -w GOPROXY=…`"
        )
    return GoProxyChange(setting, record, wanted)


def apply_goproxy(config: Config, change: GoProxyChange) -> None:
    """Write the new GOPROXY, and record the old one. Raises UserError."""
    write_setup_record(config.data, change.wanted)
    try:
        _write_and_check(change.setting, change.wanted, config)
    except UserError:
        _restore_record(config.data, change.setting, change.record)
        raise


def _print_rows(rows: Iterable[tuple[str, str]]) -> None:
    for line in table(rows, indent="  "):
        echo(line)


def print_messages(texts: Iterable[str]) -> None:
    """Print texts that may contain external input, each hint on its own line."""
    for text in texts:
        line, *hints = text.split("\nhint: ")
        echo(printable(line, MAX_LINE))
        for advice in hints:
            echo(f"hint: {printable(advice, MAX_LINE)}")


def node_lines(config: Config) -> list[str]:
    """Explain why `go` would not find the node at the address in GOPROXY. The list is empty if it would."""
    try:
        node = find_node(config.data)
    except UserError as error:
        return [f"warning: {error}"]
    address = urlsplit(node_url(config))
    if node is not None:
        elsewhere = (
            f"The node is running at {node.api}, not at the address in GOPROXY.\nhint: {restart_hint(config.data)}"
        )
        return [] if urlsplit(node.api).port == address.port else [elsewhere]
    if held_address(config.data) is not None:  # The next request starts the node.
        return []
    assert address.hostname is not None
    assert address.port is not None
    holder = find_listener(address.hostname, address.port)
    if holder is None:
        problem, advice = "", start_hint(config.data)
    else:
        problem = f", and `go` now sends its requests to {holder} at {address.netloc}"
        advice = f"stop that program, or set listen to a free port and run `{suggest('setup')}` again"
    return [f"p2pmods is not running{problem}.\nhint: {advice}"]


def sharing_lines(config: Config) -> list[str]:
    """Describe what peers can see and download, or why peer sharing is off."""
    from p2pmods.node.swarm_runner import mesh_disabled_reason

    problem = mesh_disabled_reason(config)
    if problem is not None or config.sumdb is None:
        reason, separator, advice = (problem or "").partition("\nhint: ")
        return [f"Peer sharing is off: {reason}.{separator}{advice}"]
    patterns = ",".join(dict.fromkeys(split_patterns(config.private)))
    private = f", except {patterns}" if patterns else ", because no private patterns are set"
    return [
        f"Peers can see the path of every module you request{private}.",
        f"Peers can download your cached modules that were verified by {config.sumdb.name}.",
        *([] if patterns else ["hint: list your private modules in GOPRIVATE to hide their paths"]),
        "hint: set mesh = false in config.toml to turn off peer sharing",
    ]


def _write_and_check(setting: GoProxySetting, wanted: SetupRecord, config: Config) -> None:
    current = write_goproxy(setting, wanted.written, os.environ)
    if current != wanted.written:
        raise UserError(
            f"cannot set GOPROXY: `go env GOPROXY` still reports {redacted_value(current, config)}, so something "
            f"overrides Go's env file\nhint: undo the change with {manual_undo_command(wanted, config, {})}"
        )


def _restore_record(data: Path, setting: GoProxySetting, record: SetupRecord | None) -> None:
    """Restore the old record if `go` wrote nothing. If that is unknown, keep the new one, which `--undo` needs."""
    with contextlib.suppress(UserError):
        if read_goproxy(os.environ).in_file != setting.in_file:
            return
        if record is None:
            delete_setup_record(data)
        else:
            write_setup_record(data, record)


def undo(flags: Mapping[str, object], *, everything: bool = False) -> None:
    """Remove the node from GOPROXY, and the teams' private paths from GOPRIVATE, GONOPROXY and GONOSUMDB.

    Paths that p2pmods had already added for a team before `setup` ran stay, unless `everything` is set.
    """
    config = load_settings(flags, show_notices=False)
    kept = NO_PATTERNS
    with contextlib.suppress(UserError):  # `_undo_goproxy` reports a damaged record.
        if not everything and (record := read_setup_record(config.data)) is not None:
            kept = Patterns(record.team_patterns)
    for line in route_private(config.data, os.environ, is_only_proxy=False):
        echo(line)
    try:
        _undo_goproxy(config)
    finally:
        removed = remove_from_go(config.data, kept, os.environ)
        goprivate = GoSettings(os.environ).get("GOPRIVATE")
        if removed and (paths := subtract_patterns(team_patterns(config.data), Patterns(goprivate))):
            private = f"{goprivate},{paths}".lstrip(",")
            removed.append(
                f"warning: `go` can now send your team's private module paths ({paths}) to public servers\n"
                f"hint: keep them private with `{go_set_command('GOPRIVATE', private)}`"
            )
        print_messages(removed)


def is_in_go_settings(data: Path) -> bool:
    """Return whether `undo` has anything to remove from the Go settings."""
    if any(read_added(data).values()) or (data / FILE_NAME).exists():
        return True
    try:
        config, setting = load_settings({"data": str(data)}, show_notices=False), read_goproxy(os.environ)
        return value_to_restore(setting, None, _own_addresses(config, None)) != setting.in_file
    except UserError:  # There is no `go` command, or it has no env file.
        return False


def _undo_goproxy(config: Config) -> None:
    setting, record = read_goproxy(os.environ), read_setup_record(config.data)
    value = value_to_restore(setting, record, _own_addresses(config, record))
    if value == setting.in_file:
        delete_setup_record(config.data)
        current = redacted_value(setting.effective, config)
        echo("Nothing to undo for GOPROXY: Go's env file does not list this node.")
        _print_rows([("GOPROXY", current)])
        return
    echo(f"Restoring GOPROXY with `{redacted_command(value, config)}`.")
    current = write_goproxy(setting, value, os.environ)
    delete_setup_record(config.data)
    _print_rows([("GOPROXY", redacted_value(current, config))])
    if (variable := overriding_variable(value or "", os.environ)) is not None:
        raise UserError(
            f"Go's settings were restored, but the environment variable GOPROXY={redacted_value(variable, config)} "
            "overrides them\nhint: unset it"
        )
    if value and current != value:
        raise UserError(
            f"cannot restore GOPROXY: `go env GOPROXY` reports {redacted_value(current, config)} "
            f"instead of {redacted_value(value, config)}"
        )


def show(flags: Mapping[str, object], *, strict: bool, as_json: bool) -> None:
    """Print what setup would do, without changing anything."""
    config = load_settings(flags, show_notices=False)
    if (new_port := replacement_port(flags)) is not None:
        config = replace(config, listen=replace(config.listen, port=new_port))
    setting, record = read_goproxy(os.environ), read_setup_record(config.data)
    wanted = _plan(config, setting, record, strict=strict)
    if wanted.token and (record is None or record.token is None):
        wanted = replace(wanted, written=f"{wanted.node}/TOKEN")  # The real run would create a different token.
    private = private_settings_to_restore(setting, setting, strict=strict)
    if as_json:
        node_args = ["--data", str(config.data), "--listen", str(config.listen)]
        report: SetupReport = {
            "goproxy": redacted_value(setting.effective, config),
            "in_go_env_file": setting.in_file and redacted_value(setting.in_file, config),
            "set_up": record is not None,
            "would_be": redacted_value(wanted.written, config),
            "command": _command(wanted.written, {}, config, ["setup", *["--strict"] * strict, *node_args]),
            "undo": _command(wanted.before, private, config, ["setup", "--undo", *node_args]),
        }
        echo_json(report)
        return
    is_done = GoProxyChange(setting, record, wanted).is_done
    echo("This is a preview. Nothing was changed.")
    _print_rows(
        [
            ("Current GOPROXY", redacted_value(setting.effective, config)),
            ("Command", "none (already set up)" if is_done else redacted_command(wanted.written, config)),
            ("Undo", manual_undo_command(wanted, config, private)),
        ]
    )
    if (variable := overriding_variable(wanted.written, os.environ)) is not None:
        shown = redacted_value(variable, config)
        echo(f"warning: setup would fail, because the environment variable GOPROXY={shown} overrides `go env -w`")
        echo("hint: unset it (check your shell's startup files)")


def _command(
    value: str | None, others: Mapping[str, str | None], config: Config, fallback_args: list[str]
) -> list[str]:
    """Return the `go` command that sets GOPROXY to `value` and writes `others`.

    If that would reveal a secret or take two commands, return the p2pmods command with `fallback_args` instead.
    """
    is_printable = value is None or redacted_value(value, config) == value
    first, *more = restore_commands({"GOPROXY": value, **others})
    return first if is_printable and not more else ["p2pmods", *fallback_args]


def _plan(config: Config, setting: GoProxySetting, record: SetupRecord | None, *, strict: bool) -> SetupRecord:
    """Return the setup record that `setup` would save, which includes the new GOPROXY."""
    url = node_url(config)
    url_with_token = f"{url}/{config.api_token}" if config.api_token else url
    team_patterns = (
        record.team_patterns if record else ",".join(dict.fromkeys(chain(*read_added(config.data).values())))
    )
    wanted = plan_setup(setting, record, (url, url_with_token), _own_addresses(config, record), strict=strict)
    return replace(wanted, team_patterns=team_patterns)


def node_url(config: Config) -> str:
    """Return the node's URL for GOPROXY. Raises UsageError for port 0, which changes at every start."""
    if config.listen.port == 0:
        raise UsageError(
            "cannot set GOPROXY: listen has port 0, which changes at every start\n"
            "hint: set listen to a fixed port in config.toml"
        )
    listen = config.listen
    host = "127.0.0.1" if listen.host in ("0.0.0.0", "::") else str(listen).rpartition(":")[0]  # noqa: S104
    return f"http://{host}:{listen.port}"


def _own_addresses(config: Config, record: SetupRecord | None) -> SelfAddresses:
    return SelfAddresses(config.listen, record.node if record else None)
