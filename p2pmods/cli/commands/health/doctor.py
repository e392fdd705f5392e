"""`p2pmods doctor`: print a line for each health check of `status`, and for each probe of the local machine."""

from __future__ import annotations

import os
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods import __version__
from p2pmods.base.errors import P2pmodsError, UserError, printable, problem_of
from p2pmods.base.problems import Code, Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.port_holder import find_listener
from p2pmods.cli.client.settings_and_store import data_directory, inherited_flags
from p2pmods.cli.client.version_check import describe_mismatch, restart_hint, upgrade_hint
from p2pmods.cli.commands.health.status import next_step, problems_of, status_report_for, with_verdict
from p2pmods.cli.doctor.disk_checks import check_disk
from p2pmods.cli.doctor.docker_firewall import check_docker_firewall
from p2pmods.cli.doctor.finding import go_reset_command, go_set_command, passed, skipped
from p2pmods.cli.doctor.git_hosts import check_git_hosts
from p2pmods.cli.doctor.node_route import check_node_route
from p2pmods.cli.doctor.node_state import describe_node
from p2pmods.cli.doctor.private_route import check_private_route
from p2pmods.cli.doctor.web_proxy import check_web_proxy
from p2pmods.cli.installer.go.goprivate import is_strict
from p2pmods.cli.installer.go.goproxy import redacted_value
from p2pmods.cli.installer.go.sumdb_fallback import fallback_problem
from p2pmods.cli.installer.plan import plan_on
from p2pmods.cli.installer.service.activation import start_hint
from p2pmods.cli.installer.service.fallback import login_problem
from p2pmods.cli.installer.service.settings import settings_for
from p2pmods.cli.options import data_option, json_option
from p2pmods.cli.report.mesh import teammates_text
from p2pmods.cli.terminal.output import FailureLine, echo, echo_json, hint_lines, plural
from p2pmods.config.settings.load import GO_KEYS, load_config
from p2pmods.config.settings.rule_warnings import rule_warnings
from p2pmods.config.state.saved_port import LISTEN_PORT_FILE
from p2pmods.config.state.setup_record import read_setup_record
from p2pmods.config.values.pattern_normalization import (
    VIA_NODE,
    go_pattern_problem,
    is_via_node,
    normalize_patterns,
    without_via_node,
)
from p2pmods.config.values.private_lists import GO_NAMES
from p2pmods.config.values.team_patterns import overbroad_pattern_error
from p2pmods.go.gocmd.run_go import go_env_reader
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.node.control.health import (
    Finding,
    Severity,
    failed,
    find_problems,
    fixable,
    notice,
    team_problem,
    unreported,
)
from p2pmods.node.control.verdict import is_server, is_untouched, teams

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from p2pmods.base.reports.cli_json_output import DoctorCheck, DoctorReport
    from p2pmods.base.reports.status import GoReport, StatusReport
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.config import Config
    from p2pmods.config.state.setup_record import SetupRecord

NO_GO: Final = "not checked (the `go` command was not found)"

# The label of each check, keyed by its name in the JSON output, in the order in which they are printed.
_LABELS: Final = {
    "node": "Node",
    "settings": "Settings",
    "setup": "Setup",
    "port": "Proxy port",
    **{name: name for name in ("GOPROXY", "GOFLAGS", *GO_NAMES)},
    "private": "Private modules",
    "withheld": "Possibly private",
    "git": "Git host",
    "programs": "Open programs",
    "commands": "Go commands",
    "fallback": "Fallback",
    "lingering": "Lingering",
    "restart": "Changed settings",
    "rules": "Rules",
    "refused": "Refused versions",
    "web_proxy": "Web proxy",
    "SSL_CERT_FILE": "TLS certificates",
    "SSL_CERT_DIR": "TLS certificates",
    "disk": "Disk",
    "alarms": "Alarms",
    "upstream": "Upstream",
    "checksums": "Checksum database",
    "clock": "Clock",
    "HTTPS": "HTTPS",
    "containers": "Docker firewall",
    "bucket": "Bucket",
    "team": "Team",
    "policy": "Team policy",
    "peers": "Peers",
    "firewall": "Firewall",
    "network": "LAN",
    "mDNS": "mDNS",
    "VPN": "VPN",
    "metered": "Uploads",
    "versions": "Versions",
    "downloads": "Downloads",
    "projects": "Projects",
}


