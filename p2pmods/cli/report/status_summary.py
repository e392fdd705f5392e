"""The short form of `p2pmods status`: a verdict, one row for each thing a user asks about, and the problems."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.base.problems import Code
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.report.mesh import (
    all_peers,
    mesh_off_reason,
    nearby_hints,
    online_peers,
    peer_names_text,
    swarms_of,
    teammates_text,
    uploads_text,
)
from p2pmods.cli.report.nearby import nearby_texts
from p2pmods.cli.report.projects import gap_texts, notice_lines, projects_text
from p2pmods.cli.report.vanished import vanished_lines
from p2pmods.cli.terminal.module_counts import join_with_and
from p2pmods.cli.terminal.output import (
    FailureLine,
    cached_text,
    date,
    duration,
    hint_lines,
    labeled,
    plural,
    size,
    table,
)
from p2pmods.config.values.team_patterns import subtract_patterns
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.git_hosts import host_text
from p2pmods.node.control.nearby_report import closing_command, nearby_advice
from p2pmods.node.control.outage import abridged, names_by_readiness
from p2pmods.node.control.verdict import shared_patterns, teams

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.base.reports.status import (
        AttentionItem,
        BucketReport,
        GitHostReport,
        GoReport,
        HttpsReport,
        SavedReport,
        StatusReport,
        SumdbReport,
    )

MAX_PROBLEMS: Final = 2  # `--verbose` lists all of them.
MAX_VANISHED: Final = 5
MAX_GAPS: Final = 3
MAX_PATTERNS_LENGTH: Final = 60


def summary_lines(report: StatusReport, next_step: str, git_hosts: Sequence[GitHostReport] = ()) -> list[str]:
    """Format a report that has `go` and `verdict`.

    `next_step` is the advice that goes with the verdict.
    """
    verdict = report["verdict"]
    limits_uploads = report["mesh"].get("code") in (Code.LAST_RESORT, Code.METERED)
    rows = [
        ("Node", node_text(report)),
        *([("HTTPS", https_text(report["https"]))] if "https" in report else []),
        *docker_rows(report),
        ("Go", go_text(report["go"])),
        *labeled("Team", _team_texts(report)),
        *_private_rows(report),
        *git_host_rows(git_hosts),
        *labeled("LAN", _lan_texts(report)),
        *nearby_rows(report),
        *([("Uploads", uploads_text(report["mesh"]))] if limits_uploads else []),
        *project_rows(report),
        ("Cache", _cache_text(report)),
        *([("Bucket", bucket_text(report["bucket"]))] if "bucket" in report else []),
        *labeled("Last 30 days", _outage_texts(report)),
    ]
    problems = problem_lines(verdict["attention"][:MAX_PROBLEMS])
    if (more := len(verdict["attention"]) - MAX_PROBLEMS) > 0:
        problems.append(f"Run `{suggest('status --verbose')}` to see {plural(more, 'more problem')}.")
    problems += hint_lines(nearby_advice(report), *nearby_hints(report))
    problems += docker_hints(report)
    problems += notice_lines(report.get("notices", [])[:1])  # The row on the projects counts the others.
    footer = ["", *problems] if problems else []
    return [*verdict_lines(report, next_step), "", *table(rows), *vanished_section(report, MAX_VANISHED), *footer]


def vanished_section(report: StatusReport, limit: int) -> list[str]:
    """Return the lines on vanished versions. They are not among the problems, because builds still work."""
    return vanished_lines(report["projects"].get("vanished"), limit) if "projects" in report else []


def verdict_lines(report: StatusReport, next_step: str) -> list[str]:
    """Return the lines with which `status` begins."""
    verdict = report["verdict"]
    return [verdict["text"], *verdict.get("outage", []), *hint_lines(next_step)]


def problem_lines(problems: list[AttentionItem]) -> list[str]:
    """Return a warning for each problem, followed by its hint."""
    return [
        line for item in problems for line in (FailureLine(f"warning: {item['text']}"), *hint_lines(item["hint"]))
    ]


def project_rows(report: StatusReport) -> list[tuple[str, str]]:
    """Return the row on the projects, unless there is nothing to say."""
    summary = report.get("projects")
    if summary is None:
        return []
    if not (
        summary["count"] or summary.get("resting") or (summary["replication"] and summary["replication"]["kept"])
    ):
        return []
    _, unready = names_by_readiness(summary)
    is_said = any(line.endswith(abridged(unready)) for line in report["verdict"].get("outage", []))
    texts = [projects_text(summary)]
    if unready and not is_said:
        texts.append(f"not ready: {abridged(unready)}")
    gaps = gap_texts(summary.get("repositories", []))
    texts += gaps[:MAX_GAPS]
    if len(gaps) > MAX_GAPS:
        texts.append(f"run `{suggest('projects')}` to see what else is missing")
    return labeled("Projects", texts)


def nearby_rows(report: StatusReport) -> list[tuple[str, str]]:
    """Return the rows on `p2pmods nearby`, until it ends."""
    nearby = report.get("nearby")
    return labeled("Nearby", nearby_texts(nearby, is_running=report["api"] is not None)) if nearby else []


def node_text(report: StatusReport) -> str:
    """Describe whether and where the node is running."""
    if report["api"] is None:
        return "stopped; the next request from `go` starts it" if report.get("starts_on_demand") else "stopped"
    return f"running at {report['api']} (uptime {duration(report['uptime_s'] or 0)})"


def unreached_text(sumdb: SumdbReport) -> str:
    """Say why the node has nothing from the checksum database yet."""
    return printable(sumdb.get("failure") or "not contacted yet", 300)


def https_text(https: HttpsReport) -> str:
    """Describe the HTTPS listener and its certificate."""
    return f"{printable(https['url'] or 'starting')} (certificate valid until {date(https['expires'])})"


def docker_rows(report: StatusReport) -> list[tuple[str, str]]:
    """Return the row on the Docker listener, if the `docker` setting is on."""
    if (docker := report.get("docker")) is None:
        return []
    text = f"serves containers at {docker['url']}" if docker["url"] else f"not serving: {docker['problem']}"
    return [("Docker", printable(text, 300))]


def docker_hints(report: StatusReport) -> list[str]:
    """Return the hint with the flag for `docker build`. A problem other than a missing bridge has its own warning."""
    docker = report.get("docker")
    return hint_lines(printable(docker["hint"], 300)) if docker and (docker["url"] or docker["is_waiting"]) else []


def go_text(go: GoReport) -> str:
    """Describe whether the `go` command uses the node."""
    if not go["uses_node"]:
        return f"uses the node only through `{suggest('run')}`"
    if go.get("after_proxy"):
        return "tries another proxy first, then the node"
    return "uses the node as its only proxy" if go["strict"] else "tries the node first, then your previous proxy"


def bucket_text(bucket: BucketReport) -> str:
    """Describe the bucket and the state of the uploads to it."""
    if (uploads := bucket["uploads"]) is None:
        state = "this node only reads it"
    elif uploads["queued"]:
        state = f"{plural(uploads['queued'], 'version')} waiting to be uploaded"
    elif uploads["problem"]:
        state = "uploads are failing"
    else:
        state = "uploads not counted yet" if uploads["queued"] is None else "no uploads waiting"
    private = "; includes private modules, unsigned ones by hash only" if bucket["private"] else ""
    return f"{printable(bucket['url'])} ({state}{private})"


def saved_text(report: StatusReport) -> str:
    """Describe the downloads and compilations that were avoided since midnight, or return "" if none were."""
    amounts = {}
    if saved := report.get("saved_today"):
        amounts = _saved_amounts(saved)
    elif today := report.get("today"):  # An older node counts only what it served.
        from_cache = today["store"]["bytes"] + today["module-cache"]["bytes"]
        amounts = {"from peers": today["peer"]["bytes"], "from the cache": from_cache}
    parts = _total_texts("of downloads", amounts)
    if (builds := report.get("build_cache")) and (compiled := builds.get("today")) and compiled["packages"]:
        parts.append(f"{plural(compiled['packages'], 'compiled package')} from teammates")
    return join_with_and(parts)


def benefit_texts(report: StatusReport) -> list[str]:
    """Describe what the last 30 days brought and cost, leaving out the counts that are zero."""
    if (benefit := report.get("last_30_days")) is None:
        return []
    texts = _outage_texts(report) + _total_texts("saved", _saved_amounts(benefit["saved"]))
    background = benefit["background"]
    amounts = {"from peers": background["peers"]["bytes"], "from upstream": background["upstream"]["bytes"]}
    return texts + _total_texts("downloaded in the background", amounts)


def _outage_texts(report: StatusReport) -> list[str]:
    """Return one text on the commands that an outage would have failed in the last 30 days, if there were any."""
    benefit = report.get("last_30_days")
    if benefit is None or not (count := benefit["outage_commands"]):
        return []
    whose = "its" if count == 1 else "their"
    return [f"{plural(count, 'command')} got {whose} modules while the source was down"]


def _saved_amounts(saved: SavedReport) -> dict[str, int]:
    return {
        "from peers": saved["peers"]["bytes"],
        "from the cache": saved["cache"]["bytes"],
        "by delta downloads": saved["deltas"]["bytes"] if "deltas" in saved else 0,
    }


def _total_texts(what: str, amounts: dict[str, int]) -> list[str]:
    """Return one text with the sum of `amounts` and its parts, or none if the sum is zero."""
    amounts = {how: amount for how, amount in amounts.items() if amount}
    details = [f"{size(amount)} {how}" if len(amounts) > 1 else how for how, amount in amounts.items()]
    return [f"{size(sum(amounts.values()))} {what} ({', '.join(details)})"] if amounts else []


def _team_texts(report: StatusReport) -> list[str]:
    is_connected = report["mesh"]["state"] != "off"
    return [
        printable(team["name"]) + (f": {teammates_text(team)}" if is_connected else " (not connected)")
        for team in teams(swarms_of(report))
    ] or ["none"]


def _private_rows(report: StatusReport) -> list[tuple[str, str]]:
    details = [f"{count:,} cached"] if (count := report["held"].get("private")) else []
    if not shared_patterns(report):
        return [("Private modules", f"{text}, not shared") for text in details]
    is_used = report["go"]["uses_node"]
    details.append("shared with teammates" if is_used else f"from teammates only with `{suggest('run')}`")
    return labeled("Private modules", route_texts(report, *details))


def route_texts(report: StatusReport, *details: str) -> list[str]:
    """Describe the teams' private paths, with one text for each route. `details` are added to the last one."""
    via_git = Patterns(report["go"].get("via_git", ""))
    via_proxy = subtract_patterns(shared_patterns(report), via_git)
    proxy = "the node" if report["go"]["uses_node"] else "your proxy"
    routes = [(paths, [f"via {name}"]) for paths, name in ((via_proxy, proxy), (via_git, "Git")) if paths]
    for _, notes in routes[-1:]:
        notes.extend(details)
    return [f"{printable(str(paths), MAX_PATTERNS_LENGTH)} ({'; '.join(notes)})" for paths, notes in routes]


