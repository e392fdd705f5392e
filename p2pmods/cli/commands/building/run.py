"""`p2pmods run [--fresh] [--] CMD…`: run a command with the node as its only source of modules."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import P2pmodsError, UserError, describe_error
from p2pmods.base.problems import Code, Problem
from p2pmods.cli.client.node_lease import own_node
from p2pmods.cli.client.sessions import open_session
from p2pmods.cli.client.settings_and_store import data_directory_from_flags
from p2pmods.cli.commands.building.run_child import execute, find_program, user_environment
from p2pmods.cli.commands.building.run_private import PrivateRoute, starts_no_program
from p2pmods.cli.commands.building.run_refusals import RefusalGuard
from p2pmods.cli.options import complete_files, with_settings
from p2pmods.cli.report.mesh import unreachable_lines
from p2pmods.cli.report.outage_note import reporting_outage
from p2pmods.cli.report.session_progress import SessionProgressText
from p2pmods.cli.report.session_summary import summary_lines
from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.cli.terminal.output import echo_err, warn
from p2pmods.cli.terminal.progress import live_text, waiting
from p2pmods.cli.terminal.status_bar import BottomRow
from p2pmods.config.settings.load import load_offline, load_private
from p2pmods.config.state.joined_swarms import Memberships, parse_swarm_setting
from p2pmods.go.gocmd.arguments import GO_PROGRAM_NAME, GoCommand
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.node.control.team_health import missing_policy_problem

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from p2pmods.base.reports.mesh import SwarmsReport
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.cli.client.sessions import ProxySession
    from p2pmods.go.gocmd.project import Project

PROGRESS_DELAY: Final = 1.5  # Seconds before the progress line appears below the command's output.
_ERRORS_AS_DATA_FLAGS: Final = frozenset(
    {"-e", "-json"}
)  # With these flags, `go` prints the node's errors and continues.


@click.argument("command", metavar="CMD...", nargs=-1, required=True, shell_complete=complete_files)
@click.option("--fresh", is_flag=True, help="Use an empty, temporary GOMODCACHE, so that `go` downloads again.")
@with_settings
def run(flags: Mapping[str, object], command: Sequence[str], *, fresh: bool) -> int:
    """Uses the running node, or starts one for the duration of CMD. Your Go settings are not changed. When CMD exits,
    p2pmods reports where the modules came from and returns CMD's exit status.

    Examples:
      p2pmods run -- go build ./...
      p2pmods run -- make test
      p2pmods run --fresh -- go mod download
    """
    program = find_program(command[0], os.environ)
    private = load_private(flags, os.environ)
    is_offline = load_offline(flags, os.environ)
    is_go = GO_PROGRAM_NAME.fullmatch(Path(program).name) is not None
    go = GoCommand(Path(), command[1:] if is_go else (), os.environ)
    go.directory /= go.flags.get("C", "")
    project = _project(go)
    with own_node(flags) as node, _module_cache(fresh=fresh) as changes, contextlib.ExitStack() as cleanup:
        data = data_directory_from_flags(flags)
        _warn_of_unset_team(node, data)
        is_policy_unknown = _wait_for_policies(node)
        session = open_session(
            node,
            project.sums if project else None,
            str(project.files.sums[0]) if project else None,
            private,
            is_offline=is_offline,
            environ=os.environ,
            is_launcher=True,
            project=project,
            mode=BuildMode.of(go, project.files) if project else None,
            # Otherwise `go` would print the same explanation before the summary, once for each file.
            reports_failures=is_go and not _ERRORS_AS_DATA_FLAGS.intersection(command),
        )
        own_environ = {**os.environ, **changes}
        route = PrivateRoute(session, go if is_go else None, project, own_environ, data=data, cleanup=cleanup)
        changes |= session.go_variables(os.environ)
        # Offline, `go` would contact version control for private modules. Without any, GONOPROXY must stay unset,
        # because every value of it changes how `go` queries replaced modules.
        is_routed = "GONOPROXY" in changes or (is_offline and bool(DownloadSettings.of(go.settings).no_proxy.text))
        launcher, arguments, variables = route.prepare(program, command, is_routed=is_routed, is_offline=is_offline)
        changes |= variables
        is_go_only = is_go and starts_no_program(go)
        interrupts: list[int] = []
        progress_text = SessionProgressText(" ".join([Path(program).stem, *command[1:2]]), session, always=is_go_only)
        environ = {**user_environment(), **changes, "GOPROXY": session.url}
        guard = RefusalGuard(node, go, project, environ, is_go_only=is_go_only)
        with reporting_outage(session), live_text(progress_text, BottomRow, delay=PROGRESS_DELAY):
            refusal = guard.check_before(program)
            status = 1 if refusal else execute(launcher, arguments, environ | guard.variables, interrupts.append)
        was_interrupted = status != 0 and interrupts  # `go` exits with 1 when it is interrupted.
        outcome = 128 + interrupts[0] if was_interrupted else status
        lines = _end_session(
            session, route, outcome, fresh=fresh, is_offline=is_offline, keep_for_descendants=not is_go_only
        )
        if is_policy_unknown:  # The reason may have scrolled far away.
            lines.append("p2pmods: warning: the modules were not checked against the team's policy")
        if flags.get("peers"):
            _warn_of_unreachable_peers(node)
        warnings, has_bypassed = ([], False) if refusal else guard.check_after()
        for line in refusal or [*lines, *warnings]:
            echo_err(line)
    return status or int(has_bypassed)


def _end_session(
    session: ProxySession,
    route: PrivateRoute,
    status: int,
    *,
    fresh: bool,
    is_offline: bool,
    keep_for_descendants: bool,
) -> list[str]:
    """End the session and return the summary, or the report of what could not be downloaded."""
    try:
        with waiting("verifying checksums"):
            report = session.end(keep_for_descendants=keep_for_descendants)
    except UserError as error:
        return f"p2pmods: warning: cannot get the download summary: {error}".splitlines()
    return summary_lines(report, status, fresh=fresh, is_offline=is_offline, advise=route.advise)


def _warn_of_unset_team(node: RunningNode, data: Path) -> None:
    """Say why the node of a team's data directory is not in the public swarm."""
    with contextlib.suppress(UserError):
        if os.environ.get("P2PMODS_SWARM") or Memberships.read(data).unset_team is None:
            return  # Spare the node the work of a status report.
        if problem := node.get("status").get("settings", {}).get("unset_team"):
            warn(problem)


