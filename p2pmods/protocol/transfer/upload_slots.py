"""Schedules requests for pieces: a few are served at a time, in order of arrival, with a quota for each peer."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from p2pmods.protocol.transfer.limits import UploadLimits

T = TypeVar("T")


class UploadSlots(Generic[T]):
    """A queue of requests, of any type `T`, for a limited number of upload slots.

    `enter` and `leave` return the requests that have just been given a slot.
    """

    def __init__(self, limits: UploadLimits) -> None:
        self._limits = limits
        self._in_flight: dict[T, str] = {}
        self._waiting: dict[T, str] = {}

    def may_enter(self, peer: str) -> bool:
        """Return whether another request from `peer` may join the queue."""
        return _has_capacity(self._waiting, peer, self._limits.max_waiting, self._limits.max_waiting_per_peer)

    def enter(self, peer: str, request: T) -> list[T]:
        self._waiting[request] = peer
        return self._fill()

    def leave(self, request: T) -> list[T]:
        """Remove a request that has ended, whether or not it had a slot."""
        self._waiting.pop(request, None)
        self._in_flight.pop(request, None)
        return self._fill()

    def _fill(self) -> list[T]:
        started = []
        for request, peer in list(self._waiting.items()):
            if _has_capacity(
                self._in_flight, peer, self._limits.max_piece_requests, self._limits.max_piece_requests_per_peer
            ):
                self._in_flight[request] = self._waiting.pop(request)
                started.append(request)
        return started


def _has_capacity(requests: dict[T, str], peer: str, max_total: int, max_per_peer: int) -> bool:
    return len(requests) < max_total and sum(owner == peer for owner in requests.values()) < max_per_peer
