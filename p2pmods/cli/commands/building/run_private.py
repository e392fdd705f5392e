"""Decide whether a command under `p2pmods run` needs the node's copies of private modules that no team shares.

`go` normally gets those modules from Git, because it resolves some queries differently through a proxy. After
`go clean -modcache`, however, the node's copies may be the only ones that are within reach.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from p2pmods.cli.client.sessions import FILES_PER_REQUEST
from p2pmods.cli.go.refused_versions import GoModuleCache
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import FileKey, FileKind

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.base.reports.modules import LocationsReport
    from p2pmods.cli.client.sessions import ProxySession
    from p2pmods.go.gocmd.project import Project


def needs_private_copies(session: ProxySession, project: Project, environ: Mapping[str, str]) -> bool:
    """Return whether the node has a file of the project's go.sum that `go` would otherwise download from Git."""
    direct = GoSettings(environ).downloads().direct_patterns
    if not direct:
        return False
    downloads = GoModuleCache(environ).download
    modules = [module for module, _ in project.sums.modules if direct.matches(module.path)]
    keys = [FileKey(module, kind) for module in modules for kind in FileKind]
    missing = [key for key in keys if project.sums.h1(key) and not os.path.lexists(downloads / key.url_path)]
    if not missing:
        return False
    names = [[key.module.path, key.module.version, key.kind.value] for key in missing[:FILES_PER_REQUEST]]
    report: LocationsReport = session.node.post("check", {"keys": names, "toolchain": None, "session": session.token})
    return bool(report["here"])
