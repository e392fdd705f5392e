"""The table of health checks that `status`, `doctor` and the dashboard share.

A check is a function that yields a finding for each problem in a status report, and nothing if all is well. To add
one, put the facts in the report, write the function and list it in `CHECKS`. The report may come from an older node,
so read a new key with `get`. A text must make sense without a label, because `status` prints it as a warning.

`doctor` shows every finding. `status` and the dashboard leave out the *latent* ones, so that a healthy machine looks
healthy. Anything that no row covers, such as an alarm or a failed download, needs attention at once.

| A finding is latent if                               | Marked by         |
| it does no harm, or the user can do nothing about it | `latent`          |
| it usually passes, and has not lasted long           | `_once_persisted` |
| it is a symptom of an outage that the node covers    | `_symptom`        |
"""

from __future__ import annotations

import re
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.base.errors import UserError, printable, printable_problem
from p2pmods.base.problems import LOG_IN_ADVICE, Code, Problem
from p2pmods.base.suggested_commands import command_line, suggest
from p2pmods.base.system import macos
from p2pmods.base.util.repositories import describe
from p2pmods.config.settings.changed_settings import restart_problem
from p2pmods.config.state.joined_swarms import read_memberships
from p2pmods.config.state.team_document import read_documents
from p2pmods.config.values.machine_labels import short_id
from p2pmods.config.values.pattern_normalization import VIA_NODE
from p2pmods.config.values.team_patterns import join_patterns, subtract_patterns
from p2pmods.config.values.values import is_loopback_host
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.nearby_report import connect_command, nearby_advice, nearby_refusal
from p2pmods.node.control.outage import (
    OLD_ANSWER_HINT,
    failed_downloads,
    is_covered,
    old_answer_text,
    recent_failures,
    recent_old_answers,
)
from p2pmods.node.control.team_health import access_problem, missing_policy_problem, policy_problems
from p2pmods.node.control.verdict import is_available, teams

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from p2pmods.base.reports.mesh import SwarmReport
    from p2pmods.base.reports.projects import ProjectPlace
    from p2pmods.base.reports.status import AttentionItem, SettingsReport, StatusReport
    from p2pmods.config import Config

ONLINE_STATES: Final = ("alive", "suspect", "leaf", "linked")  # peer states that count as online
UNREACHABLE_PEER_HINT: Final = (
    "check that `p2pmods peers` on that machine shows this peer address, and that its firewall allows the port"
)
UNINSPECTED_AGE: Final = 3600.0  # Seconds for which a `go` command that the node could not inspect needs attention.
CERTIFICATE_WARNING_PERIOD: Final = 24 * 3600.0  # Seconds. Short, because some certificates last only a few days.
MAX_CLOCK_ERROR: Final = 300.0  # Seconds. A larger error breaks certificate checks and file ages.
STARTUP_PERIOD: Final = 30.0  # Seconds of uptime after which the node and its peers should have found each other.
MAX_TEAM_ABSENCE: Final = 7 * 86400.0  # Seconds for which all teammates may be away, as over a holiday.
_UNCHECKED_HEAD: Final = re.compile(r"\d+ signed tree heads? could not be|cannot check the `go` command's tree")


