"""The token bucket rate limiter."""

from __future__ import annotations

import math

from p2pmods.base.util.token_bucket import TokenBucket


def test_allows_a_burst_and_then_the_steady_rate() -> None:
    bucket = TokenBucket(rate=2, burst=3)
    assert [bucket.take(now=10) for _ in range(5)] == [True, True, True, False, False]
    assert [bucket.take(now=10.5) for _ in range(2)] == [True, False]
    assert sum(bucket.take(now=now) for now in range(11, 21)) == 10


def test_a_long_pause_saves_up_no_more_than_a_burst() -> None:
    bucket = TokenBucket(rate=2, burst=3)
    assert bucket.take(now=0)
    assert [bucket.take(now=3600) for _ in range(4)] == [True, True, True, False]


def test_clock_going_backward_adds_no_tokens() -> None:
    bucket = TokenBucket(rate=2, burst=1)
    assert bucket.take(now=100)
    assert not bucket.has_token(now=0)
    assert bucket.has_token(now=0.5)


def test_next_at_returns_when_the_next_token_is_available() -> None:
    bucket = TokenBucket(rate=2, burst=2)
    assert bucket.next_at() == -math.inf
    assert bucket.take(now=10)
    assert bucket.next_at() == -math.inf
    assert bucket.take(now=10)
    assert bucket.next_at() == 10.5
    assert bucket.take(now=10.5)
