"""The one rule that decides when a peer that is sending a file is too slow. Only the receiver applies it.

A fixed timeout per transfer would not work: a transfer may be slow only because others are filling this node's
connection, and a malicious peer could keep one alive by trickling bytes.

Instead, each source has a time budget of 3 s, which runs down in real time:

- Every 64 KiB that the node receives, from any transfer, restores one second.
- While the node's own upstream is slower than that, any byte restores the whole budget.
- Other transfers cannot keep a source alive for more than 15 s after its own last byte. That limit grows with
  the peers' latency, because a zip waits longer for its turn on overloaded machines.

When the budget runs out, the source is too slow, unless a home gives a reason to keep waiting for it (see
`SlowPeerDetector.extend_for_confirmed`). A transfer without a claim has no home to ask, so it starts with a budget of
15 s. In addition, a claim as a whole has a `ClaimDeadline`. A source that may be the only one needs just `Progress`.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from p2pmods.protocol.directory.lease import RENEW_INTERVAL

if TYPE_CHECKING:
    from collections.abc import Callable


@dataclass(frozen=True, slots=True, kw_only=True)
class SlowPeerLimits:
    """The parameters of the slow-peer rule. Times are in seconds, and rates in bytes per second.

    `python -m simulations.slow_peers` shows the effect of changing them.
    """

    # A source's time budget, which is also the time lost to a fetcher that loses power. A source that sends at rate r
    # lasts `budget / (1 - r / min_rate)`.
    budget: float = 3.0
    min_rate: int = 64 << 10  # for all transfers together; below this, the upstream is probably faster
    # Delay before a home is asked for the second time. By then it knows whether the fetcher is dead.
    first_extension: float = RENEW_INTERVAL
    # Delay before each further request to a home. A fetcher that sends nothing costs `budget + extension`.
    extension: float = 5.0
    # How long a source can last on other transfers' bytes or on extensions. The time lost to a slow fetcher is
    # `budget + max_stall`.
    max_stall: float = 15.0
    # How long to wait without a byte for a fetcher that reports being limited (see `Renew`). This is the time lost if
    # the report is false.
    limited_timeout: float = 300.0
    slow_uplink_ttl: float = 60.0  # how long this node's upstream counts as slow after it was measured as slow
    claim_budget: float = 120.0  # the time budget of a whole claim, whatever its sources do
    min_claim_rate: int = 16 << 10  # the rate that one zip must sustain to keep its claim's budget from running down
    min_progress_rate: int = 1 << 10  # what the only source must send; less is a trickle that would never end
    progress_budget: float = 60.0  # the most that it can earn, for the pauses in which it sends other zips
    # Divides both minimum rates in crowd mode, where a hundred nodes share the Wi-Fi for upstream downloads too.
    crowd_rate_divisor: int = 8
    max_claim_extension: float = 3600.0  # the most by which a claim's deadline is extended: 500 MiB at 1.2 Mbit/s


class ReceiveRate:
    """Tracks the bytes that a node receives across all of its transfers.

    This includes upstream downloads under a lease, because they can saturate the node's connection too.
    `load_factor` returns how many times slower than usual the peers respond at a given time.
    """

    def __init__(self, limits: SlowPeerLimits, load_factor: Callable[[float], float] = lambda _now: 1.0) -> None:
        self.load_factor = load_factor
        self.limits = self._normal_limits = limits
        self.total = 0
        self.last_byte_at = -math.inf  # when the last byte arrived from a peer
        self._upstream_due = -math.inf  # when the upstream's time budget runs out
        self._slow_until = -math.inf

    def set_crowded(self, *, is_crowded: bool) -> None:
        """Switch the limits to or from crowd mode. This affects only transfers that begin afterward."""
        normal = self._normal_limits
        slower = replace(
            normal,
            min_rate=normal.min_rate // normal.crowd_rate_divisor,
            min_claim_rate=normal.min_claim_rate // normal.crowd_rate_divisor,
        )
        self.limits = slower if is_crowded else normal

    def received(self, count: int, *, now: float) -> None:
        """Record that `count` bytes arrived from a peer."""
        self.total, self.last_byte_at = self.total + count, now

    def fetched(self, count: int, *, is_first: bool, now: float) -> None:
        """Record that `count` bytes arrived from the upstream, whose speed is judged like a peer's.

        `is_first` is True for the first bytes of a zip.
        """
        limits, due = self.limits, max(self._upstream_due, now) if is_first else self._upstream_due
        self.total += count
        self._upstream_due = min(max(due, now - limits.budget) + count / limits.min_rate, now + limits.budget)
        if self._upstream_due >= now + limits.budget:
            self._slow_until = -math.inf
        elif due < now - limits.budget:
            self._slow_until = now + limits.slow_uplink_ttl

    def is_uplink_slow(self, *, now: float) -> bool:
        """Return whether this node's upstream was recently below the minimum rate, so that it is no alternative."""
        return now < self._slow_until


