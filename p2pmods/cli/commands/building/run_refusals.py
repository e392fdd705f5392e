"""Apply the node's refusals to the versions that a command under `p2pmods run` would not request from the node.

`go` takes a version from its module cache if it can, and gets a private module straight from version control.

- A `go` command that would use a refused version from the module cache is not started. Any other command may be the
  one that repairs the project, so it gets a warning when it ends.
- If a private module may be refused, `go` is told to request private modules from the node. That is not safe for a
  command that starts other programs: one of them could set GOPROXY, and send the private paths to that proxy. Such a
  command is not started if its project requires a refused private version, and fails afterward if it has downloaded
  one for any other reason.
"""

from __future__ import annotations

import glob
import re
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import P2pmodsError, UserError, printable
from p2pmods.base.system.programs import run_captured
from p2pmods.cli.go.refused_versions import GoModuleCache, ask_refusals, by_module
from p2pmods.cli.terminal.output import FailureLine, plural
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gomod.module import ModuleVersion, unescape_path, unescape_version
from p2pmods.go.gomod.paths import is_toolchain, module_path_prefixes
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from p2pmods.base.reports.refusals import RefusedVersion
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.go.gocmd.arguments import GoCommand
    from p2pmods.go.gocmd.project import Project

MAX_SHOWN: Final = 20  # refused versions in one report
GO_TIMEOUT: Final = 1800.0  # seconds; `go` first downloads the other modules of the build
_COMMANDS_THAT_BUILD: Final = frozenset({"build", "install", "run", "test", "vet", "tool", "mod vendor"})
_PACKAGE_FLAGS: Final = ("tags", "mod", "modfile", "overlay")  # change which packages a build imports
_TAG_FLAGS: Final = ("race", "msan", "asan")  # set a build tag
# Prints a package's module version, or its import path if its module cannot be downloaded.
_LIST_FORMAT: Final = (
    "{{with .Module}}{{with or .Replace .}}{{.Path}}@{{.Version}}{{end}}{{end}} {{if .Error}}{{.ImportPath}}{{end}}"
)
_LINKED_MODULE: Final = re.compile(r"\\n(?:mod|dep)\\t([^\\]+)\\t([^\\]+)")  # in the quoted debug.BuildInfo


