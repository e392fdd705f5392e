"""Decides whether and when a request that failed is sent again."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.upstream.limits import UpstreamLimits
    from p2pmods.upstream.proxy.hosts import HostLoad
    from p2pmods.upstream.proxy.response import TryAgain


class Retries:
    """The attempts at one request. The first refusal is not its fault while the host serves others."""

    def __init__(self, limits: UpstreamLimits, load: HostLoad, random_fraction: Callable[[], float]) -> None:
        self._limits = limits
        self._load = load
        self._random = random_fraction
        self._attempt = 1
        self._refusals = 0
        self._accepted = load.accepted  # requests, at the last failure

    def refused(self, *, now: float) -> None:
        """The host took no more requests, or broke off before any answer. Call it before the slot is given back."""
        self._refusals += 1
        if self._refusals == 1:
            self._load.refuse(now=now)

    def pause_after(self, again: TryAgain, *, most: int, is_refusal: bool, is_line_lost: bool) -> float | None:
        """Seconds until the next attempt; None if there is to be none.

        `most`: attempts at failures of this kind. `is_refusal`: it was told by `refused`. `is_line_lost`: a client
        waits for the rest of a body whose connection was lost.
        """
        limits, load = self._limits, self._load
        is_first = is_refusal and self._refusals == 1
        serves_others = load.serves_others(since=self._accepted) or (is_first and load.slots.taken > 0)
        if is_refusal and serves_others:
            most = limits.attempts
        elif again.delay > limits.retry_after:
            return None
        if self._attempt >= min(most, limits.attempts) and not is_line_lost:
            return None
        pause = limits.backoff * 2 ** (self._attempt - 1) * (0.5 + self._random())
        self._attempt += not (is_first and serves_others)
        self._accepted = load.accepted
        return max(min(pause, limits.backoff_longest), min(again.delay, limits.retry_after))
