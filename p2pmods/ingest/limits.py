"""Limits for verifying and committing files. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ProofLimits:
    """Limits for looking up proofs in the checksum database.

    Higher concurrency makes files available to peers sooner, but takes bandwidth from builds.
    """

    answer: float = 0.25  # Longest time that a response to `go` waits for the file's proof.
    home: float = 1.0  # Timeout for getting a record from the version's home.
    under_way: int = 16  # Concurrent lookups. Verifying a build takes about (modules / this) round trips.
    batch: int = 256  # Module versions read from the queue at a time.
    pause: float = 30.0  # Time between checks of the queue when nothing wakes the prover.
    no_record: float = 24 * 3600.0  # Delay before a retry when the database has no record.
    unreached: float = 60.0  # Delay before a retry after the first failed lookup. It doubles with each failure.
    max_failures: int = 8  # Consecutive failed lookups after which the whole queue backs off.


@dataclass(frozen=True, slots=True, kw_only=True)
class ForPeersLimits:
    """Limits for fetches on behalf of peers. Peers choose what is fetched, so the results stay in memory."""

    memory: int = 16 << 20  # Bytes of metadata, and separately of records and tiles. Enough for 1,500 versions.
    # Concurrent fetches, and separately lookups. Most of them are queued; further ones fail at once.
    under_way: int = 512
    heads: int = 64  # Tree heads after which the checksum database client for peers is replaced.
    proof: float = 15.0  # Longest time that a peer's request waits for a file's proof.
    not_found: float = 60.0  # How long a 404 is cached, matching the public mirror and the `go` command.
    # Number of 404 responses that are cached.
    not_found_files: int = 4096
    # Rate limit for relayed zips: per second, and a burst of one large build.
    relayed: tuple[float, int] = (1 / 10, 2000)


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitLimits:
    """Limits on the files that have been served but not yet stored, and that are lost if the node is killed.

    When the queue reaches half of any limit, commits stop waiting for a burst to end. At the full limit, responses
    wait for commits (backpressure).
    """

    files: int = 2048  # Queued files: about 700 modules, with three files each.
    in_memory: int = 32 << 20  # Bytes of queued files that are in memory.
    temporary: int = 96  # Queued temporary files, each using two descriptors. Lowered if the system allows few.
    writers: int = 4  # Threads that write to the disk.
