"""Gives each go command of this user a session, which ends with its process; and lists the last ones."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary, WeakValueDictionary

import trio

from p2pmods.api.client_process import GoProcesses, command_of, editor_of, find_heir, is_alive
from p2pmods.api.prefix_searches import PrefixSearches
from p2pmods.api.project_reader import ProjectReader
from p2pmods.api.session_stats import Tally
from p2pmods.api.sessions import Access, Session
from p2pmods.concurrency.singleflight import Singleflight
from p2pmods.config.private_lists import lists_of_go
from p2pmods.errors import P2pmodsError, printable
from p2pmods.fetch.prefetch import Plan, files_of
from p2pmods.gocmd.project import read_sums
from p2pmods.gocmd.settings import GoSettings
from p2pmods.gomod.h1 import GoSum
from p2pmods.store.datadir.node_leases import NodeLease
from p2pmods.upstream.proxy.client_env import CommandShell
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from psutil import Process

    from p2pmods.api.limits import ApiLimits
    from p2pmods.api.sessions import Tokens
    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.config import Config
    from p2pmods.config.privacy import Privacy
    from p2pmods.fetch.projects import Projects
    from p2pmods.gocmd.arguments import GoCommand
    from p2pmods.gocmd.project import GoFiles
    from p2pmods.gomod.module import FileKey
    from p2pmods.httpd.socket_table import Ends

MAX_MOD_READ: Final = 1 << 20  # bytes of a go.mod, 15,000 requirements: reading more takes longer than it saves


@dataclass(slots=True)
class Asker:
    """The client of a connection. `given` is what its URL gives it. Until `known`, `access` only counts."""

    given: Access
    access: Access
    patient_until: float
    known: trio.Event = field(default_factory=trio.Event)


class GoSessions:
    """`environ` is the node's own environment; `tell_apart` as of MeshCommands."""

    def __init__(
        self,
        tokens: Tokens,
        privacy: Privacy,
        projects: Projects,
        config: Config,
        environ: Mapping[str, str],
        nursery: Tasks,
        tell_apart: Callable[[Collection[str]], Mapping[str, int]],
        limits: ApiLimits,
    ) -> None:
        self._limits = limits
        self._tokens = tokens
        self._privacy = privacy
        self._projects = projects
        self._config = config
        self._environ = environ
        self._nursery = nursery
        self._tell_apart = tell_apart
        self._processes = GoProcesses()
        self._searching = trio.CapacityLimiter(1)
        self._reading = trio.CapacityLimiter(16)  # not the threads of the store, as a directory may hang
        self._project_reader = ProjectReader(limits)
        self.searches = PrefixSearches()
        self._askers: WeakKeyDictionary[Ends, Asker] = WeakKeyDictionary()
        self._sessions: WeakValueDictionary[tuple[Process, Session | None], Session] = WeakValueDictionary()
        self._opening: Singleflight[Session | None] = Singleflight(nursery, ())
        self._listed: BoundedDict[object, tuple[dict[str, Any], Tally]] = BoundedDict(limits.listed)

    def known(self, ends: Ends | None, given: Access) -> Access | None:
        """`given`, with the session of the client if that is a go command; None until that was looked at."""
        asker = None if ends is None else self._askers.get(ends)
        if asker is not None and asker.given is given:
            return asker.access if asker.known.is_set() else None
        is_local = ends is not None and ends.client.address.is_loopback
        return None if is_local and (given.session is None or given.session.is_launcher) else given

    async def wait_known(self, ends: Ends | None, given: Access, is_same_for_all: Callable[[], bool]) -> Access:
        """As `known`, once it is. A request whose answer `is_same_for_all` waits for a moment at most, except
        under `run`, whose last line is to tell of a veto too."""
        if (access := self.known(ends, given)) is not None:
            return access
        assert ends is not None
        asker = self._askers.get(ends)
        if asker is None or asker.given is not given:
            early = Tally()
            access = replace(given, session=Session(early), is_early=True)
            asker = self._askers[ends] = Asker(given, access, trio.current_time() + self._limits.unknown_client)
            self._nursery.start_soon(self._look_at, ends, asker, early)
        with trio.move_on_at(asker.patient_until):
            await asker.known.wait()
        if not asker.known.is_set() and (given.session is not None or not is_same_for_all()):
            await asker.known.wait()
        return asker.access

    async def _look_at(self, ends: Ends, asker: Asker, early: Tally) -> None:
        session, run = None, asker.given.session
        try:
            with trio.move_on_after(self._limits.hung_client):
                known = [process.pid for (process, _), one in self._sessions.items() if not one.has_ended]
                find = partial(self._processes.find, ends, reversed(known))
                process = await trio.to_thread.run_sync(find, limiter=self._searching, abandon_on_cancel=True)
                if process is not None:
                    key = process, run
                    session = self._sessions.get(key) or await self._opening.get(key, partial(self._open, *key))
        finally:
            if session is not None:
                early.count_for(session.tally)
            asker.access = replace(asker.given, session=session or run)
            asker.known.set()

    async def _open(self, process: Process, run: Session | None) -> Session | None:
        """`run` is the session of the `p2pmods run` that started it."""
        found = await trio.to_thread.run_sync(self._read, process, run, limiter=self._reading, abandon_on_cancel=True)
        if found is None:
            return None
        session, command, editor = found
        await self._tokens.end_finished(lambda other: other.private not in ((), session.private))
        self._tokens.add(session)
        if session.private:
            await trio.to_thread.run_sync(self._privacy.remember, session.private)
        self._list(session, command, editor)
        session.tally.record_targets(command.targets if command.name in ("get", "install", "run") else ())
        plan, has_go_sum = Plan(on_fetched=session.tally.record_ahead), trio.Event()
        session.ahead = None if session.is_offline else plan
        self.searches.add(session, command)
        self._nursery.start_soon(self._read_project, session, command, plan, has_go_sum)
        await self._project_reader.wait_briefly(command.directory, has_go_sum)
        self._sessions[process, run] = session  # only now may its other connections ask
        return session

    async def _read_project(self, session: Session, command: GoCommand, plan: Plan, has_go_sum: trio.Event) -> None:
        """Give the session its go.sum, even if that arrives after its first requests, and then plan the prefetch."""
        read = partial(self._project_reader.read, command.directory)
        try:
            files, pins = await read(partial(_read_go_sum, command)) or (None, None)
            if files is not None and pins is not None:
                session.pins, session.origin = pins, os.fsencode(files.sums[0]).decode(errors="replace")
                plan.h1_to_ask_by = pins.h1_to_ask_by
        finally:
            has_go_sum.set()
        with trio.move_on_after(self._limits.look):  # while it misses nothing, only the page wants to know
            await plan.is_wanted.wait()
        plan.expect(await read(partial(self._needs, files if command.loads_project else None)) or [])

    def _read(self, process: Process, run: Session | None) -> tuple[Session, GoCommand, str | None] | None:
        """Read the environment, which says what is private. Return None for the node's own `go` commands. Blocks."""
        told = run.shell.environ if run is not None and run.shell is not None else self._environ
        command = command_of(process, told)
        scratch = (self._config.data / "tmp", self._config.data.resolve() / "tmp")
        if command is None or any(map(command.directory.is_relative_to, scratch)):
            return None
        session = Session(lives=partial(is_alive, process))
        settings = dict(command.settings)
        if run is not None:
            session.tally.above, session.is_offline, session.tells_why = run.tally, run.is_offline, run.tells_why
            session.private = run.private
            if settings.get("GONOPROXY") == "none":  # by `run`, which does not mean that proxies may be asked
                settings["GONOPROXY"] = GoSettings(told).get("GONOPROXY")
        if command.environment is not self._environ:
            session.private += tuple(filter(None, [lists_of_go(settings)]))
            if run is not None or not self._config.vcs_credentials:  # by which the user chose the node's login
                logins = {name: self._environ[name] for name in ("NETRC", "GOAUTH") if name in self._environ}
                environ = command.environment if run else {**logins, **command.environment}
                session.shell = CommandShell(environ, partial(self._privacy.is_private_to, said=session.private))
        return session, command, editor_of(process)

    def _needs(self, files: GoFiles | None) -> list[FileKey]:
        """What the project takes; nothing without its whole go.mod, which may replace private modules. Blocks."""
        with suppress(P2pmodsError, OSError):
            project = None if files is None else files.read(MAX_MOD_READ)
            if project is not None and project.mods and all(mod.module_path for mod in project.mods):
                if project.directory is not None and project.files.sums:
                    self._projects.note(project.directory, project.sums, project.selected)
                return files_of(project.sums, project.required)
        return []

    def _list(self, session: Session, command: GoCommand, editor: str | None) -> None:
        """All commands of an editor in one directory have one line, and one tally."""
        directory = printable(str(command.directory), 1000)
        key = (editor, directory, session.tally.above) if editor else session.tally
        new = {"command": editor or printable(str(command)), "directory": directory, "count": 0}
        line, session.tally = self._listed.get(key, (new, session.tally))
        self._listed[key] = {**line, "at": time.time(), "count": line["count"] + 1}, session.tally

    def report(self) -> list[dict[str, Any]]:
        """`commands` of `status --json`, the newest first."""
        running = {session.tally for session in self._sessions.values() if not session.has_ended}
        return [
            {**line, **tally.brief(), "givers": self._tell_apart(tally.givers), "running": tally in running}
            for line, tally in reversed(self._listed.values())
        ]

    async def pass_on(self, run: Session) -> bool:
        """Keep the session of a `run`, and this node, while programs live that it started. False if none does."""
        heir = await trio.to_thread.run_sync(find_heir, run.token)
        if heir is None:
            return False
        lease = await trio.to_thread.run_sync(NodeLease, self._config.data)

        def lives() -> bool:
            nonlocal heir
            if heir is not None and not is_alive(heir) and (heir := find_heir(run.token)) is None:
                lease.release()
            return heir is not None

        run.lives, run.tells_why = lives, False
        return True


def _read_go_sum(command: GoCommand) -> tuple[GoFiles | None, GoSum | None]:
    """Find the command's project files and read their go.sum. This may block indefinitely."""
    files = None
    with suppress(P2pmodsError, OSError):  # go says what is wrong with them
        files = command.find_files()
        if files is not None and files.sums:
            lines = read_sums(files.sums).hashes.items()  # another command may be in the midst of the last one
            return files, GoSum({name: h1 for name, h1 in lines if h1.endswith("=")})
    return files, None
