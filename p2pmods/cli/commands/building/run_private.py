"""Decide how a command under `p2pmods run` gets private modules, and explain a failure to get them.

`go` normally gets the private modules that no team shares from Git, because it resolves some queries differently
through a proxy. It uses the node's copies if its module cache lacks a file that the node has, or if the Git host may
be down. GONOPROXY=none does that, but is safe only for a command that starts no other program. Any other command gets
the project's files through Go's module cache, and the rest through the wrapper; see `run_wrapper.py`.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import quoted, suggest
from p2pmods.base.system.ci import is_ci_job
from p2pmods.cli.client.sessions import FILES_PER_REQUEST
from p2pmods.cli.commands.building.run_wrapper import GO_VARIABLE, GoWrapper
from p2pmods.cli.go.refused_versions import GoModuleCache
from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.cli.terminal.output import first_few
from p2pmods.cli.terminal.progress import waiting
from p2pmods.go.gocmd.routing import with_own_gonoproxy
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from contextlib import ExitStack
    from pathlib import Path

    from p2pmods.base.reports.modules import LocationsReport
    from p2pmods.base.reports.sessions import FailedDownload, PrivateModulesReport
    from p2pmods.cli.client.sessions import ProxySession
    from p2pmods.go.gocmd.arguments import GoCommand
    from p2pmods.go.gocmd.project import Project
    from p2pmods.sources.upstream.vcs.anonymous import HostState

_COMMANDS_THAT_RUN_PROGRAMS: Final = frozenset({"run", "test", "tool", "generate"})
_FLAGS_THAT_RUN_PROGRAMS: Final = frozenset({"toolexec", "vettool", "fixtool"})
# These may need a version that go.sum does not list.
_COMMANDS_THAT_QUERY: Final = frozenset({"get", "generate", "mod download", "mod tidy", "work sync"})
_PACKAGE_SUFFIX: Final = re.compile(r"(/\.\.\.)?(@.*)?$")


def starts_no_program(go: GoCommand) -> bool:
    """Return whether a `go` command runs none of the user's programs."""
    return go.name not in _COMMANDS_THAT_RUN_PROGRAMS


