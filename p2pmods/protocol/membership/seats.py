"""How many directors a swarm has, and which. All nodes rank alike, by what the records say, so none has to vote."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.identity.records import LONG_UP, MAINS, SEED, SERVES_LEAVES, WIRED

if TYPE_CHECKING:
    from p2pmods.protocol.identity.records import NodeRecord

_MERITS: Final = (LONG_UP, MAINS, WIRED, SERVES_LEAVES, SEED)  # each outweighs all before it


@dataclass(frozen=True, slots=True, kw_only=True)
class Seats:
    """All nodes of a swarm must agree on them; tests pass smaller ones.

    A director has 3 * leaves / directors links to leaves, and one to each other director: of 10,000 nodes 410 at
    `enough`. The gap to `most` takes those who stand at the same moment.
    """

    unchecked: int = 40  # members among strangers from which on a new one must have answered at its address
    crowd: int = 80  # directors from which on leaves speak to the directory only through their own
    enough: int = 96  # a leaf stands while fewer directors are placed as well as it is, or better
    most: int = 128  # a director steps down when so many rank before it


def rank(record: NodeRecord) -> tuple[int, bytes]:
    """A sort key, the best first."""
    return -merit(record.flags), lot(record)


@lru_cache(64)
def merit(flags: int) -> int:
    """How well a node with these flags is placed; the higher the better."""
    return sum(1 << weight for weight, flag in enumerate(_MERITS) if flags & flag)


def lot(record: NodeRecord) -> bytes:
    """What decides among equals. Not the key's first byte, by which members are put into buckets."""
    return record.public_key[8:16]
