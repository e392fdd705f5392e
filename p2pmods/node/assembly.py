"""Builds all parts of a node in dependency order, starts their tasks, and stops them.

Each function in `builders/` takes the results of the earlier ones and returns a frozen dataclass. To give a component
a new dependency or setting, change the builder of its package; this file changes only when a part gets a new task.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import error_boundary, supervised
from p2pmods.node.builders.api import ApiParts, build_api
from p2pmods.node.builders.control import ControlParts, build_control
from p2pmods.node.builders.core import CoreParts, NodeContext, build_core
from p2pmods.node.builders.fetch import FetchParts, build_fetch
from p2pmods.node.builders.ingest import IngestParts, build_ingest
from p2pmods.node.builders.replication import ReplicationParts, build_replication
from p2pmods.node.builders.sharing import SharingParts, build_sharing
from p2pmods.node.builders.sumdb import SumdbParts, build_sumdb
from p2pmods.node.builders.upstream import UpstreamParts, build_upstream
from p2pmods.node.handle import Node
from p2pmods.node.node_file import NodeFile, remove_node_file, write_node_file
from p2pmods.node.parallel_merger import TEMPORARY_POLL_INTERVAL, ParallelMerger
from p2pmods.node.parallel_records import RecordMerger
from p2pmods.node.pending_saves import PendingSaves
from p2pmods.node.status import StatusReporter
from p2pmods.proxy.maintenance.upstream_probes import UpstreamProbes
from p2pmods.store.deletion_rule import Backup

if TYPE_CHECKING:
    import socket
    from collections.abc import Sequence
    from contextlib import ExitStack

    from p2pmods.config.state.state_file import StateFile
    from p2pmods.proxy.maintenance.eviction import Confirm


log = structlog.get_logger()

SHUTDOWN_TIMEOUT: Final = 10.0  # seconds to leave the swarms and to write the remaining files to the store


@dataclass(frozen=True, slots=True)
class NodeParts:
    """The parts of a node that has been built. `serve` runs them."""

    context: NodeContext
    core: CoreParts
    upstream: UpstreamParts
    sumdb: SumdbParts
    ingest: IngestParts
    fetch: FetchParts
    replication: ReplicationParts
    sharing: SharingParts
    control: ControlParts
    api: ApiParts
    saves: PendingSaves


def build_node(context: NodeContext, cleanup: ExitStack) -> NodeParts:
    """Build a node without starting any task. Raises CannotListenForPeers.

    `cleanup` saves the state files, and closes the sockets to upstreams and peers. The caller must unwind it only
    after all tasks have ended.
    """
    # Two cycles: eviction asks the swarms which zips peers have, and the meshes serve what is fetched through them.
    core: CoreParts = build_core(context, lambda: ingest.disk_limiter.full_reason(), lambda: sharing.mesh_parts)
    cleanup.callback(core.swarms.close)
    upstream = build_upstream(context, core)
    cleanup.callback(upstream.proxy.close)
    bucket = None
    if context.config.bucket is not None:
        from p2pmods.node.builders.bucket import BucketBuilder

        bucket = BucketBuilder(context.config.bucket, context, core, upstream.proxy.web_logins)
    sumdb = build_sumdb(context, core, upstream, None if bucket is None else bucket.log_copy)
    # Two more: eviction spares what replication has copied, and a manifest must match the files just fetched.
    ingest: IngestParts = build_ingest(
        context,
        core,
        upstream,
        sumdb,
        lambda: replication.interest(),
        lambda: _backups(context, core, upstream, replication, sharing),
        lambda key: fetch.fetcher.get_uncommitted(key),
    )
    fetch: FetchParts = build_fetch(context, core, upstream, sumdb, ingest, bucket)
    replication: ReplicationParts = build_replication(context, core, upstream, sumdb, ingest, fetch)
    sharing: SharingParts = build_sharing(context, core, upstream, sumdb, ingest, fetch, replication, bucket)
    # A cycle: the servers answer with the status report, which describes them.
    control = build_control(
        context, core, upstream, sumdb, ingest, fetch, replication.reports, lambda commands: status.report(commands)
    )
    api = build_api(context, core, upstream, sumdb, ingest, fetch, sharing, control)
    core.swarms.bind()  # The first mesh needs the services that the features have added.
    status: StatusReporter = StatusReporter(
        context, core, upstream, sumdb, ingest, fetch, sharing, control.go_sessions, api
    )
    files = partial(_state_files, context, core, upstream, fetch, replication)
    saves = PendingSaves(files, context.limits.projects.poll_interval)
    cleanup.callback(saves.finish)
    return NodeParts(context, core, upstream, sumdb, ingest, fetch, replication, sharing, control, api, saves)


def _state_files(
    context: NodeContext, core: CoreParts, upstream: UpstreamParts, fetch: FetchParts, replication: ReplicationParts
) -> list[StateFile]:
    """Return the files to flush. The rosters and the cache history are flushed in each round of their own tasks."""
    files = [*core.privacy.files, core.names.file, context.store.vanished.file, upstream.logins.file]
    files += core.projects.file, fetch.used_files.file, replication.reports.last_copies.file
    if replication.seed_queue is not None:
        files.append(replication.seed_queue.file)
    if replication.exchange is not None:
        files += replication.exchange.files()
    return files


def _backups(
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    replication: ReplicationParts,
    sharing: SharingParts,
) -> dict[Backup, Confirm]:
    """Return the ways in which this node can confirm that a file exists elsewhere."""
    probes = UpstreamProbes(context.store, lambda: upstream.client, core.privacy.counts_as_public)
    backups: dict[Backup, Confirm] = {
        Backup.UPSTREAM: probes.confirm,
        Backup.UPSTREAM_CONTENT: probes.confirm_content,
    }
    if sharing.bucket_writer is not None:
        backups[Backup.BUCKET] = sharing.bucket_writer.confirm
    if replication.confirmations is not None:
        backups[Backup.TEAM] = replication.confirmations.confirm
    return backups


async def serve(parts: NodeParts, listeners: Sequence[socket.socket], task_status: trio.TaskStatus[Node]) -> None:
    """Serve on `listeners` until canceled. Pass the Node to `task_status` once it accepts requests."""
    swarms = parts.core.swarms
    await _start_background_tasks(parts)
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(parts.api.server.run, listeners)
            nursery.start_soon(swarms.finish_uploads)
            await _keep_node_file(parts, task_status)
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT):
            uploads = [] if parts.sharing.bucket_writer is None else [parts.sharing.bucket_writer.finish]
            for step in (swarms.graceful_leave, parts.ingest.write_behind.wait_empty, *uploads):
                with error_boundary("stopping"):
                    await step()


async def _keep_node_file(parts: NodeParts, task_status: trio.TaskStatus[Node]) -> None:
    """Write node.json, report the node as started, and keep the file up to date. Remove it when canceled.

    The file must exist only while the node accepts requests. A command that finds the file but gets no response
    concludes that the node is frozen.
    """
    swarms = parts.core.swarms
    try:
        _save_node_file(parts)
        swarms.on_change.append(partial(_save_node_file, parts))
        task_status.started(_node_handle(parts))
        await trio.sleep_forever()
    finally:
        swarms.on_change.clear()  # a mesh that stops from now on must not bring node.json back
        remove_node_file(parts.context.config.data)


async def _start_background_tasks(parts: NodeParts) -> None:
    background, swarms = parts.context.background, parts.core.swarms
    background.start_soon(supervised, "network policy", parts.core.network.run)
    background.start_soon(supervised, "GONOPROXY guard", parts.core.gonoproxy_guard.run)
    background.start_soon(supervised, "saving state files", parts.saves.run)
    await background.start(parts.ingest.maintenance.run)
    await parts.upstream.start(background)
    await background.start(supervised, "checksum database", parts.sumdb.client.run)
    if parts.context.store.original is None:
        await _start_merging(parts.context, parts.core, parts.sumdb)
    await swarms.start()
    await background.start(supervised, "private module withdrawal", swarms.watch_private_patterns)
    await background.start(supervised, "commands", parts.core.sessions.run)
    for name, work in (parts.api.tasks | parts.replication.tasks).items():
        background.start_soon(supervised, name, work)
    if parts.sharing.bucket_writer is not None:
        background.start_soon(supervised, "uploads to the bucket", parts.sharing.bucket_writer.run)


async def _start_merging(context: NodeContext, core: CoreParts, sumdb: SumdbParts) -> None:
    records = RecordMerger(context.store.data, sumdb.client, core.alarms.database_forked, context.limits.sumdb)
    merger = ParallelMerger(context.store, core.privacy, core.projects, records, context.limits)
    interval = TEMPORARY_POLL_INTERVAL if context.is_temporary else context.limits.projects.poll_interval
    await context.background.start(supervised, "merging parallel commands' downloads", partial(merger.run, interval))


def _node_handle(parts: NodeParts) -> Node:
    return Node(
        config=parts.context.config,
        url=parts.context.url,
        store=parts.context.store,
        upstream=parts.upstream.client,
        sumdb=parts.sumdb.client,
        prover=parts.ingest.prover,
        fetcher=parts.fetch.fetcher,
        commands=parts.control.commands,
        swarms=parts.core.swarms,
        key=parts.core.key,
        server=parts.api.server,
        foreground=parts.core.foreground,
        network=parts.core.network,
    )


def _save_node_file(parts: NodeParts) -> None:
    context, core = parts.context, parts.core
    https_url = parts.api.server.https_url
    content = NodeFile(
        context.url, core.swarms.address, core.key.node_id, context.control_token, https_url, context.is_temporary
    )
    try:
        write_node_file(context.config.data, content)
    except OSError as error:
        log.warning("failed to write node.json; commands will not find this node", reason=error.strerror)
