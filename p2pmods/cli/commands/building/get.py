"""`p2pmods get TARGET…`: download modules into the cache before they are needed."""

from __future__ import annotations

import contextlib
import os
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import StoreError, UserError, printable_problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.ci import is_ci_job
from p2pmods.cli.client.node_lease import own_node
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.parallel_nodes import post_to_parallel_nodes
from p2pmods.cli.client.sessions import open_session
from p2pmods.cli.client.settings_and_store import data_directory_from_flags, load_settings
from p2pmods.cli.modules.get_plan import GetPlan, plan_targets
from p2pmods.cli.options import complete_files, json_option, with_settings
from p2pmods.cli.report.failures import failure_lines
from p2pmods.cli.report.outage_note import reporting_outage
from p2pmods.cli.report.session_summary import summary
from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.cli.terminal.output import echo, echo_err, echo_json, plural, size, warn
from p2pmods.cli.terminal.progress import waiting
from p2pmods.config.settings.load import load_offline, load_private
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
    from p2pmods.cli.modules.get_repository import Coverage
    from p2pmods.go.gocmd.toolchain_selection import LocalGo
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
    coverage: Coverage
    pins: GoSum | None  # the go.sum lines of all targets


@click.argument("targets", metavar="[TARGET...]", nargs=-1, shell_complete=complete_files)
@click.option("--build", is_flag=True, help="Also download the packages that teammates have compiled.")
@json_option
@with_settings
def get(flags: Mapping[str, object], targets: Sequence[str], *, build: bool = False, as_json: bool) -> int:
    """Downloads modules into the node's cache, so that you and your peers can build offline later. Except in CI and
    on a server, a project's modules also go into Go's module cache. It does not change go.mod.

    TARGET is a project directory (default: the current directory), a MODULE[@VERSION], or a go.mod, go.sum or
    go.work file. Outside CI, a directory includes the modules below it, and their recent branches and tags.

    Examples:
      p2pmods get                           # the current project
      p2pmods get golang.org/x/text@v0.3.0  # a module and its dependencies
      p2pmods get . --build                 # also teammates' compiled packages
    """
    return get_targets(flags, targets, build=build, as_json=as_json, is_for_go=True)


def get_targets(
    flags: Mapping[str, object],
    targets: Sequence[str],
    *,
    build: bool = False,
    as_json: bool = False,
    is_for_go: bool = False,
    platforms: Sequence[LocalGo] = (),
) -> int:
    """Download `targets`, print the result and return the exit status. See also `fetch_targets`."""
    with fetch_targets(flags, targets, unblocks=True, is_for_go=is_for_go, platforms=platforms) as outcome:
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
            echo_json(_json_report(report, failed, compiled, outcome.coverage))
        elif (text := summary(report)) or not failed:
            echo(text or "no modules to download")
            outcome.coverage.print_covered()
        if compiled is not None and not as_json:
            echo(f"{plural(compiled['taken'], 'compiled package')} from teammates ({size(compiled['bytes'])})")
        if unproven and not failed and not outcome.is_offline:
            warn(
                f"{plural(unproven, 'file')} could not be verified, so `{suggest('share')}` cannot serve everything"
                "\nhint: run this again when the checksum database is reachable"
            )
        print_failures({} if as_json else failed, report["missing"], is_offline=outcome.is_offline)
        sys.stdout.flush()  # Show the result before the node stops, which takes a while.
    return EXIT_FAILURE if failed else 0


