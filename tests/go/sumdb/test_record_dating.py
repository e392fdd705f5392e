"""Records are dated by the tree heads that were seen, and a wrong clock cannot backdate them."""

from __future__ import annotations

import pytest

from p2pmods.base.errors import MalformedData
from p2pmods.go.sumdb.record_dating import MAX_DAYS, MAX_GROWTH, LogGrowth, format_growth, parse_growth

TODAY = 740_000
GROWTH = LogGrowth({TODAY - 9: 100, TODAY - 5: 200, TODAY: 300})


@pytest.mark.parametrize(
    ("record", "first_day"),
    [(0, TODAY - 9), (99, TODAY - 9), (100, TODAY - 5), (199, TODAY - 5), (299, TODAY), (300, None)],
)
def test_record_is_dated_by_the_first_head_that_contains_it(record: int, first_day: int | None) -> None:
    assert GROWTH.first_day(record, today=TODAY) == first_day


def test_clock_that_was_behind_backdates_nothing() -> None:
    back = GROWTH.with_head(301, 719_163)  # A day in 1970.
    assert back.first_day(0, today=TODAY) == TODAY - 9
    assert back.first_day(250, today=TODAY) == TODAY


def test_clock_that_was_ahead_does_not_hide_later_heads() -> None:
    ahead = LogGrowth({TODAY - 9: 100, TODAY + 900: 150}).with_head(200, TODAY - 5)
    assert ahead.first_day(120, today=TODAY) == TODAY - 5
    assert ahead.first_day(180, today=TODAY) == TODAY - 5


def test_the_largest_head_of_a_day_counts() -> None:
    assert GROWTH.with_head(250, TODAY) is GROWTH
    assert GROWTH.with_head(350, TODAY).first_day(340, today=TODAY) == TODAY


def test_history_is_limited_to_max_days() -> None:
    growth = LogGrowth()
    for day in range(TODAY - 2 * MAX_DAYS, TODAY):
        growth = growth.with_head(10**17 + day, day)
    assert len(growth.sizes) == MAX_DAYS
    assert max(growth.sizes) == TODAY - 1
    assert len(format_growth(growth)) < MAX_GROWTH


def test_growth_round_trips() -> None:
    assert parse_growth(format_growth(GROWTH)) == GROWTH


@pytest.mark.parametrize(
    "data", [b"", b"[]", b"{}", b'{"sizes":[]}', b'{"sizes":{"x":1}}', b'{"sizes":{"2026-01-01":{}}}']
)
def test_damaged_file_is_rejected(data: bytes) -> None:
    with pytest.raises(MalformedData):
        parse_growth(data)
