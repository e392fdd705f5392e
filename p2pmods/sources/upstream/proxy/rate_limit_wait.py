"""Decide what a request does after a 429. `pacing.py` decides what that means for later requests.

| The request                                | It                                                      |
| ------------------------------------------ | ------------------------------------------------------- |
| is not needed by any command               | ends, and its job is repeated later                     |
| has another source, such as a peer's copy  | waits briefly, and then lets the caller try that source |
| is a command's last resort                 | waits for about a minute, or two if others get through  |
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import current_context, is_fail_fast
from p2pmods.base.concurrency.waiting_clients import current_waiters, has_waiting_client, record_personal_failure
from p2pmods.config.settings.network_policy import NetworkPolicy, Purpose
from p2pmods.sources.upstream.errors import Postponed, RateLimited, UpstreamUnavailable
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.net.circuit_breaker import needs_answer
from p2pmods.sources.upstream.proxy.pacing import is_background
from p2pmods.sources.upstream.proxy.transfer import RangeProbe

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.sources.upstream.limits import UpstreamLimits
    from p2pmods.sources.upstream.proxy.request import UpstreamRequest
    from p2pmods.sources.upstream.proxy.response_classification import Retryable

PATIENCE_FACTOR: Final = 1.25  # of the longest Retry-After, which need not come with the first 429
POLL_INTERVAL: Final = 0.25  # seconds between checks of whether a command still needs the request


def postpone_if_paused(request: UpstreamRequest, network: NetworkPolicy) -> None:
    """Raise Postponed if the request must not be sent now. A command may rely on a probe without waiting for it."""
    if isinstance(request.transfer, RangeProbe):
        return
    if request.host.allowance.pause:
        postpone_if_optional(request)
    if is_background() and (problem := network.problem(Purpose.BACKGROUND)) is not None:
        waiters = current_waiters()
        if waiters is None or not waiters.is_needed():
            record_personal_failure()
            raise Postponed(request.url.name, f"postponed because {problem.text}")


def postpone_if_optional(request: UpstreamRequest) -> None:
    """Raise Postponed unless a command needs the request."""
    if request.is_optional:
        record_personal_failure()  # A command that joins the failing work then repeats it.
        raise Postponed(request.url.name, "postponed after 429 Too Many Requests")


class RateLimitWait:
    """The waits of one request for a host's rate limit."""

    def __init__(
        self, request: UpstreamRequest, limits: UpstreamLimits, random_fraction: Callable[[], float]
    ) -> None:
        self._request = request
        self._limits = limits
        self._random = random_fraction
        self._started = math.inf
        self._rejections = 0
        self._backoff = limits.retry_delay
        self._accepted = request.host.concurrency.accepted  # the host's count at the last rejection

    def applies_to(self, rejection: Retryable) -> bool:
        """Return whether this is a 429 that neither the next upstream nor a request without a range may avoid."""
        request = self._request
        return request.status == 429 and not request.has_fallback and (bool(rejection.delay) or not request.is_ranged)

    async def wait(self, rejection: Retryable) -> None:
        """Wait until the request should be sent again. Raises UpstreamUnavailable if it should not."""
        request, now = self._request, trio.current_time()
        postpone_if_optional(request)
        self._started = min(self._started, now)
        self._rejections += 1
        delay = self._next_delay(rejection.delay)
        if delay is None:
            raise _failure(UpstreamUnavailable, rejection)
        if now + delay > self._started + self._limits.max_retry_after and self._has_other_sources():
            raise _failure(RateLimited, rejection)
        if rejection.delay:
            request.transfer.on_rate_limited()
        while (remaining := now + delay - trio.current_time()) > 0:
            await trio.sleep(min(remaining, POLL_INTERVAL))
            postpone_if_optional(request)
        request.deadline += delay
        request.host.retries += 1

    def _next_delay(self, retry_after: float) -> float | None:
        limits = self._limits
        concurrency = self._request.host.concurrency
        since, self._accepted = self._accepted, concurrency.accepted
        may_limit_connections = concurrency.is_serving_others(since=since, is_first_rejection=self._rejections == 1)
        if retry_after > limits.max_rate_limit_delay:
            if not may_limit_connections:
                return None
            retry_after = 0.0
        has_hope = retry_after or self._request.host.allowance.was_used_up or self._rejections < limits.max_attempts
        remaining = self._deadline() - trio.current_time()
        if not has_hope or retry_after >= remaining:
            return None
        backoff = self._backoff * (0.5 + self._random())  # It grows, because some hosts count rejected requests too.
        self._backoff = min(2 * self._backoff, limits.max_rate_limit_delay / 4)
        return min(max(retry_after, backoff), remaining)

    def _deadline(self) -> float:
        """Return when to give up. While the host accepts nothing, the requests of a command share one wait."""
        patience = PATIENCE_FACTOR * self._limits.max_rate_limit_delay
        command_started = min(current_context().started_at, self._started)
        blocked_since = max(self._request.host.allowance.rejecting_since, command_started)
        return min(blocked_since + patience, self._started + 2 * patience)

    def _has_other_sources(self) -> bool:
        if self._request.kind is ResourceKind.SUMDB and has_waiting_client():
            return False  # Peers are asked for checksums in parallel.
        return is_fail_fast() and not needs_answer()


def _failure(kind: type[UpstreamUnavailable], rejection: Retryable) -> UpstreamUnavailable:
    when = f"in {math.ceil(rejection.delay / 60)} min" if rejection.delay else "later"
    advice = f"try again {when}, or ask the server's administrator for a higher rate limit"
    return kind(rejection.error.source, rejection.error.reason, status=429, advice=advice)
