"""Tests for the benchmark's results table."""

from __future__ import annotations

import json

import pytest

from simulations.bench.table import Row, Target, format_amount, format_table

COLD = Row("cold", "s", (11.0, 10.0, 90.0), (10.0, 8.0, 12.0), Target("≤", 1.15), ("a note",))
MEMORY = Row("memory", "MB", (95e6,), (), Target("≤", 90e6))


def test_a_ratio_is_median_over_median_so_one_bad_round_does_not_count() -> None:
    assert COLD.ratio == pytest.approx(1.1)
    assert COLD.is_target_met is True


def test_the_spread_shows_the_bad_round() -> None:
    assert COLD.spread is not None
    assert COLD.spread == pytest.approx((1.1, 7.5))
    assert Row("once", "s", (1.0,), (2.0,)).spread is None


def test_target_applies_to_the_median_without_a_baseline() -> None:
    assert MEMORY.ratio is None
    assert MEMORY.is_target_met is False


@pytest.mark.parametrize(
    ("operator", "value", "expected"),
    [("≤", 1.0, True), ("≤", 1.1, False), ("≥", 0.9, False), ("=", 1.0, True), ("=", 2, False)],
)
def test_target_operators(operator: str, value: float, expected: bool) -> None:
    assert Target(operator, 1.0).is_met(value) is expected


def test_unknown_target_operator_is_rejected() -> None:
    with pytest.raises(ValueError, match="not one of"):
        Target("<", 1.0)


def test_empty_or_uneven_rows_are_rejected() -> None:
    with pytest.raises(ValueError, match="nothing was measured"):
        Row("empty")
    with pytest.raises(ValueError, match="different numbers of rounds"):
        Row("uneven", "s", (1.0, 2.0), (1.0,))


def test_failed_row_neither_passes_nor_misses() -> None:
    row = Row("zip", target=Target("≥", 1.3), failed="the node has exited")
    assert row.is_target_met is None
    assert "the node has exited" in format_table([row])
    assert "not measured" in format_table([row])


def test_infinite_value_misses_its_target() -> None:
    row = Row("proven", "s", (float("inf"),), (), Target("≤", 60))
    assert row.is_target_met is False
    assert "never" in format_table([row])
    assert json.loads(json.dumps(row.as_json(), allow_nan=False))["node"] == [None]


def test_columns_are_aligned_and_verdicts_are_words() -> None:
    lines = format_table([COLD, MEMORY]).splitlines()
    assert len(lines) == 4
    column = lines[0].index("target")
    assert lines[2][column:].startswith("≤ 1.15")
    assert lines[3][column:].startswith("≤ 90 MB")
    assert "pass" in lines[2]
    assert "MISSED" in lines[3]


def test_the_json_has_every_round() -> None:
    document = json.loads(json.dumps(COLD.as_json()))
    assert document["node"] == [11.0, 10.0, 90.0]
    assert document["reach"] == "≤ 1.15"
    assert document["reached"] is True
    assert document["failed"] is None


@pytest.mark.parametrize(
    ("value", "unit", "text"),
    [
        (1.234, "s", "1.23 s"),
        (0.25, "ms", "250 ms"),
        (130e6, "MB", "130 MB"),
        (3.5e9, "B/s", "3.50 GB/s"),
        (1, "", "1"),
    ],
)
def test_amounts_are_formatted_with_their_units(value: float, unit: str, text: str) -> None:
    assert format_amount(value, unit) == text