@data_option
@json_option
def doctor(data: Path | None, *, as_json: bool) -> int:
    """Checks your Go settings, the disk and the current project's Git hosts and, if the node is running, its
    upstream, clock, network, teams and peers. Suggests a fix for each problem, and exits with status 1 if it finds
    any.

    Examples:
      p2pmods doctor
    """
    directory = data_directory(data)
    go = _go_env()
    try:
        flags = {"data": str(directory)}
        config = load_config({**flags, **inherited_flags(flags)}, os.environ, lambda: go)
        node = find_node(directory)
        status = with_verdict(status_report_for(directory), directory)
    except P2pmodsError as error:  # An invalid setting, an unresponsive node, or a locked or damaged store.
        findings = [failed("node", problem_of(error), f"fix this first, then run `{suggest('doctor')}` again")]
        is_set_up = True
        closing = list[str]()
    else:
        findings = merge(problems_of(status, directory), list(_probes(config, go, node, status)))
        is_set_up = not is_untouched(status, status["go"])
        closing = _closing_lines(status, directory)
    if as_json:
        report: DoctorReport = {"checks": list(map(_check_report, findings)), "set_up": is_set_up}
        echo_json(report)
    else:
        for line in format_findings(findings, sys.stdout.encoding, closing):
            echo(line)
    return int(any(finding.severity is Severity.FAILED for finding in findings))


def _check_report(finding: Finding) -> DoctorCheck:
    return {
        "name": finding.name,
        "ok": finding.severity is not Severity.FAILED,
        "severity": finding.severity,
        "checked": finding.severity is not Severity.SKIPPED,
        "text": finding.text,
        "cure": finding.remedy,
    }


def _closing_lines(status: StatusReport, data: Path) -> list[str]:
    """Return what the user still has to do before `go` uses a running node, if anything."""
    advice = hint_lines(next_step(status, data))
    if status["api"] is None and not is_untouched(status, status["go"]):
        skip_note = "The node's network checks were skipped because it is not running."
        is_advised = status["go"]["set_up"] and not status["starts_on_demand"]  # by the GOPROXY check
        return [skip_note, *hint_lines("" if is_advised else start_hint(data))]
    return [status["verdict"]["text"], *advice] if advice else []


def format_findings(findings: Sequence[Finding], encoding: str | None, closing: Sequence[str] = ()) -> list[str]:
    """Return a line for each check, a `hint:` line below each problem, a summary and the `closing` lines.

    If there are such lines, the summary does not say that all is well.
    """
    symbols = dict(zip(Severity, _result_symbols(encoding), strict=True))
    labels = [_LABELS.get(finding.name, finding.name) for finding in findings]
    width = max(map(len, labels))
    lines = list[str]()
    for label, finding in zip(labels, findings, strict=True):
        line = f"{symbols[finding.severity]} {label:{width}}  {finding.text}"
        lines.append(FailureLine(line) if finding.severity is Severity.FAILED else line)
        if finding.advice:
            lines.append(f"{' ' * (len(symbols[finding.severity]) + width)}   hint: {finding.advice}")
    counts = Counter(finding.severity for finding in findings)
    nouns = {Severity.FAILED: "problem", Severity.NOTICE: "warning"}
    if found := [plural(counts[severity], noun) for severity, noun in nouns.items() if counts[severity]]:
        return [*lines, "", f"Found {' and '.join(found)}.", *closing]
    return [*lines, "", *(closing or ["No problems found."])]


def _result_symbols(encoding: str | None) -> Sequence[str]:
    """Return the symbol for each severity."""
    try:
        "✓✗".encode(encoding or "ascii")
    except (UnicodeError, LookupError):
        return "ok  ", "-   ", "WARN", "FAIL"
    return "✓-!✗"


