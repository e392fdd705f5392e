"""`p2pmods get TARGET…`: download modules into the cache before they are needed."""

from __future__ import annotations

import contextlib
import os
import sys
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import click
import httpx
import trio

from p2pmods.base.errors import InvalidPath, InvalidVersion, MalformedData, UserError, printable_problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.control_api import NodeRefused
from p2pmods.cli.client.node_lease import leased_node
from p2pmods.cli.client.sessions import open_session, parse_error_text
from p2pmods.cli.modules.get_plan import GetPlan, Query, plan_targets
from p2pmods.cli.modules.get_with_go import prefetch_with_go
from p2pmods.cli.options import complete_files, json_option, with_settings
from p2pmods.cli.report.failures import failure_lines
from p2pmods.cli.report.outage_note import reporting_outage
from p2pmods.cli.report.session_summary import summary
from p2pmods.cli.terminal.output import echo, echo_err, echo_json, plural, size, warn
from p2pmods.cli.terminal.progress import progress, waiting
from p2pmods.config.load import load_offline, load_private
from p2pmods.go.gocmd.arguments import plain_build
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.project import load_go_sum
from p2pmods.go.gocmd.run_go import find_go
from p2pmods.go.gomod.info import parse_info
from p2pmods.go.gomod.modfile import parse_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.semver import is_pseudo_version, is_valid
from p2pmods.go.gomod.version_query import is_list_query, resolve_latest, resolve_query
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
MAX_REQUESTS: Final = 24  # Maximum number of concurrent requests. The node has its own limit per upstream.
MAX_METADATA_SIZE: Final = 16 << 20  # Maximum size of a metadata file or version list, in bytes.
MAX_SHOWN: Final = 20  # Maximum number of failures to print. --json lists all of them.
CONNECT_TIMEOUT: Final = 10.0  # Seconds to connect over loopback. The node applies its own response timeouts.
_MISMATCH: Final = "checksum mismatch: the download does not match the checksum database, so it was discarded"

# Errors that leave a query unresolved: node errors, network errors and malformed responses.
_RESOLVE_ERRORS: Final = (httpx.HTTPError, httpx.InvalidURL, UserError, MalformedData, InvalidPath, InvalidVersion)


@dataclass(slots=True)
class GetRun:
    """One run of `get`. `failed` maps the name of each file or query that has failed so far to the reason."""

    client: httpx.AsyncClient
    session: ProxySession
    failed: dict[str, str] = field(default_factory=dict)

    async def fetch(self, files: Sequence[FileKey]) -> None:
        """Make the node cache `files`, and record the reason for each that fails."""
        if files:
            await trio.to_thread.run_sync(self._fetch, files, abandon_on_cancel=True)

    def _fetch(self, files: Sequence[FileKey]) -> None:
        # Metadata first, so that the node looks up the checksum records while the zips download.
        files = sorted(files, key=lambda key: key.kind is FileKind.ZIP)
        with progress("downloading", files) as step:
            for key, reason in self.session.fetch(files):
                if reason is not None:
                    self.failed[str(key)] = reason
                step(key)

    async def resolve(self, query: Query) -> ModuleVersion | None:
        """Resolve a query to a module version. If that fails, record the failure and return None.

        The path may name a package, so its parent paths are tried too, for as long as the answer is "not found".
        After any other failure the path may be a nested module, for which a parent module must not stand in.
        """
        failures = {}
        for candidate in (query, *query.parents()):
            try:
                return await self._resolve_exactly(candidate)
            except _RESOLVE_ERRORS as error:
                if not _is_not_found(error):
                    failures = {str(candidate): str(error)}
                    break
                failures = failures or {str(query): str(error)}
        self.failed |= failures
        return None

    async def requirements(self, module: ModuleVersion) -> tuple[ModuleVersion, ...]:
        """Return the requirements in the go.mod of `module`, or none if it cannot be read."""
        with contextlib.suppress(*_RESOLVE_ERRORS):
            return parse_go_mod(await self._read_mod(module)).requires
        return ()

    async def _resolve_exactly(self, query: Query) -> ModuleVersion:
        if query.is_latest:
            version = await self._latest_version(query)
        elif is_list_query(query.query):
            version = await self._version_from_list(query)
        else:
            version = await self._version_from_info(query)
        return ModuleVersion(query.path, version)

    async def _version_from_list(self, query: Query) -> str:
        """Resolve a range or a prefix (`v1`, `v1.2`) as `go` does: from the version list, or as a branch."""
        try:
            return await resolve_query(query.path, await self._read(query.list_path), self._read_mod, query.query)
        except MalformedData:
            if is_valid(query.query):
                return await self._version_from_info(query)
            raise

    async def _latest_version(self, query: Query) -> str:
        """Resolve `latest` as `go` does: the latest tag, else `@latest`, else the latest pseudo-version."""
        listed = None
        try:
            listed = await resolve_latest(query.path, await self._read(query.list_path), self._read_mod)
        except (UserError, MalformedData) as error:
            if not _is_not_found(error):
                raise
        if listed is not None and not is_pseudo_version(listed):
            return listed
        try:
            return await self._version_from_info(query)
        except (UserError, MalformedData):
            if listed is None:
                raise
            return listed

    async def _version_from_info(self, query: Query) -> str:
        return parse_info(await self._read(query.url_path)).version

    async def _read_mod(self, module: ModuleVersion) -> bytes:
        return await self._read(FileKey(module, FileKind.MOD).url_path)

    async def _read(self, path: str) -> bytes:
        """GET `path` and return the body. Raises NodeRefused with the node's reason unless the status is 200."""
        body = bytearray()
        async with self.client.stream("GET", f"{self.session.url}/{path}") as response:
            async for chunk in response.aiter_raw():
                if len(body) < MAX_METADATA_SIZE:
                    body += chunk
        if response.status_code != 200:
            raise NodeRefused(response.status_code, parse_error_text(body.decode("utf-8", "replace")))
        return bytes(body)


