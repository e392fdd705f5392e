"""Decide whether and when to retry a failed request."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.upstream.limits import UpstreamLimits
    from p2pmods.upstream.proxy.hosts import HostLoad
    from p2pmods.upstream.proxy.response import TryAgain


class Retries:
    """The retry state of one request.

    The first time that a request is throttled does not count as an attempt if the host is serving other requests.
    """

    def __init__(self, limits: UpstreamLimits, load: HostLoad, random_fraction: Callable[[], float]) -> None:
        self._limits = limits
        self._load = load
        self._random = random_fraction
        self._attempt = 1
        self._refusals = 0
        self._accepted = load.accepted  # the host's count of accepted requests at the last failure

    def refused(self, *, now: float) -> None:
        """Record that the host throttled the request. Call this before releasing the request's slot."""
        self._refusals += 1
        if self._refusals == 1:
            self._load.refuse(now=now)

    def pause_after(self, again: TryAgain, *, most: int, is_refusal: bool, is_line_lost: bool) -> float | None:
        """Return the seconds until the next attempt, or None to give up.

        `max_attempts` is the limit for this kind of failure. `is_throttled` means that `record_throttled` was called
        for it. `is_connection_lost` means that a client is waiting for the rest of a body whose connection was lost.
        """
        limits, concurrency = self._limits, self._load
        is_first = is_refusal and self._refusals == 1
        serves_others = concurrency.serves_others(since=self._accepted) or (is_first and concurrency.slots.taken > 0)
        if is_refusal and serves_others:
            most = limits.attempts
        elif again.delay > limits.retry_after:
            return None
        if self._attempt >= min(most, limits.attempts) and not is_line_lost:
            return None
        delay = limits.backoff * 2 ** (self._attempt - 1) * (0.5 + self._random())
        self._attempt += not (is_first and serves_others)
        self._accepted = concurrency.accepted
        return max(min(delay, limits.backoff_longest), min(again.delay, limits.retry_after))
