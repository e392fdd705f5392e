"""Implements `p2pmods clean`: evict the zips that the node would not download again, but could.

It applies the deletion rule with a wish for all the space, and a need for none.
"""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.go.gomod.module import FileKind
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.protocol.replication.needs import Need
from p2pmods.proxy.maintenance.eviction import Eviction
from p2pmods.proxy.maintenance.upstream_probes import UpstreamProbes
from p2pmods.sources.upstream.vcs import clones
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.deletion_rule import Backup, Demand, Shortage
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from p2pmods.base.reports.common import TrafficReport
    from p2pmods.base.reports.modules import CleanReport
    from p2pmods.node.control.store_commands import StoreCommands
    from p2pmods.store.types import StoredFile

_REASON: Final = "the cache was cleaned"


def clean(commands: StoreCommands) -> CleanReport:
    """Evict zips and clones, and return `clean --json`. Call it in a trio worker thread. Raises StoreError."""
    store = commands.store
    commands.projects.follower.check_trees()  # A go.sum may have changed a moment ago.
    interest = partial(commands.projects.last_copies.interest, _demand(commands))
    probes = UpstreamProbes(store, commands.upstream, lambda _path: True)
    eviction = Eviction(store, interest, {Backup.UPSTREAM: probes.confirm}, has_bucket=commands.writes_to_bucket)
    for file, row in eviction.files.items():
        if not _came_from_a_proxy(commands, row):
            file.backup = Backup.NONE
    chosen = trio.from_thread.run(eviction.choose, Shortage(wished=math.inf))
    trio.from_thread.run(commands.projects.used_files.forget, {str(file.key) for file in chosen})
    report = empty_report()
    report["linked"] = {"files": store.linked.files, "bytes": store.linked.bytes}
    report["offline"] = probes.has_failed
    for size in eviction.delete(chosen, _REASON):
        _count(report["freed"], size)
    kept = {Demand.NONE: report["irreplaceable"], Demand.ANNOUNCED: report["team"]}
    for file in eviction.files.keys() - chosen:
        if file.key.kind is FileKind.ZIP:
            _count(kept.get(file.demand, report["projects"]), file.size)
    report["freed"]["bytes"] += sum(clones.evict(Layout(store.data).clones, 0))
    return report


def _count(total: TrafficReport, size: int) -> None:
    total["files"] += 1
    total["bytes"] += size


def empty_report() -> CleanReport:
    return {
        "freed": _none(),
        "projects": _none(),
        "team": _none(),
        "irreplaceable": _none(),
        "linked": _none(),
        "offline": False,
    }


def _none() -> TrafficReport:
    return {"files": 0, "bytes": 0}


def _demand(commands: StoreCommands) -> dict[str, Demand]:
    """Return the files of the team and of the listed projects. Recent use by a local command does not count."""
    last_copies = commands.projects.last_copies
    announced = set[str]().union(*(team.announced() for team in last_copies.teams()))
    names = announced & last_copies.record().names
    if copied := set[str]().union(*(team.copied_for_teammates() for team in last_copies.teams())):
        names |= copied | _toolchains_for_teammates(commands)
    projects = commands.projects.projects
    own = {need.name for project in projects.all() for need in project.rest}
    listed = {report["directory"] for report in commands.projects.resting()}
    own.update(need.name for project in projects.resting() if project.directory in listed for need in project.needs())
    return dict.fromkeys(names, Demand.ANNOUNCED) | dict.fromkeys(own, Demand.OWN)


def _toolchains_for_teammates(commands: StoreCommands) -> set[str]:
    """Return the toolchains that teammates' projects need here. If no node can say which, it may be any."""
    if (team := commands.projects.team) is None:
        names = {str(file.key) for file in commands.store.kept.all()}
    else:
        names = {name for name, demand in team.demand().items() if demand is Demand.KEPT_FOR_TEAM}
    return {name for name in names if is_toolchain(Need(name).path)}


def _came_from_a_proxy(commands: StoreCommands, file: StoredFile) -> bool:
    """Return whether a zip is a public one that a proxy can be expected to keep serving.

    A tag in version control may disappear, and an imported module may be one that the upstream never had.
    """
    if commands.is_unverifiable(file.key.module.path) or commands.store.marks(file.key.module):
        return False
    return file.proven and file.source.kind not in (SourceKind.VCS, SourceKind.IMPORT)
