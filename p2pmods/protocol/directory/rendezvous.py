"""Rendezvous hashing: every director has a score for every key, and the three with the lowest are the key's homes.

Nodes that know the same directors agree on the homes of every key without a message, and a director that comes or
goes changes the homes of only those keys that it is a home of.
"""

from __future__ import annotations

import hashlib
import heapq
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Iterable

HOMES: Final = 3
_CACHED: Final = 16_384  # keys, about 3 MB

Scored = tuple[bytes, str]


def score(key: bytes, node_id: str) -> Scored:
    """The rank of `node_id` for `key`, lowest first: a hash that every node computes alike."""
    return hashlib.blake2b(node_id.encode(), digest_size=8, key=key).digest(), node_id


def homes(key: bytes, directors: Iterable[str], count: int = HOMES) -> tuple[str, ...]:
    """The first `count` of the directors for `key`, the best first."""
    return tuple([node for _, node in heapq.nsmallest(count, [score(key, node) for node in directors])])


@dataclass(frozen=True, slots=True)
class View:
    """The directors that a node knows, itself included if it is one. `older` are those that do not serve leaves.

    `through` are the directors that speak for a leaf in a crowd; None for any other node.
    """

    directors: frozenset[str] = frozenset()
    older: frozenset[str] = frozenset()
    is_crowded: bool = False
    through: tuple[str, ...] | None = None


class Rendezvous:
    """The homes of keys among the directors of a node's `view`."""

    def __init__(self, directors: Iterable[str] = ()) -> None:
        self.view = View(frozenset(directors))
        self._cache: BoundedDict[bytes, tuple[str, ...]] = BoundedDict(_CACHED)

    @property
    def directors(self) -> frozenset[str]:
        return self.view.directors

    def via(self, home: str, turn: int) -> str:
        """Whom to hand a question for `home`. Directors take turns, so that one that fails spoils one question."""
        through = self.view.through
        return through[turn % len(through)] if through else home

    def homes(self, key: bytes, without: frozenset[str] = frozenset()) -> tuple[str, ...]:
        """At most three node ids, the best first, as if the directors in `without` did not exist."""
        best = self._cache.get(key) or self._remember(key)
        return homes(key, self.directors - without) if without and not without.isdisjoint(best) else best

    def homes_after(self, key: bytes, before: tuple[str, ...], joined: frozenset[str]) -> tuple[str, ...]:
        """`homes(key)`, computed faster from the homes `before`; `joined` has all directors that came since."""
        if len(before) < HOMES or not self.directors.issuperset(before):
            return homes(key, self.directors)
        return homes(key, joined.union(before))

    def see(self, view: View) -> None:
        if view.directors != self.directors:
            self._cache.clear()
        self.view = view

    def _remember(self, key: bytes) -> tuple[str, ...]:
        best = self._cache[key] = homes(key, self.directors)
        return best