class Severity(StrEnum):
    """The outcome of a check."""

    PASSED = "passed"
    SKIPPED = "skipped"  # There was nothing to check, or no way to check it.
    NOTICE = "notice"  # It needs attention, but does not change the exit status of `doctor`.
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. `name` is the check's name in the JSON output.

    `remedy` is None if the check found no problem. Otherwise it is advice, or a bare shell command if `is_command` is
    set. `code` is that of the problem. `is_latent` marks a finding that only `doctor` reports.
    """

    name: str
    text: str
    severity: Severity
    remedy: str | None = None
    is_command: bool = False
    code: str = ""
    is_latent: bool = False

    @property
    def advice(self) -> str:
        """The text of the `hint:` line."""
        return f"run `{self.remedy}`" if self.is_command else self.remedy or ""


def failed(name: str, problem: Problem | str, hint: str = "", severity: Severity = Severity.FAILED) -> Finding:
    """Return a failed check that is safe to print. `hint` applies unless the problem has its own."""
    text, own_hint, code = printable_problem(problem)
    return Finding(name, text, severity, own_hint.replace("\n", "; ") or printable(hint, 500), code=code)


def notice(name: str, problem: Problem | str, hint: str = "") -> Finding:
    """Like `failed`, for a state that the user chose or that will pass."""
    return failed(name, problem, hint, Severity.NOTICE)


def fixable(name: str, text: str, command: str) -> Finding:
    """Return a failed check that one shell command fixes."""
    return Finding(name, text, Severity.FAILED, command, is_command=True)


def latent(finding: Finding, *, when: bool = True) -> Finding:
    """Return a finding that needs no attention. A permission that macOS denies always does."""
    is_harmless = when and finding.code != Code.LAN_BLOCKED
    return replace(finding, is_latent=True) if is_harmless else finding


def _once_persisted(finding: Finding, age: float | None, period: float) -> Finding:
    """Return a finding that needs attention once its `age` has reached `period` seconds, or if that is unknown."""
    return latent(finding, when=age is not None and abs(age) < period)


def _symptom(report: StatusReport, finding: Finding) -> Finding:
    """Return a finding that any outage may cause. It needs no attention while the node is covering one."""
    return latent(finding, when=is_covered(report))


def _lan_failure(report: StatusReport, name: str, problem: Problem) -> Finding:
    """Return a failure to reach other machines, which is to be expected at startup and without a network."""
    finding = _symptom(report, _connection_failure(name, problem))
    return _once_persisted(finding, report["uptime_s"], STARTUP_PERIOD)


def find_problems(report: StatusReport) -> list[Finding]:
    """Run every check that applies to `report`, which must have `go`."""
    return [finding for applies, check in CHECKS if applies(report) for finding in check(report)]


def unreported(messages: Iterable[str], report: StatusReport) -> list[str]:
    """Return the warnings about the settings, without an error in config.toml that the node has found too."""
    known = [section["problem"] or "" for section in (report.get("rules"), report.get("config")) if section]
    return [message for message in messages if not any(problem.endswith(message) for problem in known)]


def attention(problems: Iterable[Finding]) -> list[AttentionItem]:
    """Return `problems` as the verdict lists them."""
    return [{"text": found.text, "hint": found.advice} for found in problems if not found.is_latent]


def settings_report(config: Config) -> SettingsReport:
    """Return what the checks need to know about the settings."""
    invited, cooldown, unset_team = set[str](), config.cooldown, None
    with suppress(UserError):  # A damaged list of teams is reported as the reason why the mesh is off.
        memberships = read_memberships(config)
        joined = memberships.teams.values()
        unset_team = memberships.unset_team if config.mesh and config.sumdb is not None else None
        invited = {str(address) for team in joined for address in team.peers}
        cooldown += sum(saved.policy.cooldown for saved in read_documents(config.data, joined).values())
    return {
        "sumdb": config.sumdb is not None,
        "cooldown": bool(cooldown),
        "signers": bool(config.signers),
        "module_cache": config.module_cache is not None,
        "detects_metered": config.metered is None,
        "invite_addresses": sorted(invited.difference(map(str, config.peers))),
        "allows_nearby": nearby_refusal(config) is None,
        "unset_team": str(unset_team or ""),
    }


def open_to(config: Config, report: StatusReport) -> list[str]:
    """Describe the clients that the node serves apart from peers and this machine's own commands."""
    who = (
        "any machine for public modules, and clients with a token,"
        if config.allow_anonymous
        else "clients with a token"
    )
    clients = []
    if not config.listen.is_loopback:
        clients.append(f"{who} over HTTP on {config.listen}")
    if config.tls_cert is not None and not config.tls_listen.is_loopback:
        clients.append(f"{who} over HTTPS on {config.tls_listen}")
    share = report.get("share")
    if urls := [
        url for url in (share["urls"] if share else []) if not is_loopback_host(urlsplit(url).hostname or "")
    ]:
        clients.append(f"guests of `p2pmods share` at {urls[0]}")
    if config.docker and ("docker" not in report or report["docker"]["url"]):  # A stopped node has no such key.
        clients.append("this machine's Docker containers")
    return clients


