"""The list of this machine's projects and of the files that they need, which is saved in DATA/projects.json.

A project is a directory with a go.mod or a go.work. The node learns of one when a command uses it, and never scans
the disk.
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
from p2pmods.builds.projects.required_files import listed_files
from p2pmods.config.private_lists import PrivateLists, decode_lists, encode_lists, without_goproxy
from p2pmods.config.secret_files import write_private_json
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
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
    from collections.abc import Callable, Iterable

    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.go.gomod.h1 import GoSum
    from p2pmods.go.gomod.module import ModuleVersion

FILE_NAME: Final = "projects.json"
MAX_FILE_SIZE: Final = 64 << 20  # bytes
MAX_MODES: Final = 16  # ways of building one project that are remembered
UNREAD: Final = "it has not been read yet"
_ID_SIZE: Final = 8  # bytes
_SAVE_INTERVAL: Final = 3600.0  # seconds for which a newer time of use is no reason to write the file
_EXTRACTED_MODULE: Final = re.compile(r".+@v[0-9].*")
_NEED_LISTS: Final = ("listed", "build", "fetched")

log = structlog.get_logger()


class Needs(NamedTuple):
    """The files that are `listed` in a project's go.sum, and those of them that a `build` reads."""

    listed: tuple[Need, ...] = ()
    build: tuple[Need, ...] = ()

    @classmethod
    def of(cls, sums: GoSum, selected: Iterable[ModuleVersion] = (), toolchain: FileKey | None = None) -> Needs:
        """Return the needs of a project that builds with the versions `selected`. Raises UserError for too many."""
        if len(sums.hashes) >= MAX_NEEDS:
            raise UserError(f"the project is too large: its go.sum has more than {MAX_NEEDS - 1:,} lines")
        listed = {key: Need(str(key), sums.h1(key) or "") for key in listed_files(sums)}
        listed = {key: need for key, need in listed.items() if h1_digest(need.h1) and len(need.name) < MAX_NAME}
        used = dict.fromkeys(FileKey(module, kind) for module in selected for kind in (FileKind.MOD, FileKind.ZIP))
        extra = () if toolchain is None or len(str(toolchain)) >= MAX_NAME else (Need(str(toolchain)),)
        return cls((*listed.values(), *extra), (*(listed[key] for key in used if key in listed), *extra))

    def union(self, other: Needs) -> Needs:
        return Needs(tuple(dict.fromkeys(self.listed + other.listed)), tuple(dict.fromkeys(self.build + other.build)))


@dataclass(frozen=True, slots=True)
class BuildSettings:
    """The private patterns and the GOTOOLCHAIN of a command."""

    private: tuple[PrivateLists, ...] = ()
    toolchain: str = ""


@dataclass(frozen=True, slots=True)
class KnownProject:
    """A project, with the `settings` of the command that last used it, at the Unix time `at`.

    `listed` and `build` are the `Needs` of its working tree, and `fetched` those of the commits that Git has fetched.
    `rest` are those of its repository's other modules, branches and tags, which have a lower priority than its own
    `needs`. `id` is all that teammates learn about its identity.

    The needs cover all `modes` in which it was built. If there is a `problem`, they may be incomplete or out of date.
    """

    directory: str
    at: float = 0.0
    settings: BuildSettings = field(default_factory=BuildSettings)
    listed: tuple[Need, ...] = ()
    build: tuple[Need, ...] = ()
    fetched: tuple[Need, ...] = ()
    rest: tuple[Need, ...] = field(default=(), kw_only=True)
    modes: tuple[BuildMode, ...] = field(default=(), kw_only=True)
    problem: str = field(default="", kw_only=True)
    is_added: bool = False  # by `p2pmods projects add`, so it does not expire
    is_local: bool = False  # it is not announced to teammates
    real_path: str = ""
    id: bytes = field(default_factory=lambda: secrets.token_bytes(_ID_SIZE))

    def needs(self, platforms: Iterable[str] = ()) -> tuple[Need, ...]:
        """Return all files to keep, with its toolchains for each of `platforms` (GOOS-GOARCH) too."""
        needs = dict.fromkeys((*self.build, *self.listed, *self.fetched))
        prefix = f"{TOOLCHAIN_PATH}@"
        for need in [need for need in needs if need.name.startswith(prefix) and not (need.h1 or self.is_local)]:
            release = need.name.removesuffix(".zip").rpartition(".")[0]
            needs |= dict.fromkeys(Need(f"{release}.{platform}.zip") for platform in platforms)
        return tuple(needs)


