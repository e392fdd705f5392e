"""The limits of a client of the checksum database. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ChecksumLimits:
    """An allowance is a TokenBucket's rate and burst. Each head that one admits costs some tiles of 8 KiB."""

    patience: float = 1.0  # for the upstream, before peers are asked too or a record's head is checked later
    upstream: float = 60.0  # for a record and its proof, when no client waits for it
    peer: float = 15.0  # for the same from one peer
    peers: int = 4  # asked in turn: a record that none has fails after peers * peer at most
    fresh: float = 5.0  # for which the newest head counts as such, when a client wants a tile beyond it
    again: float = 60.0  # until any other head is tried again: a local client's, a peer's, one without a signature
    dating: float = 3600.0  # between two requests for the day's head
    checks: tuple[float, int] = (1 / 15, 32)  # allowance for heads that come with records
    joins: tuple[float, int] = (1 / 900, 64)  # for older heads of peers
    advances: tuple[float, int] = (1 / 600, 16)  # for newer ones
    waiting: int = 8  # heads of peers, for their turn
    turns: int = 1024  # peers whose last turn is remembered
    unchecked: int = 256  # heads that are remembered until they can be checked; one for each peer
    kept: int = 32  # heads on disk, from which on those that come with records are not added
    records: int = 4096  # in memory; the others are read and verified again
    tiles: int = 512  # the same, of 8 KiB each
    trees: int = 1024  # older ones that the newest is known to contain
