"""The files that this machine's `go` commands have used recently, which are saved in DATA/used.json.

A working day needs more than the projects' go.sum files list: tools, for example, and the metadata that
`go list -m all` reads. A central proxy would have those, so the node and its team keep them too. They are recorded
by the location of their command, so that they are forgotten if the user removes that repository, and no longer
shared if the user makes it local.
"""

from __future__ import annotations

import math
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, Protocol

import trio

from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import UserError
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.base.util.listeners import Listeners
from p2pmods.builds.projects.git.location import UNKNOWN, Location, locate, real_path
from p2pmods.builds.projects.project_read_threads import read_all
from p2pmods.builds.projects.requirements.module_graph import find_tool, graph_of, tool_files
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.config.values.private_lists import PrivateLists, decode_lists, encode_lists, without_goproxy
from p2pmods.go.gocmd.project import read_sums
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.protocol.replication.needs import MAX_NAME, Need, parse_need

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Mapping
    from pathlib import Path

    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.go.gocmd.arguments import GoCommand
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.store.module_cache import ModuleCache

MAX_FILES: Final = 50_000  # in all directories; beyond this, the least recently used ones are forgotten
# A use is deleted only after commands have run on this many days since it expired, because the clock may be ahead.
CONFIRMING_DAYS: Final = 7
MAX_RUNNING_TOOLS: Final = 1000
TOOL_TIMEOUT: Final = 60.0  # seconds after which a tool that is still running is assumed to have been built
_DAY: Final = 86400  # seconds; a use is recorded to the day, so that repeating a command changes nothing


@dataclass(frozen=True, slots=True)
class Caller:
    """The real path of a command's directory, or "" if the command was not identified, and its private patterns.

    `is_shared` means that the user had agreed to announce used files when the command ran.
    """

    directory: str = ""
    private: tuple[PrivateLists, ...] = ()
    location: Location = UNKNOWN
    is_shared: bool = True


@lru_cache(256)
def _interned(caller: Caller) -> Caller:
    """Return one object for all equal callers, because each used file keeps its caller in memory."""
    return caller


class Session(Protocol):
    """What this module needs to know about a command. `p2pmods.builds.sessions` provides it."""

    directory: str
    private: tuple[PrivateLists, ...]
    location: Location
    has_ended: bool