def git_host_rows(hosts: Sequence[GitHostReport]) -> list[tuple[str, str]]:
    """Return a row for each Git host that was tried."""
    return labeled("Git host", [host_text(host) for host in hosts])


def _lan_texts(report: StatusReport) -> list[str]:
    """Describe which machines can download from this node."""
    mesh, swarms = report["mesh"], swarms_of(report)
    is_open = len(teams(swarms)) < len(swarms)
    when = " while the node runs" if report["api"] is None else ""
    everywhere = f"open on every network{when} (to close it, run `{closing_command()}`)"
    clients = [f"open to {printable(who, 300)}{when}" for who in report.get("open_to", [])]
    if "nearby" in report and report["nearby"]["active"]:
        return clients
    if report["api"] is None:
        if is_open or not swarms:
            return [everywhere, *clients] if is_open else clients or ["nothing is shared"]
    elif mesh["state"] == "off":
        reason = "peer sharing is off"
        if not report.get("settings", {}).get("unset_team"):  # That has a warning of its own.
            reason += f": {mesh_off_reason(mesh).text}"
        return [*clients, reason] if clients else [f"closed ({reason})"]
    if not is_open:
        return [f"open to your team{when}", *clients] if clients else ["closed to machines outside your team"]
    others = [peer for peer in online_peers(all_peers(report)) if not peer["teammate"]]
    noun, names = "other peer" if teams(swarms) else "peer", peer_names_text(others)
    online = f"{plural(len(others), noun)} online{f' ({names})' * bool(names)}" if others else f"no {noun}s online"
    return [f"{everywhere}; {online}", *clients]


def _cache_text(report: StatusReport) -> str:
    """Describe the cache and today's savings. The other byte counts are left to `--verbose`."""
    parts = [cached_text(report["held"]).replace(" cached", "")]
    if builds := report.get("build_cache"):
        parts.append(plural(builds["own"]["packages"] + builds["taken"]["packages"], "compiled package"))
    contents = ", ".join(parts)
    saved = saved_text(report)
    return f"{contents}; saved today: {saved}" if saved else contents
