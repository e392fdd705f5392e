"""Derives a developer's commands from a repository, by the same rules for every repository.

The commands only resolve packages. One that a Makefile would repeat in each module counts once, so that a repository
with many modules does not outweigh the others.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod import semver
from simulations.bench.clones.company import PRIVATE_IMPORTER, is_private, private_owners
from simulations.bench.clones.makefiles import tools_in, tools_of_targets
from simulations.bench.everyday.mirrors import REQUIREMENT

if TYPE_CHECKING:
    from collections.abc import Iterator

    from simulations.bench.clones.history import Clone

NEWCOMER: Final = "newcomer"  # The command that runs on a new laptop.
PRIVATE_UPGRADE: Final = "private upgrade"
GO_GET: Final = "go get"
_BUILD: Final = "go list -deps ./..."
_TEST: Final = "go list -deps -test ./..."
_TIDY: Final = "go mod tidy -diff"
_DOWNLOAD: Final = "go mod download"
# The flag is the default, except with a vendor directory, from which `go` cannot list all modules.
_LIST_MODULES: Final = "go list -mod=readonly -m all"
_DAILY_TARGETS: Final = ("build", "test")
_OTHER_TARGETS: Final = ("generate", "lint", "tidy")
_BLANK_IMPORT: Final = re.compile(r'^(?:import)?\s+_ "(\w[\w.~/-]*)"', re.MULTILINE)
_PREAMBLE: Final = re.compile(
    r"go: (downloading|finding|warning:) .*|.* (imports|tested by|requires)|(package|imports) \S+"
)
_GO_VERSION: Final = r"^1\.[0-9]+\.[0-9]+$"


@dataclass(frozen=True, slots=True)
class Command:
    """Shell lines that run at the top of a copy of `clone`. The command works if all of them do.

    A daily command also runs on the day before the outage.
    """

    clone: Clone
    name: str
    commit: str
    lines: tuple[str, ...]
    is_daily: bool = False

    def __str__(self) -> str:
        return f"{self.clone.name}: {self.name}"


def outage_commands(clone: Clone) -> list[Command]:
    """Return the commands that apply to this repository."""
    commands = list(_working_tree_commands(clone))
    builds = (
        ("fetched main", clone.main, _BUILD),
        (PRIVATE_UPGRADE, clone.private_upgrade, f"go list -deps ./{PRIVATE_IMPORTER}"),
        ("release", clone.release, _BUILD),
        ("bisection", clone.bisection, _BUILD),
        (NEWCOMER, clone.working, _TEST),
    )
    commands += (_in_main_module(clone, name, commit, line) for name, commit, line in builds if commit)
    return [command for command in commands if command.lines]


def rival_commands(clone: Clone) -> list[Command]:
    """Return what a careful developer without a node runs after `git fetch`."""
    return [
        in_every_module(clone, clone.working, _DOWNLOAD),
        in_every_module(clone, clone.working, _TIDY),
        _in_main_module(clone, _LIST_MODULES, clone.working, _LIST_MODULES),
        in_every_module(clone, clone.private_upgrade, _DOWNLOAD),
    ]


def _in_main_module(clone: Clone, name: str, commit: str, line: str) -> Command:
    steps = [(module, line) for module in clone.modules(commit)[:1]]
    return Command(clone, name, commit, _lines(clone, commit, steps))


def in_every_module(clone: Clone, commit: str, line: str) -> Command:
    steps = [(module, line) for module in clone.modules(commit)]
    return Command(clone, line, commit, _lines(clone, commit, steps))


def pinned_toolchain(clone: Clone, commit: str) -> str | None:
    """Return the toolchain in `.go-version`, if a script mentions both that file and GOTOOLCHAIN."""
    versions = clone.lines(commit, _GO_VERSION, ".go-version")
    scripts = clone.files(commit, r"\.go-version", "*.sh", "*.mk", "*Makefile") if versions else []
    return f"go{versions[0]}" if scripts and clone.files(commit, "GOTOOLCHAIN", *scripts) else None


def _working_tree_commands(clone: Clone) -> Iterator[Command]:
    def command(name: str, *steps: tuple[str, str], is_daily: bool = False) -> Command:
        return Command(clone, name, clone.working, _lines(clone, clone.working, list(steps)), is_daily)

    main, *others = clone.modules(clone.working)
    yield command("build", (main, _BUILD), is_daily=True)
    yield command("test", (main, _TEST), is_daily=True)
    yield command("other modules", *((module, _TEST) for module in others))
    yield command("tools", *_required_tools(clone))
    for tool, is_daily in installed_tools(clone).items():
        yield command(f"install {tool}", (main, f"go install -n {tool}"), is_daily=is_daily)
    yield command("tidy", *((module, _TIDY) for module in (main, *others)))
    if vendored := clone.lines(clone.working, "^#", f"{main}/vendor/modules.txt"):
        unit = "work" if "## workspace" in vendored else "mod"
        yield command("vendor", (main, f'go {unit} vendor -o "$TMPDIR/vendor"'))
    yield command("list modules", (main, _LIST_MODULES))
    yield command("other system", (main, f"GOOS=windows {_BUILD}"), (main, f"GOOS=darwin {_BUILD}"))
    if upgrade := next(_fetched_upgrades(clone, f"{main}/go.mod"), None):
        yield command(GO_GET, (main, f"go get {upgrade}"))


def _fetched_upgrades(clone: Clone, go_mod: str) -> Iterator[str]:
    """Yield MODULE@VERSION for each direct, public requirement that main, and then a recent branch, has upgraded."""
    text = clone.read(clone.working, go_mod)
    direct = dict(REQUIREMENT.findall(re.sub(".*// indirect", "", text)))
    for ref in (clone.main, *clone.recent_branches()):
        for path, version in REQUIREMENT.findall(clone.read(ref, go_mod)):
            is_public = f"{path} =>" not in text and not is_private(path, private_owners([clone]))
            if is_public and path in direct and semver.compare(version, direct[path]) > 0:
                yield f"{path}@{version}"


def _required_tools(clone: Clone) -> Iterator[tuple[str, str]]:
    """Yield the steps for tools whose versions are in a go.mod: `tool` directives, and the imports of a tools.go."""
    for file in clone.files(clone.working, "^tool[ (]", "go.mod", "*/go.mod"):
        yield posixpath.dirname(file), "go list -deps tool"
    for file in clone.files(clone.working, "^//go:build tools$", "*.go"):
        if packages := _BLANK_IMPORT.findall("\n".join(clone.lines(clone.working, ".", file))):
            yield posixpath.dirname(file), f"go list -deps {' '.join(packages)}"


def installed_tools(clone: Clone) -> dict[str, bool]:
    """Return each tool that is named as PKG@VERSION, and whether building or testing installs it."""
    makefile = "\n".join(clone.lines(clone.working, ".", "Makefile*", "*.mk", ":!vendor"))
    directives = "\n".join(clone.lines(clone.working, "^//go:generate ", "*.go", ":!vendor"))
    daily = tools_of_targets(makefile, _DAILY_TARGETS)
    tools = daily | tools_of_targets(makefile, _OTHER_TARGETS) | tools_in(directives)
    return {tool: tool in daily for tool in sorted(tools)}


def _lines(clone: Clone, commit: str, steps: list[tuple[str, str]]) -> tuple[str, ...]:
    """Return a shell line for each step, which is a directory and a `go` command."""
    toolchain = pinned_toolchain(clone, commit)
    setting = f"GOTOOLCHAIN={toolchain} " if toolchain else ""
    return tuple(f"cd ./{shlex.quote(directory)} && {setting}{line} >/dev/null" for directory, line in steps)


def first_error(output: str) -> str:
    """Return the first error in the output of `go`, without the chain of imports that leads to it."""
    lines = (line.strip() for line in output.splitlines())
    return next((line for line in lines if line and not _PREAMBLE.fullmatch(line)), "failed without a message")
