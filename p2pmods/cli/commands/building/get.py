"""`p2pmods get TARGET…`: download modules into the cache before they are needed."""

from __future__ import annotations

import contextlib
import os
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UserError, printable_problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.node_lease import leased_node
from p2pmods.cli.client.sessions import open_session
from p2pmods.cli.modules.get_plan import GetPlan, plan_targets
from p2pmods.cli.modules.get_with_go import prefetch_with_go
from p2pmods.cli.options import complete_files, json_option, with_settings
from p2pmods.cli.report.failures import failure_lines
from p2pmods.cli.report.outage_note import reporting_outage
from p2pmods.cli.report.session_summary import summary
from p2pmods.cli.terminal.output import echo, echo_err, echo_json, plural, size, warn
from p2pmods.cli.terminal.progress import waiting
from p2pmods.config.load import load_offline, load_private
from p2pmods.go.gocmd.arguments import plain_build
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.project import load_go_sum
from p2pmods.go.gocmd.run_go import find_go
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

    from p2pmods.base.reports.sessions import (
        CompiledCounts,
        CompiledSection,
        DownloadTotals,
        FailedDownload,
        GetReport,
        SessionReport,
    )
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.cli.client.sessions import ProxySession
    from p2pmods.go.gomod.h1 import GoSum

EXIT_FAILURE: Final = 1
MAX_SHOWN: Final = 20  # Maximum number of failures to print. --json lists all of them.
_MISMATCH: Final = "checksum mismatch: the download does not match the checksum database, so it was discarded"


@dataclass(frozen=True, slots=True)
class GetOutcome:
    """The outcome of `fetch_targets`.

    `failed` maps names to reasons. `unproven` is the number of unverified files, or None if that is unknown.
    """

    session: ProxySession
    failed: dict[str, str]
    unproven: int | None
    node: RunningNode
    projects: list[Path]
    is_offline: bool


@click.argument("targets", metavar="[TARGET...]", nargs=-1, shell_complete=complete_files)
@click.option("--build", is_flag=True, help="Also download the packages that teammates have compiled.")
@json_option
@with_settings
def get(flags: Mapping[str, object], targets: Sequence[str], *, build: bool = False, as_json: bool) -> int:
    """Downloads modules into the node's cache, so that you and your peers can build offline later. It does not change
    go.mod.

    TARGET is a project directory (default: the current directory), a MODULE[@VERSION], or a go.mod, go.sum or
    go.work file.

    Examples:
      p2pmods get                           # the current project
      p2pmods get golang.org/x/text@v0.3.0  # a module and its dependencies
      p2pmods get . --build                 # also teammates' compiled packages
    """
    with fetch_targets(flags, targets, unblocks=True) as outcome:
        compiled = _download_compiled(outcome) if build and not outcome.failed else None
        with waiting("verifying checksums"):
            report = outcome.session.end()
        # The node may serve a file before its record arrives, because the `go` command verifies what it receives.
        failed = dict.fromkeys(report.get("mismatched", ()), _MISMATCH) | outcome.failed
        unproven = None if "mismatched" in report else outcome.unproven
        if _has_downloaded(report) and (trouble := report.get("trouble")):
            advice = "run this again once the data directory is writable and has free space"
            failed = {**failed, "cache": str(printable_problem(trouble)._replace(hint=advice))}
        if unproven is not None:
            report["unproven"] = min(report["unproven"], unproven)  # Some were verified after they were served.
        if as_json:
            echo_json(_json_report(report, failed, compiled))
        elif (text := summary(report)) or not failed:
            echo(text or "no modules to download")
        if compiled is not None and not as_json:
            echo(f"{plural(compiled['taken'], 'compiled package')} from teammates ({size(compiled['bytes'])})")
        print_failures({} if as_json else failed, report["missing"], is_offline=outcome.is_offline)
        sys.stdout.flush()  # Show the result before the node stops, which takes a while.
    return EXIT_FAILURE if failed else 0


def _json_report(session: SessionReport, failed: Mapping[str, str], compiled: CompiledCounts | None) -> GetReport:
    """Return the output of `get --json`."""
    totals: DownloadTotals = {"modules": session["modules"], "bytes": session["bytes"], "sources": session["sources"]}
    if "zips" in session:  # An older node reports neither of these.
        totals["zips"], totals["go_mods"] = session["zips"], session["go_mods"]
    if "deltas" in session:
        totals["deltas"] = session["deltas"]
    failures: list[FailedDownload] = [{"name": name, "reason": reason} for name, reason in failed.items()]
    section: CompiledSection = {} if compiled is None else {"compiled": compiled}
    return {**totals, "unproven": session["unproven"], "failed": failures, **section}


