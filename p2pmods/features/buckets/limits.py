"""Limits for requests to the bucket. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from p2pmods.base.concurrency.backoff import Backoff

# An access key locks no account, and a server must soon notice rotated credentials or a repaired policy.
DENIAL_BACKOFF: Final = Backoff(1.0, 300.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketLimits:
    """Limits for requests to the bucket. Times are in seconds."""

    max_reads: int = 64  # Worker threads that read.
    max_writes: int = 8  # Worker threads that write. They are separate, so that uploads never delay a build.
    retries: int = 2  # Of a request that ended in a 5xx status or a broken connection.
    connect_timeout: float = 3.0
    stall_timeout: float = 10.0  # For a download that receives no bytes at all.
    read_timeout: float = (
        30.0  # For a response, the next 4 KiB of a download or a page of a listing, including retries.
    )
    write_timeout: float = 120.0  # For each MiB of an upload, whose progress cannot be observed.
    list_timeout: float = 60.0  # For listing the versions of one module.
    fail_fast_timeout: float = 1.0  # Replaces `read_timeout` while the upstream can deliver the file too.
    proof_timeout: float = 5.0  # For a file's checksum record, before the upstream is tried, which needs none.
    miss_ttl: float = 30.0  # How long a version counts as missing, unless no other source has it.
    probe_interval: Backoff = Backoff(0.5, 10.0)  # While the bucket is slow or failing.  # noqa: RUF009
    denial_backoff: Backoff = DENIAL_BACKOFF  # For probes and background reads while the bucket denies access.


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadLimits:
    """Limits for the queue of uploads to the bucket."""

    batch_delay: float = 0.25  # Between a change in the cache and its upload, so that a version's files go together.
    recheck_interval: float = 300.0  # Between checks of the bucket's ID and tree head while the queue is empty.
    marks_interval: float = 10.0  # Between checks for versions to delete, which send no request.
    skipped_interval: float = 3600.0  # Between checks of whether the skipped versions may be uploaded now.
    backoff: Backoff = Backoff(1.0, 60.0)  # Short, because the queued files may have no other copy.  # noqa: RUF009
    denial_backoff: Backoff = DENIAL_BACKOFF  # Replaces it while the bucket denies access, and nothing is uploaded.
    drain_timeout: float = 3.0  # For the uploads that are still queued when the node stops.
    page_size: int = 128  # Versions read from the queue at a time.
    max_failures: int = 8  # After this many in one pass, the bucket itself is assumed to be the problem.
    max_pending_repairs: int = 1000  # Damaged objects that wait for the next pass.
