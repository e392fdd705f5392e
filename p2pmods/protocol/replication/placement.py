"""Decides which of its teammates' projects a node keeps.

The unit is a whole project, because one missing module fails a build. Each node ranks the projects by rendezvous
hashing and keeps as many as fit, so every project ends up on about the same share of the machines, and no node has to
know what the others have chosen. A project keeps its rank when its dependencies change.
"""

from __future__ import annotations

import math
import zlib
from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.rendezvous import score
from p2pmods.protocol.replication.catalogs import disk_space

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.protocol.replication.needs import Need

# The share of the budget that one member's projects get before everyone else's have been considered. A member chooses
# the IDs of its projects, so it could otherwise rank them first everywhere.
MEMBER_SHARE: Final = 0.25
PARTS: Final = 32  # into which a set that is not a project is split if it does not fit


@dataclass(eq=False, slots=True)
class Candidate:
    """A project that the member `node` has announced under `id`, with those of its files that may be kept here."""

    node: str
    id: bytes
    needs: frozenset[Need]
    size: int = field(init=False)

    def __post_init__(self) -> None:
        self.size = disk_space(self.needs)


def choose(node: str, candidates: Iterable[Candidate], own: Iterable[Need], budget: float) -> list[Candidate]:
    """Return the projects that `node` keeps, in the order in which to copy them.

    `own` are the files of its own projects, and `budget` is the bytes that are left after them. A file that several
    projects need counts once.
    """
    remaining = sorted(candidates, key=lambda candidate: score(candidate.node.encode() + candidate.id, node))
    kept, chosen, budget = set(own), [], max(budget, 0)
    spent: Counter[str] = Counter()
    for quota in (budget * MEMBER_SHARE, math.inf):
        skipped = []
        for candidate in remaining:
            cost = candidate.size - disk_space(candidate.needs & kept)
            if cost > budget:
                continue
            if spent[candidate.node] + cost > quota:
                skipped.append(candidate)
                continue
            kept |= candidate.needs
            chosen.append(candidate)
            spent[candidate.node] += cost
            budget -= cost
        remaining = skipped
    return chosen


def split(candidate: Candidate) -> list[Candidate]:
    """Split a set of unrelated files, so that the team can keep it even if no single machine has room for it."""
    parts: dict[int, set[Need]] = {}
    for need in candidate.needs:
        unit = need.name.rpartition(".")[0] if need.h1 else need.path  # A private module may have many versions.
        parts.setdefault(zlib.crc32(unit.encode()) % PARTS, set()).add(need)
    return [
        Candidate(candidate.node, candidate.id + number.to_bytes(), frozenset(needs))
        for number, needs in parts.items()
    ]
