"""The store's limits. Times are in seconds. Size limits for individual files are defined where the files are read."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreLimits:
    """Limits on the data kept besides module files, and on the size of each unit of background work.

    The `disk_limit` setting bounds the module files themselves.
    """

    # When one of these limits is exceeded, the oldest entries are dropped, unless the comment says otherwise.
    max_quarantine_files: int = 100  # corrupt files kept for inspection
    max_quarantine_bytes: int = 1 << 30  # fits two zips of the maximum size; the newest file is always kept
    max_refusals: int = 10_000  # refused files that `p2pmods why` can report
    max_provenance_records: int = 100_000  # records of each kind, such as uploads, that a compacted audit log keeps
    max_saved_responses: int = 50_000  # upstream responses to version queries, for use during an outage
    max_unsaved_verdicts: int = 100_000  # verdicts waiting to be written; new ones are dropped beyond this

    # Evidence is never removed, so these limits stop new evidence from being saved.
    max_evidence_bytes: int = 4 << 30  # Beyond this size, only the hashes of files are saved.
    max_conflicts: int = 10_000  # Beyond this number of conflicts, nothing is saved.

    # How long after its last request or its arrival a zip is protected from eviction, because a build may need it.
    in_use_duration: float = 3600.0
    # How long a verdict is valid. After that, the upstream is probed again before a cached zip is served.
    verdict_ttl: float = 24 * 3600.0
    scrub_interval: float = 14 * 24 * 3600.0  # time between two scrubs of the same file
    scrub_rate: float = 8 << 20  # bytes per second that the scrubber reads

    page_size: int = 200  # rows per batch in a worker thread; lookups wait for the batch to finish
    flush_interval: float = 5.0  # time between writes of counters and request times; a crash loses the unwritten ones
    flush_batch_size: int = 256  # request times per transaction, for which other writers wait
    verify_batch_bytes: int = 64 << 20  # bytes that `p2pmods verify` reads between checks for cancellation
    max_verify_threads: int = 2  # threads that verify changed files; one per core of a small machine