class UsedFiles:
    """The recently used files. `version` changes whenever one is added.

    `is_wanted` returns whether the user has agreed to announce them. It is None if nothing calls `run`.
    """

    def __init__(
        self,
        data: Path,
        projects: Projects,
        module_cache: ModuleCache | None,
        clock: Callable[[], float],
        limits: ProjectLimits,
        is_wanted: Callable[[], bool] | None,
    ) -> None:
        self.version = 0
        self.on_served: Listeners[[FetchResult]] = Listeners()  # called for `record_file`, even if nothing is saved
        # Called for each placeholder that a client on this machine receives, with its environment if that is known.
        self.on_placeholder: Listeners[[FileKey, Mapping[str, str] | None]] = Listeners()
        self._is_wanted = is_wanted
        self.file = StateFile(data, DeclaredFile.USED)
        self._projects = projects
        self._module_cache = module_cache
        self._clock = clock
        self._limits = limits
        self._updating = trio.Lock()
        self._seen: dict[str, KnownProject] = {}
        self._exclusions = projects.exclusions
        self._days: Mapping[tuple[Caller, Need], int] | None = None  # replaced under `file.lock`, never changed
        self._served: dict[Session | None, dict[FileKey, str | None]] = {}
        self._tools: BoundedDict[Session, tuple[list[str], float]] = BoundedDict(MAX_RUNNING_TOOLS)
        self._found: deque[tuple[Caller, Need]] = deque(maxlen=MAX_FILES)  # from `record_cached_tools`
        self._walked: BoundedDict[object, int] = BoundedDict(10 * limits.max_projects)  # the day of each walk

    @property
    def is_recording(self) -> bool:
        return self._is_wanted is not None

    @property
    def is_sharing(self) -> bool:
        return self._is_wanted is not None and self._is_wanted()

    def record_file(self, session: Session | None, result: FetchResult) -> None:
        """Record that a client on this machine has received a file."""
        self.on_served.notify(result)
        if self.is_recording and (result.key.kind is not FileKind.INFO or self.is_sharing):
            self._served.setdefault(session, {})[result.key] = result.h1

    def record_tools(self, session: Session, targets: Iterable[str]) -> None:
        """Record the arguments of `go run` or `go install`, which do not request the files that they have cached."""
        if self.is_recording and (tools := [target for target in targets if "@" in target]):
            self._tools[session] = tools, trio.current_time() + TOOL_TIMEOUT

    def builds_tool(self, command: GoCommand) -> bool:
        """Return whether a command builds a tool, either by its version or in the tool's clone. Blocks."""
        return bool(command.tools or self._read_tool_clone(command))

    def _read_tool_clone(self, command: GoCommand) -> list[FileKey]:
        """Return the files in the go.sum of a command that runs in a tool's clone, and none for any other."""

        def read(_directory: str) -> list[FileKey]:
            with suppress(UserError, OSError):
                files = command.find_files()
                if files is not None and self._projects.is_tool_clone(str(files.directory), command.environment):
                    sums = read_sums(files.sums)
                    keys = (FileKey(module, kind) for module, _ in sums.modules for kind in FileKind)
                    return [key for key in keys if sums.h1(key)]
            return []

        directory = str(command.directory)
        return read_all([directory], read, self._limits.directory_timeout).get(directory, [])

    def record_cached_tools(
        self, command: GoCommand, cache: ModuleCache, private: tuple[PrivateLists, ...]
    ) -> list[Need]:
        """Record and return the files of a command's tools, which `go` may have fetched without the node. Blocks."""
        tools = filter(None, (find_tool(cache, target) for target in command.tools))
        needs = [need for tool in tools for need in _cached(cache, tool_files(cache, tool))]
        needs += _cached(cache, self._read_tool_clone(command))
        if self.is_recording:
            directory = real_path(command.directory)
            location = read_all([directory], locate, self._limits.directory_timeout).get(directory, UNKNOWN)
            caller = _interned(Caller(directory, without_goproxy(private), location, self.is_sharing))
            self._found.extend([(caller, need) for need in needs])
        return needs

    def shared(self, is_included: Callable[[Location], bool]) -> list[tuple[Caller, Need]]:
        """Return the `recent` uses that teammates may learn of, from the locations that `is_included`. Blocks."""
        uses = self.recent() if self.is_sharing else []
        return [(caller, need) for caller, need in uses if caller.is_shared and is_included(caller.location)]

    async def forget(self, names: Container[str]) -> None:
        """Forget the uses of these files so far, so that the node does not download them again."""
        await self.update()
        async with self._updating:
            await trio.to_thread.run_sync(self._drop, names)

    def _drop(self, names: Container[str]) -> None:
        days = self._load()
        rest = {(caller, need): day for (caller, need), day in days.items() if need.name not in names}
        if len(rest) < len(days):
            self._save(rest)

    def recent(self) -> list[tuple[Caller, Need]]:
        """Return the uses of the last 30 days, the most recent first. Blocks."""
        days = self._still_valid(self._load(), self._clock())
        return sorted(days, key=lambda use: -days[use])

    def _still_valid(self, days: Mapping[tuple[Caller, Need], int], at: float) -> dict[tuple[Caller, Need], int]:
        oldest = _day(at - self._limits.project_ttl)
        exclusions = self._projects.locate_exclusions()
        removed = {(item.real_path, item.location.repository) for item in self._projects.moved_on() if not item.at}
        callers = {}
        for caller in {caller for caller, _ in days}:
            places = ((place, caller.location.repository) for place in caller.location.within)
            if removed.isdisjoint(places) and not exclusions.removes(caller.location):
                is_hidden = exclusions.may_cover(caller.location)
                callers[caller] = _interned(replace(caller, is_shared=False)) if is_hidden else caller
        oldest_first = sorted(days.items(), key=lambda item: item[1])  # Two uses may become one.
        return {(callers[by], need): day for (by, need), day in oldest_first if day >= oldest and by in callers}

    async def run(self, foreground: Foreground) -> None:
        """Save what is recorded, until canceled."""
        self._seen = {project.directory: project for project in await trio.to_thread.run_sync(self._projects.all)}
        while True:
            await trio.sleep_until(next_tick(self._limits.poll_interval))
            await foreground.wait_idle()
            await self.update()

    async def update(self) -> None:
        """Save what has been recorded, and the module graphs of the projects that have been used since."""
        await self._projects.wait_loaded()
        served = [(self._caller(session), files) for session, files in self._served.items()]
        self._served = {}
        tools = self._take_finished_tools()
        before, self._seen = self._seen, {project.directory: project for project in self._projects.all()}
        built = [project for name, project in self._seen.items() if before.get(name) is not project]
        if not self.is_sharing:  # Only teammates have a use for their graphs.
            built = []
        exclusions, self._exclusions = self._exclusions, self._projects.exclusions
        has_news = served or tools or self._found or built or exclusions is not self._exclusions
        async with self._updating:
            if has_news and self.is_recording:
                await trio.to_thread.run_sync(self._add, served, tools, built)

    def _caller(self, session: Session | None) -> Caller:
        if session is None:  # It may have been any project's command, for example in a container.
            return _interned(Caller(is_shared=self.is_sharing))
        private = without_goproxy(session.private)
        return _interned(Caller(session.directory, private, session.location, self.is_sharing))

    def _take_finished_tools(self) -> set[tuple[Caller, str]]:
        tools = set[tuple[Caller, str]]()
        for session, (targets, deadline) in list(self._tools.items()):
            if session.has_ended or trio.current_time() >= deadline:
                del self._tools[session]
                tools.update((self._caller(session), target) for target in targets)
        return tools

    def _add(
        self,
        served: Iterable[tuple[Caller, Mapping[FileKey, str | None]]],
        tools: Iterable[tuple[Caller, str]],
        built: Iterable[KnownProject],
    ) -> None:
        today = _day(self._clock())
        new = {(caller, _need(key, h1)): today for caller, files in served for key, h1 in files.items()}
        while self._found:
            new[self._found.popleft()] = today
        if (cache := self._module_cache) is not None:
            for caller, target in tools:
                if (tool := find_tool(cache, target)) and self._is_first_walk((caller, tool), today):
                    new |= {(caller, need): today for need in _cached(cache, tool_files(cache, tool))}
            for project in built:
                caller = _interned(Caller(project.real_path, project.settings.private, project.location))
                graph = project.location.repository or project.real_path, hash(project.build)
                if self._is_first_walk(graph, day := _day(project.at)):
                    new |= {(caller, need): day for need in _graph_of_project(cache, project)}
        days = self._load()
        new = {use: day for use, day in new.items() if day > days.get(use, -1) and len(use[1].name) < MAX_NAME}
        merged = {**days, **new}
        latest_days = sorted({today, *(day for day in merged.values() if day < today)})[-CONFIRMING_DAYS:]
        if (valid := self._still_valid(merged, latest_days[0] * _DAY)) != days:
            self._save(valid)

    def _is_first_walk(self, graph: object, day: int) -> bool:
        is_first = self._walked.get(graph) != day
        self._walked[graph] = day
        return is_first

    def _load(self) -> Mapping[tuple[Caller, Need], int]:
        if (days := self._days) is not None:  # A reader need not wait for a save.
            return days
        with self.file.lock:
            if self._days is None:
                self._days = self._with_locations(self._respelled(self.file.load(_parse) or {}))
                self.file.log_damage()
            return self._days

    def _respelled(self, days: Mapping[tuple[Caller, Need], int]) -> Mapping[tuple[Caller, Need], int]:
        callers = {caller for caller, _ in days}
        spellings = self._projects.spellings(place for caller in callers for place in caller.location.places)
        if not spellings:
            return days
        corrected = {caller: replace(caller, location=spellings.of_location(caller.location)) for caller in callers}
        return {(corrected[caller], need): day for (caller, need), day in days.items()}

    def _with_locations(self, days: Mapping[tuple[Caller, Need], int]) -> dict[tuple[Caller, Need], int]:
        """Add the locations that an earlier release did not save."""
        callers = {caller for caller, _ in days if caller.directory and caller.location is UNKNOWN}
        found = read_all({caller.directory for caller in callers}, locate, self._limits.directory_timeout)
        located = {caller: replace(caller, location=found.get(caller.directory, UNKNOWN)) for caller in callers}
        return {(located.get(caller, caller), need): day for (caller, need), day in days.items()}

    def _save(self, days: Mapping[tuple[Caller, Need], int]) -> None:
        newest = sorted(days.items(), key=lambda item: item[1])[-MAX_FILES:]
        shared: dict[Need, Need] = {}  # Most files are used in several directories, and need only one object.
        with self.file.lock:
            self._days = {(caller, shared.setdefault(need, need)): day for (caller, need), day in newest}
            self.version += 1
            self.file.save(_to_json(self._days))


