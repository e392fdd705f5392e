"""Work out from go.sum and go.mod which module files, and which toolchain, a build needs."""

from __future__ import annotations

import os
from dataclasses import dataclass
from itertools import pairwise
from typing import TYPE_CHECKING

from p2pmods.base.errors import InvalidPath, InvalidVersion, UserError
from p2pmods.base.system.programs import look_path
from p2pmods.go.gocmd.project import GoFiles, load_go_mod, read_bounded, used_directories
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gocmd.toolchain_selection import (
    LocalGo,
    deciding_line,
    local_go,
    needed_toolchain,
    no_go,
    toolchain_module,
    toolchain_name,
)
from p2pmods.go.gomod.modfile import MAX_GO_MOD
from p2pmods.go.gomod.module import FileKey, FileKind

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from p2pmods.go.gocmd.project import Project
    from p2pmods.go.gomod.go_line import GoLine
    from p2pmods.go.gomod.h1 import GoSum
    from p2pmods.go.gomod.modfile import ModFile


@dataclass(frozen=True, slots=True)
class RequiredFiles:
    """The files that a build needs.

    `files` are its go.mod files and zips. `toolchain` is the name of a toolchain that `go` would have to download, if
    any, and `toolchain_file` is its zip.
    """

    files: tuple[FileKey, ...]
    toolchain: str | None
    toolchain_file: FileKey | None

    @property
    def all(self) -> tuple[FileKey, ...]:
        return self.files if self.toolchain_file is None else (*self.files, self.toolchain_file)


def no_project_error(directory: Path) -> UserError:
    """Return the error for a directory that belongs to no Go project."""
    return UserError(
        f"no go.mod or go.sum found in {directory.absolute()} or any parent directory"
        "\nhint: run this command in a Go project, or pass the project's directory"
    )


def find_required_files(files: GoFiles, environ: Mapping[str, str]) -> RequiredFiles:
    """Return the files of every go.sum line and the toolchain, or only the toolchain if the modules are vendored.

    Raises UserError if the files cannot be read, or fail `check_consistency`.
    """
    project = files.read()
    name, file = required_toolchain(files, project.mods, environ)
    check_consistency(project)
    return RequiredFiles(() if files.is_vendored else tuple(listed_files(project.needed_sums)), name, file)


def check_consistency(project: Project) -> None:
    """Raise UserError if go.sum or `vendor/` lacks something that a go.mod requires, so that a build may fail."""
    files, mods, sums, required = project.files, project.mods, project.sums, project.required
    if files.work is not None and len(mods) < len(used_directories(files.work)):
        raise UserError(f"{files.work} uses a directory that has no go.mod")
    if files.work is not None and not mods:
        raise UserError(f"{files.work} uses no module\nhint: add one with `go work use DIR`, or delete the file")
    if not all(mod.module_path for mod in mods):
        raise UserError(f"{files.root}: a go.mod has no module directive")
    if files.is_vendored:
        _check_vendor(project)
        return
    if not sums.hashes and required:
        raise UserError(f"{files.root} has dependencies but no go.sum\nhint: run `go mod tidy` first")
    unlisted = next((str(module) for module in required if sums.mod_h1(module) is None), None)
    unlisted = next((f"{path}@{query}" for mod in mods for path, query in mod.queries), unlisted)
    if unlisted is not None:
        raise UserError(f"{files.root}: missing go.sum entry for {unlisted}\nhint: run `go mod tidy` first")


def read_vendor_list(files: GoFiles) -> str:
    """Return the text of vendor/modules.txt, or "" if there is none. Raises UserError."""
    path = files.directory / "vendor" / "modules.txt"
    return read_bounded(path, MAX_GO_MOD).decode(errors="replace") if path.exists() else ""


def _check_vendor(project: Project) -> None:
    """Compare the requirements and replacements with modules.txt, like modload.checkVendorConsistency."""
    files, path = project.files, project.files.directory / "vendor" / "modules.txt"
    lines = read_vendor_list(files).splitlines()
    vendored = {line.removeprefix("# ").partition(" => ")[0] for line in lines}
    explicit = {line[2:].partition(" => ")[0] for line, after in pairwise(lines) if after.startswith("## explicit")}
    required = {f"{module.path} {module.version}" for mod in project.mods for module in mod.requires}
    required |= {" ".join(item) for mod in project.mods for item in mod.unfetchable}
    stale = (required - vendored) | (explicit - required)
    if files.work is None:  # `go work vendor` rewrites the paths of replacements.
        replaced = {line[2:].partition(" => ")[2] for line in lines}
        targets = (filter(None, [item.new_path, item.new_version]) for item in project.mods[0].replaces)
        stale |= set(map(" ".join, targets)) - replaced
    if stale:
        command = "go mod vendor" if files.work is None else "go work vendor"
        raise UserError(f"{path} is out of date for {min(stale)}\nhint: run `{command}` first")


def listed_files(sums: GoSum) -> list[FileKey]:
    """Return the files that have a hash in go.sum."""
    keys = []
    for module, has_zip in sums.modules:
        if sums.mod_h1(module) is not None:
            keys.append(FileKey(module, FileKind.MOD))
        if has_zip:
            keys.append(FileKey(module, FileKind.ZIP))
    return keys


def required_toolchain(
    files: GoFiles, mods: list[ModFile], environ: Mapping[str, str], local: LocalGo | None = None
) -> tuple[str | None, FileKey | None]:
    """Return the name and zip of the toolchain that `go` would download for these main modules, or two Nones."""
    work = None if files.work is None else load_go_mod(files.work)
    return toolchain_for(work, mods, environ, local or installed_go(environ))


def toolchain_for(
    work: ModFile | None, mods: list[ModFile], environ: Mapping[str, str], local: LocalGo
) -> tuple[str | None, FileKey | None]:
    """Like `required_toolchain`, given the parsed go.work, if there is one."""
    file = toolchain_zip(deciding_line(work, mods), local, GoSettings(environ).get("GOTOOLCHAIN"), environ)
    return (None, None) if file is None else (toolchain_name(file.module), file)


def toolchain_zip(line: GoLine | None, local: LocalGo, setting: str, environ: Mapping[str, str]) -> FileKey | None:
    """Return the zip that `go` would download if GOTOOLCHAIN is `setting`, or None. Raises UserError."""
    name = needed_toolchain(line, local, setting)
    is_path_only = setting.rpartition("+")[2] == "path"
    if name is None or is_path_only or look_path(name, environ):
        return None
    try:
        return FileKey(toolchain_module(name, local), FileKind.ZIP)
    except (InvalidPath, InvalidVersion) as error:
        raise UserError(f"invalid toolchain {name}: {error}") from error


def installed_go(environ: Mapping[str, str]) -> LocalGo:
    """Return the version and platform of the `go` command that `environ` finds, or `no_go()` if there is none."""
    from p2pmods.go.gocmd.run_go import find_go, read_go_env

    go = find_go(environ)
    return no_go() if go is None else local_go(read_go_env(go, ["GOVERSION", "GOHOSTOS", "GOHOSTARCH"], os.environ))