def _alarms(report: StatusReport) -> Iterator[Finding]:
    if count := len(report["alarms"]):
        text = f"{count:,} security alarms, the latest" if count > 1 else "security alarm"
        yield fixable("alarms", f"{text}: {printable(report['alarms'][-1]['text'], 500)}", suggest("alarms"))


def _goproxy(report: StatusReport) -> Iterator[Finding]:
    go, diagnose = report["go"], f"run `{suggest('doctor')}` to find out why"
    if go.get("exposes_private"):
        yield failed(
            "GOPROXY", f"GONOPROXY={VIA_NODE} makes `go` send private module paths to another proxy", diagnose
        )
    elif go["set_up"] and not go["strict"] and report.get("gonoproxy_withdrawn"):
        text = f"GOPROXY has changed, so the node removed GONOPROXY={VIA_NODE} to keep private paths from that proxy"
        yield fixable("GOPROXY", text, suggest("on"))
    elif go["set_up"] and not go["uses_node"]:
        yield failed("GOPROXY", "GOPROXY no longer points to the node", diagnose)
    elif go["strict"] and not is_available(report):
        yield failed("GOPROXY", "`go` cannot download modules, because the node is its only proxy")
    elif go["set_up"] and not go["strict"] and report.get("settings", {}).get("cooldown"):
        text = "if the cooldown hides all versions of a module, `go` falls back to a proxy without a cooldown"
        has_happened = any(entry.get("policy") == "cooldown" for entry in recent_failures(report))
        yield latent(fixable("GOPROXY", text, suggest("setup --strict")), when=not has_happened)
    if go.get("after_proxy"):
        text = "GOPROXY lists another proxy first, so the modules that it serves bypass the node"
        yield notice("GOPROXY", text, "move the node to the start of GOPROXY")


def _refused_in_use(report: StatusReport) -> Iterator[Finding]:
    users: dict[tuple[str, str], list[ProjectPlace]] = {}
    for item in report.get("refused_in_use", []):
        place: ProjectPlace = item.get("place") or {"directory": item["project"]}
        users.setdefault((item["reason"], item["advice"]), []).append(place)
    for (reason, advice), places in users.items():
        for name in describe(places):
            text = f"{name} takes a refused version from Go's module cache: {reason}"
            yield failed("refused", Problem(text, advice))


def _changed_settings(report: StatusReport) -> Iterator[Finding]:
    if config := report.get("config"):
        if config["problem"]:
            yield failed("restart", config["problem"], "correct config.toml")
        if restart := restart_problem(config):
            yield failed("restart", restart)


def _rules(report: StatusReport) -> Iterator[Finding]:
    if (rules := report.get("rules")) and rules["problem"]:
        yield failed("rules", rules["problem"], "correct config.toml")


def disk_hint() -> str:
    return f"free up disk space with `{suggest('clean')}`, or set P2PMODS_DATA to a directory on another disk"


def _disk(report: StatusReport) -> Iterator[Finding]:
    if trouble := report["trouble"]:
        yield failed("disk", trouble, disk_hint())


def _https(report: StatusReport) -> Iterator[Finding]:
    if (https := report.get("https")) and (remaining := https["expires"] - time.time()) <= CERTIFICATE_WARNING_PERIOD:
        state = "has expired" if remaining < 0 else "expires within a day"
        yield failed("HTTPS", f"the HTTPS certificate {state}", "replace the files of `tls_cert` and `tls_key`")


def _docker(report: StatusReport) -> Iterator[Finding]:
    if (docker := report.get("docker")) and docker["problem"] and not docker["is_waiting"]:
        yield failed("Docker", f"containers cannot use the node: {docker['problem']}", docker["hint"])


