"""`p2pmods doctor`: check the Go settings, the disk and the node's status, and print one line for each check."""

from __future__ import annotations

import os
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.port_holder import find_listener
from p2pmods.cli.client.settings_and_store import data_directory, inherited_flags
from p2pmods.cli.client.version_check import restart_hint
from p2pmods.cli.commands.status import next_step, status_report_for, with_verdict
from p2pmods.cli.doctor.disk_checks import check_disk
from p2pmods.cli.doctor.finding import Finding, failed, fixable, go_reset_command, go_set_command, passed, skipped
from p2pmods.cli.doctor.node_checks import node_findings, sumdb_disabled
from p2pmods.cli.go.goprivate import is_strict, private_route_warning, strict_mode_obstacle, team_patterns
from p2pmods.cli.go.goproxy import redacted_value
from p2pmods.cli.service.activation import start_hint
from p2pmods.cli.service.settings import settings_for
from p2pmods.cli.terminal.output import HINT, FailureLine, echo, echo_json, hint_lines, plural
from p2pmods.config.load import GO_KEYS, load_config
from p2pmods.config.pattern_normalization import VIA_NODE, go_pattern_problem, normalize_patterns
from p2pmods.config.private_lists import GO_NAMES
from p2pmods.config.saved_port import LISTEN_PORT_FILE
from p2pmods.config.setup_record import read_setup_record
from p2pmods.config.team_patterns import overbroad_pattern_error
from p2pmods.control.verdict import is_untouched, teams
from p2pmods.errors import P2pmodsError, UserError, printable
from p2pmods.gocmd.run_go import go_env_reader
from p2pmods.gocmd.settings import GoSettings
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.config import Config
    from p2pmods.config.setup_record import SetupRecord
    from p2pmods.reports.cli_json_output import DoctorCheck, DoctorReport
    from p2pmods.reports.status import GoReport, StatusReport

NO_GO: Final = "not checked (the `go` command was not found)"

# The label of each check, keyed by its name in the JSON output. A check that is not listed is shown by that name.
_LABELS: Final = {
    "node": "Node",
    "settings": "Settings",
    "port": "Proxy port",
    "SSL_CERT_FILE": "TLS certificates",
    "SSL_CERT_DIR": "TLS certificates",
    "disk": "Disk",
    "alarms": "Alarms",
    "upstream": "Upstream",
    "checksums": "Checksum database",
    "clock": "Clock",
    "bucket": "Bucket",
    "team": "Team",
    "private": "Private modules",
    "peers": "Peers",
    "firewall": "Firewall",
    "network": "LAN",
    "metered": "Uploads",
    "versions": "Versions",
}


def doctor(data: Path | None, *, as_json: bool) -> int:
    """Run the checks and print the results. Return 1 if any fails. Never starts a node."""
    directory, go = data_directory(data), _go_env()
    try:
        flags = {"data": str(directory)}
        config = load_config({**flags, **inherited_flags(flags)}, os.environ, lambda: go)
        node = find_node(directory)
        status = with_verdict(status_report_for(directory), directory)
    except P2pmodsError as error:  # An invalid setting, an unresponsive node, or a locked or damaged store.
        findings = [failed("node", str(error), f"fix this first, then run `{suggest('doctor')}` again")]
        is_set_up, closing = True, list[str]()
    else:
        findings = list(_findings(config, go, node, status))
        is_set_up, closing = not is_untouched(status, status["go"]), _closing_lines(status, directory)
    if as_json:
        report: DoctorReport = {"checks": list(map(_check_report, findings)), "set_up": is_set_up}
        echo_json(report)
    else:
        for line in format_findings(findings, sys.stdout.encoding, closing):
            echo(line)
    return int(any(finding.remedy is not None for finding in findings))


def _check_report(finding: Finding) -> DoctorCheck:
    return {
        "name": finding.name,
        "ok": finding.remedy is None,
        "checked": finding.is_checked,
        "text": finding.text,
        "cure": finding.remedy,
    }


def _closing_lines(status: StatusReport, data: Path) -> list[str]:
    """Return what the user still has to do before `go` uses a running node, if anything."""
    advice = hint_lines(next_step(status, data))
    if status["api"] is None and not is_untouched(status, status["go"]):
        skip_note = "The network checks were skipped because the node is not running."
        return [skip_note, *hint_lines(start_hint(data))]
    return [status["verdict"]["text"], *advice] if advice else []


def format_findings(findings: Sequence[Finding], encoding: str | None, closing: Sequence[str] = ()) -> list[str]:
    """Return a line for each check, a `hint:` line below each that failed, a summary and the `closing` lines.

    If there are such lines, the summary does not say that all is well.
    """
    tick, cross, dash = _result_symbols(encoding)
    labels = [_LABELS.get(finding.name, finding.name) for finding in findings]
    width, lines = max(map(len, labels)), list[str]()
    for label, finding in zip(labels, findings, strict=True):
        if finding.remedy is None:
            lines.append(f"{tick if finding.is_checked else dash} {label:{width}}  {finding.text}")
        else:
            lines.append(FailureLine(f"{cross} {label:{width}}  {finding.text}"))
            lines.append(f"{' ' * (len(cross) + width)}   hint: {finding.advice}")
    if problems := sum(finding.remedy is not None for finding in findings):
        return [*lines, "", f"Found {plural(problems, 'problem')}.", *closing]
    return [*lines, "", *(closing or ["No problems found."])]


