"""Builds the background tasks that keep the files of this machine's projects and of its teammates' projects."""

from __future__ import annotations

import math
import time
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

from p2pmods.builds.projects.follower import Follower
from p2pmods.builds.projects.go_cache.direct_files import GoRoutes
from p2pmods.builds.projects.go_cache.known_caches import CommandCaches, known_caches
from p2pmods.builds.projects.go_cache.placeholders import PlaceholderCleaner, remove_stored_placeholders
from p2pmods.builds.projects.reports import ProjectReports
from p2pmods.builds.projects.retention.inventory import Inventory
from p2pmods.builds.projects.retention.last_copies import LastCopies
from p2pmods.config.values.values import Replicate
from p2pmods.proxy.maintenance.deduplication import Deduplicator
from p2pmods.proxy.maintenance.disk_limit import limit_in_bytes
from p2pmods.store.datadir.seed_progress import SeedFile
from p2pmods.store.deletion_rule import Demand, background_share

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from p2pmods.base.reports.projects import ReplicationReport
    from p2pmods.builds.replication.confirmations import Confirmations
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.exchange import CatalogExchange
    from p2pmods.builds.replication.extras import Extras
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.builds.replication.keeper import Keeper
    from p2pmods.builds.replication.replicator import Replicator
    from p2pmods.builds.replication.seed_queue import SeedQueue
    from p2pmods.builds.replication.team_needs import TeamNeeds
    from p2pmods.builds.replication.vanished_check import VanishedCheck
    from p2pmods.builds.sessions.session import Session
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.node.builders.core import CoreParts, NodeContext
    from p2pmods.node.builders.fetch import FetchParts
    from p2pmods.node.builders.ingest import IngestParts
    from p2pmods.node.builders.sumdb import SumdbParts
    from p2pmods.node.builders.upstream import UpstreamParts
    from p2pmods.store.deletion_rule import Interest

    _Tasks = dict[str, Callable[[], Awaitable[None]]]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationParts:
    """The result of `build_replication`. A part is None if the settings leave it nothing to do.

    `tasks` run in the background under their names.
    """

    reports: ProjectReports
    exchange: CatalogExchange | None = None
    confirmations: Confirmations | None = None
    replicator: Replicator | None = None
    seed_queue: SeedQueue | None = None
    tasks: _Tasks = field(default_factory=dict)

    def holders(self, team: str, module: ModuleVersion) -> Iterable[str]:
        """Return the members of a team whose catalogs list the version."""
        return () if self.exchange is None else self.exchange.holders(team, module)

    def interest(self) -> Interest:
        """Return who needs each file. Blocks. Raises StoreError."""
        used = {need.name: Demand.USED for _, need in self.reports.used_files.recent()}
        of_team = {} if self.replicator is None else self.replicator.plan.demand
        return self.reports.last_copies.interest(used | of_team)


@dataclass(frozen=True, slots=True)
class _Tracking:
    """The parts that know which files the projects need, and where those files are."""

    follower: Follower
    inventory: Inventory
    routes: GoRoutes
    last_copies: LastCopies


@dataclass(frozen=True, slots=True)
class _Copying:
    """The parts for background downloads. There is no `copier` if the node does not use peers."""

    gate: CopyGate
    extras: Extras
    copier: Copier | None = None
    seed_queue: SeedQueue | None = None


@dataclass(frozen=True, slots=True)
class _TeamReplication:
    """The parts that work with teammates. They are None if the node does not replicate."""

    exchange: CatalogExchange | None = None
    confirmations: Confirmations | None = None
    replicator: Replicator | None = None
    tasks: _Tasks = field(default_factory=dict)


