"""Find and read the go.mod, go.work and go.sum files that the `go` command would use in a directory."""

from __future__ import annotations

import json
import os
import re
import stat
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, UserError
from p2pmods.base.system.files import open_for_reading
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.h1 import MAX_GO_SUM, GoSum, parse_go_sum
from p2pmods.go.gomod.modfile import (
    MAX_GO_MOD,
    ModFile,
    ModStatement,
    is_directory_path,
    parse_go_mod,
    read_statements,
    unquote,
)
from p2pmods.go.gomod.paths import module_path_prefixes
from p2pmods.go.gomod.semver import sort_key

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from p2pmods.go.gomod.module import ModuleVersion

# Bytes read from the first line of modules.txt, as in modload.modulesTextIsForWorkspace.
_MAX_HEADER_LENGTH: Final = 512
_BEFORE_AUTOMATIC_VENDORING: Final = re.compile(r"1\.(1[0-3]|[0-9])(?![0-9])")  # `go` lines
MAX_USES: Final = 1000  # modules in one go.work


@dataclass(frozen=True, slots=True)
class GoFiles:
    """The paths of a project's go.work, go.mod and go.sum files.

    `work` is None outside a workspace. `mods` and `sums` contain only files that exist. In a workspace they follow
    the order of its `use` directives, and `sums` starts with go.work.sum. `module_root` is the directory of
    the go.mod that `-modfile` replaces, and `mod_flag` is the value of `-mod`.
    """

    work: Path | None
    mods: tuple[Path, ...]
    sums: tuple[Path, ...]
    module_root: Path | None = None
    mod_flag: str = ""

    def with_flags(self, modfile: Path | None, mod_flag: str) -> GoFiles:
        """Return the files of a command that has these values of `-modfile` and `-mod`."""
        if modfile is None or self.work is not None:  # `go` rejects `-modfile` in a workspace.
            return replace(self, mod_flag=mod_flag)
        sums = tuple(filter(Path.is_file, [modfile.with_suffix(".sum")]))
        return GoFiles(None, (modfile,), sums, self.directory, mod_flag)

    @property
    def root(self) -> Path:
        """The file that defines the project: its go.work, or else its go.mod, or else its go.sum."""
        return self.work or (self.mods or self.sums)[0]

    @property
    def directory(self) -> Path:
        """The directory of the workspace or of the main module."""
        return self.module_root or self.root.parent

    @property
    def is_vendored(self) -> bool:
        """Whether the dependencies are in `vendor/`, which the `go` command prefers unless `-mod` is set."""
        if self.mod_flag:
            return self.mod_flag == "vendor"
        return self.root.name != "go.sum" and is_vendored(self.root, self.directory)

    def read(self, limit: int = MAX_GO_MOD) -> Project:
        """Read and parse the files. Raises UserError if one is unreadable or a go.mod exceeds `limit` bytes."""
        mods = [load_go_mod(path, limit) for path in self.mods]
        if self.work is not None:
            mods = in_workspace(load_go_mod(self.work), mods)
        sums = read_sums(self.sums, mods)
        of_modules = [path for path in self.sums if path != Path(f"{self.work}.sum")]
        if len(of_modules) == len(self.sums):
            return Project(self, mods, sums, sums)
        return Project(self, mods, sums, without_stray_zips(sums, read_sums(of_modules, mods), mods))


@dataclass(frozen=True, slots=True)
class Project:
    """The parsed contents of a project's go.mod and go.sum files.

    `needed_sums` are those of the `sums` that building, testing or tidying may read.
    """

    files: GoFiles
    mods: list[ModFile]
    sums: GoSum
    needed_sums: GoSum

    @property
    def required(self) -> list[ModuleVersion]:
        """The requirements of the main modules, excluding the other modules of the workspace."""
        main_paths = {mod.module_path for mod in self.mods}
        return [module for mod in self.mods for module in mod.required if module.path not in main_paths]

    @property
    def replaced(self) -> set[str]:
        """The paths that `go` may not request even if a dependency requires them: main and replaced modules."""
        main_paths = {mod.module_path for mod in self.mods}
        return main_paths.union(item.old_path for mod in self.mods for item in mod.replaces)

    @property
    def selected(self) -> list[ModuleVersion]:
        """The modules that a build uses.

        Before Go 1.17, a go.mod lists only some of them, and the `go` command reads every go.mod named in go.sum.
        """
        is_complete = all(mod.is_pruned for mod in self.mods)
        return self.required if is_complete else [module for module, _ in self.needed_sums.modules]

    @property
    def directory(self) -> str | None:
        """The directory under which a node records the project, or None if it has no go.mod."""
        return str(self.files.directory) if self.mods else None