class SlowPeerDetector:
    """The time budget of one source. `previous` is the detector of the source that this one replaces."""

    def __init__(
        self, rate: ReceiveRate, *, previous: SlowPeerDetector | None = None, has_claim: bool = True, now: float
    ) -> None:
        # Bytes of the zip received so far, from all sources.
        self.total_received: int = previous.total_received if previous else 0
        self.has_begun = False
        self.is_complete = False
        self.was_limited = False  # a home said that the fetcher is limited, and that was credible
        self._rate = rate
        self._limits = limits = rate.limits
        self._budget = limits.budget if has_claim else limits.max_stall
        self._max_stall = limits.max_stall
        self._counted = rate.total
        self._last_byte_at = now  # when this source's last byte arrived
        self._due = now + self._budget
        self._extended_until = -math.inf
        self._behind_since: float | None = None  # time of the first extension since the budget was last full
        self._is_uploading = False  # the fetcher was once seen to have sent this node nearly all that it had
        self._last_fetcher_bytes = 0  # bytes that the fetcher had at the last confirmation
        self._follows_slow: bool = previous is not None and previous._was_slow
        self._was_slow: bool = self._follows_slow  # this fetcher or an earlier one made progress, but too slowly

    def received(self, count: int, *, now: float) -> None:
        """Record that `count` bytes arrived from this source."""
        self._rate.received(count, now=now)
        self.total_received, self._last_byte_at, self.has_begun = self.total_received + count, now, True

    def complete(self, *, now: float) -> None:
        """Record that all bytes have arrived. No more data is expected while they are verified."""
        self.is_complete, self._extended_until = True, now + self._limits.max_stall

    def due(self, *, now: float) -> float:
        """Return the time at which the source will be too slow, unless more bytes arrive."""
        rate, limits = self._rate, self._limits
        count, self._counted = rate.total - self._counted, rate.total
        earned = math.inf if rate.is_uplink_slow(now=now) else count / limits.min_rate
        self._max_stall = max(self._max_stall, limits.max_stall * rate.load_factor(now))
        latest = min(rate.last_byte_at + self._budget, self._last_byte_at + self._max_stall)
        if self._due < rate.last_byte_at + self._budget == latest <= self._due + earned:
            self._behind_since = None
        self._due = max(self._due, min(self._due + earned, latest))
        return max(self._due, self._extended_until)

    def extend_for_limited(self, fetcher_bytes: int, *, now: float) -> bool:
        """Extend the wait for a fetcher that a home says is limited, and return whether it was extended.

        The report is not credible if the fetcher has more bytes than this node and has sent none, or if it has sent
        nothing for `limited_timeout` seconds.
        """
        if (
            fetcher_bytes > self.total_received and not self.has_begun
        ) or now >= self._last_byte_at + self._limits.limited_timeout:
            return False
        self.was_limited, self._behind_since = True, None
        return self._extend_until(now, now + self._limits.extension)

    def extend_for_confirmed(self, fetcher_bytes: int, *, now: float) -> bool:
        """Extend the wait for a fetcher whose lease a home has confirmed, and return whether it was extended.

        - The first confirmation extends it until the fetcher's next renewal.
        - After that, a fetcher that makes progress and uploads what it has gets up to `max_stall` seconds, since
          another might be no faster. If this node's upstream or an earlier fetcher is just as slow, it is treated as
          limited instead.
        - Otherwise only a short stall is tolerated, in case it passes.
        """
        limits = self._limits
        if self._behind_since is None:
            self._behind_since = now
            return self._extend_until(now, now + limits.first_extension)
        has_more, self._last_fetcher_bytes = fetcher_bytes > self._last_fetcher_bytes, fetcher_bytes
        self._is_uploading |= fetcher_bytes <= self.total_received + limits.min_rate * limits.extension
        if not (has_more and self._is_uploading):
            return now >= self._last_byte_at + limits.budget and self._extend_until(
                now, self._last_byte_at + limits.budget + limits.extension
            )
        self._was_slow = True
        if self._follows_slow or self._rate.is_uplink_slow(now=now):
            return self.extend_for_limited(0, now=now)
        return self._extend_until(now, min(now + limits.extension, self._behind_since + self._max_stall))

    def extend_while_receiving(self, *, now: float) -> bool:
        """Extend the wait while any transfer is receiving data, and return whether it was extended.

        Call this when no other source would be faster.
        """
        return self.has_begun and self._extend_until(
            now, self._rate.last_byte_at + self._limits.budget + self._limits.extension
        )

    def _extend_until(self, now: float, until: float) -> bool:
        self._due, self._extended_until = max(self._due, now), max(self._extended_until, until)
        return now < until


class Progress:
    """The bytes of one transfer. At the time `due`, it has stalled unless more arrive."""

    def __init__(self, limits: SlowPeerLimits, *, now: float) -> None:
        self.due = now + limits.max_stall
        self._limits = limits
        self._started = now
        self._count = 0

    def received(self, count: int, *, now: float) -> None:
        self._count += count
        self.due = min(self.due + count / self._limits.min_progress_rate, now + self._limits.progress_budget)

    def rate(self, *, now: float) -> float:
        return self._count / (now - self._started) if now > self._started else 0.0


class ClaimDeadline:
    """The time, `at`, at which a claim goes to the upstream regardless of its sources and homes."""

    def __init__(self, limits: SlowPeerLimits, *, now: float) -> None:
        self.at = now + limits.claim_budget
        self._limits = limits
        self._latest = self.at + limits.max_claim_extension

    def extend(self, count: float = math.inf, *, now: float) -> None:
        """Extend the deadline for `count` received bytes. Omit `count` to restore the whole budget."""
        self.at = min(self.at + count / self._limits.min_claim_rate, now + self._limits.claim_budget, self._latest)