def build_replication(
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    sumdb: SumdbParts,
    ingest: IngestParts,
    fetch: FetchParts,
) -> ReplicationParts:
    """Build the tasks that the `replicate` and `seed` settings ask for.

    Their modules are imported only if they are needed, because `p2pmods run` waits for a temporary node to start.
    """
    config = context.config
    replicator: Replicator | None = None
    tracking = _build_tracking(context, core, lambda: _known_teams(context, core, replicator))
    tasks = _build_linking(context, core)
    placeholders, cleaning = _build_cleaning(context, core, fetch)
    tasks |= cleaning
    if not (core.keeps_projects or core.replicates or (config.seed and fetch.peers is not None)):
        reports = _build_reports(context, core, ingest, fetch, tracking, replicator=None, keeper=None)
        return ReplicationParts(reports=reports, tasks=tasks)

    copying = _build_copying(context, core, upstream, sumdb, ingest, fetch)
    team = _build_team_replication(context, core, sumdb, ingest, fetch, tracking, copying)
    replicator = team.replicator  # From here on, `tracking` gets the catalogs from it.
    tasks |= team.tasks
    keeper = None
    if core.keeps_projects:
        keeper = _build_keeper(context, core, upstream, ingest, fetch, tracking, copying, replicator)
        tasks["following projects"] = partial(tracking.follower.run, core.foreground)
        tasks["recording used modules"] = partial(fetch.used_files.run, core.foreground)
        tasks["keeping projects"] = keeper.run
        tasks["recording last needs"] = partial(
            tracking.last_copies.run, core.foreground, context.limits.projects.poll_interval
        )
        tasks |= _build_cache_filling(context, core, ingest, fetch, tracking, copying, placeholders)
    vanished_check = _build_vanished_check(context, core, upstream, sumdb, fetch, tracking, copying, replicator)
    tasks["checking for vanished versions"] = vanished_check.run
    return ReplicationParts(
        reports=_build_reports(context, core, ingest, fetch, tracking, replicator, keeper),
        exchange=team.exchange,
        confirmations=team.confirmations,
        replicator=replicator,
        seed_queue=copying.seed_queue,
        tasks=tasks,
    )


def _build_tracking(context: NodeContext, core: CoreParts, teams: Callable[[], list[TeamNeeds]]) -> _Tracking:
    follower = Follower(core.projects, context.environ, context.limits.projects)
    inventory = Inventory(context.store)
    routes = GoRoutes.to_node(context.config, context.environ, f"http://localhost:{context.port}")
    last_copies = LastCopies(context.store, core.projects, inventory, teams, saves=True)
    return _Tracking(follower, inventory, routes, last_copies)


def _build_copying(
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    sumdb: SumdbParts,
    ingest: IngestParts,
    fetch: FetchParts,
) -> _Copying:
    """Build the parts that the background downloads share, and the queue of a seed."""
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.extras import Extras
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.builds.replication.seed_queue import SeedQueue

    config = context.config
    swarms, limits = core.swarms, context.limits.mesh.seeds
    gate = CopyGate(core.network, core.foreground, swarms.meshes, config.data, limits)
    extras = Extras(core.projects, fetch.used_files, core.privacy)
    if fetch.peers is None or sumdb.for_peers is None:
        return _Copying(gate, extras)
    copier = Copier(
        context.store,
        fetch.fetcher,
        fetch.peers.private_modules,
        ingest.ingester,
        sumdb.client,
        ingest.stream_prover,
        block_check=fetch.block_check,
        foreground=core.foreground,
        lookup_pacer=upstream.client.lookup_pacer,
        disk_limiter=ingest.disk_limiter,
        peer_sumdb=sumdb.for_peers,
        meshes=swarms.meshes,
        limits=limits,
    )
    seed_queue = SeedQueue(copier, gate, SeedFile(config.data), limits) if config.seed else None
    return _Copying(gate, extras, copier, seed_queue)


def _build_team_replication(
    context: NodeContext,
    core: CoreParts,
    sumdb: SumdbParts,
    ingest: IngestParts,
    fetch: FetchParts,
    tracking: _Tracking,
    copying: _Copying,
) -> _TeamReplication:
    """Build the parts that announce this machine's projects and copy those of teammates."""
    if copying.copier is None or not core.replicates:
        return _TeamReplication()
    from p2pmods.builds.replication.confirmations import Confirmations
    from p2pmods.builds.replication.exchange import CatalogExchange
    from p2pmods.builds.replication.metadata_repair import MetadataRepair
    from p2pmods.builds.replication.plan import Planner, Role
    from p2pmods.builds.replication.replicator import Replicator
    from p2pmods.builds.replication.toolchains import ToolchainNeeds, ToolchainQuota, Toolchains

    config, swarms = context.config, core.swarms

    def role(name: str) -> Role:
        is_agreed = name in swarms.replicating_teams()
        return Role(announces=is_agreed, keeps=is_agreed or (config.seed and config.replicate is None))

    exchange = CatalogExchange(config.data, swarms.meshes, context.limits.projects)
    confirmations = Confirmations(context.store, exchange, tracking.last_copies, ingest.disk_limiter.evicting)
    budget = partial(_disk_budget, context)
    needs = ToolchainNeeds(core.projects, context.environ, time.time, context.limits.projects)
    toolchains = None if config.seed else Toolchains(needs, ToolchainQuota(time.time))
    planner = Planner(
        core.projects,
        tracking.follower,
        copying.extras,
        tracking.inventory,
        tracking.last_copies,
        context.store,
        sumdb.client,
        core.privacy,
        budget,
        config.seed,
        toolchains,
    )
    replicator = Replicator(
        exchange,
        planner,
        copying.copier,
        copying.gate,
        role=role,
        key=lambda: core.key.private,
        limits=context.limits.projects,
    )
    repair = MetadataRepair(
        context.store, sumdb.client, copying.copier, copying.gate, swarms.meshes, context.limits.projects
    )
    tasks: _Tasks = {
        "the exchange of projects": partial(exchange.run, core.foreground),
        "announcing projects": replicator.announce,
        "copying projects": replicator.copy,
        "completing copies": repair.run,
    }
    return _TeamReplication(exchange, confirmations, replicator, tasks)