def in_workspace(work: ModFile, mods: Sequence[ModFile]) -> list[ModFile]:
    """Return the main modules, each with all the replacements that apply to it (see modload.replacementFrom).

    The replacements in go.work take precedence, and those in each module apply to all modules.
    """
    overridden = {(item.old_path, item.old_version) for item in work.replaces}
    others = (
        item
        for mod in mods
        for item in mod.replaces
        if overridden.isdisjoint({(item.old_path, None), (item.old_path, item.old_version)})
    )
    replaces = (*work.replaces, *others)
    return [replace(mod, replaces=replaces) for mod in mods]


def is_vendored(root: Path, directory: Path | None = None) -> bool:
    """Return whether `go` by default uses `vendor/` with this go.mod or go.work (modload.setDefaultBuildMod).

    A directory from `go mod vendor` is ignored in a workspace, and one from `go work vendor` is ignored outside a
    workspace. `directory` is the project's, and defaults to that of `root`.
    """
    vendor, header = (directory or root.parent) / "vendor", b""
    try:
        if not vendor.is_dir() or _BEFORE_AUTOMATIC_VENDORING.match(load_go_mod(root).go or "1.0"):
            return False
        with suppress(FileNotFoundError), open_for_reading(vendor / "modules.txt") as file:
            header = file.readline(_MAX_HEADER_LENGTH)
    except (OSError, UserError):
        return False
    is_for_work = header.startswith(b"## ") and b"workspace" in map(bytes.strip, header[3:].split(b";"))
    return is_for_work == (root.suffix == ".work")


def find_go_files(directory: Path, environ: Mapping[str, str]) -> GoFiles | None:
    """Find the project in `directory` or above as the `go` command does, or return None.

    A go.work takes precedence over a go.mod, unless GOWORK says otherwise. A go.sum without a go.mod is also
    accepted, because it is enough for `p2pmods check`. Raises UserError if the go.work cannot be read.
    """
    # Normalize first, because `a` is not a parent of `a/..`.
    directory = Path(os.path.normpath(directory.absolute()))
    setting = environ.get("GOWORK") or GoSettings(environ).get("GOWORK")
    work = _find_upward(directory, "go.work") if setting in ("", "auto") else Path(setting)
    if work is not None and setting != "off":
        return _workspace(work)
    found = _find_upward(directory, "go.mod") or _find_upward(directory, "go.sum")
    return None if found is None else _existing(None, [found.with_name("go.mod")], [found.with_name("go.sum")])


def _find_upward(directory: Path, name: str) -> Path | None:
    return next(filter(Path.is_file, (parent / name for parent in (directory, *directory.parents))), None)


def used_directories(work: Path) -> list[Path]:
    """Return the directories of the modules that a go.work uses. Raises UserError if it cannot be read."""
    return [work.parent / use for use in uses_of(read_bounded(work, MAX_GO_MOD), work)]


def uses_of(data: bytes, name: object) -> list[str]:
    """Return the paths in the `use` directives of a go.work's contents. Raises UserError, which includes `name`."""
    uses = [item.arguments[0] for item in _statements(data, name) if item.verb == "use" and len(item.arguments) == 1]
    try:
        return list(map(unquote, uses[:MAX_USES]))
    except MalformedData as error:
        raise UserError(f"{name}: {error}") from error


def absolute_go_work(work: Path) -> str:
    """Return the text of a go.work with its paths made absolute, so that a copy works in any directory."""
    lines = []
    for statement in _statements(read_bounded(work, MAX_GO_MOD), work):
        arguments = list(statement.arguments)
        if arguments and (
            statement.verb == "use" or (statement.verb == "replace" and is_directory_path(unquote(arguments[-1])))
        ):
            arguments[-1] = json.dumps(str((work.parent / unquote(arguments[-1])).absolute()), ensure_ascii=False)
        lines.append(" ".join([statement.verb, *arguments]) + "\n")
    return "".join(lines)


