"""Says whether the Git hosts of the user's private modules are down, for `status`, `check` and the dashboard.

`go` contacts those hosts itself, so the node cannot see them fail. They are tried only when a person looks. A script
can look like a person, and a host locks an account after a few rejected logins, so `HostChecks` limits the attempts.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gocmd.settings import GoSettings

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from p2pmods.base.reports.status import AttentionItem, GitHostReport
    from p2pmods.builds.projects.known.known_project import KnownProject
    from p2pmods.go.gomod.patterns import Patterns

HOST_TIMEOUT: Final = 5.0  # seconds without a result, after which a host counts as down
CHECK_INTERVAL: Final = 60.0  # seconds between checks of one host, on average
MAX_BURST: Final = 5  # checks of one host that may follow each other at once
REJECTED_INTERVAL: Final = 600.0  # seconds before a host that has rejected the login is tried again
MAX_HOSTS: Final = 8
MAX_REASON_CHARS: Final = 300


def private_paths(projects: Iterable[KnownProject], environ: Mapping[str, str]) -> Iterator[str]:
    """Yield the module paths that `go` gets from Git for `projects`, in `environ` or as they were built. Blocks."""
    from p2pmods.builds.projects.known.known_project import distinct  # This is slow to load.

    known: dict[tuple[tuple[str, str], ...], Patterns] = {}

    def direct_patterns(variables: Mapping[str, str]) -> Patterns:
        key = tuple(variables.items())
        if key not in known:
            known[key] = GoSettings({**environ, **variables}).downloads().direct_patterns
        return known[key]

    for project in distinct(projects):
        for variables in ({}, *(mode.route_variables for mode in project.modes)):
            if direct := direct_patterns(variables):
                yield from filter(direct.matches, (need.path for need in project.build))


@dataclass(frozen=True, slots=True)
class LastCheck:
    """A host's latest result, at the Unix time `at`. Each check adds 1 to `load`, and each CHECK_INTERVAL takes 1."""

    report: GitHostReport
    at: float
    load: float

    def load_at(self, now: float) -> float:
        return max(0.0, self.load - abs(now - self.at) / CHECK_INTERVAL)

    def may_repeat(self, now: float, *, must_be_current: bool) -> bool:
        if self.report["state"] == "rejected":
            return abs(now - self.at) >= REJECTED_INTERVAL
        return must_be_current or self.load_at(now) + 1 <= MAX_BURST


class HostChecks:
    """Tries hosts with the logins in `environ`, and keeps the `last` check of each. It is not thread-safe."""

    def __init__(self, environ: Mapping[str, str], clock: Callable[[], float] = time.time) -> None:
        self._environ = environ
        self._clock = clock
        self.last: BoundedDict[str, LastCheck] = BoundedDict(4 * MAX_HOSTS)

    def check(self, paths: Iterable[str], *, must_be_current: bool = False) -> list[GitHostReport]:
        """Return the state of the first hosts in the module `paths`. Blocks for up to HOST_TIMEOUT.

        A host that may not be tried again yet has its last result. With `must_be_current`, that applies only to one
        that has rejected the login.
        """
        from p2pmods.sources.upstream.vcs.host_check import check_hosts, first_path_by_host  # This is slow to load.

        now = self._clock()
        wanted = dict(list(first_path_by_host(paths).items())[:MAX_HOSTS])
        earlier = {host: self.last[host] for host in wanted if host in self.last}
        reports = {
            host: last.report
            for host, last in earlier.items()
            if not last.may_repeat(now, must_be_current=must_be_current)
        }
        due = [path for host, path in wanted.items() if host not in reports]
        for report in check_hosts(due, self._environ, HOST_TIMEOUT):
            host = report["host"]
            load = earlier[host].load_at(now) if host in earlier else 0.0
            self.last[host] = LastCheck(report, now, load + 1)
            reports[host] = report
        return [reports[host] for host in wanted]


def way_out() -> str:
    """Say how to work without a Git host."""
    return f"to use cached copies, put `{suggest('run')} --` before your command"


def outage_problems(hosts: Iterable[GitHostReport]) -> list[AttentionItem]:
    """Return a problem for each host that is down."""
    return [
        {
            "text": f"your Git host {printable(host['host'])} is down or unreachable: {_reason(host)}",
            "hint": way_out(),
        }
        for host in hosts
        if host["state"] == "down"
    ]


def host_text(host: GitHostReport) -> str:
    """Describe the state of a host in a few words."""
    states = {
        "up": "is up",
        "down": "is down or unreachable",
        "rejected": "could not be checked: it rejected the login a short while ago",
        "unknown": f"could not be checked: {_reason(host)}",
    }
    return f"{printable(host['host'])} {states[host['state']]}"


def _reason(host: GitHostReport) -> str:
    return printable(host["reason"], MAX_REASON_CHARS)
