"""The estimates of a link's bandwidth and round trip, on which the choice of a delta download depends."""

from __future__ import annotations

import pytest

from p2pmods.upstream.proxy.link import LinkEstimate


def download(link: LinkEstimate, rate: float, *, start: float, parallel: int = 1) -> None:
    """Receive for two seconds at `rate`, in chunks that `parallel` bodies get in turn."""
    for tick in range(parallel, 200):
        link.record_chunk(int(rate / 100), since=start + (tick - parallel) / 100, now=start + tick / 100)


@pytest.mark.parametrize("parallel", [1, 8])
def test_the_rate_is_that_of_all_downloads_together_and_ignores_idle_time(parallel: int) -> None:
    link = LinkEstimate(8)
    for start in (0, 3600):
        download(link, 1e6, start=start, parallel=parallel)
    assert link.rate == pytest.approx(1e6, rel=0.05)


@pytest.mark.parametrize(("before", "after"), [(1e8, 1e6), (1e6, 1e8)])
def test_the_rate_follows_a_change_of_network(before: float, after: float) -> None:
    link = LinkEstimate(8)
    download(link, before, start=0)
    download(link, after, start=10)
    assert link.rate == pytest.approx(after, rel=0.1)


def test_neither_queueing_nor_one_slow_response_inflates_the_round_trip() -> None:
    link = LinkEstimate(8)
    link.record_response(0.02, is_busy=False)
    for _ in range(100):
        link.record_response(1.0, is_busy=True)
    link.record_response(30.0, is_busy=False)
    assert link.round_trip < 0.03
    for _ in range(20):
        link.record_response(0.3, is_busy=False)
    assert link.round_trip == 0.3
