"""Routes with which a command opens a session, follows its progress, and closes it to get its report."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import offline_command
from p2pmods.base.errors import StoreError, UserError
from p2pmods.base.problems import NO_SUCH_SESSION
from p2pmods.builds.projects.known.registry import BuildSettings
from p2pmods.builds.projects.project_read_threads import read_all
from p2pmods.builds.projects.requirements.needs import reported_needs
from p2pmods.config.values.private_lists import has_sumdb_mark, narrow
from p2pmods.go.gocmd.release import GoRelease, selected_release
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.request_body import Body, rejecting_value_errors
from p2pmods.node.control.route_table import ControlRequest, UnknownResource, route
from p2pmods.proxy.fetch.prefetch_plan import PrefetchPlan, project_files
from p2pmods.sources.upstream.net.web_routes import CommandRoute
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment, parse_environ
from p2pmods.store.datadir.node_leases import is_leased
from p2pmods.store.free_space import using_reserved_space

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.base.reports.sessions import (
        OpenedSession,
        PrivateModulesReport,
        ProgressReport,
        ProviderCounts,
        ServedReport,
        SessionReport,
    )
    from p2pmods.builds.sessions.session import Session
    from p2pmods.go.gomod.h1 import GoSum
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.gomod.patterns import PathMatcher
    from p2pmods.node.api.endpoints.services import NodeServices

MAX_SILENT_HOSTS: Final = 100


@route("POST", "sessions", waits_for_writes=False)
async def _open(node: NodeServices, request: ControlRequest) -> OpenedSession:
    body = request.body
    pins = await body.go_sum()
    private = body.private_lists()
    private_paths = node.privacy.private_for_client(private)
    is_offline = body.flag("offline")
    needs = (
        await trio.to_thread.run_sync(project_files, pins, await body.modules("build", default=[])) if pins else []
    )
    client_env = _parse_client_env(body, private_paths, pins)
    if client_env is not None:
        private = tuple(replace(lists, goproxy=client_env.environ.get("GOPROXY", "")) for lists in private)
    private = node.privacy.with_order(private, body.goproxy(), is_go=False)
    if pins is not None and has_sumdb_mark(private):
        await trio.to_thread.run_sync(node.privacy.remember_unchecked, (path for path, _ in pins.hashes))
    if pins is not None and isinstance(body.get("project"), str):
        settings = BuildSettings(private, body.toolchain())
        mode = body.build_mode()

        def use(directory: str, selected: Iterable[ModuleVersion]) -> None:
            is_read = node.projects.is_read(node.projects.find(directory))
            listed = None if is_read else reported_needs(directory, mode, pins, selected)
            node.projects.use(directory, settings, listed, mode, environ=client_env.environ if client_env else None)

        with suppress(UserError):  # It is too large to keep.
            await trio.to_thread.run_sync(use, body["project"], await body.modules("selected", default=[]))
        if body.flag("uses_reserve") and not is_offline:  # This is `p2pmods get`.
            paths = (module.path for module, _ in pins.modules)
            with suppress(StoreError):
                await trio.to_thread.run_sync(
                    node.path_review.record_get, body["project"], paths, private, body.goproxy()
                )
            private = await trio.to_thread.run_sync(node.path_review.with_known_settings, body["project"], private)
    web_route = None
    if client_env is not None:
        project = str(body.get("project") or "")
        web_route = await trio.to_thread.run_sync(_command_route, node, client_env.environ, project)
    process = body.get("process")
    session = node.sessions.open(
        pins,
        str(body.get("origin") or ""),
        private=private,
        project=str(body.get("project") or ""),
        is_offline=is_offline,
        uses_reserve=body.flag("uses_reserve"),
        client_env=client_env,
        is_launcher=body.flag("launcher"),
        is_running=partial(is_leased, node.commands.store.data, process) if isinstance(process, int) else None,
        reports_failures=body.flag("tells_why"),
    )
    session.web_route = web_route
    if not is_offline:
        session.prefetch_plan = PrefetchPlan(pins, session.stats.record_prefetch)
        session.prefetch_plan.expect(needs)
    if private:
        await trio.to_thread.run_sync(node.privacy.remember, private)
    url = f"{node.url}/{session.token}"
    published = await node.commands.published_paths(private_paths)
    patterns = ",".join(filter(None, [node.swarms.patterns(), *published]))
    return {"token": session.token, "url": url, "offline": is_offline, "patterns": patterns}


def _find(node: NodeServices, token: str) -> Session:
    if (session := node.sessions.session(token)) is None:
        raise UnknownResource(NO_SUCH_SESSION)
    return session


@route("GET", "sessions", waits_for_writes=False)
async def _show(node: NodeServices, request: ControlRequest) -> SessionReport:
    return await _report(node, _find(node, request.rest), time.monotonic())


@route("GET", "progress", waits_for_writes=False)
async def _progress(node: NodeServices, request: ControlRequest) -> ProgressReport:
    return {**_find(node, request.rest).stats.progress(), "outage": node.commands.outage()}


@route("GET", "served")
async def _served(node: NodeServices, request: ControlRequest) -> ServedReport:
    files = _find(node, request.rest).stats.served_files()
    return {
        "files": files,
        "private": sorted({path for path, *_ in files if not node.privacy.counts_as_public(path)}),
    }


@route("POST", "silent-hosts", waits_for_writes=False)
async def _record_silent_hosts(node: NodeServices, request: ControlRequest) -> object:
    """Record the Git hosts that have not answered the session's command.

    The node cannot tell a host that accepts a connection and then hangs from one that packs a large repository.
    """
    hosts = frozenset(map(str, request.body.entries("hosts", MAX_SILENT_HOSTS)))
    if (client_env := _find(node, request.rest).client_env) is not None:
        client_env.silent_hosts = hosts
    return {}


@route("POST", "known-public")
async def _known_public(node: NodeServices, request: ControlRequest) -> object:
    """Return the paths of those `modules` that are known to be public. They are sent nowhere."""
    paths = {module.path for module in await request.body.modules()}
    return {"paths": sorted(await trio.to_thread.run_sync(node.path_review.known_public, paths))}


@route("GET", "private")
async def _private(node: NodeServices, _request: ControlRequest) -> PrivateModulesReport:
    return await trio.to_thread.run_sync(_describe_private_modules, node)


def _describe_private_modules(node: NodeServices) -> PrivateModulesReport:
    privacy = node.privacy
    known = privacy.to_json()
    # An earlier command's `*` does not protect the paths of a later one.
    patterns = narrow(Patterns(",".join([known["patterns"], *known["shells"]]))).text.split(",")
    paths = []
    with suppress(StoreError):
        paths = node.commands.store.file_rows.paths()
    projects = [(path, project.directory) for project in node.projects.known() for path in project.location.modules]
    return {
        "patterns": [pattern for pattern in patterns if pattern and not privacy.may_ask_proxy(pattern)],
        "paths": [path for path in paths if not privacy.may_ask_proxy(path)],
        "projects": [(path, directory) for path, directory in projects if not privacy.counts_as_public(path)],
    }


@route("DELETE", "sessions", waits_for_writes=False)
async def _close(node: NodeServices, request: ControlRequest) -> SessionReport:
    """Close the session and return its final report.

    If the query string is `pass_on`, the session stays open while programs that the command started still use it.
    """
    session = _find(node, request.rest)
    ended_at = time.monotonic()
    # A temporary node stops before it would notice that the `go` commands have ended.
    await node.sessions.end_finished(lambda other: other.stats.parent is session.stats)
    if request.query != {"pass_on": ""} or not await node.go_sessions.extend_to_descendants(session):
        node.sessions.close(request.rest)
    if unproven := session.stats.unproven():
        await node.commands.wait_written(node.limits.write_behind_timeout)
        with offline_command(session.is_offline):
            proven = await node.file_commands.wait_proven(unproven, node.limits.late_proof_timeout)
            session.stats.record_proofs(proven)
    providers = node.commands.mesh_commands.classify_peers(session.stats.providers)
    report = await _report(node, session, ended_at, providers)
    if mismatched := node.file_commands.filter_mismatched(unproven):
        report["mismatched"] = list(map(str, mismatched))
    return report


async def _report(
    node: NodeServices, session: Session, now: float, providers: ProviderCounts | None = None
) -> SessionReport:
    counts = await trio.to_thread.run_sync(session.stats.report, node.privacy)
    # The command needs to know if its files could not be stored even in the reserved disk space.
    if session.uses_reserve:
        with using_reserved_space():
            counts["trouble"] = await trio.to_thread.run_sync(node.commands.store.check_disk)
    return {**counts, "givers": providers, "elapsed_s": round(now - session.started_at, 3)}


def _command_route(node: NodeServices, environ: Mapping[str, str], project: str) -> CommandRoute:
    """Return the route that `go` would take in the project, or else in the client's directory. Blocks."""
    directory = environ.get("PWD") or project
    root = Path(project or directory) if directory else None
    releases = read_all([directory], lambda _: selected_release(environ, root), node.limits.go_release_timeout)
    return CommandRoute.of(environ, node.environ, releases.get(directory, GoRelease()), Path(directory))


def _parse_client_env(body: Body, private_paths: PathMatcher, pins: GoSum | None) -> ClientEnvironment | None:
    if body.get("environ") is None:
        return None  # Older commands never send one.
    with rejecting_value_errors():
        return ClientEnvironment(
            parse_environ(body["environ"]),
            private_paths,
            is_one_command=not body.flag("launcher"),
            is_listed=lambda path: pins is not None and pins.has_path(path),
        )