def _workspace(work: Path) -> GoFiles:
    directories = used_directories(work)
    sums = [Path(f"{work}.sum"), *(directory / "go.sum" for directory in directories)]
    return _existing(work, [directory / "go.mod" for directory in directories], sums)


def _statements(data: bytes, name: object) -> list[ModStatement]:
    try:
        return list(read_statements(data.decode("utf-8", "replace")))
    except MalformedData as error:
        raise UserError(f"{name}: {error}") from error


def _existing(work: Path | None, mods: list[Path], sums: list[Path]) -> GoFiles:
    return GoFiles(work, tuple(p for p in mods if p.is_file()), tuple(p for p in sums if p.is_file()))


def read_bounded(path: Path, limit: int) -> bytes:
    """Return the file's contents. Raises UserError if it is unreadable, changing, or larger than `limit` bytes."""
    try:
        before = path.stat()
        if not stat.S_ISREG(before.st_mode):
            raise UserError(f"cannot read {path}: not a regular file")
        with open_for_reading(path) as file:
            data = file.read(min(before.st_size, limit) + 1)
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror or error}") from error
    if len(data) > limit:
        raise UserError(f"cannot read {path}: larger than {limit} bytes")
    if len(data) != before.st_size:
        raise UserError(f"{path} changed while it was being read\nhint: try again")
    return data


def read_sums(paths: Sequence[Path], mods: Iterable[ModFile] = ()) -> GoSum:
    """Read go.sum files as one. Raises UserError, which names the first file for a syntax error."""
    lines = dict.fromkeys(line for path in paths for line in read_bounded(path, MAX_GO_SUM).split(b"\n"))
    return without_replaced(load_go_sum(b"\n".join(lines), paths[0] if paths else "go.sum"), mods)


def without_replaced(sums: GoSum, mods: Iterable[ModFile]) -> GoSum:
    """Drop the stale lines for modules that `mods` replace. `go` never requests those, and they may be private."""
    replaces = [item for mod in mods for item in mod.replaces]
    replaced = {(item.old_path, item.old_version) for item in replaces}
    used = {(item.new_path, item.new_version) for item in replaces}

    def is_needed(path: str, name: str) -> bool:
        version = name.removesuffix("/go.mod")
        return replaced.isdisjoint({(path, None), (path, version)}) or (path, version) in used

    return GoSum({name: h1 for name, h1 in sums.hashes.items() if is_needed(*name)}) if replaced else sums


def without_stray_zips(sums: GoSum, of_modules: GoSum, mods: Sequence[ModFile]) -> GoSum:
    """Drop the zips that only go.work.sum lists, unless the workspace may select them in place of a requirement.

    Nothing tidies that file, so it lists every zip that anyone has ever downloaded in the workspace. The zip of a
    module above a requirement stays too, because `go` reads it to rule out an ambiguous import.
    """
    required = [module for mod in mods for module in mod.required]
    if not all(mod.is_pruned for mod in mods):  # Such a go.mod omits indirect requirements.
        required += [module for module, has_zip in of_modules.modules if has_zip]
    minimums = dict(sorted((module.path, sort_key(module.version)) for module in required))
    parents = {parent for path in minimums for parent in module_path_prefixes(path)}

    def is_needed(path: str, version: str) -> bool:
        if version.endswith("/go.mod") or (path, version) in of_modules.hashes:
            return True
        return sort_key(version) >= minimums[path] if path in minimums else path in parents

    return GoSum({name: h1 for name, h1 in sums.hashes.items() if is_needed(*name)})


def load_go_sum(data: bytes, name: object) -> GoSum:
    """Parse the contents of a go.sum. Raises UserError, which includes `name`."""
    try:
        return parse_go_sum(data)
    except MalformedData as error:
        raise UserError(f"{name}: {error}") from error


def load_go_mod(path: Path, limit: int = MAX_GO_MOD) -> ModFile:
    """Read and parse the go.mod of a main module, or a go.work. Raises UserError, which names the file."""
    try:
        return parse_go_mod(read_bounded(path, limit), is_main=True)
    except MalformedData as error:
        raise UserError(f"{path}: {error}") from error