def _is_not_found(error: Exception) -> bool:
    """Return whether `go` would go on to the parent paths after `error`.

    It does if the path cannot be that of a module, if no version matches, and after a 404. In a session, the node
    responds to a refusal with 403 and to a temporary failure with 503.
    """
    if isinstance(error, NodeRefused):
        return error.status == HTTPStatus.NOT_FOUND
    return isinstance(error, MalformedData | InvalidPath | InvalidVersion)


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
            failed = trio.run(_download, plan, session)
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


async def _download(plan: GetPlan, session: ProxySession) -> dict[str, str]:
    """Resolve the plan's queries, download its files, and return the failures by name.

    Afterward, the requirements of each module named on the command line are downloaded too.
    """
    limits = httpx.Limits(max_connections=MAX_REQUESTS, max_keepalive_connections=MAX_REQUESTS)
    timeout = httpx.Timeout(None, connect=CONNECT_TIMEOUT)
    async with httpx.AsyncClient(limits=limits, timeout=timeout, trust_env=False, verify=False) as client:  # noqa: S501
        download = GetRun(client, session)
        with waiting("resolving versions"):
            async with trio.open_nursery() as nursery:
                for query in plan.queries:
                    nursery.start_soon(_add_resolved, download, query, plan)
                for module in plan.named:
                    nursery.start_soon(_find_module, download, module, plan)
        await download.fetch(list(plan.files))
        with waiting("resolving dependencies"):
            files = await _add_requirements(download, plan)
        await download.fetch(files)
        return download.failed


async def _add_resolved(download: GetRun, query: Query, plan: GetPlan) -> None:
    module = await download.resolve(query)
    if module is None:
        return
    if query.is_from_user:
        plan.add_named(module, query.path)
    else:
        plan.add(module)


async def _find_module(download: GetRun, named: ModuleVersion, plan: GetPlan) -> None:
    """If `named` is a package, replace it in the plan by the module that contains it.

    Doing this first keeps the package's .mod and .zip out of the node's list of failures.
    """
    module = await download.resolve(Query(named.path, named.version))
    if download.failed.pop(str(named), None) is not None or (module and module.path == named.path):
        return  # If it has failed, its files will too, and the node then reports more detail.
    if module is not None:
        plan.add_named(module, plan.named[named])
    plan.drop(named)


async def _add_requirements(download: GetRun, plan: GetPlan) -> list[FileKey]:
    """Add the requirements of the named modules to the plan, and return their files."""
    files = []
    for module in plan.named:
        if str(FileKey(module, FileKind.MOD)) not in download.failed:
            for required in await download.requirements(module):
                files += plan.add(required, optional=True)
    return files
