"""Reads what a project's working tree needs, for each way in which the project was built."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, UserError, describe_error
from p2pmods.builds.projects.needs import Needs, needs_of
from p2pmods.builds.projects.required_files import check_consistency, toolchain_for
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.project import GoFiles, load_go_mod, used_directories
from p2pmods.go.gocmd.toolchain_selection import deciding_line

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.go.gocmd.toolchain_selection import LocalGo
    from p2pmods.go.gomod.go_line import GoLine

_PROJECT_FILES: Final = ("go.mod", "go.sum", "go.work", "vendor", "vendor/modules.txt")


@dataclass(slots=True)
class WorkingTree:
    """What was found in a project's directory, and the `watched` files, a change of which may change that.

    If there is a `problem`, the `needs` are only those that could be read.
    """

    watched: list[Path]
    exists: bool = False
    needs: Needs = field(default_factory=Needs)
    problem: str = ""
    is_vendored: bool = True  # in every mode
    modules: list[Path] = field(default_factory=list)  # the directories of its main modules
    builds: set[GoFiles] = field(default_factory=set)  # the files of each mode
    go: LocalGo | None = None  # the `go` command that built it last
    go_lines: set[GoLine] = field(default_factory=set)  # the deciding line of each mode


def read_working_tree(
    directory: Path, modes: Sequence[BuildMode], environ: Mapping[str, str], installed: Callable[[], LocalGo]
) -> WorkingTree:
    """Read a project in all of its `modes`. This may block indefinitely.

    `installed` returns the node's own `go` command, which counts only if no mode says which one was used.
    """
    tree = WorkingTree([directory / name for name in _PROJECT_FILES])
    commands = {mode: mode.local_go() for mode in sorted(modes, key=lambda mode: -mode.at)}
    tree.go = next(filter(None, commands.values()), None)
    read = cache(GoFiles.read)  # Most modes differ only in their settings.

    def add(mode: BuildMode) -> None:
        try:
            _watch(tree, directory, mode)
            if (files := mode.find_files(directory)) is None:
                return
            tree.builds.add(files)
            tree.is_vendored &= files.is_vendored
            tree.modules += [directory] if files.work is None else used_directories(files.work)
            project = read(files)
            go = commands.get(mode) or tree.go or installed()
            work = None if files.work is None else load_go_mod(files.work)
            if (line := deciding_line(work, project.mods)) is not None:
                tree.go_lines.add(line)
            _, toolchain = toolchain_for(work, project.mods, mode.environ(environ), go)
            tree.needs = tree.needs.union(needs_of(project, toolchain))
            check_consistency(project)
        except UserError as error:
            tree.problem = tree.problem or str(error).partition("\n")[0]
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
    tree.watched = list(dict.fromkeys(tree.watched))
    return tree


def _watch(tree: WorkingTree, directory: Path, mode: BuildMode) -> None:
    """Add the files that `mode` may read, whether or not they exist. Raises UserError or OSError."""
    if mode.goroot:
        tree.watched.append(Path(mode.goroot, "VERSION"))
    if mode.modfile:
        tree.watched += [directory / mode.modfile, (directory / mode.modfile).with_suffix(".sum")]
    if mode.work != "off":
        work = directory / (mode.work or "go.work")
        tree.watched.append(work)
        if work.is_file():
            tree.watched.append(work.with_name(f"{work.name}.sum"))
            modules = used_directories(work)
            if any("\0" in str(module) for module in modules):
                raise UserError(f"{work} uses an invalid path")
            tree.watched += [module / name for module in modules for name in ("go.mod", "go.sum")]