def _checksums(report: StatusReport) -> Iterator[Finding]:
    sumdb = report.get("sumdb")
    if sumdb["state"] == "off" if sumdb else report.get("settings", {}).get("sumdb") is False:
        problem = Problem("the checksum database is disabled, so modules cannot be verified", code=Code.TURNED_OFF)
        yield failed("checksums", problem, f"run `{suggest('config')}` to see where `sumdb` is set")
    if not sumdb:
        return
    name = printable(sumdb["name"])
    if sumdb["state"] == "frozen":
        yield fixable("checksums", f"{name} signed conflicting trees, so new records are rejected", suggest("alarms"))
    elif (cause := sumdb.get("failure")) and report["held"]["unproven"]:
        advice = "check the connection, or use a mirror with `" + suggest(f"config set sumdb '{name} URL'") + "`"
        text = f"{name} has not been reached, so new modules cannot be verified ({cause})"
        yield _symptom(report, failed("checksums", text, advice))
    elif problem_text := sumdb["problem"]:
        # The node retries an unchecked tree head, trusts it only afterward, and raises an alarm if it conflicts.
        is_unchecked_head = _UNCHECKED_HEAD.match(problem_text) is not None
        yield latent(notice("checksums", f"checksum database: {problem_text}"), when=is_unchecked_head)


def _private_patterns(report: StatusReport) -> Iterator[Finding]:
    if private := report.get("private"):
        yield from (failed("GOPRIVATE", problem) for problem in private["problems"])
        if unlisted := private.get("unlisted"):
            text = f"the `private` setting omits {unlisted} from GOPRIVATE, so the node treats those paths as public"
            yield notice("GOPRIVATE", text, "add them to `private`, or remove that setting")


def _uninspected(report: StatusReport) -> Iterator[Finding]:
    if (command := report.get("uninspected")) and abs(time.time() - command["at"]) < UNINSPECTED_AGE:
        text = f"the node could not use the project and credentials of a `go` command, because it {command['cause']}"
        yield notice("commands", text, command["hint"])


def unsupported_go(report: StatusReport) -> Iterator[Finding]:
    for version in report.get("unsupported_go", []):
        text = f"the shared build cache does not support Go {version}, so `go` compiles those packages itself"
        yield notice("commands", text, "upgrade p2pmods")


def _rejected_logins(report: StatusReport) -> Iterator[Finding]:
    fixes = {
        "goproxy": "update the password in GOPROXY",
        "web_proxy": f"update the password in HTTPS_PROXY and HTTP_PROXY, and run `{suggest('on')}` in a terminal",
    }
    for login in report["health"].get("rejected_logins", []) if "health" in report else []:
        text = f"{login['host']} rejected your login, so background downloads are paused"
        fix = fixes.get(login["source"], "update the login in your netrc file or GOAUTH")
        yield failed("login", text, f"{fix}; if it is correct, run `{suggest('get MODULE@latest')}` to resume")


def _upstream(report: StatusReport) -> Iterator[Finding]:
    health = report.get("health")
    failing = health["failing"] if health else []
    if health and any(login["source"] == "web_proxy" for login in health.get("rejected_logins", [])):
        return  # That is why the upstream is unreachable.
    hints: dict[str, str] = {
        Code.CERTIFICATE_OTHER_HOST: f"{LOG_IN_ADVICE}; otherwise, check the host name in GOPROXY",
        Code.CERTIFICATE_DATES: "check that the system clock is correct",
        Code.CERTIFICATE_UNTRUSTED: "if a corporate proxy inspects TLS, add its CA certificate to the system trust "
        f"store and restart the node, or set SSL_CERT_FILE to it and run `{suggest('on')}`",
    }
    text = "the upstream is unreachable, so only cached modules and those of peers are available"
    advice = "check the internet connection, and log in or set HTTPS_PROXY if your network requires it"
    if report["upstream"].get("has_worked") and not is_covered(report):  # Only `doctor` reports a covered outage.
        projects = f"run `{suggest('projects')}` to see what can build offline"
        advice = f"check the internet connection, log in if the network has a login page, and {projects}"
    if host := next((host for host in failing if host.get("code") in hints), None):
        yield failed("upstream", f"{host['host']}: {host['reason']}", hints[host["code"]])
    elif health and health["captive"]:
        yield failed("upstream", "a captive portal is intercepting downloads", "log in to the network in a browser")
    elif report["upstream"]["state"] == "offline" and failing:
        cause = f"{failing[0]['host']}: {Problem.parse(failing[0]['reason']).text}"
        yield _symptom(report, _connection_failure("upstream", Problem(f"{text} ({cause})", advice)))
    elif report["upstream"]["state"] == "offline" and report["upstream"].get("unreachable") == []:
        text = "offline mode is on, so only cached modules and those of peers are available"
        yield notice("upstream", text, f"run `{suggest('config')}` to see where `offline` is set")
    elif report["upstream"]["state"] == "offline":
        yield _symptom(report, notice("upstream", text, advice))


