"""Connects the bucket in the settings to the node. A node without a bucket does not import this module."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import structlog

from p2pmods.features.buckets.checksum_log import BucketLog
from p2pmods.features.buckets.checksum_uploader import ChecksumUploader
from p2pmods.features.buckets.clearance import may_send_key
from p2pmods.features.buckets.client import Bucket
from p2pmods.features.buckets.file_uploader import FileUploader
from p2pmods.features.buckets.private_modules import BucketPrivateModules
from p2pmods.features.buckets.public_modules import BucketModules
from p2pmods.features.buckets.reader import BucketReader
from p2pmods.features.buckets.recovery import BucketRecovery
from p2pmods.features.buckets.report import bucket_report
from p2pmods.features.buckets.writer import BucketWriter

if TYPE_CHECKING:
    from p2pmods.node.builders.core import CoreParts, NodeContext
    from p2pmods.node.builders.ingest import IngestParts
    from p2pmods.proxy.fetch.interfaces import Archive, OptionalSource
    from p2pmods.proxy.fetch.upstream_block_check import UpstreamBlockCheck
    from p2pmods.proxy.sharing.manifest_signer import ManifestSigner
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.sources.upstream.proxy.web_proxy_logins import WebProxyLogins

log = structlog.get_logger()


class BucketBuilder:
    """Opens the bucket at `url`, which sends a first request in the background. Raises UserError."""

    def __init__(self, url: str, context: NodeContext, core: CoreParts, web_logins: WebProxyLogins) -> None:
        self._context, self._core = context, core
        config = context.config
        may_send = partial(may_send_key, core.privacy, allows_private=config.bucket_private)
        bucket = Bucket(
            url, context.limits.bucket, may_send=may_send, may_create=config.writes_to_bucket, web_logins=web_logins
        )
        self.reader = BucketReader(bucket, context.background)
        self.report = partial(bucket_report, self.reader, is_private=config.bucket_private)
        self.log_copy = None
        if config.sumdb is not None:
            self.log_copy = BucketLog(self.reader, config.sumdb.name)  # type: ignore[abstract]  # It is hashable.
        else:
            log.warning(
                "the checksum database is off, so public modules in the bucket cannot be verified and are not used"
            )
        context.background.start_soon(self.reader.probe)

    def build_sources(
        self, ingest: IngestParts, block_check: UpstreamBlockCheck
    ) -> tuple[list[OptionalSource], Archive]:
        """Build the sources of public and of private modules, and the archive that reads from both."""
        context, core, limits = self._context, self._core, self._context.limits.search
        public = private = None
        if context.config.sumdb is not None:
            public = BucketModules(
                self.reader,
                ingest.ingester,
                ingest.prover,
                ingest.deferred_proofs,
                block_check,
                privacy=core.privacy,
                limits=limits,
            )
        if context.config.bucket_private:
            private = BucketPrivateModules(
                self.reader,
                ingest.ingester,
                ingest.manifests,
                core.signers,
                is_team_signer=core.swarms.is_team_signer,
                privacy=core.privacy,
                limits=limits,
            )
        room = ingest.disk_limiter.room
        recovery = BucketRecovery(context.store, ingest.ingester, public, private, room, context.background)
        context.store.on_damaged.append(recovery.on_damaged)
        return [source for source in (public, private) if source is not None], recovery

    def build_writer(self, sumdb: SumdbClient, ingest: IngestParts, signer: ManifestSigner) -> BucketWriter:
        """Build the task that uploads to the bucket."""
        core, config, store, bucket = self._core, self._context.config, self._context.store, self.reader.bucket
        checksums = None
        if config.sumdb is not None:
            checksums = ChecksumUploader(bucket, sumdb, config.sumdb.verifier_key, store.bucket_queue)
        private_signer = signer if config.bucket_private else None
        return BucketWriter(
            bucket,
            store,
            FileUploader(bucket, store, checksums, private_signer, core.signers, core.privacy),
            checksums,
            wait_burst_end=ingest.prover.wait_burst_end,
            network=core.network,
            limits=self._context.limits.bucket_uploads,
        )
