"""Remembers the projects that were built through this node, and reports which of their files are not cached."""

from __future__ import annotations

import threading
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import structlog

from p2pmods.config.secret_files import write_private_json
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.system.state_files import BrokenFile, read_json

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.fetch.cache_contents import LocalFiles
    from p2pmods.gomod.h1 import GoSum
    from p2pmods.reports.dashboard import ProjectReport, ProjectsReport
    from p2pmods.store.limits import StoreLimits

FILE_NAME: Final = "projects.json"
# The maximum size of projects.json, in bytes.
MAX_FILE_SIZE: Final = 32 << 20
MAX_MISSING_NAMES: Final = 5  # The maximum number of missing files that a report names for one project.

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class KnownProject:
    """A project directory and the module files that its last build needed.

    `needs` are the files that the build uses and go.sum lists, and `at` is the Unix time of that build. For a project
    that is not among the `max_projects` most recent, only `zips` is kept: the PATH@VERSION names of its zips as one
    string, which is cheap to load.
    """

    directory: str
    at: float
    needs: tuple[FileKey, ...]
    zips: str | None = None

    def uses(self, module: ModuleVersion) -> bool:
        return FileKey(module, FileKind.ZIP) in self.needs or f" {module} " in f" {self.zips or ''} "

    def compacted(self) -> KnownProject:
        """Return this project with `zips` in place of `needs`."""
        zips = " ".join(str(key.module) for key in self.needs if key.kind is FileKind.ZIP)
        return self if self.zips is not None else KnownProject(self.directory, self.at, (), zips)

    def to_json(self) -> dict[str, Any]:
        needs = [[key.module.path, key.module.version, key.kind.value] for key in self.needs]
        return {"directory": self.directory, "at": self.at, "needs": needs, "zips": self.zips}


class Projects:
    """The list of known projects, newest last. It is saved in DATA/projects.json."""

    def __init__(self, data: Path, local_files: LocalFiles, clock: Callable[[], float], limits: StoreLimits) -> None:
        self._limits = limits
        self._file = data / FILE_NAME
        self._local_files = local_files
        self._clock = clock
        self._write_lock = threading.Lock()
        self._projects = {project.directory: project for project in read_projects(data)}
        # Called in a worker thread with a project's module versions whenever they have changed.
        self.on_changed: Callable[[Iterable[ModuleVersion]], None] = lambda _modules: None

    def record(self, directory: str, pins: GoSum, selected: Iterable[ModuleVersion]) -> None:
        """Record that a command is building the project in `directory` with the module versions `selected`.

        `pins` is its go.sum. A project with more than `max_files_per_project` files is ignored. Blocks if the project
        is new or has changed.
        """
        keys = [FileKey(module, kind) for module in selected for kind in (FileKind.MOD, FileKind.ZIP)]
        needs = tuple(key for key in keys if pins.h1(key) is not None)
        if len(needs) > self._limits.max_files_per_project:
            return
        with self._write_lock:
            before = self._projects.pop(directory, None)
            project = self._projects[directory] = KnownProject(directory, self._clock(), needs)
            for age, older in enumerate(reversed(list(self._projects)[: -self._limits.max_projects])):
                if age < self._limits.max_older_projects:
                    self._projects[older] = self._projects[older].compacted()
                else:
                    del self._projects[older]
            if before is None or before.needs != project.needs:
                try:
                    write_private_json(self._file, [known.to_json() for known in self._projects.values()])
                except OSError as error:
                    log.warning("failed to save the project list; changes will be lost on restart", reason=str(error))
                self.on_changed(key.module for key in needs if key.kind is FileKind.ZIP)

    def using(self, module: ModuleVersion) -> list[str]:
        """Return the sorted directories of the projects whose last build used `module`. Thread-safe."""
        return sorted(project.directory for project in self._projects.copy().values() if project.uses(module))

    def report(self) -> ProjectsReport:
        """Return the `projects` report, newest first. It omits deleted directories and projects that have only
        `zips`. Blocks. Raises StoreError.
        """
        recent = [known for known in self._projects.copy().values() if known.zips is None]
        existing = [known for known in reversed(recent) if _is_directory(known.directory)]
        return {"projects": list(map(self._report, existing))}

    def _report(self, project: KnownProject) -> ProjectReport:
        held = self._local_files.filter_held(project.needs)
        missing = [key for key in project.needs if key not in held]
        return {
            "directory": project.directory,
            "at": project.at,
            "modules": len({key.module for key in project.needs if key.kind is FileKind.ZIP}),
            "missing": len(missing),
            "names": list(map(str, missing[:MAX_MISSING_NAMES])),
        }


def _is_directory(name: str) -> bool:
    try:
        return Path(name).is_dir()
    except OSError:  # permission denied, or the name is too long
        return False


def read_projects(data: Path) -> list[KnownProject]:
    """Return the saved projects, or an empty list if the file is missing or damaged."""
    with suppress(BrokenFile):
        return read_json(data / FILE_NAME, MAX_FILE_SIZE, lambda saved: list(map(_parse_project, saved))) or []
    return []


def _parse_project(saved: Any) -> KnownProject:
    needs, zips = tuple(map(_parse_key, saved["needs"])), saved.get("zips")
    return KnownProject(str(saved["directory"]), float(saved["at"]), needs, None if zips is None else str(zips))


def _parse_key(fields: list[str]) -> FileKey:
    path, version, kind = fields
    return FileKey(ModuleVersion(path, version), FileKind(kind))
