"""Tests for detecting download bursts, during which background work waits."""

from __future__ import annotations

from p2pmods.ingest.burst_detector import LONGEST, MANY, QUIET, BurstDetector


def test_few_fetches_are_not_a_burst() -> None:
    burst = BurstDetector()
    for i in range(MANY - 1):
        burst.note(now=i * 0.01)
    assert not burst.is_on(now=0.1)
    assert burst.wait(now=0.1) == 0


def test_many_slow_fetches_are_not_a_burst() -> None:
    burst = BurstDetector()
    for i in range(10 * MANY):
        burst.note(now=i * 0.6)
        assert not burst.is_on(now=i * 0.6)


def test_burst_starts_with_many_fast_fetches_and_ends_when_they_stop() -> None:
    burst = BurstDetector()
    for i in range(MANY):
        burst.note(now=100 + i * 0.01)
    assert burst.is_on(now=100.2)
    assert burst.wait(now=100.2) > 0
    assert not burst.is_on(now=101 + QUIET)
    assert burst.wait(now=101 + QUIET) == 0


def test_background_work_does_not_wait_forever_for_a_burst() -> None:
    burst = BurstDetector()
    for i in range(1000):
        burst.note(now=i * 0.1)
    assert burst.is_on(now=100)
    assert burst.wait(now=1) > 0
    assert burst.wait(now=LONGEST + 2) == 0
