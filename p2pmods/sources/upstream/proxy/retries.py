"""Decide whether and when to retry a failed request."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.sources.upstream.limits import UpstreamLimits
    from p2pmods.sources.upstream.proxy.hosts import AdaptiveConcurrency
    from p2pmods.sources.upstream.proxy.response_classification import Retryable


class RetrySchedule:
    """The retry state of one request.

    The first time that a request is throttled does not count as an attempt if the host is serving other requests.
    """

    def __init__(
        self, limits: UpstreamLimits, concurrency: AdaptiveConcurrency, random_fraction: Callable[[], float]
    ) -> None:
        self._limits = limits
        self._concurrency = concurrency
        self._random = random_fraction
        self._attempt = 1
        self._rejections = 0
        self._accepted = concurrency.accepted  # the host's count of accepted requests at the last failure

    def record_throttled(self, *, now: float) -> None:
        """Record that the host throttled the request. Call this before releasing the request's slot."""
        self._rejections += 1
        self._concurrency.record_rejected(self, now=now)

    def next_delay(
        self, retryable: Retryable, *, max_attempts: int, is_throttled: bool, is_connection_lost: bool
    ) -> float | None:
        """Return the seconds until the next attempt, or None to give up.

        `max_attempts` is the limit for this kind of failure. `is_throttled` means that `record_throttled` was called
        for it. `is_connection_lost` means that a client is waiting for the rest of a body whose connection was lost.
        """
        limits, concurrency = self._limits, self._concurrency
        is_first = is_throttled and self._rejections == 1
        serves_others = concurrency.is_serving_others(since=self._accepted, is_first_rejection=is_first)
        if is_throttled and serves_others:
            max_attempts = limits.max_attempts
        elif retryable.delay > limits.max_retry_after:
            return None
        if self._attempt >= min(max_attempts, limits.max_attempts) and not is_connection_lost:
            return None
        delay = limits.retry_delay * 2 ** (self._attempt - 1) * (0.5 + self._random())
        self._attempt += not (is_first and serves_others)
        self._accepted = concurrency.accepted
        return max(min(delay, limits.max_retry_delay), min(retryable.delay, limits.max_retry_after))
