"""Tests for detecting download bursts, during which background work waits."""

from __future__ import annotations

from p2pmods.proxy.ingest.burst_detector import (
    BURST_FETCHES,
    COMMAND_IDLE_TIMEOUT,
    IDLE_TIMEOUT,
    MAX_BACKGROUND_DELAY,
    BurstDetector,
)


def test_few_fetches_are_not_a_burst() -> None:
    burst = BurstDetector()
    for i in range(BURST_FETCHES - 1):
        burst.record_fetch(now=i * 0.01)
    assert not burst.is_active(now=0.1)
    assert burst.background_delay(now=0.1) == 0


def test_many_slow_fetches_are_not_a_burst() -> None:
    burst = BurstDetector()
    for i in range(10 * BURST_FETCHES):
        burst.record_fetch(now=i * 0.6)
        assert not burst.is_active(now=i * 0.6)


def test_burst_starts_with_many_fast_fetches_and_ends_when_they_stop() -> None:
    burst = BurstDetector()
    for i in range(BURST_FETCHES):
        burst.record_fetch(now=100 + i * 0.01)
    assert burst.is_active(now=100.2)
    assert burst.background_delay(now=100.2) > 0
    assert not burst.is_active(now=101 + IDLE_TIMEOUT)
    assert burst.background_delay(now=101 + IDLE_TIMEOUT) == 0


def test_background_work_does_not_wait_forever_for_a_burst() -> None:
    burst = BurstDetector()
    for i in range(1000):
        burst.record_fetch(now=i * 0.1)
    assert burst.is_active(now=100)
    assert burst.background_delay(now=1) > 0
    assert burst.background_delay(now=MAX_BACKGROUND_DELAY + 2) == 0


def test_running_command_may_be_silent_for_longer_but_not_forever() -> None:
    commands = ["go mod download"]
    burst = BurstDetector(lambda: bool(commands))
    for _ in range(BURST_FETCHES):
        burst.record_fetch(now=0)
    assert burst.background_delay(now=IDLE_TIMEOUT)
    assert not burst.background_delay(now=COMMAND_IDLE_TIMEOUT)
    commands.clear()
    assert not burst.background_delay(now=IDLE_TIMEOUT)