class Projects:
    """The known projects. All methods are thread-safe, and may block to read or write the file.

    `version` changes whenever the files to keep may have changed. `missing` has the directories that were not found
    when they were last checked. Once the list has been read, `withheld` has the real paths of the local and the
    removed projects, of which teammates must learn nothing.
    """

    def __init__(self, data: Path, clock: Callable[[], float], limits: ProjectLimits) -> None:
        self.version = 0
        self.missing: set[str] = set()
        self.withheld: frozenset[str] = frozenset()
        self.platforms: frozenset[str] = frozenset()  # those that teammates use, as GOOS-GOARCH
        self.is_followed = False  # whether a Follower reads the projects' files
        # Called in a worker thread with a project's module versions whenever they have changed.
        self.on_changed: Callable[[Iterable[ModuleVersion]], None] = lambda _modules: None
        self._limits = limits
        self._file = data / FILE_NAME
        self._clock = clock
        self._lock = threading.RLock()
        self._loaded: dict[str, KnownProject] | None = None  # Oldest first. It is replaced, never changed.
        self._removed: list[str] = []  # real paths
        self._saved_at = 0.0

    @property
    def _projects(self) -> dict[str, KnownProject]:
        if self._loaded is None:
            with self._lock:
                if self._loaded is None:
                    projects, self._removed = _read(self._file)
                    self.withheld = self._find_withheld(projects)
                    self._loaded = {project.directory: project for project in projects}
        return self._loaded

    def all(self) -> list[KnownProject]:
        """Return the projects that have not expired, newest first, except that the `missing` ones come last."""
        return sorted(self._unexpired(), key=lambda project: project.directory in self.missing)

    def find(self, directory: str) -> KnownProject | None:
        """Return the project in `directory`, under any of its names."""
        return self._projects.get(self._names.get(_real_path(directory), directory))

    def _unexpired(self) -> list[KnownProject]:
        oldest = self._clock() - self._limits.project_ttl
        return [project for project in reversed(self._projects.values()) if project.is_added or project.at > oldest]

    def using(self, module: ModuleVersion) -> list[str]:
        """Return the sorted directories of the projects whose builds use `module`."""
        name = str(FileKey(module, FileKind.ZIP))
        return sorted(project.directory for project in self.all() if any(need.name == name for need in project.build))

    def use(
        self, directory: str, settings: BuildSettings, needs: Needs | None = None, mode: BuildMode | None = None
    ) -> None:
        """Record that a command has used the project in `directory`, unless the user has removed it.

        `needs` are what the command found there. A Follower knows better, so they then count only until it has read
        the project.
        """
        if _is_in_module_cache(directory):
            return
        real = _real_path(directory)
        directory = self._names.get(real, directory)
        with self._lock:
            known = self._projects.get(directory) or KnownProject(directory)
            if real not in self._removed:
                is_read = self.is_followed and bool(known.listed) and not known.problem
                self._touch(replace(known, real_path=real), settings, None if is_read else needs, mode)

    def add(
        self, directory: str, settings: BuildSettings, needs: Needs, mode: BuildMode | None = None, *, is_local: bool
    ) -> None:
        """Add a project at the user's request. A local one stays local until it is removed. Raises UserError."""
        if _is_in_module_cache(directory):
            raise UserError(f"cannot add {directory}: it is in Go's module cache")
        real = _real_path(directory)
        directory = self._names.get(real, directory)
        with self._lock:
            known = self._projects.get(directory) or KnownProject(directory)
            if not known.is_added and sum(project.is_added for project in self.all()) >= self._limits.max_projects:
                raise UserError(f"cannot add more than {self._limits.max_projects} projects\nhint: remove one first")
            self._removed = [name for name in self._removed if name != real]
            added = replace(known, real_path=real, is_added=True, is_local=is_local or known.is_local)
            self._touch(added, settings, needs, mode, must_save=True)

    def remove(self, directory: str) -> bool:
        """Forget a project, and do not learn of it again. Return whether it was known. Raises UserError."""
        known = self._projects.get(directory)  # Its disk may not respond.
        real = (known and known.real_path) or _real_path(directory)
        with self._lock:
            same = self._projects.keys() & {directory, self._names.get(real)}
            self._removed = [*(name for name in self._removed if name != real), real][-self._limits.max_removed :]
            self._loaded = {name: project for name, project in self._projects.items() if name not in same}
            self.version += 1
            self._save(must_save=True)
        return bool(same)

    def update(self, directory: str, needs: Needs | None, problem: str = "") -> KnownProject | None:
        """Replace the needs of a known project's working tree and its `problem`, and return the project.

        None keeps the present needs. With a problem, they are added to instead.
        """

        def change(old: KnownProject) -> KnownProject:
            new = _with_earlier(needs, old) if needs is not None and problem else needs
            return replace(self._with_needs(old, new), problem=problem)

        with self._lock:
            self._change(directory, change)
            return self._projects.get(directory)

    def update_commits(self, directory: str, fetched: tuple[Need, ...], rest: tuple[Need, ...]) -> None:
        """Replace the needs that a known project has because of its repository."""

        def change(old: KnownProject) -> KnownProject:
            is_same = (old.fetched, old.rest) == (fetched, rest)
            return old if is_same else replace(old, fetched=self.share(fetched), rest=self.share(rest))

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

    def is_withheld(self, directory: str) -> bool:
        """Return whether the innermost project around the real path `directory` is local or has been removed."""
        names = self._names
        path = Path(os.path.normcase(directory))
        for name in map(str, (path, *path.parents)):
            if name in self.withheld or name in names:
                return name in self.withheld
        return False

    def _find_withheld(self, projects: Iterable[KnownProject]) -> frozenset[str]:
        return frozenset([*self._removed, *(project.real_path for project in projects if project.is_local)])

    def set_platforms(self, platforms: frozenset[str]) -> None:
        if platforms != self.platforms:
            self.platforms = platforms
            self.version += 1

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
        modes = self._with_mode(project.modes, replace(mode or BuildMode(toolchain=settings.toolchain), at=now))
        if needs is not None and len(modes) > 1:  # The command knows only its own.
            needs = _with_earlier(needs, project)
        problem = UNREAD if old is None and self.is_followed else project.problem
        new = replace(self._with_needs(project, needs), settings=settings, at=now, modes=modes, problem=problem)
        others = {other.directory: other for other in reversed(self._unexpired()) if other is not old}
        self.missing.discard(new.directory)
        self._loaded = self._within_limit({**others, new.directory: new})
        if old is None or must_save or replace(new, at=old.at) != old or now - old.at >= self._limits.project_ttl:
            self._commit(old, new, must_save=must_save)
        elif abs(now - self._saved_at) > _SAVE_INTERVAL:
            self._save()

    def _with_mode(self, modes: Iterable[BuildMode], new: BuildMode) -> tuple[BuildMode, ...]:
        """Add a mode, and drop the expired ones. Their order does not depend on their use, which saves writes."""
        others = [mode for mode in modes if mode != new and mode.at > new.at - self._limits.project_ttl]
        # Editors and scripts pass a new temporary go.mod each time.
        others.sort(key=lambda mode: (Path(mode.modfile).is_absolute(), -mode.at))
        return tuple(sorted([new, *others[: MAX_MODES - 1]]))

    def _within_limit(self, projects: dict[str, KnownProject]) -> dict[str, KnownProject]:
        """Drop the projects beyond the limit: first the missing ones, and then the least recently used.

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
        self.version += 1
        self._save(must_save=must_save)
        if old is None or old.build != new.build:
            self.on_changed(need.key.module for need in new.build if need.is_zip)

    def _save(self, *, must_save: bool = False) -> None:
        self.withheld = self._find_withheld(self._projects.values())
        self._saved_at = self._clock()
        try:
            write_private_json(self._file, _to_json(self._projects.values(), self._removed))
        except OSError as error:
            if must_save:
                raise UserError(f"cannot write {self._file}: {error.strerror or error}") from error
            log.warning("failed to save the project list; changes will be lost on restart", reason=str(error))


def _with_earlier(needs: Needs, project: KnownProject) -> Needs:
    """Return incomplete `needs` together with the project's present ones, unless that makes too many."""
    both = needs.union(Needs(project.listed, project.build))
    return both if len(both.listed) < MAX_NEEDS else needs


