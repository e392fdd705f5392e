"""Caches complete HTTP responses for metadata files, the hot path of a build whose modules are all cached."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.ingest.outcome import Served

MAX_BYTES: Final = 16 << 20  # in total; enough for the metadata of about ten large builds
MAX_ONE: Final = 64 << 10


@dataclass(frozen=True, slots=True)
class Ready:
    """The serialized response to a plain GET request, and the file that it contains."""

    answer: bytes
    served: Served


class ResponseCache:
    """An LRU cache of responses, keyed by request path.

    It is cleared whenever `generation()` changes, which means that a file in the store has become invalid.
    """

    def __init__(self, generation: Callable[[], int]) -> None:
        self._generation = generation
        self._seen = generation()
        self._held: OrderedDict[str, Ready] = OrderedDict()
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._held)

    def get(self, target: str) -> Ready | None:
        if self._seen != self._generation():
            self.clear()
        response = self._held.get(target)
        if response is not None:
            self._held.move_to_end(target)
        return response

    def put(self, target: str, ready: Ready) -> None:
        if len(ready.answer) > MAX_ONE or self._seen != self._generation():
            return
        old = self._held.pop(target, None)
        self._held[target] = ready
        self.bytes += len(ready.answer) - (len(old.answer) if old else 0)
        while self.bytes > MAX_BYTES:
            _, oldest = self._held.popitem(last=False)
            self.bytes -= len(oldest.answer)

    def clear(self) -> None:
        self._held.clear()
        self.bytes = 0
        self._seen = self._generation()