def _has_downloaded(report: SessionReport) -> bool:
    """Return whether the session got any module that was not already on this machine."""
    return bool(report["sources"].keys() - {SourceKind.STORE, SourceKind.MODULE_CACHE})


def _download_compiled(outcome: GetOutcome) -> CompiledCounts:
    """Make the node download the projects' packages that teammates have compiled, and return its counts."""
    go = find_go(os.environ)
    if go is None:
        raise UserError("--build needs the `go` command\nhint: install Go, or add it to PATH")
    if not outcome.projects:
        raise UserError(f"--build needs a project directory\nhint: run `{suggest('get --build .')}` in your project")
    total: CompiledCounts = {"taken": 0, "bytes": 0}
    with waiting("downloading compiled packages"):
        for directory in outcome.projects:
            body = {"go": str(go.absolute()), "directory": str(directory.absolute()), "environ": dict(os.environ)}
            counts: CompiledCounts
            for counts in outcome.node.post_streaming("compiled", body):
                total["taken"] += counts["taken"]
                total["bytes"] += counts["bytes"]
    return total


@contextlib.contextmanager
def fetch_targets(
    flags: Mapping[str, object], targets: Sequence[str], *, must_prove: bool = False, unblocks: bool = False
) -> Iterator[GetOutcome]:
    """Download `targets` and their dependencies, and yield the outcome while the session is still open.

    This waits for the files to be verified against the checksum database. If the node outlives this command, it does
    not wait for the files that go.sum lists, unless `must_prove` is set. With `unblocks`, a target that is an exact
    MODULE@VERSION lifts `p2pmods rm`.
    """
    import trio

    from p2pmods.cli.modules.get_download import download_plan

    private = load_private(flags, os.environ)
    is_offline = load_offline(flags, os.environ)
    plan = plan_targets(targets or ["."])
    pins, origin = _merged_go_sum(plan)
    build = plain_build(next(iter(plan.projects))) if len(plan.projects) == 1 else None
    sole_project = build.find_files() if build else None
    with leased_node(flags) as node:
        session = open_session(
            node,
            pins,
            origin,
            private,
            is_offline=is_offline,
            environ=os.environ,
            project=sole_project.read() if sole_project else None,
            mode=BuildMode.of(build, sole_project) if build and sole_project else None,
            uses_reserve=True,
        )
        if unblocks and plan.named:  # No query has been resolved yet.
            node.post("allow", {"modules": list(map(str, plan.named))})
        with reporting_outage(session):
            failed = trio.run(download_plan, plan, session)
            needed, failed = prefetch_with_go(plan, failed, session)
        files = [*plan.files, *(FileKey(module, FileKind.ZIP) for module in needed)]
        if node.outlives_command and pins is not None and not must_prove:
            files = [key for key in files if pins.request_h1(key) is None]
        modules = [str(module) for module in dict.fromkeys(key.module for key in files)]
        body = {"modules": modules, **({"offline": True} if is_offline else {})}
        with waiting("verifying checksums"):
            unproven = node.post("prove", body)["unproven"] if modules else 0
        yield GetOutcome(session, failed, unproven, node, list(plan.projects), is_offline)


def _merged_go_sum(plan: GetPlan) -> tuple[GoSum | None, str | None]:
    """Return the plan's go.sum files merged into one, and the path of the first.

    Both are None if there is no go.sum, or if the files conflict, which prints a warning.
    """
    origin = next(map(str, plan.sums), None)
    try:
        return load_go_sum(b"".join(map(bytes, plan.sums.values())), origin) if origin else None, origin
    except UserError as error:
        warn(f"not checking downloads against go.sum: {error}")
        return None, None


def print_failures(
    failed: Mapping[str, str],
    missing: Iterable[FailedDownload] = (),
    *,
    action: str = "download",
    is_offline: bool = False,
) -> None:
    """Print the failures on stderr. `missing`, from the session's report, adds each source's response."""
    details = {failure["name"]: failure for failure in missing}
    failures = [details.get(name, {"name": name, "reason": reason}) for name, reason in failed.items()]
    for line in failure_lines(failures, action=action, limit=MAX_SHOWN, is_offline=is_offline):
        echo_err(line)
