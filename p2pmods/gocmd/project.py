"""Find and read the go.mod, go.work and go.sum files that the go command would use in a directory."""

from __future__ import annotations

import json
import os
import stat
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.errors import MalformedData, UserError
from p2pmods.gocmd.settings import GoSettings
from p2pmods.gomod.h1 import MAX_GO_SUM, GoSum, parse_go_sum
from p2pmods.gomod.modfile import (
    MAX_GO_MOD,
    ModFile,
    ModStatement,
    is_directory_path,
    parse_go_mod,
    read_statements,
    unquote,
)
from p2pmods.system.files import reading

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from p2pmods.gomod.module import ModuleVersion

_MAX_NOTES: Final = 512  # bytes of the first line of modules.txt, as modload.modulesTextIsForWorkspace
MAX_USES: Final = 1000  # modules of one go.work


@dataclass(frozen=True, slots=True)
class GoFiles:
    """`work` is None outside a workspace; `mods` and `sums` are the files that exist, the main module's first."""

    work: Path | None
    mods: tuple[Path, ...]
    sums: tuple[Path, ...]

    @property
    def root(self) -> Path:
        """The go.work, or else the go.mod, or else the go.sum."""
        return self.work or (self.mods or self.sums)[0]

    @property
    def is_vendored(self) -> bool:
        """Whether the modules are in vendor/, which go prefers."""
        return self.root.name != "go.sum" and is_vendored(self.root)

    def read(self, limit: int = MAX_GO_MOD) -> Project:
        """UserError names a file that cannot be read, or a go.mod of more than `limit` bytes."""
        mods = self._read_mods(limit)
        return Project(self, mods, read_sums(self.sums, mods))

    def _read_mods(self, limit: int) -> list[ModFile]:
        """The main modules, with all replacements that count for them (modload.replacementFrom).

        In a workspace those of go.work come first, and those of each module count for all.
        """
        mods = [load_go_mod(path, limit) for path in self.mods]
        if self.work is None:
            return mods
        first = load_go_mod(self.work).replaces
        settled = {(item.old_path, item.old_version) for item in first}
        others = (
            item
            for mod in mods
            for item in mod.replaces
            if settled.isdisjoint({(item.old_path, None), (item.old_path, item.old_version)})
        )
        replaces = (*first, *others)
        return [replace(mod, replaces=replaces) for mod in mods]


@dataclass(frozen=True, slots=True)
class Project:
    """What `files` say."""

    files: GoFiles
    mods: list[ModFile]
    sums: GoSum

    @property
    def required(self) -> list[ModuleVersion]:
        """What the main modules require, except each other (in a workspace)."""
        own = {mod.module_path for mod in self.mods}
        return [module for mod in self.mods for module in mod.required if module.path not in own]

    @property
    def selected(self) -> list[ModuleVersion]:
        """What a build takes. Before go 1.17 a go.mod names only some, and go reads every go.mod in go.sum."""
        is_complete = all(mod.is_pruned for mod in self.mods)
        return self.required if is_complete else [module for module, _ in self.sums.modules]

    @property
    def directory(self) -> str | None:
        """By which a node remembers it; None where vendor/ has the modules, and for the file of a `-modfile`."""
        is_known = not self.files.is_vendored and self.files.root.name in ("go.mod", "go.work")
        return str(self.files.root.parent) if is_known else None


def is_vendored(root: Path) -> bool:
    """Whether go takes the modules of this go.mod or go.work from vendor/ beside it, without a flag that says so.

    What `go mod vendor` made does not count in a workspace, nor what `go work vendor` made outside of one.
    """
    try:
        with reading(root.parent / "vendor" / "modules.txt") as file:
            notes = file.readline(_MAX_NOTES)
    except OSError:
        return False
    is_for_work = notes.startswith(b"## ") and b"workspace" in map(bytes.strip, notes[3:].split(b";"))
    return is_for_work == (root.suffix == ".work")


