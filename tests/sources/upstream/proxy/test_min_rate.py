"""The minimum transfer rate is shared among all concurrent response bodies."""

from __future__ import annotations

from p2pmods.sources.upstream.limits import MinRateCheck, UpstreamLimits

LIMITS = UpstreamLimits(min_rate=1000, rate_window=10)


def test_rate_is_checked_once_per_window() -> None:
    check = MinRateCheck(LIMITS, now=0)
    assert check.receive(1, concurrent_bodies=1, now=9.9)
    assert not check.receive(1, concurrent_bodies=1, now=10)


def test_each_window_is_measured_separately() -> None:
    check = MinRateCheck(LIMITS, now=0)
    assert check.receive(10_000, concurrent_bodies=1, now=10)
    assert not check.receive(9_999, concurrent_bodies=1, now=20)


def test_each_of_ten_bodies_needs_a_tenth_of_the_rate() -> None:
    assert MinRateCheck(LIMITS, now=0).receive(1000, concurrent_bodies=10, now=10)
    assert not MinRateCheck(LIMITS, now=0).receive(999, concurrent_bodies=10, now=10)


def test_default_rate_tolerates_congested_conference_wifi() -> None:
    assert MinRateCheck(UpstreamLimits(), now=0).receive(15 * 5000, concurrent_bodies=1, now=15)
    assert not MinRateCheck(UpstreamLimits(), now=0).receive(15 * 4000, concurrent_bodies=1, now=15)
