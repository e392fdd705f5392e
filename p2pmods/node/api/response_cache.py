"""Caches complete HTTP responses for metadata files, the hot path of a build whose modules are all cached."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.proxy.ingest.fetch_result import FetchResult

MAX_BYTES: Final = 16 << 20  # in total; enough for the metadata of about ten large builds
MAX_RESPONSE_BYTES: Final = 64 << 10


@dataclass(frozen=True, slots=True)
class CachedResponse:
    """The serialized response to a plain GET request, and the file that it contains."""

    data: bytes
    result: FetchResult


class ResponseCache:
    """An LRU cache of responses, keyed by request path.

    It is cleared whenever `generation()` changes, which means that a file in the store has become invalid.
    """

    def __init__(self, generation: Callable[[], int]) -> None:
        self._generation = generation
        self._valid_generation = generation()
        self._entries: OrderedDict[str, CachedResponse] = OrderedDict()
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, target: str) -> CachedResponse | None:
        if self._valid_generation != self._generation():
            self.clear()
        response = self._entries.get(target)
        if response is not None:
            self._entries.move_to_end(target)
        return response

    def put(self, target: str, response: CachedResponse) -> None:
        if len(response.data) > MAX_RESPONSE_BYTES or self._valid_generation != self._generation():
            return
        old = self._entries.pop(target, None)
        self._entries[target] = response
        self.bytes += len(response.data) - (len(old.data) if old else 0)
        while self.bytes > MAX_BYTES:
            _, oldest = self._entries.popitem(last=False)
            self.bytes -= len(oldest.data)

    def clear(self) -> None:
        self._entries.clear()
        self.bytes = 0
        self._valid_generation = self._generation()
