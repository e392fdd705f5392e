"""Tries the Git hosts of the known projects when a person opens the dashboard or returns to it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from p2pmods.base.system.ci import is_ci_job
from p2pmods.node.control.git_hosts import host_reports, host_text, outage_problems, private_paths

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.base.reports.status import GitHostReport, GitHostsReport
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.config import Config


class DashboardGitHosts:
    """Checks with the node's `environ`, one check at a time."""

    def __init__(self, config: Config, environ: Mapping[str, str], projects: Projects) -> None:
        self._is_wanted = not (config.offline or config.is_server or is_ci_job(environ))
        self._environ = environ
        self._projects = projects
        self._lock = trio.Lock()

    async def report(self) -> GitHostsReport:
        """Return the state of each host, and what to do about those that are down."""
        hosts: list[GitHostReport] = []
        if self._is_wanted:
            async with self._lock:
                hosts = await trio.to_thread.run_sync(self._check)
        return {"hosts": hosts, "summary": list(map(host_text, hosts)), "attention": outage_problems(hosts)}

    def _check(self) -> list[GitHostReport]:
        return host_reports(private_paths(self._projects.all(), self._environ), self._environ)
