"""When a peer that sends a file is too slow. Only the receiver judges that, by this one rule.

A source has 3 s in hand. Each 64 KiB that the node receives, of any file, put a second back, and any byte will do
while the node's own upstream is slower than that; but a source never lasts 15 s on the bytes of others. When its time
is used up it is too slow, unless a home has an excuse for it: see `Patience.excuse`.

A transfer without a claim has no home to ask, and starts with the 15 s in hand. A claim as a whole has a `Deadline`.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from p2pmods.protocol.directory.lease import RENEWED_EVERY


@dataclass(frozen=True, slots=True, kw_only=True)
class PatienceLimits:
    """Times are in seconds, rates in bytes a second. `python -m simulations.slow_peers` shows what a change costs."""

    grace: float = 3.0  # in hand: what a fetcher costs that loses its power. At a rate r: grace / (1 - r / floor)
    floor: int = 64 << 10  # of all transfers together; below it the upstream is probably faster
    renewal: float = RENEWED_EVERY  # until a home is asked a second time: by then it knows a dead fetcher
    excuse: float = 5.0  # until a home is asked again: a fetcher that gives nothing costs grace + excuse
    still: float = 15.0  # on the bytes of others, or on excuses: a slow fetcher costs grace + still
    believed: float = 300.0  # without a byte, of a stranger that says *limited*: what that lie costs
    slow_for: float = 60.0  # that this node's own upstream counts as slow once it was
    claim: float = 120.0  # that a claim has in hand, however it is served
    claim_floor: int = 16 << 10  # of one zip: what a source must give to hide behind others for longer
    crowd: int = 8  # by which both floors are lower in a crowd, where a hundred share the air to the upstream too
    longest: float = 3600.0  # by which a claim is put off at most: 500 MiB at 1.2 Mbit/s


class ReceiveRate:
    """The bytes of all transfers of a node: from peers, and from upstream under a lease, which may fill the line."""

    def __init__(self, limits: PatienceLimits) -> None:
        self.limits = self._usual = limits
        self.total = 0
        self.last = -math.inf  # when the last byte came from a peer
        self._upstream_due = -math.inf  # until when the upstream's bytes reach at the floor
        self._slow_until = -math.inf

    def set_crowded(self, *, is_crowded: bool) -> None:
        """For transfers that begin from now on."""
        usual = self._usual
        slower = replace(usual, floor=usual.floor // usual.crowd, claim_floor=usual.claim_floor // usual.crowd)
        self.limits = slower if is_crowded else usual

    def received(self, count: int, *, now: float) -> None:
        """`count` bytes came from a peer."""
        self.total, self.last = self.total + count, now

    def fetched(self, count: int, *, is_first: bool, now: float) -> None:
        """`count` bytes came from upstream, which is judged as a peer is. `is_first`: a zip begins with them."""
        limits, due = self.limits, max(self._upstream_due, now) if is_first else self._upstream_due
        self.total += count
        self._upstream_due = min(max(due, now - limits.grace) + count / limits.floor, now + limits.grace)
        if self._upstream_due >= now + limits.grace:
            self._slow_until = -math.inf
        elif due < now - limits.grace:
            self._slow_until = now + limits.slow_for

    def is_line_slow(self, *, now: float) -> bool:
        """Whether this node's own upstream was lately below the floor: then to fetch here as well would not help."""
        return now < self._slow_until


class Patience:
    """The time of one source. `before` is that of the source that it replaces."""

    def __init__(
        self, rate: ReceiveRate, *, before: Patience | None = None, has_claim: bool = True, now: float
    ) -> None:
        self.got: int = before.got if before else 0  # bytes of the zip, from all its sources
        self.has_begun = False
        self.is_complete = False
        self.was_promised = False  # a home said *limited*, and was believed
        self._rate = rate
        self._limits = limits = rate.limits
        self._in_hand = limits.grace if has_claim else limits.still
        self._counted = rate.total
        self._last = now  # of this source's bytes
        self._due = now + self._in_hand
        self._excused_until = -math.inf
        self._behind_since: float | None = None  # its first excuse since it last had all its time in hand
        self._passes_on = False  # it was once seen with little more than it gave
        self._had = 0  # bytes that the fetcher had at its last excuse
        self._follows_slow: bool = before is not None and before._was_slow
        self._was_slow: bool = self._follows_slow  # this fetcher or an earlier one got on, but too slowly

    def received(self, count: int, *, now: float) -> None:
        """`count` bytes came from this source."""
        self._rate.received(count, now=now)
        self.got, self._last, self.has_begun = self.got + count, now, True

    def complete(self, *, now: float) -> None:
        """All bytes came and are being verified: silence is expected."""
        self.is_complete, self._excused_until = True, now + self._limits.still

    def due(self, *, now: float) -> float:
        """When the source is too slow, unless more bytes come."""
        rate, limits = self._rate, self._limits
        count, self._counted = rate.total - self._counted, rate.total
        earned = math.inf if rate.is_line_slow(now=now) else count / limits.floor
        most = min(rate.last + self._in_hand, self._last + limits.still)
        if self._due < rate.last + self._in_hand == most <= self._due + earned:
            self._behind_since = None
        self._due = max(self._due, min(self._due + earned, most))
        return max(self._due, self._excused_until)

    def promise(self, has: int, *, now: float) -> bool:
        """A home says *limited* of the fetcher, which shows `has` bytes. Whether that is believed, as an excuse: not
        if it gave nothing of what it shows, nor for ever."""
        if (has > self.got and not self.has_begun) or now >= self._last + self._limits.believed:
            return False
        self.was_promised, self._behind_since = True, None
        return self._wait(now, now + self._limits.excuse)

    def excuse(self, has: int, *, now: float) -> bool:
        """A home stands by the fetcher, which has `has` bytes. Whether it gets more time.

        At first until its next renewal. Then while it gets on and passes on what it has, as another may be no faster:
        for `still` seconds, or as if it were *limited* where this node's upstream or an earlier fetcher is as slow.
        Else only a short silence is excused, which may pass.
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
        """No other source would be faster. Whether this one gets more time: while bytes of any file come."""
        return self.has_begun and self._wait(now, self._rate.last + self._limits.grace + self._limits.excuse)

    def _wait(self, now: float, until: float) -> bool:
        self._due, self._excused_until = max(self._due, now), max(self._excused_until, until)
        return now < until


class Deadline:
    """`at` is when a claim goes upstream, whatever its sources and homes do."""

    def __init__(self, limits: PatienceLimits, *, now: float) -> None:
        self.at = now + limits.claim
        self._limits = limits
        self._furthest = self.at + limits.longest

    def put_off(self, count: float = math.inf, *, now: float) -> None:
        """`count` bytes of the zip came. Without one: there is a reason why they do not."""
        self.at = min(self.at + count / self._limits.claim_floor, now + self._limits.claim, self._furthest)
