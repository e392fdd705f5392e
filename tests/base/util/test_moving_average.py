"""The moving average favors recent samples and ignores failures."""

from __future__ import annotations

import pytest

from p2pmods.base.util.moving_average import MovingAverage
from tests.clocks import ManualClock


def average_of(*seconds: float) -> float:
    clock = ManualClock()
    average = MovingAverage(clock)
    for duration in seconds:
        with average.measure():
            clock.now += duration
    return average.seconds


def test_average_is_zero_before_the_first_sample() -> None:
    assert average_of() == 0


def test_average_converges_to_a_constant_duration() -> None:
    assert average_of(*[0.4] * 30) == pytest.approx(0.4, rel=0.01)


def test_one_outlier_has_little_effect_and_many_dominate() -> None:
    assert average_of(*[0.1] * 30, 1.0) == pytest.approx(0.28, rel=0.01)
    assert average_of(*[0.1] * 30, *[1.0] * 30) == pytest.approx(1.0, rel=0.01)


def test_failure_is_not_sampled() -> None:
    average = MovingAverage(ManualClock())
    average.seconds = 0.4
    with pytest.raises(OSError), average.measure():
        raise OSError
    assert average.seconds == 0.4