def merge(problems: list[Finding], probes: list[Finding]) -> list[Finding]:
    """Return the rows for the `problems` that `status` reports and for `probes`, in the order of the labels.

    A probe that fails replaces the problems of its name, because it knows the exact cause. Otherwise they replace it.
    """
    explained = [probe for probe in probes if probe.severity is Severity.FAILED]
    problems = [p for p in problems if not any(p.name == probe.name or p.text == probe.text for probe in explained)]
    replaced = {problem.name for problem in problems} - {"team"}  # Each team has its own row.
    rows = [probe for probe in probes if probe.name not in replaced or probe.remedy is not None]
    order = {name: index for index, name in enumerate(_LABELS)}
    return sorted([*rows, *problems], key=lambda row: order.get(row.name, len(order)))


def _probes(
    config: Config, go: Mapping[str, str] | None, node: RunningNode | None, report: StatusReport
) -> Iterator[Finding]:
    yield from _check_settings(config, go or {}, report)
    on_demand = report["starts_on_demand"]
    yield check_port(config, node, on_demand=on_demand)
    if go is None:
        yield from (skipped(name, NO_GO) for name in ("GOPROXY", "GOFLAGS", "GOPRIVATE"))
    else:
        yield check_goproxy(config, go, node, state=report["go"], on_demand=on_demand)
        yield from _check_setup(config.data, report["go"])
        yield check_goflags(go)
        yield check_private(go)
        yield from () if is_server(report) else check_private_route(config.data, report["go"])
        yield from check_node_route(config.data)
        yield from check_git_hosts(config, report)
        if (problem := fallback_problem(config, read_setup_record(config.data))) is not None:
            yield notice("fallback", problem)
    yield from (Finding("withheld", item["text"], Severity.NOTICE, item["hint"]) for item in report["notices"])
    yield from check_docker_firewall(config, config.listen.port if node is None else urlsplit(node.api).port)
    service = settings_for(config.data)
    yield from check_web_proxy(config, os.environ, {} if service is None else service.environ)
    yield check_certificates(os.environ)
    if not report["trouble"]:
        yield check_disk(config.data)
    yield passed("alarms", "none") if report["node_id"] else skipped("alarms", "not checked (no node has run yet)")
    yield from _explain_sumdb_off(config, report)
    for team in teams(report["swarms"]):
        if node is None:
            yield skipped("team", f"{printable(team['name'])}: not checked (the node is not running)")
        elif report["mesh"]["state"] != "off" and team_problem(team) is None:
            yield passed("team", f"{printable(team['name'])}: {teammates_text(team)}")
    if node is not None and "health" not in report:
        yield failed("versions", "the running node is older than the installed program", upgrade_hint(config.data))
    elif node is not None:
        if (version := report["version"]) is not None and version != __version__:
            yield failed("node", describe_mismatch(version), upgrade_hint(config.data))
        yield from describe_node(report)


def _check_setup(data: Path, go: GoReport) -> Iterator[Finding]:
    """Yield each repair that `on` would make. Other checks fail if the difference keeps `go` from using the node."""
    if not go["set_up"] or go.get("off"):
        return
    try:
        difference = plan_on(data)
    except UserError as error:
        yield skipped("setup", f"not checked ({printable(problem_of(error).text, 300)})")
        return
    settings = settings_for(data)
    at_login = None if settings is None else login_problem(settings, is_strict=difference.is_strict)
    if at_login is not None:
        yield notice("setup", at_login)
    if settings is None or at_login is not None:  # `setup` alone installs no service, so none is missing.
        difference = replace(difference, service=None)
    repairs = difference.repairs()
    yield from (notice("setup", f"needs a repair: {text}", f"run `{suggest('on')}`") for text in repairs)
    if not repairs and at_login is None:
        yield passed("setup", "nothing to repair")


def _check_settings(config: Config, go: Mapping[str, str], report: StatusReport) -> Iterator[Finding]:
    if (notices := unreported(config.notices, report)) or not config.notices:
        yield check_notices(notices, go)
    yield from (notice("rules", warning) for warning in rule_warnings(config))


def _explain_sumdb_off(config: Config, report: StatusReport) -> Iterator[Finding]:
    """Yield the remedy for a checksum database that is disabled by Go's settings, or only in the running node."""
    for problem in find_problems(report):
        if (problem.name, problem.code) == ("checksums", Code.TURNED_OFF):
            if config.sumdb is not None:
                yield failed(problem.name, problem.text, restart_hint(config.data))
            elif "GOSUMDB" in config.origins["sumdb"]:
                yield fixable(problem.name, problem.text, go_reset_command("GOSUMDB", "off".__eq__))