def _build_keeper(
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    ingest: IngestParts,
    fetch: FetchParts,
    tracking: _Tracking,
    copying: _Copying,
    replicator: Replicator | None,
) -> Keeper:
    """Build the part that fetches the files of this machine's projects."""
    from p2pmods.builds.replication.keeper import Downloader, Keeper, RetrySchedule
    from p2pmods.builds.replication.missing_files import MissingExtras, MissingFiles
    from p2pmods.builds.replication.teammates import Teammates

    privacy, limits = core.privacy, context.limits.projects
    budget = partial(_own_budget, context, replicator)
    files = MissingFiles(
        core.projects,
        tracking.inventory,
        fetch.local_files,
        privacy,
        ingest.path_review,
        toolchains=lambda: () if replicator is None else replicator.plan.toolchains,
        optional=MissingExtras(copying.extras, tracking.inventory, fetch.local_files, budget, limits),
    )
    downloader = Downloader(fetch.fetcher, copying.copier, ingest.prover, privacy, upstream.client.download_pacer)
    teammates = Teammates(core.swarms.meshes, lambda: replicator and replicator.catalog_cursors())

    def is_online() -> bool:
        return not upstream.client.state.is_down and not upstream.client.paused_logins

    retries = RetrySchedule(teammates, is_online, copying.gate, privacy, limits)
    return Keeper(files, downloader, retries, copying.gate, privacy, limits)


def _build_cache_filling(
    context: NodeContext,
    core: CoreParts,
    ingest: IngestParts,
    fetch: FetchParts,
    tracking: _Tracking,
    copying: _Copying,
    placeholders: PlaceholderCleaner | None,
) -> _Tasks:
    """Return the task that copies private modules to and from Go's module cache, if this is a workstation."""
    config = context.config
    if not tracking.routes.is_workstation or placeholders is None or config.module_cache is None:
        return {}
    from p2pmods.builds.replication.cache_collector import CacheCollector
    from p2pmods.builds.replication.cache_filler import CacheFiller
    from p2pmods.builds.replication.cache_observer import CacheObserver
    from p2pmods.builds.replication.cache_remover import CacheRemover
    from p2pmods.builds.replication.urgent_copies import UrgentCopies

    collector = CacheCollector(
        context.store,
        tracking.inventory,
        ingest.ingester,
        core.privacy,
        ingest.path_review,
        context.environ,
        context.limits.projects,
    )
    observer = CacheObserver(
        core.projects,
        tracking.follower,
        fetch.used_files,
        context.store,
        placeholders=placeholders,
        privacy=core.privacy,
        routes=tracking.routes,
        default_cache=config.module_cache,
        limits=context.limits.projects,
    )
    filler = CacheFiller(
        core.projects,
        tracking.inventory,
        context.store,
        observer=observer,
        collector=collector,
        remover=CacheRemover(core.projects, tracking.follower, context.store, context.limits.projects),
        copies=UrgentCopies(copying.copier, copying.gate, core.privacy, context.limits.projects),
        gate=copying.gate,
        go_settings=core.go_settings,
        limits=context.limits.projects,
    )
    return {"filling Go's module cache": filler.run}


def _build_vanished_check(
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    sumdb: SumdbParts,
    fetch: FetchParts,
    tracking: _Tracking,
    copying: _Copying,
    replicator: Replicator | None,
) -> VanishedCheck:
    """Build the part that notices when the upstream stops serving a needed zip."""
    from p2pmods.builds.replication.vanished_check import VanishedCheck

    return VanishedCheck(
        store=context.store,
        projects=core.projects,
        last_copies=tracking.last_copies,
        upstream=upstream.client,
        block_check=fetch.block_check,
        module_cache=fetch.local_files.module_cache,
        privacy=core.privacy,
        network=core.network,
        gate=copying.gate,
        changes=lambda: (
            core.projects.version,
            tracking.inventory.version,
            replicator and replicator.catalog_cursors(),
        ),
        sumdb_name=sumdb.client.name,
        limits=context.limits.policy,
    )