def _result_symbols(encoding: str | None) -> tuple[str, str, str]:
    """Return the symbols for a check that passed, failed and was skipped."""
    try:
        "✓✗".encode(encoding or "ascii")
    except (UnicodeError, LookupError):
        return "ok  ", "FAIL", "-   "
    return "✓", "✗", "-"


def _findings(
    config: Config, go: Mapping[str, str] | None, node: RunningNode | None, report: StatusReport
) -> Iterator[Finding]:
    yield check_notices(config.notices)
    on_demand = report["starts_on_demand"]
    yield check_port(config, node, on_demand=on_demand)
    if go is None:
        yield from (skipped(name, NO_GO) for name in ("GOPROXY", "GOFLAGS", "GOPRIVATE"))
    else:
        yield check_goproxy(config, go, node, uses_node=report["go"]["uses_node"], on_demand=on_demand)
        yield check_goflags(go)
        yield check_private(go)
        yield from check_private_route(config.data, report["go"])
    yield check_certificates(os.environ)
    yield check_disk(config.data, report["trouble"])
    yield check_alarms(report)
    if node is not None:
        yield from node_findings(report, config)
        return
    if config.sumdb is None:
        yield sumdb_disabled(config)
    for team in teams(report["swarms"]):
        yield skipped("team", f"{printable(team['name'])}: not checked (the node is not running)")


def _go_env() -> Mapping[str, str] | None:
    """Return the variables that `go env` reports, or None if there is no `go` command."""
    try:
        return go_env_reader((*GO_KEYS, "GOFLAGS"), os.environ)()
    except UserError:  # For example, a version manager's `go` shim that fails outside a project.
        return GoSettings(os.environ).emulate_go_env()


def check_notices(notices: tuple[str, ...]) -> Finding:
    """Report the first warning that `up` would print about the settings, or pass if there is none."""
    others = [text for text in notices if "can never match a module path" not in text]  # check_private reports those.
    if others:
        return failed("settings", others[0], f"run `{suggest('config')}` to see where each setting comes from")
    return passed("settings", "valid")


def check_port(config: Config, node: RunningNode | None, *, on_demand: bool) -> Finding:
    """Check that the node is listening on its proxy port, or would be able to.

    `on_demand` means that the service manager holds the port. Probing it would start the node.
    """
    if on_demand:
        return passed("port", f"the service listens on {config.listen}, and starts the node at the first request")
    if node is not None:
        return passed("port", f"the node is listening on {node.api}")
    if not config.listen.port:
        return skipped("port", "the node will pick a free port")
    holder = find_listener(config.listen.host, config.listen.port)
    if holder is not None and config.origins["listen"] in ("default", LISTEN_PORT_FILE):
        return passed("port", f"{config.listen} is in use by {holder}; the node will pick a free port")
    if holder is not None:
        other = f"{str(config.listen).rpartition(':')[0]}:{config.listen.port - 1}"
        remedy = f"stop that program, or choose another port with `export P2PMODS_LISTEN={other}`"
        return failed("port", f"{config.listen} is in use by {holder}", remedy)
    return passed("port", f"{config.listen} is free")


def check_goproxy(
    config: Config,
    go: Mapping[str, str],
    node: RunningNode | None,
    *,
    uses_node: bool = False,
    on_demand: bool = False,
) -> Finding:
    """Check that GOPROXY is usable and, after `setup`, that it lists the running node first.

    `uses_node` says that it does so although `setup` may not have been run, as inside `p2pmods run`.
    `on_demand` says that a request starts the stopped node.
    """
    record, value = read_setup_record(config.data), go.get("GOPROXY", "")
    shown = printable(redacted_value(value, config), 300)
    if go.get("GONOPROXY") == VIA_NODE and (record is None or not record.strict or value != record.written):
        text = f"GONOPROXY={VIA_NODE} makes `go` send private module paths to {shown}"
        command = go_reset_command("GONOPROXY", VIA_NODE.__eq__)
        if is_strict(config.data, os.environ):  # Only this shell's variable differs from the setup.
            advice = f"run `unset GOPROXY` to use the node again, or `{command}` to keep that proxy"
            return failed("GOPROXY", f"the GOPROXY variable bypasses the node, and {text}", advice)
        return fixable("GOPROXY", text, command)
    if record is None and value == config.texts["upstream"] == "off":
        return fixable(
            "GOPROXY", "GOPROXY=off disables all module downloads", go_reset_command("GOPROXY", "off".__eq__)
        )
    if record is None and uses_node:
        return passed("GOPROXY", "`go` uses the node first")
    if record is None:
        return skipped("GOPROXY", f"`go` uses {shown or 'its default proxy'}, not the node")
    if value != record.written:
        text = f"`go` uses {shown} instead of the node"
        if os.environ.get("GOPROXY"):
            return fixable("GOPROXY", f"{text}, because the variable overrides Go's settings", "unset GOPROXY")
        return fixable("GOPROXY", text, suggest(f"setup{' --strict' * record.strict}"))
    return _check_set_up_node(config, record, node, on_demand=on_demand)


