"""`p2pmods status`: say whether p2pmods is working. Without a running node, read from disk.

`cli/report/status_summary.py` formats the default output, and this file that of `--verbose`.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from p2pmods.base.errors import UserError, printable, printable_problem
from p2pmods.base.suggested_commands import setup_hint, suggest
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.parallel_nodes import directory_to_report_on
from p2pmods.cli.client.settings_and_store import NoStore, data_directory, load_settings
from p2pmods.cli.doctor.build_files import check_build_files
from p2pmods.cli.doctor.private_route import check_private_route
from p2pmods.cli.doctor.running_programs import check_group, check_open_programs
from p2pmods.cli.doctor.wsl import nat_problem
from p2pmods.cli.go.current_project import not_kept_lines
from p2pmods.cli.go.git_outage import checking_git_hosts
from p2pmods.cli.go.refused_versions import refused_in_projects
from p2pmods.cli.installer.service import lingering
from p2pmods.cli.installer.service.activation import held_address, start_hint
from p2pmods.cli.options import data_option, json_option
from p2pmods.cli.report.failures import display_name
from p2pmods.cli.report.mesh import mesh_advice, mesh_rows, source_name, swarm_text, swarms_of
from p2pmods.cli.report.private_copies import denied_lines
from p2pmods.cli.report.projects import notice_lines
from p2pmods.cli.report.rule_reach import local_rule_hints
from p2pmods.cli.report.session_summary import missing_text, sources_text
from p2pmods.cli.report.status_summary import (
    benefit_texts,
    bucket_text,
    docker_hints,
    docker_rows,
    git_host_rows,
    go_text,
    https_text,
    nearby_rows,
    node_text,
    problem_lines,
    project_rows,
    route_texts,
    saved_text,
    summary_lines,
    unreached_text,
    vanished_section,
    verdict_lines,
)
from p2pmods.cli.terminal.output import (
    FailureLine,
    ago,
    date,
    duration,
    echo,
    echo_json,
    hint_lines,
    labeled,
    module_count,
    plural,
    sections,
    size,
    table,
    upstream_text,
    warn,
)
from p2pmods.config.settings.docker import docker_build_hint
from p2pmods.config.state.broken_files import unreported_problems
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.joined_swarms import read_memberships
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.node.control.git_hosts import outage_problems
from p2pmods.node.control.health import (
    Finding,
    attention,
    find_problems,
    latent,
    notice,
    open_to,
    policy_finding,
    settings_report,
    unreported,
)
from p2pmods.node.control.nearby_report import (
    OPEN_EVERYWHERE,
    closing_advice,
    is_open_everywhere,
    nearby_advice,
    saved_report,
)
from p2pmods.node.control.team_health import saved_policy_problems
from p2pmods.node.control.verdict import PUBLIC, go_status, is_server, is_untouched, teams, verdict
from p2pmods.node.control.withheld_notices import status_notices

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.base.reports.alarms import AlarmSummary
    from p2pmods.base.reports.common import TrafficReport
    from p2pmods.base.reports.mesh import SwarmReport
    from p2pmods.base.reports.sessions import CommandReport
    from p2pmods.base.reports.status import (
        CacheReport,
        FailureReport,
        GitHostReport,
        PrivacyReport,
        StatusReport,
        SumdbReport,
    )
    from p2pmods.config import Config


MAX_SHOWN = 5  # Maximum number of commands, failures and alarms to print. --json lists all of them.
MAX_VANISHED = 100  # Maximum number of vanished versions that --verbose prints.
HINT_MARKER = DeclaredFile.REPLICATE_HINTED.file_name  # It exists once the user has seen the hint.


@click.option("-v", "--verbose", is_flag=True, help="Show the full report.")
@data_option
@json_option
def status(data: Path | None, *, as_json: bool, verbose: bool = False) -> None:
    """Summarizes the node, Go's settings, your team, recent savings and any problems. --verbose adds the cache, the
    traffic, recent `go` commands and failed downloads. The node does not have to be running.

    Examples:
      p2pmods status
      p2pmods status --verbose
      p2pmods status --json
    """
    directory = data_directory(data)
    config = None if as_json else _valid_settings(directory)  # Scripts poll the JSON, so it tries no host.
    with checking_git_hosts(config, Path(), all_projects=True) as wait_for_hosts:
        report = status_report_for(directory)
        shown = with_verdict(report, directory)
        git_hosts = wait_for_hosts()
    if as_json:
        if "nearby" in shown:
            report["nearby"] = shown["nearby"]
        echo_json(
            {**report, "starts_on_demand": shown["starts_on_demand"], "go": shown["go"], "verdict": shown["verdict"]}
        )
    else:
        _print_status(shown, directory, git_hosts, verbose=verbose)
    for problem in unreported(unreported_problems(), report):
        warn(problem)


def _valid_settings(data: Path) -> Config | None:
    with suppress(UserError):  # The report has the errors in config.toml.
        return load_settings({"data": str(data)}, show_notices=False)
    return None


def _print_status(report: StatusReport, directory: Path, git_hosts: list[GitHostReport], *, verbose: bool) -> None:
    advice = next_step(report, directory)
    if verbose:
        lines = format_status(report, directory, advice, git_hosts)
    elif is_untouched(report, report["go"]):
        lines = [report["verdict"]["text"], *hint_lines(advice)]
    else:
        lines = summary_lines(report, advice, git_hosts)
    if outage := problem_lines(outage_problems(git_hosts)):
        lines = [*outage, "", *lines]
    lines += _rule_hints(report, directory)
    if "projects" in report:
        lines += not_kept_lines(report["projects"], is_running=report["api"] is not None)
    lines += denied_lines(report.get("denied_private", []))
    for line in (*lines, *_stopped_docker_lines(report, directory), *_hint_to_agree(report, directory)):
        echo(line)


def _rule_hints(report: StatusReport, data: Path) -> list[str]:
    if (rules := report.get("rules")) and (rules["deny"] or rules["allow"]):
        with suppress(UserError):  # The report has the errors in config.toml.
            return local_rule_hints(load_settings({"data": str(data)}, show_notices=False))
    return []


def _stopped_docker_lines(report: StatusReport, data: Path) -> list[str]:
    """Say how containers will reach a node that is stopped. A running node reports that itself."""
    with suppress(UserError):
        if report["api"] is None and (
            text := docker_build_hint(load_settings({"data": str(data)}, show_notices=False))
        ):
            return ["", *text.splitlines()]
    return []


def _hint_to_agree(report: StatusReport, data: Path) -> list[str]:
    """Say how to replicate projects with a team that was joined without that question, but say it only once."""
    replication = report["projects"]["replication"] if "projects" in report else None
    if replication is None or not replication["unasked"]:
        return []
    try:
        (data / HINT_MARKER).touch(exist_ok=False)
    except OSError:
        return []
    command = suggest(f"team setup --team {printable(replication['unasked'][0])}")
    advice = f"run `{command}` to let you and your teammates keep copies of each other's dependencies"
    return ["", *hint_lines(advice)]


def status_report_for(data: Path) -> StatusReport:
    """Return the report of `status --json`. Its `api` is None if no node is running."""
    with suppress(NoStore), connect_to_node(directory_to_report_on(data)) as node:
        report = node.get("status")
        if refused := refused_in_projects(node, os.environ):
            report["refused_in_use"] = refused
        return report
    from p2pmods.node.control.store_reports import status_report
    from p2pmods.store.counts import StoreStatistics

    return status_report(StoreStatistics(), None, None)


def with_verdict(report: StatusReport, data: Path) -> StatusReport:
    """Return `report` with `go` and `verdict` as they are in this shell, and with the swarms of a stopped node."""
    report = report.copy()
    is_stopped = report["api"] is None
    report["swarms"] = [] if is_stopped else swarms_of(report)
    if "settings" not in report:  # The node is stopped or older.
        with suppress(UserError):
            config = load_settings({"data": str(data)}, show_notices=False)
            report["settings"] = settings_report(config)
            if is_stopped:
                report["swarms"] = _saved_swarms(config)
                report["open_to"] = open_to(config, report)
                if nearby := saved_report(read_memberships(config).nearby):
                    report["nearby"] = nearby
    settings = GoSettings(os.environ)
    report["go"] = go_status(data, settings, report)
    report["notices"] = status_notices(report, settings)
    report["starts_on_demand"] = is_stopped and held_address(data) is not None
    report["verdict"] = verdict(report, attention(problems_of(report, data)))
    return report


def problems_of(report: StatusReport, data: Path) -> list[Finding]:
    """Return the problems that both `status` and `doctor` report."""
    route = () if is_server(report) else check_private_route(data, report["go"])
    findings = [*find_problems(report), *(finding for finding in route if finding.remedy is not None)]
    if report["go"]["strict"] and lingering.is_needed(data) and not lingering.is_lingering():
        text = "`go` cannot download while you are logged out, because lingering is disabled for your account"
        findings.append(notice("lingering", text, f"run `{suggest('team setup')}`, or {lingering.advice('enable')}"))
    findings[:0] = check_open_programs(data)
    findings += check_build_files(data, report["go"])
    is_alone = report["api"] is not None and any(not team["members"] for team in teams(report["swarms"]))
    if is_alone and (problem := nat_problem()) is not None:
        findings.append(latent(notice("WSL", problem)))
    if report["api"] is not None and not any(finding.name == "commands" for finding in findings):
        findings += check_group(data)
    if report["api"] is None and teams(report["swarms"]):
        with suppress(UserError):
            saved = read_memberships(load_settings({"data": str(data)}, show_notices=False))
            findings[:0] = map(policy_finding, saved_policy_problems(data, saved.all_teams))
    return findings


def _saved_swarms(config: Config) -> list[SwarmReport]:
    """Return the swarms that the node will join when it starts. Raises UserError."""
    saved = read_memberships(config)
    is_public = saved.public and config.mesh and config.sumdb is not None and config.sumdb.is_public
    patterns = [(PUBLIC, "")] * is_public + [(name, str(team.patterns)) for name, team in saved.teams.items()]
    return [{"name": name, "members": 0, "address": None, "patterns": text} for name, text in patterns]


def next_step(report: StatusReport, data: Path) -> str:
    """Return the advice that goes with the verdict of `report`, or "" if the node is running and in use."""
    go = report["go"]
    if is_untouched(report, go):
        return setup_hint()
    if report["api"] is None and not report["starts_on_demand"]:
        return start_hint(data)
    if go["uses_node"] or go["set_up"] or is_server(report):
        return ""
    if not go.get("off") and not teams(report.get("swarms", [])):
        return setup_hint()
    return f"run `{suggest('on' if go.get('off') else 'team setup')}` to make `go` use it"


def format_status(
    report: StatusReport, data: Path, advice: str = "", git_hosts: Sequence[GitHostReport] = ()
) -> list[str]:
    """Format `status --verbose` for a report from `with_verdict`. `advice` goes with the verdict."""
    groups = {
        "Node": [*_node_rows(report, data), *git_host_rows(git_hosts)],
        "Cache": _cache_rows(report),
        "Network": _network_rows(report) if report["api"] else _saved_swarm_rows(report),
        "Traffic (all time)": _traffic_rows(report),
        "Savings": [("Today", saved_text(report) or "nothing yet"), *labeled("Last 30 days", benefit_texts(report))],
    }
    footer = problem_lines(attention(found for found in problems_of(report, data) if found.name != "downloads"))
    footer += [line for line in hint_lines(*(mesh_advice(report) if report["api"] else [])) if line not in footer]
    footer += hint_lines(nearby_advice(report))
    footer += hint_lines(closing_advice()) if is_open_everywhere(report) else []
    footer += docker_hints(report)
    footer += notice_lines(report.get("notices", []))
    return [
        *verdict_lines(report, advice),
        *sections(groups),
        *vanished_section(report, MAX_VANISHED),
        *(["", *footer] if footer else []),
        *_command_lines(report.get("commands", [])),
        *_failure_lines(report["failures"]),
        *_alarm_lines(report["alarms"]),
    ]


def _node_rows(report: StatusReport, data: Path) -> list[tuple[str, str]]:
    return [
        ("State", node_text(report)),
        *([("HTTPS", https_text(report["https"]))] if "https" in report else []),
        *docker_rows(report),
        *nearby_rows(report),
        *([("LAN", OPEN_EVERYWHERE)] if is_open_everywhere(report) else []),
        *labeled("Open to", [printable(who, 300) for who in report.get("open_to", [])]),
        *([("Name", printable(name))] if (name := report.get("name")) else []),
        ("ID", report["node_id"] or "not assigned yet"),
        ("Data directory", str(data)),
        ("Go", go_text(report["go"])),
        *labeled("Private route", route_texts(report)),
    ]


def _saved_swarm_rows(report: StatusReport) -> list[tuple[str, str]]:
    return labeled("Swarms", [swarm_text(swarm["name"]) for swarm in report.get("swarms", [])])


def _cache_rows(report: StatusReport) -> list[tuple[str, str]]:
    held = report["held"]
    rows = [
        ("Modules", _modules_text(held)),
        *([("Private modules", f"{private:,}")] if (private := held.get("private")) else []),
        ("Disk usage", _disk_usage(held)),
        ("Unverified files", _unproven_text(held["unproven"])),
        *project_rows(report),
    ]
    if (rules := report.get("rules")) and (rules["deny"] or rules["allow"]):
        rows.append(("Rules", f"{rules['deny']:,} deny, {rules['allow']:,} allow"))
    if builds := report.get("build_cache"):
        compiled, received = builds["own"], builds["taken"]
        downloaded = f"{received['packages']:,} downloaded from teammates ({size(received['bytes'])})"
        rows.append(("Build cache", f"{plural(compiled['packages'], 'package')} compiled locally, {downloaded}"))
    return rows


def _modules_text(held: CacheReport) -> str:
    """Count all cached modules, and those that only Go's module cache has."""
    module_cache = held.get("module_cache")
    stored = module_count(held)
    in_module_cache = module_count(module_cache)
    if module_cache is None or not in_module_cache:
        return f"{stored:,}"
    share = f"{in_module_cache:,} of them" if stored else "all"
    return f"{stored + in_module_cache:,} ({share} served from Go's module cache, {size(module_cache['bytes'])})"


