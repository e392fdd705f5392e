"""The interface through which state machines get randomness, and helpers for using it.

A node passes `random.SystemRandom`. Tests and simulations pass `random.Random`, which makes them reproducible.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Protocol, TypeVar

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


class Entropy(Protocol):
    """The methods that `random.Random` and `random.SystemRandom` share."""

    def random(self) -> float:
        """Return a number in the range [0, 1)."""
        ...

    def randbytes(self, n: int) -> bytes:
        """Return `n` random bytes."""
        ...


T = TypeVar("T")


def sample(entropy: Entropy, items: Sequence[T], count: int) -> list[T]:
    """Return up to `count` distinct elements of `items`, in random order."""
    return list(islice(shuffled(entropy, items), count))


def shuffled(entropy: Entropy, items: Sequence[T]) -> Iterator[T]:
    """Yield all `items` in random order. The shuffle is lazy, so only the items that are consumed use randomness."""
    pool = list(items)
    while pool:
        index = int(entropy.random() * len(pool))
        pool[index], pool[-1] = pool[-1], pool[index]
        yield pool.pop()


def jitter(entropy: Entropy, seconds: float) -> float:
    """Return `seconds` varied by up to 10% either way, so that nodes that started together do not stay in step."""
    return seconds * (0.9 + 0.2 * entropy.random())