def _check_set_up_node(config: Config, record: SetupRecord, node: RunningNode | None, *, on_demand: bool) -> Finding:
    """Check that the node is where `setup` has pointed the `go` command."""
    if node is None and not on_demand:
        start = start_hint(config.data)
        if settings_for(config.data) is None:
            start += f", or at every login with `{suggest('service install')}`"
        return failed("GOPROXY", f"`go` uses {record.node} first, but the node is not running", start)
    if node is not None and urlsplit(node.api).port != urlsplit(record.node).port:
        text = f"`go` uses {record.node}, but the node is listening on {node.api}"
        is_set_up = config.listen.port == urlsplit(record.node).port
        return (
            failed("GOPROXY", text, restart_hint(config.data))
            if is_set_up
            else fixable("GOPROXY", text, suggest("setup"))
        )
    if config.cooldown and not record.strict:
        text = (
            "if the cooldown hides every version of a module, "
            "`go` falls back to the next proxy, which has no cooldown"
        )
        return fixable("GOPROXY", text, suggest("setup --strict"))
    return passed("GOPROXY", "`go` uses the node first")


def check_goflags(go: Mapping[str, str]) -> Finding:
    """Check that GOFLAGS does not keep the `go` command from using a proxy."""
    flags = go.get("GOFLAGS", "")
    if _has_vendor(flags):
        text = "-mod=vendor makes `go` build from vendor/ without using any proxy"
        return fixable("GOFLAGS", text, go_reset_command("GOFLAGS", _has_vendor))
    return passed("GOFLAGS", printable(flags) or "not set")


def _has_vendor(flags: str) -> bool:
    return "-mod=vendor" in flags.split()


def check_private(go: Mapping[str, str]) -> Finding:
    """Check that GOPRIVATE, GONOPROXY and GONOSUMDB are well formed and do not match public modules."""
    for name in GO_NAMES:
        found = _pattern_problem(name, go.get(name, ""))
        if found is not None:
            text, intended = found
            remedy = (
                go_set_command(name, intended)
                if intended
                else go_reset_command(name, partial(_pattern_problem, name))
            )
            return fixable(name, text, remedy)
    return passed("GOPRIVATE", printable(go.get("GOPRIVATE", "")) or "not set")


def check_private_route(data: Path, go: GoReport) -> Iterator[Finding]:
    """Check that `go` can get the teams' private modules from teammates. Yield nothing if no team shares any."""
    try:
        patterns, warning = printable(str(team_patterns(data)), 300), private_route_warning(data, os.environ)
    except UserError as error:
        yield failed("team", str(error), "join your teams again")
        return
    if not patterns:
        return
    if warning is None and go["uses_node"]:
        yield passed("private", f"`go` requests {patterns} from the node")
    elif warning is None and go["set_up"]:  # `check_goproxy` reports the cause.
        yield skipped("private", "not checked (`go` does not use the node)")
    elif warning is not None and strict_mode_obstacle(os.environ) is not None:  # No setting of ours would fix it.
        yield skipped("private", warning.replace(HINT, "; "))
    else:
        text = warning or f"`go` does not get {patterns} from teammates, because it does not use the node"
        yield failed("private", text, f"run `{suggest('setup --strict')}`")


def check_alarms(report: StatusReport) -> Finding:
    if count := len(report["alarms"]):
        return fixable("alarms", plural(count, "active alarm"), suggest("alarms"))
    return passed("alarms", "none") if report["node_id"] else skipped("alarms", "not checked (no node has run yet)")


def _pattern_problem(name: str, text: str) -> tuple[str, str] | None:
    """Return the problem with a list of private patterns and the probable intended value, or None if it is fine."""
    if (problem := go_pattern_problem(name, text)) is not None:
        return problem.partition(HINT)[0], ",".join(normalize_patterns(text).patterns)
    for pattern in filter(None, text.split(",")):
        if overbroad_pattern_error(pattern) is not None:
            consequence = "then bypass every proxy" if name == "GONOPROXY" else "are then neither verified nor shared"
            shown = f"{printable(pattern)!r} matches public modules, which {consequence}"
            return shown, ",".join(p for p in text.split(",") if not overbroad_pattern_error(p))
    return None


def check_certificates(environ: Mapping[str, str]) -> Finding:
    """Check that SSL_CERT_FILE and SSL_CERT_DIR point to paths that exist."""
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        for path in filter(None, environ.get(name, "").split(os.pathsep)):
            if not Path(path).exists():
                text = f"{name} points to {printable(path)}, which does not exist, so TLS verification will fail"
                return fixable(name, text, f"unset {name}")
    if paths := environ.get("SSL_CERT_FILE") or environ.get("SSL_CERT_DIR"):
        return passed("SSL_CERT_FILE", printable(paths))
    return skipped("SSL_CERT_FILE", "not checked (the system trust store is used)")
