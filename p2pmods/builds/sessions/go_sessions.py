"""Opens a session for each local `go` command that connects, and lists the most recent commands.

The module proxy protocol does not say who is asking, but the node needs to know: a command's private patterns decide
which paths may be sent out, and its go.sum decides which hashes are acceptable and what to prefetch. So when a
loopback connection sends its first request, the node finds the process that owns the socket and reads its environment
and project files. All connections of that process share one session, which ends when the process exits.

Identifying a process takes time, and cache hits must stay fast. A request whose response is the same for every client
therefore waits only briefly, and is then served under a provisional session whose counts are merged later. Any other
request waits until the identification has finished or timed out.

A command that cannot be inspected is served without a session. The node then records why, and applies its private
patterns if it can read them, and those of all earlier commands. The request of a command that has already exited is
dropped, because its path may be private.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary, WeakValueDictionary, ref

import trio

from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.base.errors import P2pmodsError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.exit_status import ExitWatch
from p2pmods.base.system.paths import true_path
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.builds.projects.git.location import locate
from p2pmods.builds.projects.known.registry import BuildSettings
from p2pmods.builds.projects.project_read_threads import ProjectReader
from p2pmods.builds.projects.requirements.needs import Needs, needs_of
from p2pmods.builds.sessions.client_process import (
    GoProcesses,
    Obstacle,
    find_process_using_token,
    go_executable,
    is_alive,
    is_waiting,
    parent_editor,
    read_environment,
    read_go_command,
)
from p2pmods.builds.sessions.session import Access, Session
from p2pmods.builds.sessions.session_stats import SessionStats
from p2pmods.config.settings.self_address import FALLBACK_MARK, SelfAddresses
from p2pmods.config.values.private_lists import command_lists, has_sumdb_mark, shell_lists, sumdb_mark
from p2pmods.config.values.values import Address
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gocmd.intent import Intent
from p2pmods.go.gocmd.project import read_sums
from p2pmods.go.gocmd.release import release_of
from p2pmods.go.gocmd.routing import OWN_GONOPROXY, ROUTED, with_own_gonoproxy
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gocmd.upgrades import NO_UPGRADES, Upgrades
from p2pmods.go.gomod.h1 import GoSum
from p2pmods.proxy.fetch.prefetch_plan import PrefetchPlan, project_files
from p2pmods.sources.upstream.net.web_routes import CommandRoute
from p2pmods.sources.upstream.prefix_search import PrefixSearch
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
from p2pmods.store.datadir.node_leases import NodeLease

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping
    from pathlib import Path

    from psutil import Process

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.base.httpd.message import Request
    from p2pmods.base.httpd.socket_table import SocketAddress, SocketEndpoints
    from p2pmods.base.reports.build_cache import CommandPackagesSection
    from p2pmods.base.reports.sessions import CommandReport, ProviderCounts
    from p2pmods.base.reports.status import UninspectedReport
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.builds.projects.limits import SessionLimits
    from p2pmods.builds.projects.retention.used_files import UsedFiles
    from p2pmods.builds.projects.review.reviewer import PathReviewer
    from p2pmods.builds.sessions.session import SessionRegistry
    from p2pmods.config import Config
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gocmd.arguments import GoCommand
    from p2pmods.go.gocmd.project import GoFiles, Project
    from p2pmods.go.gomod.module import FileKey

# The largest go.mod to read, in bytes (about 15,000 requirements). Parsing more would take longer than prefetching
# saves.
MAX_GO_MOD_BYTES: Final = 1 << 20
_GO_USER_AGENTS: Final = ("Go-http-client/", "GoCommand/")  # Any program that is written in Go may send the first.


@dataclass(slots=True)
class Client:
    """The client of one connection.

    `token_access` is what the token in its URL grants. Until `identified` is set, `access` has a provisional session
    that only counts files. Cache hits wait for the identification until `grace_deadline`.
    """

    token_access: Access
    access: Access
    grace_deadline: float
    identified: trio.Event = field(default_factory=trio.Event)


@dataclass(frozen=True, slots=True)
class _RecentCommand:
    """An entry in the list of recent commands. `count` is the number of commands that were merged into it.

    `finished` is given only for a build that has no session, and is set when that build ends.
    """

    command: str
    directory: str
    stats: SessionStats
    count: int = 0
    started_at: float = 0.0  # Unix time of the latest one
    finished: trio.Event | None = None


class GoSessions:
    """The sessions of the local `go` commands that use this node.

    `environ` is the node's own environment, and `classify_peers` is `MeshCommands.classify_peers`.
    """

    def __init__(
        self,
        registry: SessionRegistry,
        privacy: Privacy,
        projects: Projects,
        review: PathReviewer,
        used_files: UsedFiles,
        config: Config,
        environ: Mapping[str, str],
        nursery: Tasks,
        classify_peers: Callable[[Collection[str]], ProviderCounts],
        limits: SessionLimits,
    ) -> None:
        self._limits = limits
        self._registry = registry
        self._privacy = privacy
        self._projects = projects
        self._review = review
        self._used_files = used_files
        self._config = config
        self._scratch = config.data / "tmp", true_path(config.data) / "tmp"
        self._environ = environ
        # Go's settings in a new shell. A GOPROXY variable in the node's own environment only names its upstream.
        self.saved_settings = GoSettings({**environ, "GOPROXY": ""})
        self.last_uninspected: UninspectedReport | None = None
        self._nursery = nursery
        self._classify_peers = classify_peers
        self._processes = GoProcesses()
        self._search_limiter = trio.CapacityLimiter(1)
        self._read_limiter = trio.CapacityLimiter(16)  # separate from the store's threads, as a read may hang
        self._project_reader = ProjectReader(limits)
        self._clients: WeakKeyDictionary[SocketEndpoints, Client] = WeakKeyDictionary()
        self._sessions: WeakValueDictionary[tuple[Process, Session | None], Session] = WeakValueDictionary()
        self._pattern_sessions: WeakValueDictionary[Process, Session] = WeakValueDictionary()  # see `_explain`
        self._opening: Singleflight[Session | None] = Singleflight(nursery, ())
        self._recent_commands: BoundedDict[object, _RecentCommand] = BoundedDict(limits.max_recent_commands)
        self._stats: WeakValueDictionary[Process, SessionStats] = WeakValueDictionary()  # of the recent commands

    def identified_access(self, endpoints: SocketEndpoints | None, token_access: Access) -> Access | None:
        """Return the client's access, or None if the client still has to be identified.

        The result is `token_access`, with the client's session if the client is a local `go` command.
        """
        if token_access.is_remote:  # It may still connect from loopback, through a reverse proxy.
            return token_access
        client = None if endpoints is None else self._clients.get(endpoints)
        if client is not None and client.token_access is token_access:
            return client.access if client.identified.is_set() else None
        is_local = endpoints is not None and endpoints.client.address.is_loopback
        return (
            None if is_local and (token_access.session is None or token_access.session.is_launcher) else token_access
        )

    async def identify(self, request: Request, token_access: Access, is_same_for_all: Callable[[], bool]) -> Access:
        """Identify the client if necessary, and return its access.

        If `is_same_for_all()` says that the response does not depend on the client, wait only briefly and then return
        a provisional access. That does not apply under `p2pmods run`, whose summary must also report a file that
        go.sum rejects.
        """
        endpoints = request.endpoints
        if (access := self.identified_access(endpoints, token_access)) is not None:
            return access
        assert endpoints is not None
        client = self._clients.get(endpoints)
        if client is None or client.token_access is not token_access:
            provisional = Session()
            access = replace(token_access, session=provisional, is_provisional=True)
            client = self._clients[endpoints] = Client(
                token_access, access, trio.current_time() + self._limits.identify_grace
            )
            self._nursery.start_soon(self._identify_client, endpoints, client, provisional, may_be_go(request))
        with trio.move_on_at(client.grace_deadline):
            await client.identified.wait()
        if not client.identified.is_set() and (token_access.session is not None or not is_same_for_all()):
            await client.identified.wait()
        return client.access

    async def falls_back(self, request: Request, access: Access, *, is_marked: bool) -> bool:
        """Report whether `request` is a download by a `go` command that tries another proxy after any error.

        `is_marked` means that its URL says so. For a URL without the mark, the command's GOPROXY decides.
        """
        if request.method != "GET" or "range" in request.headers:
            return False
        if is_marked or access.is_remote or request.endpoints is None:
            return is_marked
        if access.is_provisional:  # The file was refused while it was being served.
            client = self._clients[request.endpoints]
            await client.identified.wait()
            access = client.access
        if access.session is not None:
            return access.session.falls_back
        # An earlier release saved the URL without the mark, and a `go` that cannot be inspected probably uses it.
        saved = _download_settings(self.saved_settings.current()[0], request.endpoints.server)
        is_unmarked = any(not step.redacted.endswith(FALLBACK_MARK) for step in saved.node_entries_with_fallback)
        return may_be_go(request) and is_unmarked

    async def _identify_client(
        self, endpoints: SocketEndpoints, client: Client, provisional: Session, may_be_go: bool
    ) -> None:
        session, run_session = None, client.token_access.session
        obstacle = None
        try:
            with trio.move_on_after(self._limits.identify_timeout):
                known_pids = [process.pid for (process, _), other in self._sessions.items() if not other.has_ended]
                find = partial(self._processes.find, endpoints, known_pids[::-1])
                process = await trio.to_thread.run_sync(find, limiter=self._search_limiter, abandon_on_cancel=True)
                if process is not None:
                    key = process, run_session
                    open_session = partial(self._open, *key, endpoints.server)
                    opening_key = process.pid, key  # The log shows the first element, and `str(process)` can fail.
                    session = self._sessions.get(key) or await self._opening.get(opening_key, open_session)
                    if session is None or not session.has_environment:
                        obstacle = await self._explain_unread(process, endpoints, is_launched=run_session is not None)
                elif may_be_go:
                    # A pattern such as `*` must not block this client after the command that had it has exited.
                    await self._registry.end_finished(lambda other: bool(other.private))
                    obstacle = await self._explain(endpoints, is_launched=run_session is not None)
        finally:
            if session is not None:
                provisional.stats.merge_into(session.stats)
                session.has_downloaded |= provisional.has_downloaded
                provisional.directory = session.directory
                provisional.location = session.location
                provisional.private = session.private
            client.access = replace(client.token_access, session=session or run_session, obstacle=obstacle)
            client.identified.set()

    async def _explain(self, endpoints: SocketEndpoints, *, is_launched: bool) -> Obstacle | None:
        """Return and record why a `go` command cannot be inspected.

        There is no obstacle if it `is_launched` by `p2pmods run`, which has sent the node what it needs.
        """
        search = partial(trio.to_thread.run_sync, limiter=self._search_limiter, abandon_on_cancel=True)
        obstacle, process = await search(self._processes.explain, endpoints)
        if process is not None:
            await self._apply_patterns(process)
        if obstacle is None or is_launched:
            return None
        return self._record_obstacle(obstacle)

    async def _explain_unread(
        self, process: Process, endpoints: SocketEndpoints, *, is_launched: bool
    ) -> Obstacle | None:
        """Like `_explain`, for a `process` that was found, but whose directory or environment could not be read."""

        def is_waiting_client() -> bool:
            command = read_go_command(process, {})
            is_own = command is not None and self._is_own_command(command)
            return not is_own and is_waiting(process, endpoints)

        if not await trio.to_thread.run_sync(is_waiting_client, limiter=self._read_limiter, abandon_on_cancel=True):
            return None
        await self._apply_patterns(process)
        return None if is_launched else self._record_obstacle(Obstacle.HIDDEN)

    async def _apply_patterns(self, process: Process) -> None:
        read = partial(trio.to_thread.run_sync, limiter=self._read_limiter, abandon_on_cancel=True)
        if private := await read(self._remember_patterns, process):
            # A pattern such as `*` applies only while a running session has it, so register one for the patterns.
            session = Session(is_running=partial(is_alive, process), private=private)
            self._registry.add(self._pattern_sessions.setdefault(process, session))

    def _record_obstacle(self, obstacle: Obstacle) -> Obstacle:
        if obstacle is not Obstacle.USER:  # Another user's projects and credentials are none of the node's business.
            self.last_uninspected = {"at": time.time(), "cause": obstacle.value, "hint": obstacle_advice(obstacle)}
        return obstacle

    def _remember_patterns(self, process: Process) -> tuple[PrivateLists, ...]:
        """Save and return the private patterns of a process whose other settings cannot be trusted. Blocks."""
        environ = read_environment(process)
        private = tuple(filter(None, [shell_lists(environ, self.saved_settings.current()[0])]))
        self._privacy.remember(private)
        return private + sumdb_mark(environ)

    async def _open(self, process: Process, run_session: Session | None, node: SocketAddress) -> Session | None:
        """Open the session of a `go` process. `run_session` belongs to the `p2pmods run` that started it, if any.

        Return None if the process has exited or the node itself started it.
        """
        found = await trio.to_thread.run_sync(
            self._read_process, process, run_session, limiter=self._read_limiter, abandon_on_cancel=True
        )
        if found is None:
            return None
        session, command, program, editor = found
        downloads = _download_settings(command.settings, node)
        session.falls_back = bool(downloads.node_entries_with_fallback)
        await self._registry.end_finished(lambda other: other.private not in ((), session.private))
        self._registry.add(session)
        if session.private:
            await trio.to_thread.run_sync(self._privacy.remember, session.private)
        self._record_command(process, session, command, editor)
        targets = command.targets if command.name in ("get", "install", "run") else ()
        session.stats.record_targets(targets)
        if command.name == "get":
            session.upgrades = None
        else:
            self._used_files.record_tools(session, targets)
        plan = PrefetchPlan(on_fetched=session.stats.record_prefetch, intent=Intent.of(command))
        # `p2pmods run` reports what go.sum rejects, and waits for all checks if it has started the node.
        plan.takes_unchecked_zips = run_session is None
        session.describes_only_graph = plan.intent.describes_only_graph
        has_go_sum = trio.Event()
        session.prefetch_plan = None if session.is_offline else plan
        session.prefix_search = PrefixSearch(
            targets,
            has_fallback=downloads.has_alternatives,
            upgrades_all=command.upgrades_all,
            is_listed=partial(_is_listed, ref(session)),
            may_downgrade=partial(_may_downgrade, ref(session)),
        )
        self._nursery.start_soon(self._read_project, session, command, program, plan, has_go_sum)
        await self._project_reader.wait_briefly(command.directory, has_go_sum)
        self._sessions[process, run_session] = session  # Only now may the process's other connections proceed.
        return session

    async def _read_project(
        self, session: Session, command: GoCommand, program: Path | None, plan: PrefetchPlan, has_go_sum: trio.Event
    ) -> None:
        """Give the session its go.sum, even if that arrives after its first requests, and then plan the prefetch."""
        read = partial(self._project_reader.read, command.directory)
        try:
            found = await read(partial(_read_go_sum, command))
            files, pins = found or (None, None)
            if files is not None and pins is not None:
                session.pins, session.origin = pins, os.fsencode(files.sums[0]).decode(errors="replace")
                plan.request_h1 = pins.request_h1
            if files is not None:
                paths = [path for path, _ in pins.hashes] if pins is not None else []
                keep_private = partial(self._review.keep_private, str(files.directory), paths, session.private)
                session.suspects = await read(keep_private)
                if paths and has_sumdb_mark(session.private):
                    await trio.to_thread.run_sync(self._privacy.remember_unchecked, paths)
            has_no_go_sum = found is not None and (files is None or not files.sums)
            session.has_all_pins = pins is not None or has_no_go_sum
            if self._used_files.is_recording:
                session.location = await read(partial(locate, command.directory, [files])) or session.location
            if files is not None and session.upgrades is None:
                session.upgrades = await read(partial(_read_upgrades, command, files))
        finally:
            has_go_sum.set()
        await self._plan_prefetch(session, command, program, plan, files, is_read=found is not None)

    async def _plan_prefetch(
        self,
        session: Session,
        command: GoCommand,
        program: Path | None,
        plan: PrefetchPlan,
        files: GoFiles | None,
        *,
        is_read: bool,
    ) -> None:
        """Plan the files that may be prefetched, and confirm the project's settings once the command downloads."""
        read = partial(self._project_reader.read, command.directory)
        # Until the command has a cache miss, only the dashboard needs the result, so there is no hurry.
        with trio.move_on_after(self._limits.session_poll_interval):
            await plan.head_start_over.wait()
        project = None
        if files is not None and command.loads_project:
            project = await read(partial(self._load_project, session, command, program, files))
        is_reviewed = session.has_downloaded
        if project is not None and not await self._review_paths(session, project, plan.intent):
            project = None
        if project is not None:
            if project.files.directory != command.directory:
                plan.intent = Intent.of(command, is_in_subdirectory=True)
            plan.replaced = project.replaced
        elif not is_read or files is not None:
            plan.replaced = None
        plan.expect([] if project is None else await read(partial(_required_files, project)) or [])
        if project is not None and not is_reviewed:
            while not (session.has_downloaded or session.has_ended):  # noqa: ASYNC110 - its end is polled too
                await trio.sleep(self._limits.session_poll_interval)
            if session.has_downloaded:
                await self._review_paths(session, project, plan.intent)

    async def _review_paths(self, session: Session, project: Project, intent: Intent) -> bool:
        """Compare the command's patterns with its project, and return whether that was possible."""
        has_downloaded = session.has_downloaded and session.has_environment
        with suppress(P2pmodsError, OSError):
            record = partial(
                self._review.record_command, project, session.private, intent, has_downloaded=has_downloaded
            )
            await trio.to_thread.run_sync(record, limiter=self._read_limiter, abandon_on_cancel=True)
            return True
        return False

    def _read_process(
        self, process: Process, run_session: Session | None
    ) -> tuple[Session, GoCommand, Path | None, str | None] | None:
        """Return a new session, the command, its executable, and the editor that started it, if any. Blocks.

        The session gets its private patterns and credentials from the command's environment. Return None if the
        process has exited or the node itself started it.
        """
        parent_environ = (
            run_session.client_env.environ
            if run_session is not None and run_session.client_env is not None
            else self._environ
        )
        program = go_executable(process)
        command = read_go_command(process, parent_environ)
        if command is None or self._is_own_command(command):
            return None
        session = Session(is_running=partial(is_alive, process), directory=os.path.realpath(command.directory))
        session.exit_watch = ExitWatch(process.pid)
        settings = dict(command.settings)
        if run_session is not None:
            session.stats.parent, session.is_offline, session.reports_failures = (
                run_session.stats,
                run_session.is_offline,
                run_session.reports_failures,
            )
            session.private = run_session.private
            # Set by `p2pmods run`; it does not mean that every path may be sent to proxies.
            if settings.get("GONOPROXY") == ROUTED and OWN_GONOPROXY in command.environment:
                settings["GONOPROXY"] = GoSettings(with_own_gonoproxy(command.environment)).get("GONOPROXY")
            elif settings.get("GONOPROXY") in ("none", ROUTED):
                settings["GONOPROXY"] = GoSettings(parent_environ).get("GONOPROXY")
        if command.environment is not self._environ:
            session.has_environment = command.environment is not parent_environ
            release = release_of(program)
            session.web_route = CommandRoute.of(command.environment, self._environ, release, command.directory)
            session.private += command_lists(settings)
            if session.has_environment:
                goproxy, is_launched = settings.get("GOPROXY", ""), run_session is not None
                session.private = self._privacy.with_order(session.private, goproxy, is_launched=is_launched)
            # With `vcs_credentials`, the user has chosen the node's own credentials.
            if run_session is not None or not self._config.vcs_credentials:
                credentials = {name: self._environ[name] for name in ("NETRC", "GOAUTH") if name in self._environ}
                environ = command.environment if run_session else {**credentials, **command.environment}
                if release.restricts(command):  # The node runs `go list` for it, which ignores the restriction.
                    environ = {**environ, "GOVCS": "*:off"}
                session.client_env = ClientEnvironment(
                    environ,
                    self._privacy.private_for_client(session.private),
                    is_one_command=True,
                    program=program,
                    is_listed=partial(_is_listed, ref(session), version=None),
                )
                if run_session is not None and run_session.client_env is not None:
                    session.client_env.silent_hosts = run_session.client_env.silent_hosts
        return session, command, program, parent_editor(process)

    def _load_project(
        self, session: Session, command: GoCommand, program: Path | None, files: GoFiles
    ) -> Project | None:
        """Read the project, and add it to the known projects. Blocks.

        Return None unless its go.mod files could be read completely, because they may replace modules with private
        ones.
        """
        complete = needs = None
        with suppress(P2pmodsError, OSError):  # The follower reports a project that is unreadable or too large.
            project = files.read(MAX_GO_MOD_BYTES)
            if project.mods and all(mod.module_path for mod in project.mods):
                needs = needs_of(project)
                complete = project
        with suppress(OSError):
            self._use_project(command, program, files, session.private, needs)
        return complete

    async def record_build(self, command: GoCommand, program: Path) -> bool:
        """Add the project of a command that may never connect to the node, such as a build with a warm cache.

        Return whether the command runs in a tool's clone instead.
        """
        if self._is_own_command(command):
            return False
        return bool(await self._project_reader.read(command.directory, partial(self._record_build, command, program)))

    def record_download_from_git(self, command: GoCommand) -> None:
        """Report that a command has finished getting modules from Git by itself."""
        if not self._is_own_command(command):
            self._projects.on_git_download.notify(command)

    def _record_build(self, command: GoCommand, program: Path) -> bool:
        with suppress(P2pmodsError, OSError):
            if (files := command.find_files()) is not None:
                private = self._privacy.with_order(
                    command_lists(command.settings), command.settings.get("GOPROXY", "")
                )
                self._privacy.remember(private)
                if has_sumdb_mark(private):
                    self._privacy.remember_unchecked(path for path, _ in read_sums(files.sums).hashes)
                if self._projects.is_tool_clone(str(files.directory), command.environment):
                    paths = (path for path, _ in read_sums(files.sums).hashes)  # No later review will cover them.
                    self._review.keep_private(str(files.directory), paths, private, may_wait=True)
                    return True
                self._use_project(command, program, files, private, None)
        return False

    def _use_project(
        self,
        command: GoCommand,
        program: Path | None,
        files: GoFiles,
        private: tuple[PrivateLists, ...],
        needs: Needs | None,
    ) -> None:
        if files.root.suffix != ".sum":
            settings = BuildSettings(private, command.settings.get("GOTOOLCHAIN", ""))
            mode = BuildMode.of(command, files, program)
            self._projects.use(str(files.directory), settings, needs, mode, environ=command.environment)

    def _is_own_command(self, command: GoCommand) -> bool:
        """Return whether the node itself started the command."""
        return any(map(command.directory.is_relative_to, self._scratch))

    def _record_command(self, process: Process, session: Session, command: GoCommand, editor: str | None) -> None:
        """Add the command to the recent commands. An editor's commands in one directory share one entry."""
        new = self._new_entry(editor or printable(str(command)), command, session.stats)
        key = (editor, new.directory, session.stats.parent) if editor else session.stats
        entry = self._recent_commands.get(key, new)
        self._stats[process] = session.stats = entry.stats
        if (build := self._recent_commands.pop(process, None)) is not None:  # It got packages before it connected.
            build.stats.merge_into(entry.stats)
        self._recent_commands[key] = replace(entry, count=entry.count + 1, started_at=time.time())

    def record_package(self, process: Process, command: GoCommand, finished: trio.Event, teammate: str) -> None:
        """Record a compiled package that `teammate` sent for a build. `finished` is set when the build ends.

        A build that needs no module never connects to the node, so its first package adds it to the recent commands.
        """
        if (stats := self._stats.get(process)) is None:
            stats = self._stats[process] = SessionStats()
            entry = self._new_entry(printable(str(command)), command, stats)
            self._recent_commands[process] = replace(entry, count=1, started_at=time.time(), finished=finished)
        stats.record_package(teammate)

    def _new_entry(self, name: str, command: GoCommand, stats: SessionStats) -> _RecentCommand:
        return _RecentCommand(name, printable(str(command.directory), 1000), stats)

    def report(self) -> list[CommandReport]:
        """Return `commands` of `status --json`, newest first."""
        running = {session.stats for session in self._sessions.values() if not session.has_ended}
        return [self._report(entry, running) for entry in reversed(self._recent_commands.values())]

    def _report(self, entry: _RecentCommand, running: Collection[SessionStats]) -> CommandReport:
        compiled: CommandPackagesSection = {}
        if packages := entry.stats.packages:
            compiled["compiled"] = {"packages": packages.total(), "peers": len(packages)}
        return {
            "command": entry.command,
            "directory": entry.directory,
            "count": entry.count,
            "at": entry.started_at,
            **entry.stats.summary(self._privacy),
            "givers": self._classify_peers(entry.stats.providers),
            "running": entry.stats in running if entry.finished is None else not entry.finished.is_set(),
            **compiled,
        }

    async def extend_to_descendants(self, run_session: Session) -> bool:
        """Keep the session of a `p2pmods run`, and this node, alive while programs that it started are running.

        Return False if there are no such programs.
        """
        descendant = await trio.to_thread.run_sync(find_process_using_token, run_session.token)
        if descendant is None:
            return False
        lease = await trio.to_thread.run_sync(NodeLease, self._config.data)

        def is_running() -> bool:
            nonlocal descendant
            if (
                descendant is not None
                and not is_alive(descendant)
                and (descendant := find_process_using_token(run_session.token)) is None
            ):
                lease.release()
            return descendant is not None

        run_session.is_running, run_session.reports_failures = is_running, False
        return True


