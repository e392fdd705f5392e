"""The randomness that protocol machines get: `random.Random` in tests and simulations, `SystemRandom` in a node.

`sample` and `jitter` are what machines do with it most.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Protocol, TypeVar

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


class Entropy(Protocol):
    """The methods that `random.Random` and `random.SystemRandom` share."""

    def random(self) -> float:
        """At least 0, below 1."""
        ...

    def randbytes(self, n: int) -> bytes:
        """`n` random bytes."""
        ...


T = TypeVar("T")


def sample(entropy: Entropy, items: Sequence[T], count: int) -> list[T]:
    """Up to `count` of `items`, each at most once, in random order."""
    return list(islice(shuffled(entropy, items), count))


def shuffled(entropy: Entropy, items: Sequence[T]) -> Iterator[T]:
    """All `items` in random order; only those that are taken cost anything."""
    pool = list(items)
    while pool:
        at = int(entropy.random() * len(pool))
        pool[at], pool[-1] = pool[-1], pool[at]
        yield pool.pop()


def jitter(entropy: Entropy, seconds: float) -> float:
    """`seconds`, up to a tenth more or less, so that nodes that started together do not stay in step."""
    return seconds * (0.9 + 0.2 * entropy.random())
