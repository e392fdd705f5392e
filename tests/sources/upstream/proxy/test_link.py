"""The estimates of a link's bandwidth and round trip, on which the choice of a delta download depends."""

from __future__ import annotations

import pytest

from p2pmods.sources.upstream.proxy.link import DEFAULT_RATE, DEFAULT_ROUND_TRIP, ROUND_TRIP_WINDOW, LinkEstimate


def download(link: LinkEstimate, rate: float, *, start: float, parallel: int = 1) -> None:
    """Receive for two seconds at `rate`, in chunks that `parallel` bodies get in turn."""
    for tick in range(parallel, 200):
        link.record_chunk(int(rate / 100), since=start + (tick - parallel) / 100, now=start + tick / 100)


@pytest.mark.parametrize("parallel", [1, 8])
def test_the_rate_is_that_of_all_downloads_together_and_ignores_idle_time(parallel: int) -> None:
    link = LinkEstimate(8)
    for start in (0, 3600):
        download(link, 1e6, start=start, parallel=parallel)
    assert link.rate() == pytest.approx(1e6, rel=0.05)


@pytest.mark.parametrize(("before", "after"), [(1e8, 1e6), (1e6, 1e8)])
def test_the_rate_follows_a_change_of_network(before: float, after: float) -> None:
    link = LinkEstimate(8)
    download(link, before, start=0)
    download(link, after, start=10)
    assert link.rate() == pytest.approx(after, rel=0.1)


def test_only_the_default_rate_is_divided_among_machines() -> None:
    link = LinkEstimate(8)
    assert link.rate(share=0.25) == DEFAULT_RATE / 4
    download(link, 1e6, start=0)
    assert link.rate(share=0.25) == link.rate()


def test_queueing_does_not_inflate_the_round_trip_but_a_lasting_change_does() -> None:
    link = LinkEstimate(8)
    link.record_response(0.02, now=0)
    for second in range(int(2 * ROUND_TRIP_WINDOW)):
        link.record_response(0.3, now=second)
        assert link.round_trip == 0.02
    link.record_response(30.0, now=2 * ROUND_TRIP_WINDOW)
    assert link.round_trip == 0.3


def test_reset_restores_the_defaults() -> None:
    link = LinkEstimate(8)
    download(link, 1e6, start=0)
    link.record_response(0.001, now=2)
    link.reset()
    assert (link.rate(), link.round_trip) == (DEFAULT_RATE, DEFAULT_ROUND_TRIP)