def _day(at: float) -> int:
    return math.floor(at / _DAY)


def _need(key: FileKey, h1: str | None) -> Need:
    """Return the file to keep. An `.info` file cannot be verified, so it is kept and copied with its go.mod."""
    return Need(str(FileKey(key.module, FileKind.MOD) if key.kind is FileKind.INFO else key), h1 or "")


def _cached(cache: ModuleCache, keys: Iterable[FileKey]) -> list[Need]:
    return [_need(key, cache.read_h1(key)) for key in keys if cache.find(key) is not None]


def _graph_of_project(cache: ModuleCache, project: KnownProject) -> list[Need]:
    """Return the cached metadata of the versions in the project's module graph that its go.sum does not list."""
    listed = {need.name for need in project.listed}
    graph = graph_of(cache, (need.key.module for need in project.build if need.is_zip))
    unlisted = [module for module in graph if f"{module}.mod" not in listed]
    return _cached(cache, (FileKey(module, kind) for module in unlisted for kind in (FileKind.INFO, FileKind.MOD)))


def _to_json(days: Mapping[tuple[Caller, Need], int]) -> list[dict[str, Any]]:
    files: dict[Caller, dict[str, int]] = {}
    for (caller, need), day in days.items():
        files.setdefault(caller, {})[need.line.decode().removesuffix("\n")] = day
    return [
        {
            "directory": caller.directory,
            "private": encode_lists(caller.private),
            "location": caller.location.to_json(),
            "days": used if caller.is_shared else {},
            "unshared_days": {} if caller.is_shared else used,  # Earlier releases announce all `days`.
        }
        for caller, used in files.items()
    ]


def _parse(saved: Any) -> dict[tuple[Caller, Need], int]:
    days = {}
    for item in saved:
        caller = Caller(
            str(item["directory"]), decode_lists(item["private"]), Location.from_json(item.get("location"))
        )
        days.update({(caller, parse_need(line)): int(day) for line, day in item["days"].items()})
        unshared = replace(caller, is_shared=False)
        days.update({(unshared, parse_need(line)): int(day) for line, day in item.get("unshared_days", {}).items()})
    return days
