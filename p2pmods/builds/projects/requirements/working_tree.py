"""Reads what a project's working tree needs, for each way in which the project was built."""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from p2pmods.base.errors import MalformedData, UserError, describe_error
from p2pmods.builds.projects.requirements.needs import Needs, needs_of, toolchain_needs
from p2pmods.builds.projects.requirements.required_files import check_consistency, toolchain_zip
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.project import GoFiles, load_go_mod, read_bounded, used_directories
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gocmd.toolchain_selection import deciding_line
from p2pmods.go.gomod.h1 import MAX_GO_SUM

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.go.gocmd.toolchain_selection import LocalGo
    from p2pmods.go.gomod.go_line import GoLine
    from p2pmods.protocol.replication.needs import Need

_PROJECT_FILES: Final = ("go.mod", "go.sum", "go.work", "vendor", "vendor/modules.txt")


@dataclass(frozen=True)
class Parsed:
    """What the files of one build say, wherever they are. The `needs` lack the toolchain, which `line` decides."""

    needs: Needs
    line: GoLine | None
    problem: str


class TreeParser:
    """Parses equal files once, for as long as someone has the result. Thread-safe. `share` is `Projects.share`."""

    def __init__(self, share: Callable[[tuple[Need, ...]], tuple[Need, ...]] = tuple) -> None:
        self._share = share
        self._results: WeakValueDictionary[object, Parsed] = WeakValueDictionary()

    def parse(self, files: GoFiles) -> Parsed:
        """This may block indefinitely. Raises UserError."""
        key = _content_key(files)
        if (parsed := self._results.get(key)) is not None:
            return parsed
        project = files.read()
        work = None if files.work is None else load_go_mod(files.work)
        needs = Needs(*map(self._share, needs_of(project)))
        line = deciding_line(work, project.mods)
        try:
            check_consistency(project)
        except UserError as error:  # It names these very files.
            return Parsed(needs, line, _first_line(error))
        parsed = Parsed(needs, line, "")
        if _content_key(files) == key:
            self._results[key] = parsed
        return parsed


def _content_key(files: GoFiles) -> object:
    paths = [files.work, *files.mods, *files.sums]
    is_vendored = files.is_vendored
    if is_vendored and (listing := files.directory / "vendor" / "modules.txt").exists():
        paths.append(listing)
    digests = [(path.name, hashlib.sha256(read_bounded(path, MAX_GO_SUM)).digest()) for path in paths if path]
    return files.mod_flag, is_vendored, *digests


def _first_line(error: UserError) -> str:
    return str(error).partition("\n")[0]


@dataclass(slots=True)
class WorkingTree:
    """What was found in a project's directory.

    If there is a `problem`, the `needs` are only those that could be read.
    """

    exists: bool = False
    needs: Needs = field(default_factory=Needs)
    problem: str = ""
    is_vendored: bool = True  # in every mode
    parsed: list[Parsed] = field(default_factory=list)
    modules: list[Path] = field(default_factory=list)  # the directories of its main modules
    builds: set[GoFiles] = field(default_factory=set)  # the files of each mode
    go: LocalGo | None = None  # the `go` command that built it last
    go_lines: set[GoLine] = field(default_factory=set)  # the deciding line of each mode


def read_working_tree(
    directory: Path,
    modes: Sequence[BuildMode],
    environ: Mapping[str, str],
    installed: Callable[[], LocalGo],
    parser: TreeParser | None = None,
) -> WorkingTree:
    """Read a project in all of its `modes`. This may block indefinitely.

    `installed` returns the node's own `go` command, which counts only if no mode says which one was used.
    """
    tree = WorkingTree()
    commands = {mode: mode.local_go() for mode in sorted(modes, key=lambda mode: -mode.at)}
    tree.go = next(filter(None, commands.values()), None)
    parse = cache((parser or TreeParser()).parse)  # Most modes differ only in their settings.

    def add(mode: BuildMode) -> None:
        try:
            if (files := mode.find_files(directory)) is None:
                return
            tree.builds.add(files)
            tree.is_vendored &= files.is_vendored
            tree.modules += [directory] if files.work is None else _workspace_modules(files.work)
            parsed = parse(files)
            tree.parsed.append(parsed)
            if parsed.line is not None:
                tree.go_lines.add(parsed.line)
            go = commands.get(mode) or tree.go or installed()
            toolchains = _toolchains(directory, mode, parsed.line, go, environ)
            tree.needs = tree.needs.union(parsed.needs).union(toolchains)
            tree.problem = tree.problem or parsed.problem
        except UserError as error:
            tree.problem = tree.problem or _first_line(error)
        except (OSError, ValueError, MalformedData) as error:  # A go.work can name any path.
            tree.problem = tree.problem or f"cannot read {directory}: {describe_error(error)}"
        tree.exists = True

    for mode in modes:
        add(mode)
    if not tree.exists:
        add(BuildMode(toolchain=modes[-1].toolchain))
    if not tree.modules:  # Its go.work is unreadable.
        tree.modules.append(directory)
        tree.is_vendored = False
    return tree


def _toolchains(
    directory: Path, mode: BuildMode, line: GoLine | None, go: LocalGo, environ: Mapping[str, str]
) -> Needs:
    """Return the toolchain of a mode, and the one that its script would choose now. Raises UserError."""
    setting = mode.toolchain or GoSettings(environ).get("GOTOOLCHAIN")
    needs = toolchain_needs(toolchain_zip(line, go, setting, environ))
    if mode.pin is not None and (pinned := mode.pin.read(directory)):
        needs = needs.union(toolchain_needs(toolchain_zip(None, go, pinned, environ)))
    return needs


def watched_files(directory: str, modes: Sequence[BuildMode]) -> list[str]:
    """Return the files that `read_working_tree` may read, whether or not they exist. This may block indefinitely."""
    files: list[str | Path] = [f"{directory}{os.sep}{name}" for name in _PROJECT_FILES]
    for mode in modes:
        if mode.goroot:
            files.append(f"{mode.goroot}{os.sep}VERSION")
        if mode.pin_file:
            files.append(f"{directory}{os.sep}{mode.pin_file}")
        with suppress(ValueError):  # It names no file.
            if mode.modfile:
                files += [Path(directory, mode.modfile), Path(directory, mode.modfile).with_suffix(".sum")]
    for name in sorted({"go.work", *(mode.work for mode in modes)} - {"", "off"}):
        work = Path(directory, name)
        files.append(work)
        with suppress(UserError):  # It is missing, or reading the tree reports it.
            files += [module / name for module in _workspace_modules(work) for name in ("go.mod", "go.sum")]
            files.append(f"{work}.sum")
    return list(dict.fromkeys(map(str, files)))


def _workspace_modules(work: Path) -> list[Path]:
    modules = used_directories(work)
    if any("\0" in str(module) for module in modules):
        raise UserError(f"{work} uses an invalid path")
    return modules
