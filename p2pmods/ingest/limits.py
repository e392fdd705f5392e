"""Limits for verifying and committing files. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ProofLimits:
    """The queue of proofs. More at once has files offered to peers sooner, and takes the line from builds."""

    answer: float = 0.25  # that an answer to go waits at most for the proof of its bytes
    home: float = 1.0  # for a record from a near node
    under_way: int = 16  # proofs; a build's take about its modules / this round trips
    batch: int = 256  # module versions taken from the queue at once
    pause: float = 30.0  # between two looks at the queue when nothing wakes it
    no_record: float = 24 * 3600.0  # until the next try when the database has no record
    unreached: float = 60.0  # the same after the first failed lookup; the delay doubles with each further one
    max_failures: int = 8  # consecutive failed lookups after which the whole queue backs off


@dataclass(frozen=True, slots=True, kw_only=True)
class ForPeersLimits:
    """What other nodes can have this one fetch. They choose it, so it stays in memory."""

    memory: int = 16 << 20  # bytes of small files, and as many of records and tiles: those of 1,500 versions
    under_way: int = 512  # fetches, and as many look-ups; most of them wait for their turn, any more fail at once
    heads: int = 64  # tree heads, after which the checksum client for peers is begun anew
    proof: float = 15.0  # that a peer's request waits for the proof of a file
    not_found: float = 60.0  # until the upstream is asked again, as the public mirror and go expect of a 404
    not_found_files: int = 4096
    relayed: tuple[float, int] = (1 / 10, 2000)  # zips a second, and at once: a large build


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitLimits:
    """What is served and not yet stored, and so lost by a kill.

    At half of a bound commits no longer wait for a burst to end; at the whole, answers wait.
    """

    files: int = 2048  # some 700 modules, three files each
    in_memory: int = 32 << 20  # bytes
    temporary: int = 96  # files, each with two descriptors; fewer where the system allows few
    writers: int = 4  # threads that wait for the disk