def obstacle_advice(obstacle: Obstacle) -> str:
    """Return what the user can do about `obstacle`."""
    launch = f"build with `{suggest('run -- go build ./...')}`"
    return f"log in again instead of changing the group, or {launch}" if obstacle is Obstacle.GROUP else launch


def may_be_go(request: Request) -> bool:
    return request.headers.get("user-agent", "").startswith(_GO_USER_AGENTS)


def has_exited_unread(request: Request, access: Access) -> bool:
    """Report whether the client is a local `go` command that has gone before the node could read its patterns."""
    is_unread = access.private is None and not access.is_remote and may_be_go(request)
    return is_unread and request.endpoints is not None and request.endpoints.has_client_closed()


def _download_settings(values: Mapping[str, str], node: SocketAddress) -> DownloadSettings:
    """Parse the settings of a command that has connected to the address `node`."""
    return DownloadSettings.of(values, SelfAddresses(Address(str(node.address), node.port)).matches)


def _read_go_sum(command: GoCommand) -> tuple[GoFiles | None, GoSum | None]:
    """Return the command's project files and their go.sum, each None if missing. This may block indefinitely."""
    files = None
    with suppress(P2pmodsError, OSError):  # `go` reports any problem with these files itself.
        files = command.find_files()
        if files is not None and files.sums:
            # Another command may be in the middle of writing the last line.
            lines = read_sums(files.sums).hashes.items()
            return files, GoSum({name: h1 for name, h1 in lines if h1.endswith("=")})
    return files, None


def _required_files(project: Project) -> list[FileKey]:
    with suppress(P2pmodsError):
        return project_files(project.sums, project.required)
    return []


def _read_upgrades(command: GoCommand, files: GoFiles) -> Upgrades | None:
    """Return what a `go get` command may change, or None if its project is unreadable. This may block."""
    if not command.upgrades_all and not any("@" in target for target in command.targets):
        return NO_UPGRADES
    with suppress(P2pmodsError, OSError):
        return Upgrades.of(command.targets, files.read(MAX_GO_MOD_BYTES), upgrades_all=command.upgrades_all)
    return None


def _may_downgrade(reference: ref[Session]) -> bool:
    session = reference()
    return session is None or session.upgrades is None or session.upgrades.may_downgrade


def _is_listed(reference: ref[Session], path: str, version: str | None) -> bool:
    session = reference()
    if session is None or session.pins is None:
        return False
    if version is not None:
        return (path, f"{version}/go.mod") in session.pins.hashes
    return session.pins.has_path(path)
