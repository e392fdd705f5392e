"""Find the projects in which `go get` goes wrong because `go` requests private modules from the node.

While GONOPROXY is set, `go` first tries to answer a query without any proxy. It takes a replacement, or a cached
module above the wanted one, as the final answer. The node then gets no request, so it cannot correct the result.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, describe_error, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.builds.projects.git.location import locate
from p2pmods.cli.doctor.finding import skipped
from p2pmods.cli.doctor.project_checks import collect_findings, known_projects
from p2pmods.cli.installer.go.goprivate import team_patterns
from p2pmods.cli.terminal.output import first_few
from p2pmods.config.values.pattern_normalization import is_via_node
from p2pmods.config.values.team_patterns import join_patterns
from p2pmods.go.gocmd.project import find_go_files
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.health import Finding, notice

if TYPE_CHECKING:
    from collections.abc import Iterator

_CHECK: Final = "private"
_MAJOR_SUFFIX: Final = re.compile(r"/v[0-9]+$")


def check_node_route(data: Path) -> list[Finding]:
    """Name each registered project that has replaced or nested private modules which `go` requests from the node."""
    go = GoSettings(os.environ)
    return collect_findings(_findings(data, go), _unchecked) if is_via_node(go.get("GONOPROXY")) else []


def _findings(data: Path, go: GoSettings) -> Iterator[Finding]:
    private = join_patterns(Patterns(go.get("GOPRIVATE")), team_patterns(data))
    direct = Patterns(go.get("GONOPROXY"))
    used = defaultdict[Path, set[str]](set)  # by repository
    reported = defaultdict[Path, set[str]](set)
    for directory in known_projects(data):
        try:
            files = find_go_files(directory, os.environ) if directory.is_dir() else None
            project = files.read() if files else None
        except (OSError, UserError) as error:
            yield _unchecked(describe_error(error))
            continue
        if project is None:
            continue
        replaced = {item.old_path for mod in project.mods for item in mod.replaces}
        paths = replaced.union(module.path for module in project.selected)
        paths = {path for path in paths if private.matches(path) and not direct.matches(path)}
        repository = Path(locate(directory).repository or directory)
        if affected := (replaced & paths) - reported[repository]:
            reported[repository] |= affected
            yield _advice(repository, "replaced", affected)
        used[repository] |= paths
    nested = _nested(set[str]().union(*used.values()))  # All projects share Go's module cache.
    for directory, paths in used.items():
        if affected := paths & nested:
            yield _advice(directory, "nested", affected)


def _nested(paths: set[str]) -> set[str]:
    """Return the paths that are below another one, other than as its next major version."""
    nested = set()
    for path in paths:
        parents = PurePosixPath(_MAJOR_SUFFIX.sub("", path)).parents
        if not paths.isdisjoint(map(str, parents)):
            nested.add(path)
    return nested


def _advice(directory: Path, kind: str, paths: set[str]) -> Finding:
    names = first_few([printable(path) for path in sorted(paths)])
    text = (
        f"{printable(str(directory), 300)} has {kind} private modules ({names}), for which `go get` can fail or "
        "select wrong versions through the node"
    )
    return notice(_CHECK, text, f"let `go` download them from Git with `{suggest('team setup --private-via git')}`")


def _unchecked(reason: str) -> Finding:
    return skipped(_CHECK, f"not all projects were checked for replaced or nested modules ({printable(reason, 300)})")