def _nearby(report: StatusReport) -> Iterator[Finding]:
    if advice := nearby_advice(report):  # `status` prints only the advice.
        yield latent(notice("peers", "no peer can supply modules while the upstream is down", advice))


def _connection_failure(name: str, problem: Problem) -> Finding:
    """Return a failed connection check, blaming macOS's local network permission if the OS error suggests it."""
    if macos.NO_ROUTE in problem.text and macos.restricts_local_network():
        text = f"{problem.text} (macOS may be blocking access to the local network)"
        problem = Problem(text, f"{macos.ALLOW_HINT}, or run `{suggest('on')}` in Terminal", Code.LAN_BLOCKED)
    return failed(name, problem)


def _clock(report: StatusReport) -> Iterator[Finding]:
    if "health" in report and abs(error := report["health"]["clock_error"] or 0) > MAX_CLOCK_ERROR:
        text = f"the clock is {abs(error) / 60:,.0f} minutes {'ahead of' if error > 0 else 'behind'} the upstream's"
        command = " with `timedatectl set-ntp true`" * (sys.platform == "linux")
        yield failed("clock", text, f"enable time synchronization{command}")


def _bucket(report: StatusReport) -> Iterator[Finding]:
    """Check that the bucket works, and that a replacement for this node could verify what is in it."""
    if (bucket := report.get("bucket")) is None:
        return
    hint = "check that the bucket is reachable and not full, and that the node's credentials are valid"
    if (uploads := bucket["uploads"]) and uploads["problem"]:
        yield failed("bucket", f"cannot upload to the bucket: {uploads['problem']}", hint)
    elif bucket["problem"]:
        yield failed("bucket", f"cannot read from the bucket: {bucket['problem']}", hint)
    elif bucket["private"] and report.get("settings", {}).get("signers") is False:
        yield from _bucket_without_signers(report, is_writer=uploads is not None)


def _bucket_without_signers(report: StatusReport, *, is_writer: bool) -> Iterator[Finding]:
    """Check that a team's member list can take the place of `signers`."""
    administered = (team for team in report.get("swarms", ()) if "membership" in team)
    shared = join_patterns(*(Patterns(team.get("patterns", "")) for team in administered))
    private = Patterns(report["private"]["patterns"] if "private" in report else "")
    if not str(shared):
        advice = f"set `signers` to the IDs of the nodes that download them (this node is {report['node_id']})"
        yield failed(
            "bucket", "`signers` is empty, so a new node would not trust the bucket's private modules", advice
        )
    elif is_writer and (unshared := str(subtract_patterns(private, shared))):
        text = f"no team shares {printable(unshared)}, so a new node would not trust its modules in the bucket"
        yield notice("bucket", text, "add those paths to the team's policy, or back up the data directory")


def _unset_team(report: StatusReport) -> Iterator[Finding]:
    problem = report.get("settings", {}).get("unset_team")
    if problem and problem != report["mesh"].get("problem"):  # Otherwise `_mesh_off` reports it.
        yield notice("team", problem)


def _mesh_off(report: StatusReport) -> Iterator[Finding]:
    mesh = report["mesh"]
    if mesh["state"] == "off" and mesh["problem"] and mesh.get("code") != Code.TURNED_OFF:
        advice = f"run `{suggest('config')}` and check `mesh`, `sumdb` and `swarm`"
        yield failed("peers", f"peer sharing is off: {mesh['problem']}", advice)