def _wait_for_policies(node: RunningNode) -> bool:
    """Wait briefly for the teams' policies, and warn about any that is missing. Return whether one is unknown."""
    report: SwarmsReport = node.get("swarms", {"wait": "policy"})
    teams = {team["name"]: team["membership"] for team in report["swarms"] if "membership" in team}
    problems = list(filter(None, (missing_policy_problem(*team, wants_latest=True) for team in teams.items())))
    with contextlib.suppress(ValueError):  # The variable is unset or invalid.
        wanted = parse_swarm_setting(os.environ.get("P2PMODS_SWARM", ""))
        if wanted.team_id and wanted.name not in teams:
            text = f"the policy of team {wanted.name} is unknown, because the node was started without P2PMODS_SWARM"
            advice = "set P2PMODS_DATA to a directory on which no node is running"
            problems.append(Problem(text, advice, Code.POLICY_UNKNOWN))
    for problem in problems:
        warn(str(problem))
    return any(problem.code == Code.POLICY_UNKNOWN for problem in problems)


def _warn_of_unreachable_peers(node: RunningNode) -> None:
    """Warn about each configured peer that the node cannot connect to."""
    with contextlib.suppress(UserError):
        for text in unreachable_lines(node.get("peers")["mesh"]):
            warn(text)


def _project(go: GoCommand) -> Project | None:
    """Return the project that `go` will build, for a node that cannot inspect the `go` process itself.

    Return None if there is no project with a go.sum, or if it cannot be read, which prints a warning.
    """
    try:
        files = go.find_files()
        return files.read() if files is not None and files.sums else None
    except (P2pmodsError, OSError) as error:
        warn(
            f"not checking downloads against go.sum: {describe_error(error) if isinstance(error, OSError) else error}"
        )
        return None


@contextlib.contextmanager
def _module_cache(*, fresh: bool) -> Iterator[dict[str, str]]:
    """Yield the variables for a temporary module cache that is removed afterward, or none unless `fresh`."""
    if not fresh:
        yield {}
        return
    with contextlib.ExitStack() as cleanup:
        directory = cleanup.enter_context(scratch_directory("fresh"))
        yield {"GOMODCACHE": str(directory)}
        with waiting("removing the temporary module cache"):
            cleanup.close()
