"""Schedules requests for pieces: a few are served at a time, in order of arrival, with a quota for each peer."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from p2pmods.protocol.transfer.limits import GivingLimits

T = TypeVar("T")


class UploadSlots(Generic[T]):
    """A queue of requests, of any type `T`, for a limited number of upload slots.

    `enter` and `leave` return the requests that have just been given a slot.
    """

    def __init__(self, limits: GivingLimits) -> None:
        self._limits = limits
        self._under_way: dict[T, str] = {}
        self._waiting: dict[T, str] = {}

    def may_enter(self, peer: str) -> bool:
        """Return whether another request from `peer` may join the queue."""
        return _has_room(self._waiting, peer, self._limits.waiting, self._limits.waiting_of_peer)

    def enter(self, peer: str, request: T) -> list[T]:
        self._waiting[request] = peer
        return self._fill()

    def leave(self, request: T) -> list[T]:
        """Remove a request that has ended, whether or not it had a slot."""
        self._waiting.pop(request, None)
        self._under_way.pop(request, None)
        return self._fill()

    def _fill(self) -> list[T]:
        started = []
        for request, peer in list(self._waiting.items()):
            if _has_room(self._under_way, peer, self._limits.pieces, self._limits.pieces_of_peer):
                self._under_way[request] = self._waiting.pop(request)
                started.append(request)
        return started


def _has_room(requests: dict[T, str], peer: str, most: int, of_peer: int) -> bool:
    return len(requests) < most and sum(owner == peer for owner in requests.values()) < of_peer
