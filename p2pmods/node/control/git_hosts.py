"""Says whether the Git hosts of the user's private modules are down, for `status`, `check` and the dashboard.

`go` contacts those hosts itself, so the node cannot see them fail. They are tried only when a person looks, and never
with a login, so a host that asks for one counts as up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.go.gocmd.settings import GoSettings

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from p2pmods.base.reports.status import AttentionItem, GitHostReport
    from p2pmods.builds.projects.known.known_project import KnownProject
    from p2pmods.go.gomod.patterns import Patterns

HOST_TIMEOUT: Final = 5.0  # seconds for which a host may ignore an anonymous request before it counts as down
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


def host_reports(paths: Iterable[str], environ: Mapping[str, str]) -> list[GitHostReport]:
    """Return the state of the first hosts in the module `paths`, without logging in to them. Blocks."""
    from p2pmods.sources.upstream.vcs.host_check import check_hosts  # This is slow to load.

    states = check_hosts(paths, environ, HOST_TIMEOUT)
    return [{"host": host, "state": found.state, "reason": found.reason} for host, found in states.items()]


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
        "rejected": "could not be checked: it rejected the login",
        "unknown": f"could not be checked: {_reason(host)}",
    }
    return f"{printable(host['host'])} {states[host['state']]}"


def _reason(host: GitHostReport) -> str:
    return printable(host["reason"], MAX_REASON_CHARS)
