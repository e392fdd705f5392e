"""Limits for verifying and committing files. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ProofLimits:
    """Limits for looking up proofs in the checksum database.

    Higher concurrency makes files available to peers sooner, but takes bandwidth from builds.
    """

    client_wait: float = 0.25  # Longest time that a response to `go` waits for the file's proof.
    deferred_timeout: float = 5.0  # For a deferred lookup. After that, the waiting files are pinned instead.
    home_timeout: float = 1.0  # Timeout for getting a record from the version's home (see `prover.py`).
    max_in_flight: int = 16  # Concurrent lookups. Verifying a build takes about (modules / this) round trips.
    batch_size: int = 256  # Module versions read from the queue at a time.
    poll_interval: float = 30.0  # Time between checks of the queue when nothing wakes the prover.
    no_record_retry_delay: float = 24 * 3600.0  # Delay before a retry when the database has no record.
    retry_delay: float = 60.0  # Delay before a retry after the first failed lookup. It doubles with each failure.
    max_failures: int = 8  # Consecutive failed lookups after which the whole queue backs off.


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerFetchLimits:
    """Limits for fetches on behalf of peers. Peers choose what is fetched, so the results stay in memory."""

    # Bytes of metadata, and separately of records and tiles. Enough for 1,500 versions.
    max_cache_bytes: int = 16 << 20
    # Concurrent fetches, and separately lookups. Most of them are queued; further ones fail at once.
    max_in_flight: int = 512
    max_tree_heads: int = 64  # Tree heads after which the checksum database client for peers is replaced.
    proof_timeout: float = 15.0  # Longest time that a peer's request waits for a file's proof.
    not_found_ttl: float = 60.0  # How long a 404 is cached, matching the public mirror and the `go` command.
    # Number of 404 responses that are cached.
    max_not_found_entries: int = 4096
    # Rate limit for relayed zips: per second, and a burst of one large build.
    relay_rate_limit: tuple[float, int] = (1 / 10, 2000)
    max_relayed_bytes: int = 2 << 30  # Bytes of the zips that are being relayed, which are not verified yet.


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitLimits:
    """Limits on the files that have been served but not yet stored, and that are lost if the node is killed.

    When the queue reaches half of any limit, commits stop waiting for a burst to end. At the full limit, responses
    wait for commits (backpressure).
    """

    max_files: int = 4096  # Queued files: about 1,400 modules, with three files each.
    max_memory_bytes: int = 32 << 20  # Bytes of queued files that are in memory.
    max_temp_files: int = 96  # Queued temporary files, each using two descriptors. Lowered if the system allows few.
    writer_threads: int = 4  # Threads that write to the disk.
