"""Implements `p2pmods clean`: evict the zips that nobody needs and that can be downloaded again.

The node's last impression of the upstream and of Go's module cache may be hours old, so both are checked again for
each zip. A zip whose other copy cannot be confirmed is kept.
"""

from __future__ import annotations

import filecmp
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import fail_fast
from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.builds.replication.team import read_catalogs
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.proxy.maintenance.disk_limit import evictable_zips
from p2pmods.sources.upstream.blocked_versions import Availability
from p2pmods.sources.upstream.errors import PolicyRefusal
from p2pmods.sources.upstream.vcs import clones
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.base.reports.common import TrafficReport
    from p2pmods.base.reports.modules import CleanReport
    from p2pmods.config.joined_swarms import PrivateSwarm
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.node.control.store_commands import StoreCommands
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.types import StoredZip

_REASON: Final = "the cache was cleaned"
MAX_PROBES: Final = 8  # concurrent requests; this many failures in a row also count as an outage
CONNECT_TIMEOUT: Final = 3.5  # seconds for each step of connecting to the upstream
PROBE_TIMEOUT: Final = 10.0  # seconds


def clean(commands: StoreCommands, teams: Iterable[PrivateSwarm]) -> CleanReport:
    """Evict zips and clones, and return `clean --json`. Call it in a trio worker thread. Raises StoreError."""
    store, projects = commands.store, commands.projects.projects
    commands.projects.follower.check_trees()  # A go.sum may have changed a moment ago.
    own = {need.name for project in projects.all() for need in (*project.needs(projects.platforms), *project.rest)}
    announced = _needed_by_teams(commands, teams)
    uploads = store.bucket_queue.zips() if commands.writes_to_bucket else {}
    report = empty_report()
    unneeded = []
    for entry in evictable_zips(store):
        stop_if_cancelled()
        module = entry.key.module
        if str(entry.key) in own:
            _count(report["projects"], entry.size)
        elif str(entry.key) in announced:
            _count(report["team"], entry.size)
        elif uploads.get((module.path, module.version), True) and _came_from_a_proxy(commands, entry):
            unneeded.append(entry)
        else:
            _count(report["irreplaceable"], entry.size)
    found = trio.from_thread.run(_probe, commands.upstream, [entry.key for entry in unneeded])
    for entry in unneeded:
        stop_if_cancelled()
        availability = found.get(entry.key, Availability.UNKNOWN)
        is_unknown = availability is Availability.UNKNOWN
        report["offline"] |= is_unknown
        if not (availability is Availability.SERVED or (is_unknown and _is_in_module_cache(commands, entry.key))):
            _count(report["irreplaceable"], entry.size)
        elif size := store.evict(replace(entry, in_module_cache=False), _REASON):  # unless a build has just used it
            _count(report["freed"], size)
    report["freed"]["bytes"] += sum(clones.evict(Layout(store.data).clones, 0))
    return report


async def _probe(get_upstream: Callable[[], Upstream | None], keys: list[FileKey]) -> dict[FileKey, Availability]:
    """Check which of the zips the upstream serves now. During an outage, the result lacks some of them."""
    found: dict[FileKey, Availability] = {}
    remaining = iter(keys)
    failures = 0

    async def work(upstream: Upstream) -> None:
        nonlocal failures
        for key in remaining:
            found[key] = Availability.UNKNOWN
            with fail_fast(CONNECT_TIMEOUT), trio.move_on_after(PROBE_TIMEOUT):
                try:
                    found[key] = await upstream.probe_zip(key, corporate_only=False, reads_body=True)
                except PolicyRefusal:
                    found[key] = Availability.ABSENT
            failures = failures + 1 if found[key] is Availability.UNKNOWN else 0
            if failures >= MAX_PROBES:
                nursery.cancel_scope.cancel()
                return

    if keys and (upstream := get_upstream()) is not None:
        async with trio.open_nursery() as nursery:
            for _ in range(MAX_PROBES):
                nursery.start_soon(work, upstream)
    return found


def _count(total: TrafficReport, size: int) -> None:
    total["files"] += 1
    total["bytes"] += size


def empty_report() -> CleanReport:
    return {"freed": _none(), "projects": _none(), "team": _none(), "irreplaceable": _none(), "offline": False}


def _none() -> TrafficReport:
    return {"files": 0, "bytes": 0}


def _needed_by_teams(commands: StoreCommands, teams: Iterable[PrivateSwarm]) -> set[str]:
    """Return the names of the files that any member has announced, or that this node is about to announce."""
    names = set[str]()
    for team in teams:
        names |= trio.from_thread.run(commands.projects.used_files.names)
        for item in read_catalogs(commands.store.data, Swarm(team.name, team.secret)).sets.values():
            names.update(need.name for need in item.needs)
    return names


def _came_from_a_proxy(commands: StoreCommands, entry: StoredZip) -> bool:
    """Return whether a zip is a public one that a proxy can be expected to keep serving.

    A tag in version control may disappear, and an imported module may be one that the upstream never had.
    """
    store, module = commands.store, entry.key.module
    if commands.is_unverifiable(module.path) or store.marks(module):
        return False
    stored = store.file_rows.get(entry.key)
    return stored is not None and stored.proven and stored.source.kind not in (SourceKind.VCS, SourceKind.IMPORT)


def _is_in_module_cache(commands: StoreCommands, key: FileKey) -> bool:
    """Return whether Go's module cache has the same bytes as the store."""
    cache = commands.local_files.module_cache
    other = None if cache is None else cache.find(key)
    stored = commands.store.file_rows.get(key)
    try:
        return other is not None and stored is not None and filecmp.cmp(stored.path, other, shallow=False)
    except OSError:
        return False