def _teams(report: StatusReport) -> Iterator[Finding]:
    for team in teams(report["swarms"]):
        if (problem := team_problem(team)) is None:
            continue
        finding = _connection_failure("team", problem)
        if problem.code == Code.NO_TEAMMATES:
            finding = _once_persisted(_symptom(report, finding), _time_alone(report, team), MAX_TEAM_ABSENCE)
        yield finding


def _time_alone(report: StatusReport, team: SwarmReport) -> float | None:
    """Return the seconds since a teammate was online, or None if this machine may never have reached the team."""
    if offline := team.get("offline"):
        return time.time() - max(member["last_seen"] for member in offline)
    is_administrator = "membership" in team and team["membership"].get("is_administrator")
    return report["uptime_s"] if is_administrator else None  # A new team has no other member.


def _team_policies(report: StatusReport) -> Iterator[Finding]:
    for team in report.get("swarms", []):
        if "membership" in team:
            yield from (notice("policy", problem) for problem in policy_problems(team["name"], team["membership"]))


def _missing_policies(report: StatusReport) -> Iterator[Finding]:
    for team in report.get("swarms", []):
        if "membership" in team and (problem := missing_policy_problem(team["name"], team["membership"])):
            yield policy_finding(problem)


def policy_finding(problem: Problem) -> Finding:
    return failed("policy", problem) if problem.code == Code.POLICY_UNKNOWN else notice("policy", problem)


def team_problem(team: SwarmReport) -> Problem | None:
    """Return why a running node is cut off from `team`, or None if it is not."""
    name, unreached = printable(team["name"]), team.get("unreached", [])
    rejoin = f"ask a teammate for a new invite, and run `{suggest('join INVITE')}`"
    if (membership := team.get("membership")) is not None:
        if problem := access_problem(name, membership):
            leave = f"; to give up the team, run `{suggest('team leave')}`" * (membership["state"] == "refused")
            return problem._replace(hint=problem.hint + leave)
        unreached = []  # Another member may have answered at the entrance, and the addresses in an invite grow old.
    if team.get("is_secret_stale"):  # Other machines that missed the change may still be connected.
        return Problem(f"team {name} has changed its secret, and this node did not get the new one", rejoin)
    if team["members"]:
        return None
    if team["address"] is None:
        return Problem(f"the node is not connected to team {name}", f"run `{suggest('logs')}` to see why")
    if rejected := [entry for entry in unreached if entry.get("code") == Code.OTHER_SECRET]:
        address = printable(rejected[0]["address"])
        return Problem(f"the secret of team {name} may be outdated: the node at {address} does not accept it", rejoin)
    connect = f"run `{suggest('config set peers ADDRESS')}` with its address"
    if unreached:
        cause = printable(f"{unreached[0]['address']}: {unreached[0]['reason']}", 300)
        advice = f"check that a teammate's node is running; if one is, {connect}, or {rejoin}"
        return Problem(f"no teammate in {name} is reachable ({cause})", advice, Code.NO_TEAMMATES)
    invite = suggest("team invite" if membership else f"swarm invite {name}")
    who = "let an administrator " if membership else ""
    advice = f"if a teammate's node is running, {connect}; otherwise, {who}invite a teammate with `{invite}`"
    return Problem(f"no teammate in {name} is online", advice, Code.NO_TEAMMATES)


def _configured_peers(report: StatusReport) -> Iterator[Finding]:
    """Check that the configured peers respond. An address from an invite need not: its author may be away."""
    optional = report.get("settings", {}).get("invite_addresses", [])
    swarm = report["swarms"][0]  # The configured peers belong to the swarm that has the main port.
    if entry := next((entry for entry in swarm.get("unreached", []) if entry["address"] not in optional), None):
        text = f"cannot connect to peer {entry['address']}: {entry['reason']}"
        finding = _lan_failure(report, "peers", Problem(text, UNREACHABLE_PEER_HINT))
        absences = [time.time() - member["last_seen"] for member in swarm.get("offline", [])]
        may_be_absent_teammate = bool(absences) and entry.get("code") != Code.OTHER_SECRET
        if may_be_absent_teammate:  # It may be any of them, such as a seed that has been down for a month.
            finding = _once_persisted(finding, max(absences), MAX_TEAM_ABSENCE)
        yield finding