def _disk_usage(held: CacheReport) -> str:
    used = held["bytes"] - (linked := held.get("linked", 0))
    shared = f", plus {size(linked)} shared with Go's module cache" if linked else ""
    if held["limit"] is None:
        return f"{size(used)}{shared}"
    over = "; evicting what can be replaced" if held["over"] else ""
    return f"{size(used)} of {size(held['limit'])} ({used / held['limit']:.0%}{over}){shared}"


def _unproven_text(count: int | None) -> str:
    if count is None:
        return "not counted yet"
    return f"{count:,} (not yet checked against the checksum database)" if count else "none"


def _network_rows(report: StatusReport) -> list[tuple[str, str]]:
    return [
        *mesh_rows(report, report["peer"]),
        ("Upstream", upstream_text(report["upstream"])),
        ("Checksum database", _sumdb_text(report.get("sumdb"))),
        *([("Bucket", bucket_text(report["bucket"]))] if "bucket" in report else []),
        *_private_rows(report.get("private")),
    ]


def _sumdb_text(sumdb: SumdbReport | None) -> str:
    if not sumdb or sumdb.get("state") == "off":
        return "disabled"
    states = {"unreached": unreached_text(sumdb), "frozen": "frozen because it signed conflicting trees"}
    details = [states[sumdb["state"]]] if sumdb["state"] in states else []
    if sumdb.get("records"):
        details.append(f"{plural(sumdb['records'], 'record')} cached")
    if sumdb.get("tree"):
        details.append(f"tree size {sumdb['tree']:,}")
    return printable(sumdb["name"]) + (f" ({', '.join(details)})" if details else "")


