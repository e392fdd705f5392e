"""The limits of a data directory. Times are in seconds. The bounds of a file stand where it is read."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreLimits:
    """What is kept beside the module files, which `disk_limit` bounds, and how much work is done in one piece."""

    # Beyond these the oldest go.
    quarantine_files: int = 100  # damaged ones, kept for a person to look at
    quarantine_bytes: int = 1 << 30  # two of the largest zips; the newest file always stays
    pinned_bytes: int = 4 << 30  # of files that only a go.sum vouches for; one that went is asked of peers again
    refusals: int = 10_000  # that `why` can tell of
    receipts: int = 100_000  # of who gave a pinned file, and as many of who got a private one
    answers: int = 50_000  # of upstreams, to lists and queries: what is left to answer with in an outage
    verdicts: int = 100_000  # of upstreams that wait to be written; this fills only while the index is read-only
    older_projects: int = 200  # whose zips are remembered so that an alarm can name them, besides the …
    projects: int = 8  # that the page tells of, each of at most …
    project_files: int = 20_000  # … so many files, all looked up for each report; a larger one is not kept

    # Evidence is never removed.
    evidence_bytes: int = 4 << 30  # from here on only hashes are added
    contradictions: int = 10_000  # from here on nothing is

    in_use: float = 3600.0  # since a zip was requested or arrived, in which a build may need it: it is not evicted
    verdict_age: float = 24 * 3600.0  # after which the upstream is probed again before `go` gets a cached zip
    scrub_age: float = 14 * 24 * 3600.0  # after which a file is read again, at …
    scrub_rate: float = 8 << 20  # … bytes a second: a round takes the store's size / this

    page: int = 500  # rows read or written in one turn of a worker thread; lookups wait for as long
    flush: float = 5.0  # between two writes of counters and request times, which a kill loses
    flushed: int = 256  # request times in one such write, for which the node's own thread stands still some ms
    verified_bytes: int = 64 << 20  # that `verify` reads before it can be cancelled
    verifiers: int = 2  # threads that read files whose status has changed: one a core of a small machine
