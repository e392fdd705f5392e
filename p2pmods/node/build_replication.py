"""Builds the background tasks that keep the files of this machine's projects and of its teammates' projects."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

from p2pmods.config.values import Replicate
from p2pmods.mesh.team.roster import has_catalogs
from p2pmods.proxy.maintenance.disk_limit import limit_in_bytes
from p2pmods.store.datadir.seed_progress import SeedFile
from p2pmods.store.eviction_and_withdrawal import LAPTOP_SHARE, TEAM_WATER, Demand

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from p2pmods.base.reports.projects import ReplicationReport
    from p2pmods.builds.projects.registry import Projects
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.builds.replication.keeper import Keeper
    from p2pmods.builds.replication.replicator import Replicator
    from p2pmods.builds.replication.seed_queue import SeedQueue
    from p2pmods.builds.sessions.build_watcher import BuildWatcher
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.node.build_core import CoreParts, NodeContext
    from p2pmods.node.build_fetch import FetchParts
    from p2pmods.node.build_ingest import IngestParts
    from p2pmods.node.build_sumdb import SumdbParts
    from p2pmods.node.build_upstream import UpstreamParts


@dataclass(slots=True, kw_only=True)
class ReplicationParts:
    """The result of `build_replication`. A part is None if the settings leave it nothing to do.

    `services` register request handlers in a mesh, and `tasks` run in the background under their names.
    """

    gate: CopyGate | None = None
    keeper: Keeper | None = None
    replicator: Replicator | None = None
    seed_queue: SeedQueue | None = None
    services: list[Callable[[Mesh], None]] = field(default_factory=list)
    tasks: dict[str, Callable[[], Awaitable[None]]] = field(default_factory=dict)


def build_replication(
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    sumdb: SumdbParts,
    ingest: IngestParts,
    fetch: FetchParts,
) -> ReplicationParts:
    """Build the tasks that the `replicate` and `seed` settings ask for.

    A temporary node and a CI job are gone before their copies could help anyone, so they take no part in a team's
    replication. Their modules are not even imported, because `p2pmods run` waits for such a node to start.
    """
    config, parts = context.config, ReplicationParts()
    ingest.disk_limiter.demand = partial(_demand, fetch.projects, parts)
    is_lasting = not context.is_temporary and not context.environ.get("CI")
    is_off = config.replicate is Replicate.OFF
    keeps_own = not is_off and (is_lasting or (config.replicate is not None and not context.is_temporary))
    # A node that has been turned off still withdraws what it has announced.
    joins_teams = is_lasting and fetch.peers is not None and (not is_off or has_catalogs(config.data))
    is_seed = config.seed and fetch.peers is not None
    if not (keeps_own or joins_teams or is_seed):
        return parts
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.builds.replication.seed_queue import SeedQueue

    swarms, limits = core.swarms, context.limits.mesh.seeds
    gate = parts.gate = CopyGate(core.network, core.foreground, swarms.meshes, config.data, limits)
    copier = None
    if fetch.peers is not None:
        copier = Copier(
            context.store,
            fetch.fetcher,
            fetch.peers.private_modules,
            ingest.ingester,
            sumdb.client,
            ingest.stream_prover,
            block_check=fetch.block_check,
            foreground=core.foreground,
            disk_limiter=ingest.disk_limiter,
            peer_sumdb=sumdb.for_peers,
            meshes=swarms.meshes,
            limits=limits,
        )
        if is_seed:
            parts.seed_queue = SeedQueue(copier, gate, SeedFile(config.data), limits)
            parts.services.append(parts.seed_queue.serve)
        if joins_teams:
            _add_replicator(parts, gate, copier, context, core, sumdb, fetch)
    if keeps_own:
        _add_keeper(parts, gate, copier, context, core, upstream, fetch)
    return parts


def _add_keeper(
    parts: ReplicationParts,
    gate: CopyGate,
    copier: Copier | None,
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    fetch: FetchParts,
) -> None:
    from p2pmods.builds.replication.extras import Extras
    from p2pmods.builds.replication.keeper import Keeper
    from p2pmods.builds.replication.teammates import Teammates

    def budget(demand: Demand) -> float:
        for_others = {} if parts.replicator is None else parts.replicator.plan.for_others
        return _disk_budget(context) - sum(size for level, size in for_others.items() if level > demand)

    limits, reports = context.limits.projects, fetch.project_reports
    keeper = parts.keeper = Keeper(
        fetch.projects,
        reports.inventory,
        fetch.fetcher,
        copier,
        gate,
        extras=Extras(fetch.projects, fetch.used_files, core.privacy),
        budget=budget,
        privacy=core.privacy,
        teammates=Teammates(core.swarms.meshes, lambda: parts.replicator and parts.replicator.catalog_cursors()),
        is_online=lambda: not upstream.client.state.is_down,
        limits=limits,
    )
    reports.replication = partial(_report, parts, keeper, context, core)
    fetch.projects.is_followed = True
    parts.tasks |= {"following projects": partial(reports.follower.run, core.foreground)}
    parts.tasks |= {"keeping projects": keeper.run}


def _add_replicator(
    parts: ReplicationParts,
    gate: CopyGate,
    copier: Copier,
    context: NodeContext,
    core: CoreParts,
    sumdb: SumdbParts,
    fetch: FetchParts,
) -> None:
    from p2pmods.builds.replication.exchange import CatalogExchange
    from p2pmods.builds.replication.extras import Extras
    from p2pmods.builds.replication.plan import Planner, Role
    from p2pmods.builds.replication.replicator import Replicator

    config, limits, reports = context.config, context.limits.projects, fetch.project_reports

    def role(name: str) -> Role:
        is_agreed = name in _agreed_teams(context, core)
        return Role(announces=is_agreed, keeps=is_agreed or (config.seed and config.replicate is None))

    exchange = CatalogExchange(config.data, core.swarms.meshes, limits)
    extras = Extras(fetch.projects, fetch.used_files, core.privacy)
    budget = partial(_disk_budget, context)
    planner = Planner(
        fetch.projects,
        reports.follower,
        extras,
        reports.inventory,
        context.store,
        sumdb.client,
        core.privacy,
        budget,
        config.seed,
    )
    replicator = parts.replicator = Replicator(
        exchange, planner, copier, gate, role=role, key=lambda: core.key.private, limits=limits
    )
    fetch.used_files.is_wanted = lambda: bool(_agreed_teams(context, core))
    reports.copies = lambda project, is_ready: replicator.plan.copies_of(project, is_ready)
    reports.team_use = replicator.team_use
    reports.announced = replicator.announced
    parts.services.append(exchange.serve)
    parts.tasks |= {"the exchange of projects": partial(exchange.run, core.foreground)}
    parts.tasks |= {"recording used modules": partial(fetch.used_files.run, core.foreground)}
    parts.tasks |= {"announcing projects": replicator.announce, "copying projects": replicator.copy}


def _disk_budget(context: NodeContext) -> float:
    """Return the bytes that the files of this machine and of its teammates may take."""
    config = context.config
    limit = limit_in_bytes(config.disk_limit, config.data)
    return math.inf if limit is None else limit * (TEAM_WATER if config.seed else LAPTOP_SHARE)


def _agreed_teams(context: NodeContext, core: CoreParts) -> list[str]:
    """Return the names of the teams with which the user has agreed to replicate projects."""
    setting = context.config.replicate
    teams = core.swarms.teams().values()
    return [team.name for team in teams if setting is Replicate.TEAM or (setting is None and team.replicates)]


def _report(parts: ReplicationParts, keeper: Keeper, context: NodeContext, core: CoreParts) -> ReplicationReport:
    replicator, agreed = parts.replicator, _agreed_teams(context, core)
    problem = keeper.problem or (None if replicator is None else replicator.problem)
    may_agree = replicator is not None and context.config.replicate is None
    return {
        "mode": Replicate.TEAM if agreed and replicator is not None else Replicate.OWN,
        "unasked": [name for name in core.swarms.teams() if may_agree and name not in agreed],
        "kept": 0 if replicator is None else replicator.plan.kept,
        "skipped": 0 if replicator is None else replicator.plan.skipped,
        "problem": None if problem is None else problem.text,
        "code": "" if problem is None else problem.code,
    }


def _demand(projects: Projects, parts: ReplicationParts) -> Mapping[str, Demand]:
    """Return who needs each file, by its name. Blocks."""
    own = {need.name: Demand.OWN for project in projects.all() for need in project.needs(projects.platforms)}
    rest = {need.name: Demand.REPOSITORY for project in projects.all() for need in project.rest}
    return {**rest, **({} if parts.replicator is None else parts.replicator.plan.demand), **own}


def watch_builds(parts: ReplicationParts, context: NodeContext, watcher: BuildWatcher) -> None:
    """Learn of projects from running builds, and make background downloads yield to those builds."""
    if parts.keeper is not None:
        watcher.project_limits = context.limits.projects
    if parts.gate is not None:
        parts.gate.is_compiling = lambda: watcher.is_compiling
