"""Builds the objects that serve other machines, and the parts that the node's meshes share."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from p2pmods.base.system.ci import is_ci_job
from p2pmods.builds.projects.git.location import UNKNOWN
from p2pmods.builds.replication.audience import Audience
from p2pmods.node.mesh_parts import MeshParts
from p2pmods.node.own_route import own_route
from p2pmods.protocol.directory.bans import BadDataBans
from p2pmods.proxy.fetch.peers.blind_lookup import BlindLookupServer
from p2pmods.proxy.fetch.peers.client import RelayFetcher
from p2pmods.proxy.sharing.manifest_signer import ManifestSigner
from p2pmods.proxy.sharing.shared_files import SharedFiles
from p2pmods.proxy.sharing.withdrawal_reports import WithdrawalReports

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.base.reports.status import BucketReport
    from p2pmods.features.buckets.writer import BucketWriter
    from p2pmods.node.builders.bucket import BucketBuilder
    from p2pmods.node.builders.core import CoreParts, NodeContext
    from p2pmods.node.builders.fetch import FetchParts
    from p2pmods.node.builders.ingest import IngestParts
    from p2pmods.node.builders.replication import ReplicationParts
    from p2pmods.node.builders.sumdb import SumdbParts
    from p2pmods.node.builders.upstream import UpstreamParts
    from p2pmods.node.swarms import Swarms


@dataclass(frozen=True, slots=True, kw_only=True)
class SharingParts:
    """The result of `build_sharing`. The meshes themselves are in `CoreParts.swarms`."""

    mesh_parts: MeshParts | None  # None if the settings turn off all meshes
    bucket_writer: BucketWriter | None  # None unless the node writes to a bucket
    bucket_report: Callable[[], BucketReport | None]  # returns None if there is no bucket


def build_sharing(
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    sumdb: SumdbParts,
    ingest: IngestParts,
    fetch: FetchParts,
    replication: ReplicationParts,
    bucket: BucketBuilder | None,
) -> SharingParts:
    """Build the services for peers."""
    store, background, limits, swarms = context.store, context.background, context.limits, core.swarms
    key, peer_sumdb = core.key, sumdb.for_peers
    signer = ManifestSigner(store, fetch.fetcher, ingest.manifests, lambda: key.private, background)
    writer = None
    if bucket is not None and context.config.writes_to_bucket:
        writer = bucket.build_writer(sumdb.client, ingest, signer)
        fetch.withdrawals.on_withdrawn.append(lambda _module, _senders: writer.wake())

    def bucket_report() -> BucketReport | None:
        return None if bucket is None else bucket.report(writer)

    is_archived = None if writer is None else writer.has_file
    reports = WithdrawalReports(
        fetch.block_check, swarms.meshes, fetch.local_files, is_archived, background, limits.policy
    )
    fetch.withdrawals.on_withdrawn.append(reports.send)
    parts = None
    if peer_sumdb is not None and fetch.peers is not None:
        blind_lookups = BlindLookupServer(store, peer_sumdb)
        services = (reports, blind_lookups, replication.seed_queue, replication.exchange, replication.confirmations)
        relay = RelayFetcher(
            store, peer_sumdb, core.alarms, ingest.disk_limiter, ingest.write_behind, background, limits.proofs
        )
        # A laptop that only reads the bucket does not lend its credentials or its uplink to teammates.
        archive = fetch.archive if context.config.seed or writer is not None else None
        parts = MeshParts(
            key=key,
            bad_data=BadDataBans(),
            names=core.names,
            is_ci=is_ci_job(context.environ),
            store=store,
            upstream=upstream.client,
            sumdb=sumdb.client,
            peer_sumdb=peer_sumdb,
            peer_files=lambda policy: SharedFiles(
                store, peer_sumdb, policy, fetch.local_files, fetch.fetcher, signer, archive
            ),
            hides_projects=lambda team: not Audience(core.projects, core.privacy.shared).includes(team, UNKNOWN),
            announced=replication.holders,
            own_route=partial(own_route, context, swarms),
            relayed=relay,
            seed_queue=replication.seed_queue,
            services=[service.serve for service in services if service is not None],
        )
        upstream.client.reachability.on_suspicion.append(partial(_check_teammates, swarms))
        # The peers that failed during the outage had nothing to send.
        upstream.client.reachability.on_online.append(swarms.unban_all)
    return SharingParts(mesh_parts=parts, bucket_writer=writer, bucket_report=bucket_report)


def _check_teammates(swarms: Swarms) -> None:
    for mesh in swarms.meshes():
        mesh.holders.check_teammates()