def _firewall(report: StatusReport) -> Iterator[Finding]:
    """Check that peers can connect to this node in each swarm. Only a reachable node stays a `director`."""
    for swarm in report["swarms"] if (report["uptime_s"] or 0) >= STARTUP_PERIOD else ():
        if swarm["members"] and swarm.get("role") == "leaf" and not swarm.get("crowded"):
            address = swarm["address"] or ""
            advice = f"allow incoming TCP and UDP on port {address.rpartition(':')[2]} in this machine's firewall"
            yield failed("firewall", f"peers are online, but none can connect to {address}", advice)
            return


def _discovery(report: StatusReport) -> Iterator[Finding]:
    """Check that the node can discover peers on the LAN, and connect to them."""
    health = report["health"]
    if count := health.get("silent"):
        peers = f"{count:,} peer{'s' * (count > 1)}"
        advice = f"run `{connect_command(report)}` on every machine, with the address of a node on a wired network"
        yield failed(
            "network",
            f"cannot connect to {peers} discovered by mDNS; the network may isolate its clients",
            "allow local network access in your VPN's settings" if health["vpn"] else advice,
        )
    if report["mesh"].get("mdns") and (problem := health.get("mdns")):
        text = f"cannot discover peers with mDNS: {Problem.parse(problem).text}"
        advice = f"allow UDP port 5353, or connect with `{connect_command(report)}`"
        yield _lan_failure(report, "mDNS", Problem(text, advice))
    if health.get("vpn") == "alone" and not teams(report["swarms"]):
        advice = f"to share over the VPN, run `{suggest('config set peer_listen VPN_ADDRESS:3071')}`"
        yield latent(failed("VPN", "the only network is a VPN, which is not used for peers by default", advice))


def _uploads(report: StatusReport) -> Iterator[Finding]:
    """Check that uploads are on. The `metered` setting and a low battery suspend them without being a problem."""
    mesh = report["mesh"]
    if mesh.get("code") == Code.METERED and report.get("settings", {}).get("detects_metered"):
        advice = f"if this connection has no data cap, run `{suggest('config set metered no')}`"
        yield latent(failed("metered", f"uploads are suspended ({mesh['reluctance']})", advice))
    if mesh["state"] == "paused":
        yield notice("metered", "uploads are paused", f"resume uploads with `{suggest('resume')}`")


def _peer_versions(report: StatusReport) -> Iterator[Finding]:
    if outdated := report["health"].get("outdated"):
        peers = report.get("all_peers", report["peers"])
        names = {peer["node_id"]: peer.get("name") for peer in peers}
        teammates = {peer["node_id"] for peer in peers if peer.get("teammate", True)}
        listed = ", ".join(names.get(node) or short_id(node) for node in outdated[:4])
        text = f"{len(outdated):,} peer{'s' * (len(outdated) > 1)} too old to support some requests: {listed}"
        finding = failed("versions", text, "upgrade p2pmods on those machines")
        yield latent(finding, when=teammates.isdisjoint(outdated))  # The user has no say over other machines.


def damaged_project_list() -> Finding:
    text = "projects.json was damaged or deleted, with its `--local` marks, so only added projects are announced"
    advice = f"run `{suggest('projects add')}` in each project, with `--local` to hide it from your team"
    return failed("projects", text, advice)


def _project_list(report: StatusReport) -> Iterator[Finding]:
    if (projects := report.get("projects")) and projects.get("unconfirmed") is not None:
        yield damaged_project_list()