class RefusalGuard:
    """Checks one command. `environ` is its environment, and `go` its arguments, which are empty for another program.

    `is_go_only` means that it starts no program of the user's. `variables` must be added to its environment.
    """

    def __init__(
        self,
        node: RunningNode,
        go: GoCommand,
        project: Project | None,
        environ: Mapping[str, str],
        *,
        is_go_only: bool,
    ) -> None:
        self._node = node
        self._go = go
        self._project = project
        self._environ = environ
        self._cache = GoModuleCache(environ)
        self._named = dict(_named_versions(go))
        no_proxy = environ.get("GONOPROXY") or go.settings.get("GONOPROXY", "")
        patterns = DownloadSettings.of({**go.settings, "GONOPROXY": no_proxy}).direct_patterns.text
        report = ask_refusals(node, [*self._cache.candidates(project), *self._named], patterns=patterns)
        self._refused = by_module(report)
        is_private_target = any(Patterns(patterns).matches(t.partition("@")[0]) for t in go.targets if "@" in t)
        is_routed = report["covers"] and (is_go_only or is_private_target)
        self.variables = {"GONOPROXY": "none"} if is_routed else {}
        self._unrouted = Patterns(patterns if report["covers"] and not is_routed else "")
        self._private_zips = self._find_private_zips()

    def check_before(self, program: str) -> list[str]:
        """Return the report that replaces the command, or no lines if it may start."""
        go = self._go
        cache = self._cache
        refused = self._refused
        if go.name in ("install", "run") and any("@" in target for target in go.targets):
            refused = self._refused_in_program(program)
            used = list(refused)
        elif go.name in ("", "generate"):  # It may run any `go` command, which the node could not stop.
            private = [item for module, item in refused.items() if self._unrouted.matches(module.path)]
            name = printable(str(go) if go.name else Path(program).name)
            return _lines(f"not running `{name}`, because this project requires", private)
        elif self._named or go.name == "get":
            used = [
                module for module, package in self._named.items() if module in refused and cache.has(module, package)
            ]
        else:
            used = [m for m in refused if cache.supplies(self._project, m) or self._unrouted.matches(m.path)]
            if used and not (go.name == "mod download" and go.loads_project):
                used = self._imported(program, used) if go.name in _COMMANDS_THAT_BUILD else []
        return _lines(f"not running `{printable(str(go))}`, because it needs", [refused[module] for module in used])

    def check_after(self) -> tuple[list[str], bool]:
        """Return the report to print after the command, and whether it has downloaded a refused version."""
        downloaded = self._find_private_zips() - self._private_zips
        project = None
        if self._go.name in _COMMANDS_THAT_BUILD and not self._refused and not downloaded:
            return [], False  # Save the time to read the project again.
        with suppress(P2pmodsError, OSError):
            project = files.read() if (files := self._go.find_files()) else None
        modules = {*self._cache.candidates(project), *downloaded}
        try:
            refused = by_module(ask_refusals(self._node, sorted(modules, key=str))) if modules else {}
        except UserError:  # The node has stopped, which the summary reports.
            return [], False
        if fetched := [item for module, item in refused.items() if module in downloaded]:
            return _lines("the command has bypassed the node and downloaded", fetched), True
        cached = [item for module, item in refused.items() if self._cache.supplies(project, module)]
        return _lines("warning: Go's module cache has", cached, " that this project requires", style=str), False

    def _imported(self, program: str, modules: list[ModuleVersion]) -> list[ModuleVersion]:
        """Return those of `modules` that the command's packages import. A project may require others too."""
        if toolchains := [module for module in modules if is_toolchain(module.path)]:
            return toolchains  # It would also run `go list`.
        go = self._go
        targets = self._go.targets
        if go.name == "tool":  # A tool is named by its import path, or by the last element before any `/vN`.
            tools = self._output(program, "list", "-e", "tool").split() if targets else []
            targets = [tool for tool in tools if targets[0] in (tool, *tool.split("/")[-2:])]
            if not targets:
                return []
        tests = ["-test"] if go.name in ("test", "vet") else []
        targets = ["all"] if go.name == "mod vendor" else targets
        words = set(self._output(program, "list", "-e", "-deps", *tests, "-f", _LIST_FORMAT, *targets).split())
        return [
            module
            for module in modules
            if any(f"{word}/".startswith((f"{module}/", f"{module.path}/")) for word in words)
        ]

    def _refused_in_program(self, program: str) -> dict[ModuleVersion, RefusedVersion]:
        """Return the refused versions that `go install PACKAGE@VERSION` would link, which only a dry run reveals."""
        if not ask_refusals(self._node, (), patterns="*")["covers"]:
            return {}
        modules = set()
        for path, version in _LINKED_MODULE.findall(self._output(program, "install", "-a", "-n", *self._go.targets)):
            with suppress(P2pmodsError):
                modules.add(ModuleVersion(path, version))
        return by_module(ask_refusals(self._node, sorted(modules, key=str)))

    def _output(self, program: str, name: str, *arguments: str) -> str:
        """Run `go` with the command's flags. If that fails, so will the command, with a better message."""
        flags = [f"-{flag}={value}" for flag, value in self._go.flags.items() if flag in _PACKAGE_FLAGS]
        flags += [f"-{flag}" for flag in _TAG_FLAGS if self._go.is_set(flag)]
        environ = {**self._environ, **self.variables, **({"GONOPROXY": "none"} if self._unrouted else {})}
        with suppress(OSError, subprocess.TimeoutExpired):
            result = run_captured(
                [str(Path(program).absolute()), name, *flags, *arguments],
                environ,
                cwd=self._go.directory,
                timeout=GO_TIMEOUT,
            )
            return (result.stdout if name == "list" else result.stderr).decode("utf-8", "replace")
        return ""

    def _find_private_zips(self) -> set[ModuleVersion]:
        """Return the versions in the module cache that `go` gets without the node, if any of them may be refused."""
        found = set()
        for pattern in filter(None, str(self._unrouted).split(",")):
            escaped = re.sub("[A-Z]", lambda letter: f"!{letter[0].lower()}", pattern)
            for name in glob.iglob(f"{escaped}/**/@v/*.zip", root_dir=self._cache.download, recursive=True):  # noqa: PTH207
                path, _, version = Path(name).as_posix().removesuffix(".zip").partition("/@v/")
                with suppress(P2pmodsError):
                    found.add(ModuleVersion(unescape_path(path), unescape_version(version)))
        return found


def _named_versions(go: GoCommand) -> Iterator[tuple[ModuleVersion, str]]:
    """Yield each version that an argument `PACKAGE@VERSION` may mean, with the package's directory in it."""
    for target in go.targets if go.name in ("get", "mod download") else ():
        package, _, version = target.replace("/...@", "@").partition("@")
        for path in (package, *module_path_prefixes(package)):
            with suppress(P2pmodsError):
                yield ModuleVersion(path, version), package[len(path) + 1 :]


def _lines(start: str, refused: list[RefusedVersion], end: str = "", style: type[str] = FailureLine) -> list[str]:
    if not refused:
        return []
    shown = refused[:MAX_SHOWN]
    title = f"p2pmods: {start} {plural(len(refused), 'refused version')}{end}:"
    return [
        style(title),
        *(f"  {printable(item['reason'], 1000)}" for item in shown),
        *dict.fromkeys(f"hint: {printable(item['advice'], 500)}" for item in shown),
    ]
