"""Whose request for pieces is answered now: a few at a time, first come first served, and a quota for each peer."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from p2pmods.protocol.transfer.limits import GivingLimits

T = TypeVar("T")


class UploadSlots(Generic[T]):
    """`T` stands for one request. `enter` and `leave` return those whose turn has come."""

    def __init__(self, limits: GivingLimits) -> None:
        self._limits = limits
        self._under_way: dict[T, str] = {}
        self._waiting: dict[T, str] = {}

    def may_enter(self, peer: str) -> bool:
        """Whether one more request of `peer` may wait for a slot."""
        return _has_room(self._waiting, peer, self._limits.waiting, self._limits.waiting_of_peer)

    def enter(self, peer: str, request: T) -> list[T]:
        self._waiting[request] = peer
        return self._fill()

    def leave(self, request: T) -> list[T]:
        """It is over, whether its turn had come or not."""
        self._waiting.pop(request, None)
        self._under_way.pop(request, None)
        return self._fill()

    def _fill(self) -> list[T]:
        begun = []
        for request, peer in list(self._waiting.items()):
            if _has_room(self._under_way, peer, self._limits.pieces, self._limits.pieces_of_peer):
                self._under_way[request] = self._waiting.pop(request)
                begun.append(request)
        return begun


def _has_room(requests: dict[T, str], peer: str, most: int, of_peer: int) -> bool:
    return len(requests) < most and sum(one == peer for one in requests.values()) < of_peer