def _build_reports(
    context: NodeContext,
    core: CoreParts,
    ingest: IngestParts,
    fetch: FetchParts,
    tracking: _Tracking,
    replicator: Replicator | None,
    keeper: Keeper | None,
) -> ProjectReports:
    """Build the reports on projects, which even a node without background downloads has."""
    return ProjectReports(
        core.projects,
        tracking.follower,
        fetch.used_files,
        tracking.inventory,
        tracking.last_copies,
        context.store,
        fetch.local_files,
        tracking.routes,
        replicator,
        lambda: None if keeper is None else _report(keeper, replicator, context, core, ingest),
        is_withheld=ingest.path_review.forbids_download,
        withheld_reason=ingest.path_review.reason,
        is_unfollowable=core.privacy.is_unfollowable,
        progress=None if keeper is None else keeper.progress,
    )


def _build_linking(context: NodeContext, core: CoreParts) -> _Tasks:
    """Return the task that shares the space of zips with Go's module caches.

    There is none if the `module_cache` setting is off or the node is parallel.
    """
    default = context.config.module_cache
    if default is None or context.store.original is not None:
        return {}
    commands = CommandCaches()
    deduplicator = Deduplicator(
        context.store,
        lambda: known_caches(core.projects, default, commands.directories()),
        core.foreground.wait_idle,
        context.limits.maintenance,
    )

    def record_cache(session: Session) -> None:
        if session.client_env is not None and commands.add(session.client_env.environ):
            deduplicator.sweep_soon()

    core.sessions.on_ended.append(record_cache)
    core.projects.on_git_download.append(lambda _command: deduplicator.sweep_soon())
    return {"linking zips to Go's module cache": deduplicator.run}


def _build_cleaning(
    context: NodeContext, core: CoreParts, fetch: FetchParts
) -> tuple[PlaceholderCleaner | None, _Tasks]:
    """Return the cleaner of Go's module caches unless `module_cache` is off, and the tasks for placeholders."""
    tasks: _Tasks = {}
    if not context.is_temporary:
        tasks["removing stored placeholders"] = partial(remove_stored_placeholders, context.store)
    if context.config.module_cache is None:
        return None, tasks
    cleaner = PlaceholderCleaner(context.store, core.projects, context.config.module_cache)
    fetch.used_files.on_placeholder.append(cleaner.record_served)
    tasks["removing placeholders"] = cleaner.run
    if not context.is_temporary:
        tasks["removing old placeholders"] = cleaner.remove_old
    return cleaner, tasks


def _known_teams(context: NodeContext, core: CoreParts, replicator: Replicator | None) -> list[TeamNeeds]:
    """Return the teams' catalogs. A node that does not exchange them has those of an earlier run. Blocks."""
    if replicator is not None:
        return replicator.known_teams()
    if not (teams := core.privacy.shared.swarms):
        return []
    from p2pmods.builds.replication.team_needs import TeamNeeds

    return [TeamNeeds.read(context.config.data, team) for team in teams]


def _own_budget(context: NodeContext, replicator: Replicator | None, demand: Demand) -> float:
    """Return the part of `_disk_budget` that is not taken by teammates' files with a higher demand."""
    for_others = {} if replicator is None else replicator.plan.for_others
    return _disk_budget(context) - sum(size for level, size in for_others.items() if level > demand)


def _disk_budget(context: NodeContext) -> float:
    """Return the bytes that the files of this machine and of its teammates may take."""
    config = context.config
    limit = limit_in_bytes(config.disk_limit, config.data)
    return math.inf if limit is None else limit * background_share(is_seed=config.seed)


def _report(
    keeper: Keeper, replicator: Replicator | None, context: NodeContext, core: CoreParts, ingest: IngestParts
) -> ReplicationReport:
    agreed = core.swarms.replicating_teams()
    problem = keeper.problem or (None if replicator is None else replicator.problem)
    may_agree = replicator is not None and context.config.replicate is None
    return {
        "mode": Replicate.TEAM if agreed and replicator is not None else Replicate.OWN,
        "unasked": [name for name in core.swarms.teams() if may_agree and name not in agreed],
        "kept": 0 if replicator is None else replicator.plan.kept,
        "skipped": 0 if replicator is None else replicator.plan.skipped,
        "problem": None if problem is None else problem.text,
        "code": "" if problem is None else problem.code,
        "last_copy_bytes": ingest.disk_limiter.last_copy_bytes,
    }