class PrivateRoute:
    """The way to the private modules for one command. `go` has its arguments, or is None for another program.

    `environ` is its environment with the user's own GONOPROXY. Temporary files are removed by `cleanup`.
    """

    def __init__(
        self,
        session: ProxySession,
        go: GoCommand | None,
        project: Project | None,
        environ: Mapping[str, str],
        *,
        data: Path,
        cleanup: ExitStack,
    ) -> None:
        self._session = session
        self._go = go
        self._project = project
        self._environ = with_own_gonoproxy(environ)
        self._data = data
        self._cleanup = cleanup
        self._direct = GoSettings(self._environ).downloads().direct_patterns
        self._cache = GoModuleCache(environ)
        self._is_workstation = not is_ci_job(environ)
        self._wrapper: GoWrapper | None = None
        self._may_bypass_node = False  # a `go` command may go to a host that is down, unnoticed by the wrapper

    def prepare(
        self, program: str, command: Sequence[str], *, is_routed: bool, is_offline: bool
    ) -> tuple[str, Sequence[str], dict[str, str]]:
        """Return the program and the command line to use in place of these, and the variables that they need.

        `is_routed` means that the command is to use the node for private modules even while their host is up.
        """
        program, variables = self._choose(program, is_routed=is_routed, is_offline=is_offline)
        return program, command if self._wrapper is None else self._wrapper.inserted_into(command), variables

    def _choose(self, program: str, *, is_routed: bool, is_offline: bool) -> tuple[str, dict[str, str]]:
        go = self._go
        if is_routed:
            # The check also keeps the node from waiting for a host that hangs.
            may_check = self._is_workstation and not is_offline and bool(self._direct)
            is_outage = may_check and self._may_query() and bool(self._doubtful_hosts)
            return program, {"GONOPROXY": "none", **(self._guard() if is_outage else {})}
        is_go_only = go is not None and starts_no_program(go)
        if is_go_only and self._locate(self._missing_listed()):
            return program, {"GONOPROXY": "none"}
        if not (self._is_workstation and self._may_need_git() and self._doubtful_hosts):
            return program, {}
        if is_go_only and go is not None and _FLAGS_THAT_RUN_PROGRAMS.isdisjoint(go.flags):
            return program, {"GONOPROXY": "none"}
        self._may_bypass_node = True
        self._fill_cache()
        if self._node_report is None or (wrapper := self._install_wrapper()) is None:
            return program, {}
        variables = wrapper.routing(self._environ, self._session.url, self._patterns.text)
        if go is None:
            return program, variables
        return str(wrapper.script), {**variables, GO_VARIABLE: os.path.abspath(program)}  # noqa: PTH100

    def advise(self, failures: Sequence[FailedDownload]) -> list[str]:
        """Return what can help after the command has failed. `failures` are the node's."""
        if not self._is_workstation:
            return []
        if failures:
            return self._publish_advice([item["name"] for item in failures if item.get("verdict") != "refused"])
        # `go` has not requested these from the node, and may not have needed them.
        missing = [key for key in self._missing_needed() if key.kind is not FileKind.INFO]
        advice = self._publish_advice(list(map(str, missing)))
        zips = [key for key in missing if key.kind is FileKind.ZIP]
        available = self._locate(zips, with_peers=True)
        lacking = [str(key.module) for key in zips if key not in available]
        may_have_bypassed = self._may_bypass_node or (self._wrapper is not None and self._wrapper.was_bypassed)
        if not (advice or lacking or may_have_bypassed) or not self._down_hosts:
            return []
        if lacking and not advice:
            hosts = printable(", ".join(self._down_hosts))
            return [f"try again when {hosts} is back, because the node has no copy of {first_few(lacking, 3)}"]
        return advice or self._bypass_advice()

    def _guard(self) -> dict[str, str]:
        """Keep a script that sets GOPROXY from sending private paths there. Its builds use Go's module cache.

        This is only for an outage, in which the user has been told to use `run`. On other days, the wrapper would
        get in the way of scripts that look for files beside `go`, and filling the cache would undo a clean.
        """
        if self._go is not None:
            return {}
        if self._node_report is None or (wrapper := self._install_wrapper()) is None:
            return {}
        self._fill_cache()
        return wrapper.guarding(self._environ, self._session.url)

    def _install_wrapper(self) -> GoWrapper | None:
        with suppress(OSError):
            self._wrapper = GoWrapper.install(self._data, self._cleanup.enter_context(scratch_directory("run")))
        return self._wrapper

    def _may_need_git(self) -> bool:
        """Return whether the command may contact a Git host, other than for a file that the node lacks too."""
        go = self._go
        if go is None or self._may_query():
            return True
        return not go.tools and not starts_no_program(go) and bool(self._locate(self._missing_listed()))

    def _may_query(self) -> bool:
        """Return whether the command may need a private version that go.sum does not list."""
        go = self._go
        if go is None or go.name in _COMMANDS_THAT_QUERY or (go.name == "list" and go.is_set("m")):
            return True
        return bool(go.tools and self._private_targets())

    @cached_property
    def _node_report(self) -> PrivateModulesReport | None:
        """What the node knows about private modules, or None if it is too old for the wrapper's variables."""
        with suppress(UserError):
            report: PrivateModulesReport = self._session.node.get("private")
            return report
        return None

    @cached_property
    def _patterns(self) -> Patterns:
        """The paths that the command may get from Git. A script may set a GOPRIVATE that the node has seen before."""
        if self._go is not None:
            return self._direct
        known = [] if self._node_report is None else self._node_report["patterns"]
        return Patterns(",".join(filter(None, [self._direct.text, *known])))

    @property
    def _down_hosts(self) -> list[str]:
        return [host for host, found in self._doubtful_hosts.items() if found.state == "down"]

    @cached_property
    def _doubtful_hosts(self) -> dict[str, HostState]:
        """The Git hosts of the command that may be down. Finding out takes one request to each."""
        paths = self._private_targets()
        if self._project is not None:
            paths += [module.path for module, _ in self._project.sums.modules if self._patterns.matches(module.path)]
        if not (paths := paths or self._cached_paths()):
            return {}
        from p2pmods.cli.go.git_outage import find_doubtful_hosts

        with waiting("checking the Git host"):
            hosts = find_doubtful_hosts(self._data, paths, self._environ)
        if silent := [host for host, found in hosts.items() if found.is_silent]:
            with suppress(UserError):  # The session has ended, or the node is an older one.
                self._session.node.post(f"silent-hosts/{self._session.token}", {"hosts": silent})
        return hosts

    def _private_targets(self) -> list[str]:
        targets = () if self._go is None else self._go.targets
        paths = (_PACKAGE_SUFFIX.sub("", target, count=1) for target in targets if not target.startswith((".", "/")))
        return [path for path in paths if "." in path.partition("/")[0] and self._patterns.matches(path)]

    def _cached_paths(self) -> list[str]:
        """Return the private modules that this machine has, for a command that does not reveal what it needs."""
        if not self._patterns:
            return []
        from p2pmods.store.module_cache import ModuleCache

        paths = [] if self._node_report is None else list(filter(self._patterns.matches, self._node_report["paths"]))
        with suppress(OSError):
            paths += [key.module.path for key in ModuleCache(self._cache.directory).matching(self._patterns)]
        return paths

    def _missing_listed(self) -> list[FileKey]:
        """Return the private files of go.sum that Go's module cache lacks."""
        if self._project is None or not self._patterns:
            return []
        sums = self._project.sums
        modules = [module for module, _ in sums.modules if self._patterns.matches(module.path)]
        keys = [FileKey(module, kind) for module in modules for kind in FileKind]
        return [key for key in keys if sums.h1(key) and self._is_missing(key)]

    def _missing_needed(self) -> list[FileKey]:
        """Return those of `_missing_listed` that a build may need, and the `.info` files that it would request."""
        if self._project is None or self._project.files.is_vendored:
            return []
        selected = set(self._project.selected)
        files = [key for key in self._missing_listed() if key.kind is FileKind.MOD or key.module in selected]
        infos = [FileKey(key.module, FileKind.INFO) for key in files if key.kind is FileKind.ZIP]
        return [*files, *filter(self._is_missing, infos)]

    def _is_missing(self, key: FileKey) -> bool:
        return not os.path.lexists(self._cache.download / key.url_path)

    def _locate(self, keys: Sequence[FileKey], *, with_peers: bool = False) -> list[FileKey]:
        """Return those of `keys` that the node has."""
        if not keys:
            return []
        by_name = {(key.module.path, key.module.version, key.kind.value): key for key in keys[:FILES_PER_REQUEST]}
        report: LocationsReport = self._session.node.post(
            "check", {"keys": list(by_name), "toolchain": None, "session": self._session.token}
        )
        found = [*report["here"], *(report["peer"] if with_peers else ())]
        return [by_name[path, version, kind] for path, version, kind, *_ in found]

    def _fill_cache(self) -> None:
        """Add the project's private files to Go's module cache, where every `go` command finds them."""
        needed = self._missing_needed()
        available = {key.module for key in self._locate(needed, with_peers=True)}
        if self._project is None or not available:
            return
        from p2pmods.cli.modules.get_direct import add_listed_files

        files = {key: self._project.sums.h1(key) for key in needed if key.module in available}
        add_listed_files(self._session, self._cache.directory, files, self._data)

    def _publish_advice(self, names: Sequence[str]) -> list[str]:
        if not names or self._node_report is None:
            return []
        from p2pmods.cli.modules.publish_advice import publish_advice

        sums = None if self._project is None else self._project.sums
        return publish_advice(names, self._node_report["projects"], sums)

    def _bypass_advice(self) -> list[str]:
        down = f"{printable(', '.join(self._down_hosts))} is down"
        if self._go is not None and self._go.tools and self._go.name == "run":
            if self._wrapper is not None:
                return []
            install = suggest(f"run -- go install {quoted(printable(self._go.tools[0], 500))}")
            return [f"{down}, so install the program with `{install}`, and then start it"]
        example = suggest("run -- go install TOOL@VERSION")
        return [f"{down}; if a `go` command has failed because of that, run it by itself, as in `{example}`"]
