"""Tries the user's Git hosts for `run`, and while `status` or `check` does its other work."""

from __future__ import annotations

import os
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError
from p2pmods.base.system.ci import is_ci_job
from p2pmods.cli.client.control_api import find_node
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.off_record import is_off
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.node.control import git_hosts
from p2pmods.node.control.git_hosts import host_reports, private_paths
from p2pmods.node.control.verdict import is_server

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping
    from pathlib import Path

    from p2pmods.base.reports.status import GitHostReport
    from p2pmods.config import Config
    from p2pmods.sources.upstream.vcs.anonymous import HostState


@contextmanager
def checking_git_hosts(
    config: Config | None, directory: Path, *, all_projects: bool = False
) -> Iterator[Callable[[], list[GitHostReport]]]:
    """Try the Git hosts of the project in `directory`, and yield a function that waits for their states.

    `all_projects` adds the hosts of the projects that the node knows. Nothing is tried without a `config`.
    """
    if config is None or not _is_wanted(config):
        yield list
        return
    from concurrent.futures import ThreadPoolExecutor  # This is slow to load.

    with ThreadPoolExecutor(1, "git-hosts") as pool:
        yield pool.submit(_check, config.data, directory, all_projects=all_projects).result


def _is_wanted(config: Config) -> bool:
    is_in_use = os.path.isdir(config.data) and not is_off(config.data)  # noqa: PTH112  # This never raises.
    is_workstation = not config.is_server and not is_ci_job()
    return is_in_use and is_workstation and not config.offline and _may_have_private_modules(config.data)


def _may_have_private_modules(data: Path) -> bool:
    """Return whether this shell has private patterns, or an earlier command had some. It is quick."""
    has_remembered = os.path.lexists(data / DeclaredFile.PRIVATE.file_name)
    return has_remembered or bool(GoSettings(os.environ).downloads().direct_patterns)


def _check(data: Path, directory: Path, *, all_projects: bool) -> list[GitHostReport]:
    from p2pmods.builds.projects.known.registry import Projects  # This is slow to load.
    from p2pmods.builds.projects.limits import ProjectLimits

    paths = _project_paths(directory)
    if all_projects:
        paths += private_paths(Projects(data, time.time, ProjectLimits()).all(), os.environ)
    if not paths or _is_ruled_out_by_node(data):
        return []
    return host_reports(paths, os.environ)


def find_doubtful_hosts(data: Path, paths: Iterable[str], environ: Mapping[str, str]) -> dict[str, HostState]:
    """Return the hosts in the module `paths` that are down, including those that fail only after the login.

    A host whose password was held back may be one of them. It is included, because the node can find out with the
    command's own login, unless the user may have to type that.
    """
    from p2pmods.sources.upstream.vcs.host_check import PASSWORD_HELD_BACK, check_hosts  # This is slow to load.
    from p2pmods.sources.upstream.vcs.logins import RejectedLogins

    states = check_hosts(paths, environ, git_hosts.HOST_TIMEOUT, RejectedLogins(data))
    may_prompt = environ.get("GIT_TERMINAL_PROMPT", "").lower() not in ("", "0", "false", "no", "off")
    return {
        host: found
        for host, found in states.items()
        if found.state == "down" or (found == PASSWORD_HELD_BACK and not may_prompt)
    }


def _project_paths(directory: Path) -> list[str]:
    """Return the module paths that `go` gets from Git for the project in `directory`, if there is one."""
    from p2pmods.go.gocmd.arguments import plain_build  # This is slow to load.

    if not (direct := GoSettings(os.environ).downloads().direct_patterns):
        return []
    with suppress(OSError, UserError):  # `go` reports a broken go.mod.
        if (files := plain_build(directory).find_files()) is not None:
            return [module.path for module in files.read().selected if direct.matches(module.path)]
    return []


def _is_ruled_out_by_node(data: Path) -> bool:
    """Return whether the running node is a server or is offline, which its own flags may decide."""
    with suppress(UserError):
        if (node := find_node(data)) is not None:
            report = node.get("status")
            is_offline = node.get("config")["offline"]["value"] == "true"
            return is_offline or is_server(report) or bool(report["mesh"].get("seed"))
    return False
