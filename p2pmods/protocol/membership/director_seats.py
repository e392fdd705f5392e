"""How many directors (supernodes) a swarm has, and how candidates are ranked.

A *seat* is one of the limited places for a director. The ranking depends only on node records, so all nodes agree on
it without an election. `roles/machine.py` explains how a node takes a seat.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.identity.records import LONG_UP, MAINS, SEED, SERVES_LEAVES, WIRED

if TYPE_CHECKING:
    from p2pmods.protocol.identity.records import NodeRecord

_MERITS: Final = (LONG_UP, MAINS, WIRED, SERVES_LEAVES, SEED)  # in ascending order: each outweighs all before it


@dataclass(frozen=True, slots=True, kw_only=True)
class Seats:
    """The thresholds for the number of directors. All nodes of a swarm must agree on them; tests use smaller ones.

    A director has a link to every other director, and about 3 * leaves / directors links to leaves. With 10,000 nodes
    and `target` directors, that is 410 links. The gap between `target` and `maximum` absorbs the leaves that become
    directors at the same moment.
    """

    # With this many members in a swarm of untrusted peers, a new one must first answer at its address.
    vetting_threshold: int = 40
    crowd_threshold: int = 80  # directors at which crowd mode begins: leaves use the directory only via their own
    target: int = 96  # a leaf becomes a candidate while fewer directors have at least its merit
    maximum: int = 128  # a director steps down when this many outrank it


def rank(record: NodeRecord) -> tuple[int, bytes]:
    """Return a sort key that puts the best candidate first."""
    return -merit(record.flags), tie_breaker(record)


@lru_cache(64)
def merit(flags: int) -> int:
    """Return how suitable a node with these flags is as a director. Higher is better."""
    return sum(1 << weight for weight, flag in enumerate(_MERITS) if flags & flag)


def tie_breaker(record: NodeRecord) -> bytes:
    """Return the bytes that order nodes of equal merit.

    They exclude the key's first byte, which selects the node's anti-entropy bucket.
    """
    return record.public_key[8:16]