def _json_report(
    session: SessionReport, failed: Mapping[str, str], compiled: CompiledCounts | None, coverage: Coverage
) -> GetReport:
    """Return the output of `get --json`."""
    totals: DownloadTotals = {"modules": session["modules"], "bytes": session["bytes"], "sources": session["sources"]}
    if "zips" in session:  # An older node reports neither of these.
        totals["zips"], totals["go_mods"] = session["zips"], session["go_mods"]
    if "deltas" in session:
        totals["deltas"] = session["deltas"]
    failures: list[FailedDownload] = [{"name": name, "reason": reason} for name, reason in failed.items()]
    section: CompiledSection = {} if compiled is None else {"compiled": compiled}
    return {
        **totals,
        "unproven": session["unproven"],
        "failed": failures,
        "covered": {"directories": coverage.directories, "refs": coverage.refs},
        "not_covered": [{"name": name, "reason": reason} for name, reason in coverage.omitted.items()],
        **section,
    }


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
    flags: Mapping[str, object],
    targets: Sequence[str],
    *,
    must_prove: bool = False,
    unblocks: bool = False,
    is_for_go: bool = False,
    platforms: Sequence[LocalGo] = (),
) -> Iterator[GetOutcome]:
    """Download `targets` and their dependencies, and yield the outcome while the session is still open.

    This waits for the files to be verified against the checksum database. A CI job whose node outlives this command
    does not wait for the files that go.sum lists, unless `must_prove` is set. With `unblocks`, a target that is an
    exact MODULE@VERSION lifts `p2pmods rm`. Toolchains are also downloaded for `platforms`. After the block, this
    prints what was not covered. With `is_for_go`, files also go into Go's module cache, except in CI and on a server.
    """
    from p2pmods.cli.go.shell_route import shell_route, shell_routes
    from p2pmods.cli.modules.get_direct import add_direct_files
    from p2pmods.cli.modules.get_repository import Coverage, RepositoryGet
    from p2pmods.cli.modules.get_with_go import Prefetcher

    private = load_private(flags, os.environ)
    is_offline = load_offline(flags, os.environ)
    plan = plan_targets(targets or ["."])
    pins, origin = _merged_go_sum(plan)
    build = plain_build(next(iter(plan.projects))) if len(plan.projects) == 1 else None
    sole_project = build.find_files() if build else None
    with own_node(flags) as node:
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
            _unblock(node, data_directory_from_flags(flags), list(map(str, plan.named)))
        coverage = Coverage()
        with reporting_outage(session), scratch_directory("go") as scratch:
            prefetcher = Prefetcher(session, scratch, platforms)
            failed = prefetcher.get(plan)
            for directory in plan.directories:
                failed = RepositoryGet(directory, prefetcher, coverage).run(has_branches=not is_ci_job()) | failed
            if plan.named and len(targets) > 1 and (must_prove or not is_ci_job()):
                prefetcher.download_upgrades()
            prefetcher.download_go_mods()
            served, _ = session.served()
            files = list(served)
            if is_ci_job() and node.outlives_command and pins is not None and not (must_prove or platforms):
                files = [key for key in files if pins.request_h1(key) is None]
            unproven = _prove(node, files, is_offline=is_offline)
            if is_for_go and not is_ci_job():
                config = load_settings(flags, show_notices=False)
                routes = shell_routes(config, node)
                if routes.is_workstation:
                    route = shell_route(routes, is_running=node.outlives_command)
                    # With `signers`, an unmerged go.sum must not decide what other projects get.
                    sums = coverage.current_sums + ([] if config.signers else coverage.incoming_sums)
                    failed = add_direct_files(route, session, plan, prefetcher, sums) | failed
        yield GetOutcome(session, failed, unproven, node, list(plan.projects), is_offline, coverage, pins)
        if not failed or coverage.omitted.keys() - map(str, plan.projects):  # Otherwise the failures say it all.
            coverage.print_omitted()


def _unblock(node: RunningNode, data: Path, names: list[str]) -> None:
    """Undo `p2pmods rm` in `node`, and in the other nodes of `data`, which that command has also reached."""
    body = {"modules": names}
    node.post("allow", body)
    if node.parallel_directory is not None:
        # If the directory is out of reach, its block is lifted when this node is merged.
        with contextlib.suppress(UserError, StoreError), connect_to_node(data) as original:
            original.post("allow", body)
    post_to_parallel_nodes(data, "allow", body)


def _prove(node: RunningNode, files: Sequence[FileKey], *, is_offline: bool) -> int | None:
    """Wait for the checksum records of `files`, and return the number of unverified files, if that is known."""
    modules = [str(module) for module in dict.fromkeys(key.module for key in files)]
    body = {"modules": modules, **({"offline": True} if is_offline else {})}
    before = sum(key.kind is not FileKind.INFO for key in files)
    with waiting("verifying checksums"):
        unproven = node.post("prove", body)["unproven"] if modules else 0
        while unproven and unproven < before:  # The node limits the time of one request.
            before = unproven
            unproven = node.post("prove", body)["unproven"]
    return unproven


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