def _private_rows(private: PrivacyReport | None) -> list[tuple[str, str]]:
    """Return the rows for the effective private patterns. Older nodes send None."""
    if private is None:
        return []
    configured = [_patterns_text(private["patterns"])] if private["patterns"] else []
    origin = "remembered from GOPRIVATE in an earlier command, or from a team you left"
    remembered = [f"{_patterns_text(text)} ({origin})" for text in private["shells"]]
    return labeled("Private patterns", [*configured, *remembered] or ["none"])


def _patterns_text(patterns: str) -> str:
    """Return the patterns without repetitions. The node concatenates several of Go's settings."""
    return printable(",".join(dict.fromkeys(patterns.split(","))), 500)


def _traffic_rows(report: StatusReport) -> list[tuple[str, str]]:
    served = [
        f"{_traffic_text(counts)} from {source_name(kind)}"
        for kind, counts in report["traffic"].items()
        if counts["files"]
    ]
    uploads = report["bucket"]["uploads"] if "bucket" in report else None
    deltas = report.get("deltas")
    return [
        *labeled("Served to builds", served or ["nothing yet"]),
        *([("Saved by deltas", _traffic_text(deltas))] if deltas and deltas["files"] else []),
        ("Sent to peers", _traffic_text(report["given"])),
        *([("Sent to the bucket", f"{_traffic_text(uploads)} since the node started")] if uploads else []),
    ]