def _missing_projects(report: StatusReport) -> Iterator[Finding]:
    """Name one project at a time, because a renamed folder may have held hundreds."""
    if not (projects := report.get("projects")) or not (missing := projects.get("missing")) or not missing["count"]:
        return
    project = missing["projects"][0]
    directory, (version, *others) = project["directory"], project["versions"]
    versions = f"{version} and {len(others):,} more" if others else version
    day = time.strftime("%Y-%m-%d", time.localtime(project["until"]))
    text = f"{directory} is missing, so {versions}, which may exist nowhere else, can be evicted after {day}"
    if more := missing["count"] - 1:
        text += f" (`{suggest('projects')}` lists {more:,} more missing project{'s' * (more > 1)})"
    shown = directory if directory.isprintable() and "`" not in directory else "DIR"
    remove = suggest(command_line("projects", "remove", shown))
    advice = (
        f"if it has moved, run `{suggest('get .')}` in its new directory; if you no longer need it, run `{remove}`"
    )
    yield notice("projects", text, advice)


def _projects(report: StatusReport) -> Iterator[Finding]:
    if (projects := report.get("projects")) is None or (replication := projects["replication"]) is None:
        return
    if replication.get("last_copy_bytes"):
        text = "copying has stopped: the cache is full of modules that may exist nowhere else"
        advice = (
            f"raise the limit with `{suggest('config set disk_limit SIZE')}`, "
            f"remove a project that `{suggest('projects')}` lists with `{suggest('projects remove DIR')}`, "
            f"or delete a version that nobody needs with `{suggest('rm MODULE@VERSION')}`"
        )
        yield notice("projects", text, advice)
    elif replication["code"] == Code.NO_SPACE:
        advice = (
            f"run `{suggest('clean')}`, raise the limit with `{suggest('config set disk_limit SIZE')}`, "
            f"or remove a project with `{suggest('projects remove DIR')}`"
        )
        yield notice("projects", f"files that projects need are not being kept: {replication['problem']}", advice)
    if count := projects.get("by_repository", projects)["single"]:
        text = f"{count:,} project{'s need' if count > 1 else ' needs'} modules that no teammate has a copy of yet"
        advice = f"stay online with a teammate until `{suggest('projects')}` shows two copies"
        yield latent(notice("projects", text, advice))  # Teammates copy them when they can. `status` has the count.


def _downloads(report: StatusReport) -> Iterator[Finding]:
    if failures := failed_downloads(report):
        advice = f"run `{suggest('status --verbose')}` for details"
        yield notice("downloads", f"a download failed recently: {failures[-1]['name']}", advice)


def _old_answers(report: StatusReport) -> Iterator[Finding]:
    if answers := recent_old_answers(report):
        last = answers[-1]
        others = f" and {len(answers) - 1} more" if len(answers) > 1 else ""
        text = f"a command got an old answer for {old_answer_text(last)}{others}"
        yield _symptom(report, notice("downloads", text, OLD_ANSWER_HINT))


def _always(_: StatusReport) -> bool:
    return True


def _running(report: StatusReport) -> bool:
    return report["api"] is not None


def _in_swarm(report: StatusReport) -> bool:
    return _running(report) and report["mesh"]["state"] != "off" and bool(report.get("swarms"))


def _watching_lan(report: StatusReport) -> bool:
    return _in_swarm(report) and "health" in report


# Each row says when a check applies. The most important come first, because `status` shows only a few problems.
CHECKS: Final[tuple[tuple[Callable[[StatusReport], bool], Callable[[StatusReport], Iterable[Finding]]], ...]] = (
    (_always, _alarms),
    (_running, _missing_policies),
    (_always, _refused_in_use),
    (_always, _goproxy),
    (_running, _changed_settings),
    (_always, _rules),
    (_always, _disk),
    (_running, _https),
    (_running, _docker),
    (_always, _checksums),
    (_running, _private_patterns),
    (_running, _uninspected),
    (_running, unsupported_go),
    (_running, _rejected_logins),
    (_running, _upstream),
    (_running, _nearby),
    (_running, _old_answers),
    (_running, _clock),
    (_running, _bucket),
    (_running, _mesh_off),
    (_always, _unset_team),
    (_in_swarm, _teams),
    (_always, _team_policies),
    (_in_swarm, _configured_peers),
    (_in_swarm, _firewall),
    (_watching_lan, _discovery),
    (_in_swarm, _uploads),
    (_watching_lan, _peer_versions),
    (_always, _project_list),
    (_always, _missing_projects),
    (_running, _projects),
    (_running, _downloads),
)
