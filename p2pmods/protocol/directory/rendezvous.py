"""Rendezvous hashing, which assigns each key to three directors (the swarm's supernodes): its homes.

Every director has a pseudorandom score for every key, and the three lowest scores win. Nodes that know the same
directors therefore agree on the homes without exchanging any message. When a director joins or leaves, only the keys
for which it is a home are reassigned.
"""

from __future__ import annotations

import hashlib
import heapq
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Iterable

HOMES_PER_KEY: Final = 3
_MAX_CACHED_KEYS: Final = 16_384  # keys; about 3 MB

Scored = tuple[bytes, str]


def score(key: bytes, node_id: str) -> Scored:
    """Return the score of `node_id` for `key`. Lower is better, and every node computes the same value."""
    return hashlib.blake2b(node_id.encode(), digest_size=8, key=key).digest(), node_id


def homes(key: bytes, directors: Iterable[str], count: int = HOMES_PER_KEY) -> tuple[str, ...]:
    """Return the `count` best directors for `key`, best first."""
    return tuple([node for _, node in heapq.nsmallest(count, [score(key, node) for node in directors])])


@dataclass(frozen=True, slots=True)
class View:
    """A node's current knowledge of the directors."""

    directors: frozenset[str] = frozenset()  # includes this node if it is a director
    legacy_directors: frozenset[str] = frozenset()  # the directors that lack the SERVES_LEAVES flag
    is_crowded: bool = False  # the swarm is in crowd mode; see `roles/machine.py`
    # For a leaf in crowd mode, the directors through which it uses the directory. None for any other node.
    via_directors: tuple[str, ...] | None = None


class Rendezvous:
    """Computes and caches the homes of keys among the directors in `view`."""

    def __init__(self, directors: Iterable[str] = ()) -> None:
        self.view = View(frozenset(directors))
        self._cache: BoundedDict[bytes, tuple[str, ...]] = BoundedDict(_MAX_CACHED_KEYS)

    @property
    def directors(self) -> frozenset[str]:
        return self.view.directors

    def next_hop(self, home: str, request_number: int) -> str:
        """Return the node to which a request for `home` should be sent.

        That is `home` itself, except for a leaf in crowd mode. Such a leaf rotates through its directors by
        `request_number`, so that a failed one does not affect consecutive requests.
        """
        via_directors = self.view.via_directors
        return via_directors[request_number % len(via_directors)] if via_directors else home

    def homes(self, key: bytes, without: frozenset[str] = frozenset()) -> tuple[str, ...]:
        """Return up to three homes for `key`, best first, ignoring the directors in `without`."""
        best = self._cache.get(key) or self._compute_and_cache(key)
        return homes(key, self.directors - without) if without and not without.isdisjoint(best) else best

    def homes_after(self, key: bytes, before: tuple[str, ...], joined: frozenset[str]) -> tuple[str, ...]:
        """Return `homes(key)`, computed faster from its earlier homes, `before`.

        `joined` must contain every director that has joined since then.
        """
        if len(before) < HOMES_PER_KEY or not self.directors.issuperset(before):
            return homes(key, self.directors)
        return homes(key, joined.union(before))

    def set_view(self, view: View) -> None:
        if view.directors != self.directors:
            self._cache.clear()
        self.view = view

    def _compute_and_cache(self, key: bytes) -> tuple[str, ...]:
        best = self._cache[key] = homes(key, self.directors)
        return best
