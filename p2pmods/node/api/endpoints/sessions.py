"""Endpoints with which a command opens a session, follows its progress, and closes it to get its report."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from p2pmods.base.concurrency.request_context import offline_command
from p2pmods.base.errors import BadRequest, UserError
from p2pmods.builds.projects.registry import BuildSettings, Needs
from p2pmods.node.api.endpoints.endpoint import Endpoint, NoSuchSession
from p2pmods.node.control.commands import (
    MAX_TOOLCHAIN_LENGTH,
    parse_body,
    parse_build_mode,
    parse_modules,
    parse_private_lists,
    parse_sums,
)
from p2pmods.proxy.fetch.prefetch import PrefetchPlan, project_files
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment, parse_environ
from p2pmods.store.datadir.node_leases import is_leased
from p2pmods.store.free_space import using_reserved_space

if TYPE_CHECKING:
    from p2pmods.base.httpd.message import Request
    from p2pmods.base.reports.sessions import (
        OpenedSession,
        ProgressReport,
        ProviderCounts,
        ServedReport,
        SessionReport,
    )
    from p2pmods.builds.projects.go_sessions import GoSessions
    from p2pmods.builds.projects.registry import Projects
    from p2pmods.builds.projects.sessions import Session, SessionRegistry
    from p2pmods.config.privacy import Privacy
    from p2pmods.go.gomod.patterns import PathMatcher
    from p2pmods.node.api.limits import ApiLimits
    from p2pmods.node.control.commands import SwarmControl
    from p2pmods.node.control.get_and_check import FileCommands
    from p2pmods.node.control.running_node_commands import NodeCommands


class SessionEndpoints:
    """The handlers for sessions that have a token. `url` is the node's own URL."""

    def __init__(
        self,
        sessions: SessionRegistry,
        go_sessions: GoSessions,
        commands: NodeCommands,
        file_commands: FileCommands,
        swarms: SwarmControl,
        privacy: Privacy,
        projects: Projects,
        *,
        url: str,
        limits: ApiLimits,
    ) -> None:
        self._sessions = sessions
        self._go_sessions = go_sessions
        self._commands = commands
        self._file_commands = file_commands
        self._swarms = swarms
        self._privacy = privacy
        self._projects = projects
        self._url = url
        self._limits = limits

    def endpoints(self) -> list[Endpoint]:
        return [
            Endpoint("POST", "sessions", self._open, waits_for_writes=False),
            Endpoint("GET", "sessions", self._show, waits_for_writes=False),
            Endpoint("DELETE", "sessions", self._close, waits_for_writes=False),
            Endpoint("GET", "progress", self._progress, waits_for_writes=False),
            Endpoint("GET", "served", self._served),
        ]

    async def _open(self, request: Request, _rest: str) -> OpenedSession:
        body = parse_body(request.body)
        pins, origin = await parse_sums(body), body.get("origin")
        private = parse_private_lists(body)
        private_paths = self._privacy.private_for_client(private)
        is_offline = body.get("offline") is True
        needs = await trio.to_thread.run_sync(project_files, pins, await parse_modules(body, "build")) if pins else []
        client_env = _parse_client_env(body, private_paths)
        if client_env is not None:
            private = tuple(replace(lists, goproxy=client_env.environ.get("GOPROXY", "")) for lists in private)
        if pins is not None and isinstance(body.get("project"), str):
            settings = BuildSettings(private, str(body.get("toolchain") or "")[:MAX_TOOLCHAIN_LENGTH])
            mode = parse_build_mode(body)
            with suppress(UserError):  # It is too large to keep.
                listed = await trio.to_thread.run_sync(Needs.of, pins, await parse_modules(body, "selected"))
                await trio.to_thread.run_sync(self._projects.use, body["project"], settings, listed, mode)
        process = body.get("process")
        session = self._sessions.open(
            pins,
            str(origin or ""),
            private=private,
            is_offline=is_offline,
            uses_reserve=body.get("uses_reserve") is True,
            client_env=client_env,
            is_launcher=body.get("launcher") is True,
            is_running=partial(is_leased, self._commands.store.data, process) if isinstance(process, int) else None,
            reports_failures=body.get("tells_why") is True,
        )
        if not is_offline:
            session.prefetch_plan = PrefetchPlan(pins, session.stats.record_prefetch)
            session.prefetch_plan.expect(needs)
        if private:
            await trio.to_thread.run_sync(self._privacy.remember, private)
        url = f"{self._url}/{session.token}"
        published = await self._commands.published_paths(private_paths)
        patterns = ",".join(filter(None, [self._swarms.patterns(), *published]))
        return {"token": session.token, "url": url, "offline": is_offline, "patterns": patterns}

    def _find(self, token: str) -> Session:
        if (session := self._sessions.session(token)) is None:
            raise NoSuchSession
        return session

    async def _show(self, _request: Request, token: str) -> SessionReport:
        return await self._report(self._find(token), time.monotonic())

    async def _progress(self, _request: Request, token: str) -> ProgressReport:
        return {**self._find(token).stats.progress(), "outage": self._commands.outage()}

    async def _served(self, _request: Request, token: str) -> ServedReport:
        files = self._find(token).stats.served_files()
        return {
            "files": files,
            "private": sorted({path for path, *_ in files if not self._privacy.counts_as_public(path)}),
        }

    async def _close(self, request: Request, token: str) -> SessionReport:
        """Close the session and return its final report.

        If the query string is `pass_on`, the session stays open while programs that the command started still use it.
        """
        session = self._find(token)
        ended_at = time.monotonic()
        if request.query != "pass_on" or not await self._go_sessions.extend_to_descendants(session):
            self._sessions.close(token)
        if unproven := session.stats.unproven():
            await self._commands.wait_written(self._limits.write_behind_timeout)
            with offline_command(session.is_offline):
                proven = await self._file_commands.wait_proven(unproven, self._limits.late_proof_timeout)
                session.stats.record_proofs(proven)
        providers = self._commands.mesh_commands.classify_peers(session.stats.providers)
        report = await self._report(session, ended_at, providers)
        if mismatched := self._file_commands.filter_mismatched(unproven):
            report["mismatched"] = list(map(str, mismatched))
        return report

    async def _report(self, session: Session, now: float, providers: ProviderCounts | None = None) -> SessionReport:
        counts = await trio.to_thread.run_sync(session.stats.report, self._privacy)
        # The command needs to know if its files could not be stored even in the reserved disk space.
        if session.uses_reserve:
            with using_reserved_space():
                counts["trouble"] = await trio.to_thread.run_sync(self._commands.disk_error)
        return {**counts, "givers": providers, "elapsed_s": round(now - session.started_at, 3)}


def _parse_client_env(body: dict[str, Any], private_paths: PathMatcher) -> ClientEnvironment | None:
    if body.get("environ") is None:
        return None  # Older commands never send one.
    try:
        return ClientEnvironment(parse_environ(body["environ"]), private_paths)
    except ValueError as error:
        raise BadRequest(str(error)) from error
