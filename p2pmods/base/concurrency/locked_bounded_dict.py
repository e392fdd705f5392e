"""A dictionary with a maximum size that threads can share."""

from __future__ import annotations

import threading
from typing import TypeVar

from p2pmods.base.util.bounded_dict import BoundedDict

K = TypeVar("K")
V = TypeVar("V")


class LockedBoundedDict(BoundedDict[K, V]):
    """A BoundedDict in which several threads may assign, `get` and `discard`. Other changes are not thread-safe."""

    def __init__(self, max_size: int) -> None:
        super().__init__(max_size)
        self._lock = threading.Lock()

    def __setitem__(self, key: K, value: V) -> None:
        with self._lock:
            super().__setitem__(key, value)

    def discard(self, key: K) -> None:
        with self._lock:
            self.pop(key, None)
