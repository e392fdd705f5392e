"""The list of this machine's projects and of the files that they need, which is saved in DATA/projects.json.

A project is a directory with a go.mod or a go.work. The node learns of one when a command uses it, and never scans
the disk. A project that has not been used for a month is *resting*: the node remembers what it needed, but neither
reads its directory nor downloads anything for it, until a command uses it again.
"""

from __future__ import annotations

import os
import re
import secrets
import threading
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import structlog

from p2pmods.base.errors import UserError
from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.base.util.listeners import Listeners
from p2pmods.builds.projects.exclusions import Exclusion, Exclusions
from p2pmods.builds.projects.location import UNKNOWN, Location, locate, real_path, working_trees
from p2pmods.builds.projects.needs import Needs
from p2pmods.config.private_lists import PrivateLists, decode_lists, encode_lists, without_goproxy
from p2pmods.config.secret_files import write_private_json
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gomod.go_line import GoLine
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.protocol.replication.needs import (
    MAX_NAME,
    MAX_NEEDS,
    Need,
    decode_numbers,
    encode_needs,
    encode_numbers,
    parse_need,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.go.gocmd.arguments import GoCommand
    from p2pmods.go.gomod.module import ModuleVersion

FILE_NAME: Final = "projects.json"
MAX_FILE_SIZE: Final = 64 << 20  # bytes
MAX_MODES: Final = 16  # ways of building one project that are remembered
MAX_TEAMS: Final = 100  # whose private patterns are remembered
UNREAD: Final = "it has not been read yet"
_ID_SIZE: Final = 8  # bytes
_SAVE_INTERVAL: Final = 3600.0  # seconds for which a newer time of use is no reason to write the file
_EXTRACTED_MODULE: Final = re.compile(r".+@v[0-9].*")
_NEED_LISTS: Final = ("listed", "build", "fetched")

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class BuildSettings:
    """The private patterns and the GOTOOLCHAIN of a command."""

    private: tuple[PrivateLists, ...] = ()
    toolchain: str = ""


@dataclass(frozen=True, slots=True)
class Committed:
    """The `location` that a project had when its commits were read, and the module paths in them by repository."""

    location: Location = UNKNOWN
    modules: Mapping[str, frozenset[str]] = field(default_factory=dict)
    go_lines: frozenset[GoLine] = frozenset()  # those that choose the toolchains of the fetched commits
    incoming: tuple[Need, ...] = ()  # those of the `fetched` needs that the upstream of the current branch has


@dataclass(frozen=True, slots=True)
class KnownProject:
    """A project, with the `settings` of the command that last used it, at the Unix time `at`.

    `listed` and `build` are the `Needs` of its working tree, and `fetched` those of the commits that Git has fetched.
    `rest` are those of its repository's other modules, branches and tags, which have a lower priority than its own
    `needs`. `id` is all that teammates learn about its identity.

    The needs cover all `modes` in which it was built. If there is a `problem`, they may be incomplete or out of date.
    The `expired_modes` count again if the clock turns out to have been ahead.
    """

    directory: str
    at: float = 0.0
    settings: BuildSettings = field(default_factory=BuildSettings)
    listed: tuple[Need, ...] = ()
    build: tuple[Need, ...] = ()
    fetched: tuple[Need, ...] = ()
    rest: tuple[Need, ...] = field(default=(), kw_only=True)
    modes: tuple[BuildMode, ...] = field(default=(), kw_only=True)
    expired_modes: tuple[BuildMode, ...] = field(default=(), kw_only=True)
    go_lines: frozenset[GoLine] = field(default=frozenset(), kw_only=True)  # those that choose its toolchains
    problem: str = field(default="", kw_only=True)
    location: Location = field(default=UNKNOWN, kw_only=True)
    committed: Committed = field(default_factory=Committed, kw_only=True)
    is_added: bool = False  # by `p2pmods projects add`, so it never rests
    is_local: bool = False  # an exclusion covers it
    real_path: str = ""
    id: bytes = field(default_factory=lambda: secrets.token_bytes(_ID_SIZE))

    @property
    def whole_location(self) -> Location:
        """The location of all its needs. Those from commits are read later than those of the working tree."""
        return self.location.including(self.committed.location) if self.fetched or self.rest else self.location

    def needs(self, platforms: Iterable[str] = ()) -> tuple[Need, ...]:
        """Return all files to keep, with its toolchains for each of `platforms` (GOOS-GOARCH) too."""
        needs = dict.fromkeys((*self.build, *self.listed, *self.fetched))
        prefix = f"{TOOLCHAIN_PATH}@"
        for need in [need for need in needs if need.name.startswith(prefix) and not (need.h1 or self.is_local)]:
            release = need.name.removesuffix(".zip").rpartition(".")[0]
            needs |= dict.fromkeys(Need(f"{release}.{platform}.zip") for platform in platforms)
        return tuple(needs)


class _Saved(NamedTuple):
    """The contents of the file. `teams` has the private patterns of the present and the former teams."""

    projects: Iterable[KnownProject] = ()
    exclusions: Exclusions = Exclusions()
    teams: Mapping[str, Patterns] = {}


class Projects:
    """The known projects. All methods are thread-safe, and may block to read or write the file.

    `missing` has the directories that were not found when they were last checked. Once the list has been read,
    `exclusions` has the local and the removed repositories.
    """

    def __init__(
        self, data: Path, clock: Callable[[], float], limits: ProjectLimits, *, is_followed: bool = False
    ) -> None:
        self.on_git_download: Listeners[[GoCommand]] = Listeners()  # called after a command has used Git
        self.missing: set[str] = set()
        self.exclusions = Exclusions()
        self.platforms: frozenset[str] = frozenset()  # those that teammates use, as GOOS-GOARCH
        self.is_followed = is_followed  # whether a Follower reads the projects' files
        # Called in a worker thread with a project's module versions whenever they have changed.
        self.on_changed: Listeners[[Iterable[ModuleVersion]]] = Listeners()
        self._limits = limits
        self._file = data / FILE_NAME
        self._clock = clock
        self._lock = threading.RLock()
        self._loaded: dict[str, KnownProject] | None = None  # Oldest first. It is replaced, never changed.
        self._teams: Mapping[str, Patterns] = {}
        self._has_located_exclusions = False
        self._saved_at = 0.0
        self._version = 0
        self._resting_count = 0

    @property
    def version(self) -> int:
        """A number that grows whenever the files to keep may have changed, also through time alone. Never blocks."""
        count = 0 if self._loaded is None else len(self.resting())
        if count != self._resting_count:
            self._resting_count = count
            self._version += 1
        return self._version

    @property
    def _projects(self) -> dict[str, KnownProject]:
        if self._loaded is None:
            with self._lock:
                if self._loaded is None:
                    projects, self.exclusions, self._teams = _read(self._file)
                    self._loaded = {project.directory: project for project in projects}
        return self._loaded

    def all(self) -> list[KnownProject]:
        """Return the projects that are not resting, newest first, except that the `missing` ones come last."""
        now = self._clock()
        active = [project for project in self.known() if not self._is_resting(project, now)]
        return sorted(active, key=lambda project: project.directory in self.missing)

    def resting(self) -> list[KnownProject]:
        """Return the resting projects, newest first. Their directories may be gone without being `missing`."""
        now = self._clock()
        return [project for project in self.known() if self._is_resting(project, now)]

    def known(self) -> list[KnownProject]:
        """Return both the active and the resting projects, newest first."""
        return list(reversed(self._projects.values()))

    def find(self, directory: str) -> KnownProject | None:
        """Return the project in `directory`, under any of its names."""
        return self._projects.get(self._names.get(real_path(directory), directory))

    def _is_resting(self, project: KnownProject, now: float) -> bool:
        return not project.is_added and now - project.at >= self._limits.project_ttl

    def unconfirmed(self) -> list[str] | None:
        """Return the directories that are hidden only because the file was damaged.

        The result is None if the user has nothing to do, and empty if no project has been seen since the damage.
        """
        projects = [project for project in self.all() if not (project.is_local or project.directory in self.missing)]
        exclusions = self.exclusions
        if exclusions.confirmed is None:
            return None
        waiting = [project.directory for project in projects if exclusions.needs_confirmation(project.whole_location)]
        has_responded = bool(exclusions.confirmed or exclusions.items)
        return None if has_responded and not waiting else waiting

    def using(self, module: ModuleVersion) -> list[str]:
        """Return the sorted directories of the projects whose builds use `module`."""
        name = str(FileKey(module, FileKind.ZIP))
        return sorted(project.directory for project in self.all() if any(need.name == name for need in project.build))

    def use(
        self, directory: str, settings: BuildSettings, needs: Needs | None = None, mode: BuildMode | None = None
    ) -> None:
        """Record that a command has used the project in `directory`, unless the user has removed its repository.

        `needs` are what the command found there. A Follower knows better, so they then count only until it has read
        the project.
        """
        if _is_in_module_cache(directory):
            return
        real = real_path(directory)
        directory = self._names.get(real, directory)
        location = _locate_build(directory, mode)
        self._extend_exclusions(real, location)
        with self._lock:
            known = self._located(directory, real, location)
            if known.is_added or not self.exclusions.removes(location):
                is_read = self.is_followed and bool(known.listed) and not known.problem
                self._touch(known, settings, None if is_read else needs, mode)

    def add(
        self, directory: str, settings: BuildSettings, needs: Needs, mode: BuildMode | None = None, *, is_local: bool
    ) -> None:
        """Add a project at the user's request, and undo the removal of its repository. Raises UserError.

        A local repository stays local until it is removed.
        """
        if _is_in_module_cache(directory):
            raise UserError(f"cannot add {directory}: it is in Go's module cache")
        real = real_path(directory)
        directory = self._names.get(real, directory)
        location = _locate_build(directory, mode)
        self._extend_exclusions(real, location)
        exclusion = Exclusion(real, is_removed=False).located()
        with self._lock:
            known = self._located(directory, real, location)
            if not known.is_added and sum(project.is_added for project in self.all()) >= self._limits.max_projects:
                raise UserError(f"cannot add more than {self._limits.max_projects} projects\nhint: remove one first")
            if is_local:
                self.exclusions = self.exclusions.adding(exclusion.at(known.location), self._limits.max_removed)
            else:
                self.exclusions = self.exclusions.restoring(exclusion).confirming(real, known.whole_location)
            self._touch(replace(known, is_added=True), settings, needs, mode, must_save=True)

    def _located(self, directory: str, real: str, location: Location) -> KnownProject:
        """Return the known or a new project, with the `location` of one more command."""
        if (known := self._projects.get(directory)) is None:
            return KnownProject(directory, real_path=real, location=location)
        both = replace(location.after(known.location), is_known=location.is_known and known.location.is_known)
        return replace(known, real_path=real, location=both)

    def remove(self, directory: str) -> bool:
        """Forget the projects of a repository, and do not learn of them again. Raises UserError.

        Return whether there was a project in `directory`.
        """
        known = self._projects.get(directory)  # Its disk may not respond.
        real = (known and known.real_path) or real_path(directory)
        if known is None and real not in self._names and not os.path.lexists(real):
            return False  # A mistyped name must not remove the repository around it.
        self.locate_exclusions()
        exclusion = Exclusion(real, is_removed=True)
        exclusion = self._locate_all([exclusion]).get(exclusion, exclusion)
        with self._lock:
            same = self._projects.keys() & {directory, self._names.get(real)}
            for name in same:
                exclusion = exclusion.at(self._projects[str(name)].location)
            self.exclusions = self.exclusions.adding(exclusion, self._limits.max_removed)
            new = Exclusions([exclusion])
            others = (project for name, project in self._projects.items() if name not in same)
            self._loaded = {project.directory: project for project in others if not new.removes(project.location)}
            self._version += 1
            self._save(must_save=True)
        return bool(same)

    def locate_exclusions(self) -> Exclusions:
        """Return `exclusions`. The first call finds their repositories, which earlier releases did not save."""
        if not self._has_located_exclusions:
            self.all()  # This reads the file.
            self._replace_exclusions(self._locate_all(self.exclusions.without_repository))
            self._has_located_exclusions = True
        return self.exclusions

    def _locate_all(self, exclusions: Iterable[Exclusion]) -> dict[Exclusion, Exclusion]:
        """Return the result of `located` for the exclusions whose directories respond."""
        # This imports trio, which a command that only reads the list must not wait for.
        from p2pmods.builds.projects.project_read_threads import read_all

        items = {item.directory: item for item in exclusions}
        found = read_all(items, lambda name: items[name].located(), self._limits.directory_timeout)
        return {items[name]: located for name, located in found.items()}

    def _extend_exclusions(self, real: str, location: Location) -> None:
        """Add the repositories of a project to the exclusions that belong to them. This may block indefinitely.

        An excluded directory may be older than its repository, or be a worktree that cannot be read.
        """
        exclusions = self.locate_exclusions()
        found = {item: item.located() for item in exclusions.items if item.directory == real}
        for repository in location.repositories if exclusions.without_repository else ():
            trees = tuple(f"{tree}{os.sep}" for tree in working_trees(repository))
            for item in exclusions.without_repository:
                if f"{item.directory}{os.sep}".startswith(trees):
                    found.setdefault(item, replace(item, repository=repository))
        self._replace_exclusions(found)

    def _replace_exclusions(self, found: Mapping[Exclusion, Exclusion]) -> None:
        if any(old != new for old, new in found.items()):
            with self._lock:
                self.exclusions = self.exclusions.with_items(found.get(item, item) for item in self.exclusions.items)
                self._version += 1
                self._save()

    def remember_teams(self, current: Mapping[str, Patterns]) -> Mapping[str, Patterns]:
        """Save the private patterns of the `current` teams. Return them, followed by those of the former teams."""
        with self._lock:
            self.all()  # This reads the file.
            former = [(name, patterns) for name, patterns in self._teams.items() if name not in current]
            before = self._teams
            self._teams = {name: patterns for name, patterns in (*current.items(), *former[:MAX_TEAMS]) if patterns}
            if self._teams != before:
                self._save()
            return self._teams

    def update(
        self,
        directory: str,
        needs: Needs | None,
        problem: str = "",
        location: Location | None = None,
        go_lines: Collection[GoLine] = (),
    ) -> KnownProject | None:
        """Replace the needs of a known project's working tree, its `problem` and its `location`, and return it.

        None keeps the present value. With a problem, the needs and the location are added to instead.
        `go_lines` belong to `needs`, and the earlier ones stay if a problem has left none.
        """

        def change(old: KnownProject) -> KnownProject:
            new = _with_earlier(needs, old) if needs is not None and problem else needs
            changed = replace(self._with_needs(old, new), problem=problem)
            if needs is not None and (go_lines or not problem):
                changed = replace(changed, go_lines=frozenset(go_lines))
            if location is None:
                return changed
            is_complete = location.is_known and not problem
            return replace(changed, location=location if is_complete else location.after(old.location))

        if location is not None:
            self._extend_exclusions(real_path(directory), location)
        with self._lock:
            self._change(directory, change)
            return self._projects.get(directory)

    def update_commits(
        self, directory: str, fetched: tuple[Need, ...], rest: tuple[Need, ...], committed: Committed
    ) -> None:
        """Replace the needs that a known project has because of its repository."""

        def change(old: KnownProject) -> KnownProject:
            if (old.fetched, old.rest, old.committed) == (fetched, rest, committed):
                return old
            shared = self.share(fetched)
            incoming = shared if committed.incoming == fetched else self.share(committed.incoming)
            return replace(
                old, fetched=shared, rest=self.share(rest), committed=replace(committed, incoming=incoming)
            )

        self._change(directory, change)

    def _change(self, directory: str, change: Callable[[KnownProject], KnownProject]) -> None:
        with self._lock:
            if (old := self._projects.get(directory)) is not None and (new := change(old)) != old:
                self._loaded = self._within_limit({**self._projects, directory: new})
                self._commit(old, new)

    def share(self, needs: tuple[Need, ...]) -> tuple[Need, ...]:
        """Return a tuple that equals `needs`, and that shares its memory with the needs of the known projects."""
        projects = self._projects.values()
        lists = {id(some): some for item in projects for some in (item.listed, item.fetched, item.rest)}
        if (same := next((some for some in lists.values() if some == needs), None)) is not None:
            return same
        known = {need: need for need in chain(*lists.values())}
        return tuple(known.get(need, need) for need in needs)

    def _apply_exclusions(self) -> None:
        """Forget the projects that turn out to be in a removed repository, and set `is_local` of the others."""
        projects = {}
        for name, project in self._projects.items():
            if project.is_added or not self.exclusions.removes(project.location):
                is_local = project.real_path in self.exclusions.places or self.exclusions.covers(
                    project.whole_location
                )
                projects[name] = project if project.is_local == is_local else replace(project, is_local=is_local)
        self._loaded = projects

    def set_platforms(self, platforms: frozenset[str]) -> None:
        if platforms != self.platforms:
            self.platforms = platforms
            self._version += 1

    @property
    def _names(self) -> dict[str, str]:
        """The directory of each project by its real path, because a command may reach it through a symbolic link."""
        return {project.real_path: project.directory for project in self._projects.values()}

    def _touch(
        self,
        project: KnownProject,
        settings: BuildSettings,
        needs: Needs | None,
        mode: BuildMode | None,
        *,
        must_save: bool = False,
    ) -> None:
        settings = replace(settings, private=without_goproxy(settings.private))
        old, now = self._projects.get(project.directory), self._clock()
        project = self._with_mode(project, replace(mode or BuildMode(toolchain=settings.toolchain), at=now))
        if needs is not None and len(project.modes) > 1:  # The command knows only its own.
            needs = _with_earlier(needs, project)
        problem = UNREAD if old is None and self.is_followed else project.problem
        new = replace(self._with_needs(project, needs), settings=settings, at=now, problem=problem)
        others = {name: other for name, other in self._projects.items() if other is not old}
        self.missing.discard(new.directory)
        self._loaded = self._within_limit({**others, new.directory: new})
        if old is None or must_save or replace(new, at=old.at) != old or self._is_resting(old, now):
            self._commit(old, new, must_save=must_save)
        elif abs(now - self._saved_at) > _SAVE_INTERVAL:
            self._save()

    def _with_mode(self, project: KnownProject, new: BuildMode) -> KnownProject:
        """Add a mode, and set the expired ones aside. Their order does not depend on their use, to save writes."""
        oldest = new.at - self._limits.project_ttl
        others = [mode for mode in (*project.modes, *project.expired_modes) if mode != new]
        # Editors and scripts pass a new temporary go.mod each time.
        others.sort(key=lambda mode: (mode.at <= oldest, Path(mode.modfile).is_absolute(), -mode.at))
        kept = sorted([new, *others[: MAX_MODES - 1]])
        modes = tuple(mode for mode in kept if mode.at > oldest)
        return replace(project, modes=modes, expired_modes=tuple(mode for mode in kept if mode not in modes))

    def restore_modes(self) -> None:
        """Bring back the modes that expired only because the clock was ahead."""
        oldest = self._clock() - self._limits.project_ttl

        def restore(old: KnownProject) -> KnownProject:
            expired = tuple(mode for mode in old.expired_modes if mode.at <= oldest)
            modes = sorted(mode for mode in (*old.modes, *old.expired_modes) if mode not in expired)
            return replace(old, modes=tuple(modes), expired_modes=expired)

        for project in self.known():
            if any(mode.at > oldest for mode in project.expired_modes):
                self._change(project.directory, restore)

    def _within_limit(self, projects: dict[str, KnownProject]) -> dict[str, KnownProject]:
        """Drop the projects beyond the limit: first the missing ones, and then the least recently used, which rest.

        Unread projects have a limit of their own, so that a directory that is soon deleted never displaces one.
        """
        newest_first = list(projects.values())[::-1]
        ranked = sorted(newest_first, key=lambda item: (not item.is_added, item.directory in self.missing))
        unread = [item.directory for item in ranked if item.problem == UNREAD]
        read = [item.directory for item in ranked if item.problem != UNREAD]
        dropped = {*unread[self._limits.max_projects :], *read[self._limits.max_projects :]}
        return {name: project for name, project in projects.items() if name not in dropped}

    def _with_needs(self, project: KnownProject, needs: Needs | None) -> KnownProject:
        if needs is None or needs == (project.listed, project.build):
            return project
        listed = self.share(needs.listed)
        known = {need: need for need in listed}
        return replace(project, listed=listed, build=tuple(known.get(need, need) for need in needs.build))

    def _commit(self, old: KnownProject | None, new: KnownProject, *, must_save: bool = False) -> None:
        self._version += 1
        self._save(must_save=must_save)
        if old is None or old.build != new.build:
            self.on_changed.notify([need.key.module for need in new.build if need.is_zip])

    def _save(self, *, must_save: bool = False) -> None:
        self._apply_exclusions()
        self._saved_at = self._clock()
        try:
            write_private_json(self._file, _to_json(_Saved(self._projects.values(), self.exclusions, self._teams)))
        except OSError as error:
            if must_save:
                raise UserError(f"cannot write {self._file}: {error.strerror or error}") from error
            log.warning("failed to save the project list; changes will be lost on restart", reason=str(error))


def _with_earlier(needs: Needs, project: KnownProject) -> Needs:
    """Return incomplete `needs` together with the project's present ones, unless that makes too many."""
    both = needs.union(Needs(project.listed, project.build))
    return both if len(both.listed) < MAX_NEEDS else needs


def _locate_build(directory: str, mode: BuildMode | None) -> Location:
    try:
        return locate(directory, [(mode or BuildMode()).find_files(Path(directory))])
    except (UserError, OSError, ValueError):
        return locate(directory).including(UNKNOWN)


def _is_in_module_cache(directory: str) -> bool:
    """Return whether `directory` is in a module that `go` has extracted into any module cache."""
    path = Path(real_path(directory))
    return any(map(_EXTRACTED_MODULE.fullmatch, path.parts)) and any(
        os.path.isdir(parent / "cache" / "download")  # noqa: PTH112  # Path.is_dir raises some errors.
        for parent in path.parents
    )


def _to_json(saved: _Saved) -> dict[str, Any]:
    numbers: dict[Need, int] = {}
    rests: dict[tuple[Need, ...], int] = {}  # The projects in one repository have the same one.
    encoded = [
        {
            "directory": project.directory,
            "at": project.at,
            "real_path": project.real_path,
            "id": project.id.hex(),
            "added": project.is_added,
            "local": project.is_local,
            "private": encode_lists(project.settings.private),
            "toolchain": project.settings.toolchain,
            **{name: encode_numbers(getattr(project, name), numbers) for name in _NEED_LISTS},
            "modes": [mode.to_json() for mode in project.modes],
            "expired_modes": [mode.to_json() for mode in project.expired_modes],
            "go_lines": sorted(project.go_lines),
            "problem": project.problem,
            "rest": rests.setdefault(project.rest, len(rests)),
            "location": project.location.to_json(),
            "committed_location": project.committed.location.to_json(),
            "committed_go_lines": sorted(project.committed.go_lines),
            "incoming": encode_numbers(project.committed.incoming, numbers),
            "committed_modules": {name: sorted(paths) for name, paths in project.committed.modules.items()},
        }
        for project in saved.projects
    ]
    encoded_rests = [encode_numbers(rest, numbers) for rest in rests]
    return {
        "projects": encoded,
        "rests": encoded_rests,
        "needs": encode_needs(numbers),
        "removed": [item.directory for item in saved.exclusions.items if item.is_removed],  # for earlier releases
        "exclusions": [item.to_json() for item in saved.exclusions.items],
        "confirmed": None if saved.exclusions.confirmed is None else sorted(saved.exclusions.confirmed),
        "teams": {name: str(patterns) for name, patterns in saved.teams.items()},
    }


def saved_directories(data: Path) -> list[Path]:
    """Return the directories of the saved projects, without a node. Raises BrokenFile."""
    saved = read_json(data / FILE_NAME, MAX_FILE_SIZE, _parse) or _Saved()
    return [Path(project.directory) for project in saved.projects]


def _read(file: Path) -> _Saved:
    """Return the file's contents, or an empty list. After damage, each project on that list needs confirmation."""
    lost = _Saved(exclusions=Exclusions(confirmed=frozenset()))
    try:
        saved = read_json(file, MAX_FILE_SIZE, _parse)
    except BrokenFile as error:
        log.warning("failed to read the project list; starting a new one", reason=str(error))
        with suppress(OSError):
            error.back_up()
        return lost
    if saved is None and os.path.lexists(f"{file}.damaged"):  # It was moved away, and has not been replaced yet.
        return lost
    return saved or _Saved()


def _parse(saved: Any) -> _Saved:
    if isinstance(saved, list):
        return _Saved(list(map(_parse_first_format, saved)))
    needs = list(map(parse_need, saved["needs"]))
    rests = [decode_numbers(text, needs) for text in saved.get("rests", ())]

    def parse_project(item: Any) -> KnownProject:
        listed, build, fetched = (decode_numbers(item[name], needs) for name in _NEED_LISTS)
        plain = BuildMode(toolchain=str(item["toolchain"]), at=float(item["at"]))
        modules = {name: frozenset(map(str, paths)) for name, paths in item.get("committed_modules", {}).items()}
        return KnownProject(
            str(item["directory"]),
            float(item["at"]),
            BuildSettings(decode_lists(item["private"]), str(item["toolchain"])),
            listed,
            build,
            fetched,
            bool(item["added"]),
            bool(item["local"]),
            str(item["real_path"]),
            bytes.fromhex(item["id"]).ljust(_ID_SIZE)[:_ID_SIZE],
            rest=rests[item["rest"]] if "rest" in item else (),
            modes=tuple(map(BuildMode.from_json, item.get("modes", ()))) or (plain,),
            expired_modes=tuple(map(BuildMode.from_json, item.get("expired_modes", ()))),
            go_lines=_parse_go_lines(item.get("go_lines", ())),
            problem=str(item.get("problem", "")),
            location=Location.from_json(item.get("location")),
            committed=Committed(
                Location.from_json(item.get("committed_location")),
                modules,
                _parse_go_lines(item.get("committed_go_lines", ())),
                decode_numbers(item["incoming"], needs) if "incoming" in item else (),
            ),
        )

    projects = list(map(parse_project, saved["projects"]))
    if "exclusions" in saved:
        exclusions = list(map(Exclusion.from_json, saved["exclusions"]))
    else:
        exclusions = [Exclusion(str(name), is_removed=True) for name in saved["removed"]]
        exclusions += [Exclusion(project.real_path, is_removed=False) for project in projects if project.is_local]
    confirmed = None if saved.get("confirmed") is None else frozenset(map(str, saved["confirmed"]))
    teams = {name: Patterns(str(text)) for name, text in saved.get("teams", {}).items()}
    return _Saved(projects, Exclusions(exclusions, confirmed), teams)


def _parse_go_lines(saved: Any) -> frozenset[GoLine]:
    return frozenset(GoLine(str(directive), str(version)) for directive, version in saved)


def _parse_first_format(item: Any) -> KnownProject:
    """Decode a project of data format 1, which has the files of its last build or only its zips, without hashes."""
    names = [f"{path}@{version}.{kind}" for path, version, kind in item["needs"]]
    names += [f"{module}.zip" for module in (item.get("zips") or "").split()]
    build = tuple(parse_need(f"{name} 0 ") for name in names if len(name) < MAX_NAME)
    return KnownProject(str(item["directory"]), float(item["at"]), build=build, modes=(BuildMode(),))