def _traffic_text(traffic: TrafficReport) -> str:
    return f"{size(traffic['bytes'])} ({plural(traffic['files'], 'file')})" if traffic["files"] else "none"


def _command_lines(commands: list[CommandReport]) -> list[str]:
    """Tabulate the latest `go` commands, with what each was missing on a line below it."""
    # Path.expanduser fails if there is no home directory.
    rows = []
    home = os.path.expanduser(f"~{os.sep}")  # noqa: PTH111
    for command in commands[:MAX_SHOWN]:
        at = date(command["at"])
        directory = command["directory"]
        when = at[11:16] if at[:10] == date(time.time())[:10] else at[:10]
        name = printable(command["command"], 60) + f" ({command['count']:,} commands)" * (command["count"] > 1)
        directory = f"~{os.sep}{directory.removeprefix(home)}" if directory.startswith(home) else directory
        waited = "running" if command["running"] else duration(command["waited_s"])
        rows.append((when, name, printable(directory), waited, _downloads_text(command)))
    if not rows:
        return []
    head, *lines = table([("TIME", "COMMAND", "DIRECTORY", "WAITED", "DOWNLOADED"), *rows], indent="  ")
    result = ["", "Recent commands", head]
    margin = " " * head.index("COMMAND")
    for command, line in zip(commands, lines, strict=False):
        result.append(line)
        if command["missing"]:
            result.append(FailureLine(margin + missing_text(command["missing"])))
    return result


