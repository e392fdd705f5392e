"""The one rule that decides when a peer that is sending a file is too slow. Only the receiver applies it.

A fixed timeout per transfer would not work: a transfer may be slow only because others are filling this node's
connection, and a malicious peer could keep one alive by trickling bytes.

Instead, each source has a time budget of 3 s, which runs down in real time:

- Every 64 KiB that the node receives, from any transfer, restores one second.
- While the node's own upstream is slower than that, any byte restores the whole budget.
- Other transfers cannot keep a source alive for more than 15 s after its own last byte.

When the budget runs out, the source is too slow, unless a home gives a reason to keep waiting for it (see
`SlowPeerDetector.extend_for_confirmed`). A transfer without a claim has no home to ask, so it starts with a budget of
15 s. In addition, a claim as a whole has a `ClaimDeadline`.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from p2pmods.protocol.directory.lease import RENEWED_EVERY


@dataclass(frozen=True, slots=True, kw_only=True)
class PatienceLimits:
    """The parameters of the slow-peer rule. Times are in seconds, and rates in bytes per second.

    `python -m simulations.slow_peers` shows the effect of changing them.
    """

    # A source's time budget, which is also the time lost to a fetcher that loses power. A source that sends at rate r
    # lasts `budget / (1 - r / min_rate)`.
    grace: float = 3.0
    floor: int = 64 << 10  # for all transfers together; below this, the upstream is probably faster
    # Delay before a home is asked for the second time. By then it knows whether the fetcher is dead.
    renewal: float = RENEWED_EVERY
    # Delay before each further request to a home. A fetcher that sends nothing costs `budget + extension`.
    excuse: float = 5.0
    # How long a source can last on other transfers' bytes or on extensions. A slow fetcher costs `budget +
    # max_stall`.
    still: float = 15.0
    # How long to wait without a byte for an untrusted peer that claims to be limited, and thus the cost of a false
    # claim.
    believed: float = 300.0
    slow_for: float = 60.0  # how long this node's upstream counts as slow after it was measured as slow
    claim: float = 120.0  # the time budget of a whole claim, whatever its sources do
    claim_floor: int = 16 << 10  # the rate that one zip must sustain to keep its claim's budget from running down
    # Divides both minimum rates in crowd mode, where a hundred nodes share the Wi-Fi for upstream downloads too.
    crowd: int = 8
    longest: float = 3600.0  # the most by which a claim's deadline is extended: 500 MiB at 1.2 Mbit/s


class ReceiveRate:
    """Tracks the bytes that a node receives across all of its transfers.

    This includes upstream downloads under a lease, because they can saturate the node's connection too.
    """

    def __init__(self, limits: PatienceLimits) -> None:
        self.limits = self._usual = limits
        self.total = 0
        self.last = -math.inf  # when the last byte arrived from a peer
        self._upstream_due = -math.inf  # when the upstream's time budget runs out
        self._slow_until = -math.inf

    def set_crowded(self, *, is_crowded: bool) -> None:
        """Switch the limits to or from crowd mode. This affects only transfers that begin afterward."""
        normal = self._usual
        slower = replace(normal, floor=normal.floor // normal.crowd, claim_floor=normal.claim_floor // normal.crowd)
        self.limits = slower if is_crowded else normal

    def received(self, count: int, *, now: float) -> None:
        """Record that `count` bytes arrived from a peer."""
        self.total, self.last = self.total + count, now

    def fetched(self, count: int, *, is_first: bool, now: float) -> None:
        """Record that `count` bytes arrived from the upstream, whose speed is judged like a peer's.

        `is_first` is True for the first bytes of a zip.
        """
        limits, due = self.limits, max(self._upstream_due, now) if is_first else self._upstream_due
        self.total += count
        self._upstream_due = min(max(due, now - limits.grace) + count / limits.floor, now + limits.grace)
        if self._upstream_due >= now + limits.grace:
            self._slow_until = -math.inf
        elif due < now - limits.grace:
            self._slow_until = now + limits.slow_for

    def is_line_slow(self, *, now: float) -> bool:
        """Return whether this node's upstream was recently below the minimum rate, so that using it would not
        help.
        """
        return now < self._slow_until


class Patience:
    """The time budget of one source. `previous` is the detector of the source that this one replaces."""

    def __init__(
        self, rate: ReceiveRate, *, before: Patience | None = None, has_claim: bool = True, now: float
    ) -> None:
        self.got: int = before.got if before else 0  # bytes of the zip received so far, from all sources
        self.has_begun = False
        self.is_complete = False
        self.was_promised = False  # a home said that the fetcher is limited, and that was credible
        self._rate = rate
        self._limits = limits = rate.limits
        self._in_hand = limits.grace if has_claim else limits.still
        self._counted = rate.total
        self._last = now  # when this source's last byte arrived
        self._due = now + self._in_hand
        self._excused_until = -math.inf
        self._behind_since: float | None = None  # time of the first extension since the budget was last full
        self._passes_on = False  # the fetcher was once seen to have little more than it had sent
        self._had = 0  # bytes that the fetcher had at the last confirmation
        self._follows_slow: bool = before is not None and before._was_slow
        self._was_slow: bool = self._follows_slow  # this fetcher or an earlier one made progress, but too slowly

    def received(self, count: int, *, now: float) -> None:
        """Record that `count` bytes arrived from this source."""
        self._rate.received(count, now=now)
        self.got, self._last, self.has_begun = self.got + count, now, True

    def complete(self, *, now: float) -> None:
        """Record that all bytes have arrived. No more data is expected while they are verified."""
        self.is_complete, self._excused_until = True, now + self._limits.still

    def due(self, *, now: float) -> float:
        """Return the time at which the source will be too slow, unless more bytes arrive."""
        rate, limits = self._rate, self._limits
        count, self._counted = rate.total - self._counted, rate.total
        earned = math.inf if rate.is_line_slow(now=now) else count / limits.floor
        latest = min(rate.last + self._in_hand, self._last + limits.still)
        if self._due < rate.last + self._in_hand == latest <= self._due + earned:
            self._behind_since = None
        self._due = max(self._due, min(self._due + earned, latest))
        return max(self._due, self._excused_until)

    def promise(self, has: int, *, now: float) -> bool:
        """Extend the wait for a fetcher that a home says is limited, and return whether it was extended.

        The claim is not credible if the fetcher reports more bytes than this node has and has sent none, or if it has
        sent nothing for `limited_timeout` seconds.
        """
        if (has > self.got and not self.has_begun) or now >= self._last + self._limits.believed:
            return False
        self.was_promised, self._behind_since = True, None
        return self._wait(now, now + self._limits.excuse)

    def excuse(self, has: int, *, now: float) -> bool:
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
            return self._wait(now, now + limits.renewal)
        has_more, self._had = has > self._had, has
        self._passes_on |= has <= self.got + limits.floor * limits.excuse
        if not (has_more and self._passes_on):
            return now >= self._last + limits.grace and self._wait(now, self._last + limits.grace + limits.excuse)
        self._was_slow = True
        if self._follows_slow or self._rate.is_line_slow(now=now):
            return self.promise(0, now=now)
        return self._wait(now, min(now + limits.excuse, self._behind_since + limits.still))

    def bear(self, *, now: float) -> bool:
        """Extend the wait while any transfer is receiving data, and return whether it was extended.

        Call this when no other source would be faster.
        """
        return self.has_begun and self._wait(now, self._rate.last + self._limits.grace + self._limits.excuse)

    def _wait(self, now: float, until: float) -> bool:
        self._due, self._excused_until = max(self._due, now), max(self._excused_until, until)
        return now < until


class Deadline:
    """The time, `at`, at which a claim goes to the upstream regardless of its sources and homes."""

    def __init__(self, limits: PatienceLimits, *, now: float) -> None:
        self.at = now + limits.claim
        self._limits = limits
        self._furthest = self.at + limits.longest

    def put_off(self, count: float = math.inf, *, now: float) -> None:
        """Extend the deadline for `count` received bytes. Omit `count` to restore the whole budget."""
        self.at = min(self.at + count / self._limits.claim_floor, now + self._limits.claim, self._furthest)
