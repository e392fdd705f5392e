"""Decides which of the files in a project's go.sum are kept, and which of them a build reads."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.requirements.required_files import listed_files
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


def needs_of(project: Project, toolchain: FileKey | None = None) -> Needs:
    """Return the needs of a project as one command reads it. Raises UserError if there are too many."""
    files = project.files
    if files.is_vendored:
        # The build reads no module, but `go mod tidy` and `go mod vendor` do.
        return Needs.of(project.needed_sums, toolchain=toolchain)
    if files.work is None and files.mod_flag != "mod":
        return Needs.of(project.needed_sums, project.selected, toolchain)
    # Such a build may load the whole module graph, which may select a higher version than any go.mod requires.
    required = {module.path for module in project.selected}
    zips = [module for module, has_zip in project.needed_sums.modules if has_zip and module.path in required]
    highest = {module.path: module for module in sorted(zips, key=lambda module: sort_key(module.version))}
    listed, build = Needs.of(project.needed_sums, [*project.selected, *highest.values()], toolchain)
    return Needs(listed, tuple(dict.fromkeys([*build, *(need for need in listed if not need.is_zip)])))
