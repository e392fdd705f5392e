"""Check the Git hosts of the current project. `go` contacts them itself, so the node cannot see them fail."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, describe_error, printable
from p2pmods.cli.doctor.finding import passed, skipped
from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.cli.terminal.output import plural
from p2pmods.cli.terminal.progress import waiting
from p2pmods.config.values.pattern_normalization import is_via_node
from p2pmods.config.values.team_patterns import NO_PATTERNS
from p2pmods.go.gocmd.arguments import plain_build
from p2pmods.go.gocmd.run_go import find_real_go
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.git_hosts import way_out
from p2pmods.node.control.health import Finding, failed, notice
from p2pmods.node.control.verdict import shared_patterns
from p2pmods.sources.upstream.errors import AccessDenied, UpstreamNotFound

if TYPE_CHECKING:
    from p2pmods.base.reports.status import StatusReport
    from p2pmods.config import Config
    from p2pmods.sources.upstream.vcs.probe import HostResult

_CHECK: Final = "git"


def check_git_hosts(config: Config, report: StatusReport) -> list[Finding]:
    """Return a row for each host from which the project in the current directory gets modules without a proxy."""
    settings = GoSettings(os.environ)
    is_all_direct = [step.kind for step in settings.downloads().proxies] == ["direct"]
    direct = Patterns("*") if is_all_direct else settings.downloads().direct_patterns
    shared = shared_patterns(report)
    via_node = shared if is_via_node(settings.get("GONOPROXY")) and report["go"]["uses_node"] else NO_PATTERNS
    if not direct and not via_node:
        return []
    if config.offline:
        return [_unchecked("`offline` is set")]
    try:
        files = plain_build(Path()).find_files()
        if files is None:
            return [_unchecked("the current directory is not in a project")]
        paths = {module.path for module in files.read().selected}
        results = _probe({path for path in paths if direct.matches(path) or via_node.matches(path)}, config.data)
    except (OSError, UserError) as error:
        return [_unchecked(describe_error(error))]
    return [_finding(result, direct) for result in results]


def _probe(paths: set[str], data: Path) -> list[HostResult]:
    if not paths:
        return []
    import trio  # This is slow to load.

    from p2pmods.sources.upstream.vcs.logins import RejectedLogins
    from p2pmods.sources.upstream.vcs.probe import HostProber

    go = find_real_go(os.environ)
    if go is None:
        raise UserError("the `go` command was not found")
    with scratch_directory("doctor") as scratch, waiting("trying the project's Git hosts"):
        results = trio.run(HostProber(go, os.environ, scratch).probe, paths)
    for result in results:
        if result.readable and not result.failures:
            RejectedLogins(data).forget(result.host)
    return results


def _finding(result: HostResult, direct: Patterns) -> Finding:
    if not result.failures:
        host = printable(result.host)
        modules = plural(len(result.paths), "module")
        if untried := len(result.paths) - result.readable:
            return skipped(_CHECK, f"{host}: {untried} of {modules} not checked (out of time)")
        return passed(_CHECK, f"{host}: `go` can read {modules}")
    path = min(result.failures)
    error = result.failures[path]
    text = f"cannot read {printable(path)}: {error.reason}"
    steps = []
    if isinstance(error, AccessDenied):
        steps.append("check that Git can log in without a prompt")
    elif isinstance(error, UpstreamNotFound):
        steps.append("check that the repository exists and that you have access")
    if not direct.matches(path):
        return notice(_CHECK, text, "; ".join([*steps, "build as usual, because `go` uses your team's copies"]))
    return failed(_CHECK, text, "; ".join([*steps, way_out()]))


def _unchecked(reason: str) -> Finding:
    return skipped(_CHECK, f"not checked ({reason})")