def find_go_files(directory: Path, environ: Mapping[str, str]) -> GoFiles | None:
    """As go does: a go.work in `directory` or above (unless GOWORK says otherwise), else a go.mod. None for neither.

    Accepts a go.sum without a go.mod too, which is enough for `check`.
    """
    directory = Path(os.path.normpath(directory.absolute()))  # what is above `a/..` is not a
    setting = environ.get("GOWORK") or GoSettings(environ).get("GOWORK")
    work = _above(directory, "go.work") if setting in ("", "auto") else Path(setting)
    if work is not None and setting != "off":
        return _workspace(work)
    found = _above(directory, "go.mod") or _above(directory, "go.sum")
    return None if found is None else _existing(None, [found.with_name("go.mod")], [found.with_name("go.sum")])


def _above(directory: Path, name: str) -> Path | None:
    return next(filter(Path.is_file, (place / name for place in (directory, *directory.parents))), None)


def used_directories(work: Path) -> list[Path]:
    """The directories of the modules that a go.work uses. UserError when it cannot be read."""
    uses = [one.arguments[0] for one in _statements(work) if one.verb == "use" and len(one.arguments) == 1]
    return [work.parent / unquote(use) for use in uses[:MAX_USES]]


def absolute_go_work(work: Path) -> str:
    """The text of a go.work with absolute paths, so that a copy works in any directory."""
    lines = []
    for one in _statements(work):
        arguments = list(one.arguments)
        if arguments and (one.verb == "use" or (one.verb == "replace" and is_directory_path(unquote(arguments[-1])))):
            arguments[-1] = json.dumps(str((work.parent / unquote(arguments[-1])).absolute()), ensure_ascii=False)
        lines.append(" ".join([one.verb, *arguments]) + "\n")
    return "".join(lines)


def _workspace(work: Path) -> GoFiles:
    places = used_directories(work)
    sums = [Path(f"{work}.sum"), *(place / "go.sum" for place in places)]
    return _existing(work, [place / "go.mod" for place in places], sums)


def _statements(work: Path) -> list[ModStatement]:
    try:
        return list(read_statements(read_bounded(work, MAX_GO_MOD).decode("utf-8", "replace")))
    except MalformedData as error:
        raise UserError(f"{work}: {error}") from error


def _existing(work: Path | None, mods: list[Path], sums: list[Path]) -> GoFiles:
    return GoFiles(work, tuple(p for p in mods if p.is_file()), tuple(p for p in sums if p.is_file()))


def read_bounded(path: Path, limit: int) -> bytes:
    """The file's bytes. UserError when it cannot be read, is being written, or is larger than `limit`."""
    try:
        before = path.stat()
        if not stat.S_ISREG(before.st_mode):
            raise UserError(f"cannot read {path}: not a regular file")
        with reading(path) as file:
            data = file.read(min(before.st_size, limit) + 1)
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror or error}") from error
    if len(data) > limit:
        raise UserError(f"cannot read {path}: larger than {limit} bytes")
    if len(data) != before.st_size:
        raise UserError(f"{path} changed while it was being read\nhint: try again")
    return data


def read_sums(paths: Sequence[Path], mods: Iterable[ModFile] = ()) -> GoSum:
    """Several go.sum files as one, without old lines of what `mods` replace: go asks nobody for that, and it may be
    private. UserError names the first file."""
    lines = dict.fromkeys(line for path in paths for line in read_bounded(path, MAX_GO_SUM).split(b"\n"))
    sums = load_go_sum(b"\n".join(lines), paths[0] if paths else "go.sum")
    replaces = [item for mod in mods for item in mod.replaces]
    gone = {(item.old_path, item.old_version) for item in replaces}
    used = {(item.new_path, item.new_version) for item in replaces}

    def is_needed(path: str, name: str) -> bool:
        version = name.removesuffix("/go.mod")
        return gone.isdisjoint({(path, None), (path, version)}) or (path, version) in used

    return GoSum({name: h1 for name, h1 in sums.hashes.items() if is_needed(*name)}) if gone else sums


def load_go_sum(data: bytes, name: object) -> GoSum:
    """Parse go.sum text; UserError names the file."""
    try:
        return parse_go_sum(data)
    except MalformedData as error:
        raise UserError(f"{name}: {error}") from error


def load_go_mod(path: Path, limit: int = MAX_GO_MOD) -> ModFile:
    """Read and parse the go.mod of a main module, or a go.work; UserError names the file."""
    try:
        return parse_go_mod(read_bounded(path, limit), is_main=True)
    except MalformedData as error:
        raise UserError(f"{path}: {error}") from error
