"""Implements `p2pmods clean`: evict the zips that nobody needs and that can be downloaded again."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.concurrency.supervision import stop_if_cancelled
from p2pmods.maintenance.disk_limit import evictable_zips
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.replication.team import read_catalogs
from p2pmods.store.datadir.identity_file import saved_node_id
from p2pmods.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from p2pmods.config.joined_swarms import PrivateSwarm
    from p2pmods.control.store_commands import StoreCommands
    from p2pmods.reports.common import TrafficReport
    from p2pmods.reports.modules import CleanReport
    from p2pmods.store.types import StoredZip

_REASON: Final = "the cache was cleaned"


def clean(commands: StoreCommands, teams: Iterable[PrivateSwarm]) -> CleanReport:
    """Evict zips and return `clean --json`. Blocks. Raises StoreError."""
    store, projects = commands.store, commands.projects.projects
    own = {need.name for project in projects.all() for need in project.needs(projects.platforms)}
    announced, is_offline = _needed_by_teammates(store.data, teams), commands.is_offline()
    uploads = store.bucket_queue.zips() if commands.writes_to_bucket else {}
    report = empty_report()
    report["offline"] = is_offline
    for entry in evictable_zips(store):
        stop_if_cancelled()
        module, size = entry.key.module, entry.size
        if str(entry.key) in own:
            total = report["projects"]
        elif str(entry.key) in announced:
            total = report["team"]
        elif not (uploads.get((module.path, module.version), True) and _is_replaceable(commands, entry, is_offline)):
            total = report["irreplaceable"]
        elif size := store.evict(entry, _REASON):
            total = report["freed"]
        else:  # A build has just requested it.
            continue
        total["files"] += 1
        total["bytes"] += size
    return report


def empty_report() -> CleanReport:
    return {"freed": _none(), "projects": _none(), "team": _none(), "irreplaceable": _none(), "offline": False}


def _none() -> TrafficReport:
    return {"files": 0, "bytes": 0}


def _needed_by_teammates(data: Path, teams: Iterable[PrivateSwarm]) -> set[str]:
    """Return the names of the files that teammates have announced, whether or not others have copies too."""
    names, this_node = set[str](), saved_node_id(data)
    for team in teams:
        catalogs = read_catalogs(data, Swarm(team.name, team.secret))
        for node, catalog in catalogs.members.items():
            for summary in catalog.announcement.sets if node != this_node else ():
                names.update(need.name for need in catalogs.sets[summary.digest].needs)
    return names


def _is_replaceable(commands: StoreCommands, entry: StoredZip, is_offline: bool) -> bool:
    """Return whether a zip is a public one that the upstream can be expected to serve again.

    A tag in version control may disappear, and an imported module may be one that the upstream never had.
    """
    store, module = commands.store, entry.key.module
    if (is_offline and not entry.in_module_cache) or commands.is_unverifiable(module.path) or store.marks(module):
        return False
    stored = store.file_rows.get(entry.key)
    return stored is not None and stored.proven and stored.source.kind not in (SourceKind.VCS, SourceKind.IMPORT)