def _go_env() -> Mapping[str, str] | None:
    """Return the variables that `go env` reports, or None if there is no `go` command."""
    try:
        return go_env_reader((*GO_KEYS, "GOFLAGS"), os.environ)()
    except UserError:  # For example, a version manager's `go` shim that fails outside a project.
        return GoSettings(os.environ).emulate_go_env()


def check_notices(notices: Sequence[str], go: Mapping[str, str]) -> Finding:
    """Report the first warning that `up` would print about the settings, or pass if there is none."""
    reported = {go_pattern_problem(name, go.get(name, "")) for name in GO_NAMES}  # by `check_private`
    if others := [text for text in notices if text not in reported]:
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
        remedy = f"stop that program, or choose another port with `{suggest(f'config set listen {other}')}`"
        return failed("port", f"{config.listen} is in use by {holder}", remedy)
    return passed("port", f"{config.listen} is free")


def check_goproxy(
    config: Config,
    go: Mapping[str, str],
    node: RunningNode | None,
    *,
    state: GoReport,
    on_demand: bool = False,
) -> Finding:
    """Check that GOPROXY is usable and, after `setup`, that it lists the running node first.

    `state` is the same as `status` shows. `on_demand` says that a request starts the stopped node.
    """
    record = read_setup_record(config.data)
    value = go.get("GOPROXY", "")
    shown = printable(redacted_value(value, config), 300)
    if state.get("exposes_private"):
        text = f"GONOPROXY={VIA_NODE} makes `go` send private module paths to {shown}"
        rest = without_via_node(go.get("GONOPROXY", ""), go.get("GOPRIVATE", ""))
        command = go_set_command("GONOPROXY", rest) if rest else go_reset_command("GONOPROXY", is_via_node)
        if is_strict(config.data, os.environ):  # Only this shell's variable differs from the setup.
            advice = f"run `unset GOPROXY` to use the node again, or `{command}` to keep that proxy"
            return failed("GOPROXY", f"the GOPROXY variable bypasses the node, and {text}", advice)
        return fixable("GOPROXY", text, command)
    if record is None and value == config.texts["upstream"] == "off":
        return fixable(
            "GOPROXY", "GOPROXY=off disables all module downloads", go_reset_command("GOPROXY", "off".__eq__)
        )
    if record is None and state["uses_node"]:
        return passed("GOPROXY", "`go` uses the node first")
    if record is None:
        return skipped("GOPROXY", f"`go` uses {shown or 'its default proxy'}, not the node")
    if value != record.written and not state["uses_node"]:
        text = f"`go` uses {shown} instead of the node"
        if os.environ.get("GOPROXY"):
            return fixable("GOPROXY", f"{text}, because the variable overrides Go's settings", "unset GOPROXY")
        return fixable("GOPROXY", text, suggest("on"))
    return check_set_up_node(config, record, node, on_demand=on_demand)


def check_set_up_node(config: Config, record: SetupRecord, node: RunningNode | None, *, on_demand: bool) -> Finding:
    """Check that the node is where `setup` has pointed the `go` command."""
    if node is None and not on_demand:
        start = start_hint(config.data)
        if settings_for(config.data) is None:
            start += f", or at every login with `{suggest('team setup')}`"
        return failed("GOPROXY", f"`go` uses {record.node} first, but the node is not running", start)
    if node is not None and urlsplit(node.api).port != urlsplit(record.node).port:
        text = f"`go` uses {record.node}, but the node is listening on {node.api}"
        is_set_up = config.listen.port == urlsplit(record.node).port
        return (
            failed("GOPROXY", text, restart_hint(config.data))
            if is_set_up
            else fixable("GOPROXY", text, suggest("team setup"))
        )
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


def _pattern_problem(name: str, text: str) -> tuple[str, str] | None:
    """Return the problem with a list of private patterns and the probable intended value, or None if it is fine."""
    if (problem := go_pattern_problem(name, text)) is not None:
        return Problem.parse(problem).text, ",".join(normalize_patterns(text).patterns)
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