def _real_path(directory: str) -> str:
    with suppress(OSError, ValueError):
        return os.path.normcase(os.path.realpath(directory))
    return directory


def _is_in_module_cache(directory: str) -> bool:
    """Return whether `directory` is in a module that `go` has extracted into any module cache."""
    path = Path(_real_path(directory))
    return any(map(_EXTRACTED_MODULE.fullmatch, path.parts)) and any(
        os.path.isdir(parent / "cache" / "download")  # noqa: PTH112  # Path.is_dir raises some errors.
        for parent in path.parents
    )


def _to_json(projects: Iterable[KnownProject], removed: list[str]) -> dict[str, Any]:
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
            "problem": project.problem,
            "rest": rests.setdefault(project.rest, len(rests)),
        }
        for project in projects
    ]
    encoded_rests = [encode_numbers(rest, numbers) for rest in rests]
    return {"projects": encoded, "rests": encoded_rests, "needs": encode_needs(numbers), "removed": removed}


def _read(file: Path) -> tuple[list[KnownProject], list[str]]:
    """Return the saved projects and the removed directories, or none if the file is missing or damaged."""
    try:
        return read_json(file, MAX_FILE_SIZE, _parse) or ([], [])
    except BrokenFile as error:
        log.warning("failed to read the project list; starting a new one", reason=str(error))
        with suppress(OSError):
            error.back_up()
        return [], []


def _parse(saved: Any) -> tuple[list[KnownProject], list[str]]:
    if isinstance(saved, list):
        return list(map(_parse_first_format, saved)), []
    needs = list(map(parse_need, saved["needs"]))
    rests = [decode_numbers(text, needs) for text in saved.get("rests", ())]

    def parse_project(item: Any) -> KnownProject:
        listed, build, fetched = (decode_numbers(item[name], needs) for name in _NEED_LISTS)
        plain = BuildMode(toolchain=str(item["toolchain"]), at=float(item["at"]))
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
            problem=str(item.get("problem", "")),
        )

    return list(map(parse_project, saved["projects"])), list(map(str, saved["removed"]))


def _parse_first_format(item: Any) -> KnownProject:
    """Decode a project of data format 1, which has the files of its last build or only its zips, without hashes."""
    names = [f"{path}@{version}.{kind}" for path, version, kind in item["needs"]]
    names += [f"{module}.zip" for module in (item.get("zips") or "").split()]
    build = tuple(parse_need(f"{name} 0 ") for name in names if len(name) < MAX_NAME)
    return KnownProject(str(item["directory"]), float(item["at"]), build=build, modes=(BuildMode(),))
