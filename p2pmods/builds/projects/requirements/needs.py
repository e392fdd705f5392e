"""Decides which of the files in a project's go.sum are kept, and which of them a build reads."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from p2pmods.base.errors import P2pmodsError, UserError
from p2pmods.builds.projects.requirements.required_files import listed_files
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.semver import sort_key
from p2pmods.protocol.replication.needs import MAX_NAME, MAX_NEEDS, Need

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.go.gocmd.project import Project
    from p2pmods.go.gomod.h1 import GoSum
    from p2pmods.go.gomod.module import ModuleVersion


class Needs(NamedTuple):
    """The files that are `listed` in a project's go.sum, and those of them that a `build` reads."""

    listed: tuple[Need, ...] = ()
    build: tuple[Need, ...] = ()

    def union(self, other: Needs) -> Needs:
        return Needs(tuple(dict.fromkeys(self.listed + other.listed)), tuple(dict.fromkeys(self.build + other.build)))


def needs_of(project: Project, toolchain: FileKey | None = None) -> Needs:
    """Return the needs of a project as one command reads it. Raises UserError if there are too many."""
    files = project.files
    if files.is_vendored:
        # The build reads no module, but `go mod tidy` and `go mod vendor` do.
        return _with_build(project.needed_sums, (), toolchain)
    if files.work is None and files.mod_flag != "mod":
        return _with_build(project.needed_sums, project.selected, toolchain)
    # Such a build may load the whole module graph, which may select a higher version than any go.mod requires.
    required = {module.path for module in project.selected}
    zips = [module for module, has_zip in project.needed_sums.modules if has_zip and module.path in required]
    highest = {module.path: module for module in sorted(zips, key=lambda module: sort_key(module.version))}
    listed, build = _with_build(project.needed_sums, [*project.selected, *highest.values()], toolchain)
    return Needs(listed, tuple(dict.fromkeys([*build, *(need for need in listed if not need.is_zip)])))


def reported_needs(directory: str, mode: BuildMode | None, sums: GoSum, selected: Iterable[ModuleVersion]) -> Needs:
    """Return `needs_of` the project that a command reports. This may block indefinitely. Raises UserError.

    The command's own summary, `sums` and `selected`, counts only if the node cannot read the project.
    """
    project = None
    with suppress(P2pmodsError, OSError, ValueError):
        if (files := (mode or BuildMode()).find_files(Path(directory))) is not None:
            project = files.read()
    return _with_build(sums, selected, None) if project is None else needs_of(project)


def listed_needs(sums: GoSum) -> dict[FileKey, Need]:
    """Return a need for each usable line of a go.sum. Raises UserError if there are too many."""
    if len(sums.hashes) >= MAX_NEEDS:
        raise UserError(f"the project is too large: its go.sum has more than {MAX_NEEDS - 1:,} lines")
    listed = {key: Need(str(key), sums.h1(key) or "") for key in listed_files(sums)}
    return {key: need for key, need in listed.items() if h1_digest(need.h1) and len(need.name) < MAX_NAME}


def toolchain_needs(toolchain: FileKey | None) -> Needs:
    needs = () if toolchain is None or len(str(toolchain)) >= MAX_NAME else (Need(str(toolchain)),)
    return Needs(needs, needs)


def _with_build(sums: GoSum, selected: Iterable[ModuleVersion], toolchain: FileKey | None) -> Needs:
    listed = listed_needs(sums)
    used = (FileKey(module, kind) for module in selected for kind in (FileKind.MOD, FileKind.ZIP))
    build = tuple(listed[key] for key in used if key in listed)
    return Needs(tuple(listed.values()), build).union(toolchain_needs(toolchain))