def _downloads_text(command: CommandReport) -> str:
    parts = [sources_text(command)]
    if (zips := command.get("zips")) and (private := zips.get("private")):
        parts[0] += f" ({private:,} private)"
    if (deltas := command.get("deltas")) and deltas["files"]:
        parts.append(f"delta downloads saved {size(deltas['bytes'])}")
    if compiled := command.get("compiled"):
        packages = plural(compiled["packages"], "compiled package")
        parts.append(f"{packages} from {plural(compiled['peers'], 'teammate')}")
    return "; ".join(parts)


def _failure_lines(failures: list[FailureReport]) -> list[str]:
    if not failures:
        return []
    newest: dict[str, FailureReport] = {}  # One row per module version, however many of its files failed.
    for failure in reversed(failures):
        newest.setdefault(display_name(failure["name"]).removesuffix("/go.mod"), failure)
    rows = [(ago(failure["at"]), name, _cause(failure)) for name, failure in list(newest.items())[:MAX_SHOWN]]
    head, *lines = table([("TIME", "REQUEST", "ERROR"), *rows], indent="  ")
    advice = hint_lines(*(printable(failure.get("advice", ""), 300) for failure in failures))
    return ["", "Recent failures", head, *map(FailureLine, lines), *advice]


def _cause(failure: FailureReport) -> str:
    """Return the node's explanation, or else the verdict and the response of the last source that was tried."""
    if failure["hint"] or not failure["tried"]:
        return printable_problem(failure["hint"] or failure["verdict"], 300).text
    source, reason = failure["tried"][-1]
    return f"{printable(failure['verdict'])} ({printable(source)}: {printable_problem(reason, 300).text})"


def _alarm_lines(alarms: list[AlarmSummary]) -> list[str]:
    if not alarms:
        return []
    rows = [(ago(alarm["since"]), printable(alarm["text"], 500)) for alarm in alarms[-MAX_SHOWN:]]
    head, *lines = table([("TIME", "PROBLEM"), *rows], indent="  ")
    return [
        "",
        FailureLine(f"Alarms ({len(alarms):,})"),
        head,
        *map(FailureLine, lines),
        *hint_lines(f"run `{suggest('alarms')}` to see what to do"),
    ]
