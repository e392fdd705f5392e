"""Tests for how a fault's rules judge an outcome, and how verdicts are formatted."""

from __future__ import annotations

from dataclasses import replace

import pytest

from simulations.lab.fault_runner import FaultVerdict, format_verdicts
from simulations.lab.fault_scenario import Sent, StormReport
from simulations.lab.faults import (
    BUILDS,
    FAULTS,
    NO_CORRUPT_ZIPS,
    ONE_COPY_AFTERWARD,
    TAKEN_OVER,
    UNDISTURBED,
    Outcome,
    copies_at_most,
    within,
)
from simulations.lab.machines import Downloaded

STORM = StormReport((Downloaded(10.0, ""), None, Downloaded(12.0, "")), Sent(2_500_000, 2_000_000, 1_000_000), 0.5)
BASELINE = replace(STORM, downloads=(Downloaded(10.0, ""),), sent=Sent(1_500_000, 1_000_000, 1_000_000))
BASELINE_WITH_SAME_BYTES = replace(BASELINE, sent=STORM.sent)
FAILED = replace(STORM, downloads=(Downloaded(1.0, "go: first line\ngo: no such module"),))
OUTCOME = Outcome(
    STORM,
    second=None,
    copies=2.0,
    undisturbed=BASELINE,
    taken_over=3.0,
    wrong=(),
    uplink=1_000_000.0,
)


def test_killed_machine_is_neither_expected_nor_waited_for() -> None:
    assert STORM.expected == 2
    assert STORM.seconds == 12.0
    assert STORM.failures == []


def test_failed_build_is_reported_by_its_last_line() -> None:
    assert BUILDS.check(OUTCOME) == ""
    assert BUILDS.check(replace(OUTCOME, storm=FAILED)) == "1 failed: go: no such module"
    assert BUILDS.check(replace(OUTCOME, second=FAILED)) == "1 failed: go: no such module"


@pytest.mark.parametrize(("plus", "holds"), [(1.0, True), (0.9, False)])
def test_time_limit_allows_for_refetched_bytes(plus: float, holds: bool) -> None:
    assert (within(plus=plus).check(OUTCOME) == "") == holds


def test_the_bound_may_be_a_multiple_of_the_undisturbed_time() -> None:
    assert within(1.3).check(replace(OUTCOME, undisturbed=BASELINE_WITH_SAME_BYTES)) == ""
    assert (
        within(1.1).check(replace(OUTCOME, undisturbed=BASELINE_WITH_SAME_BYTES)) == "12.0 s, but the limit is 11.0 s"
    )


def test_copy_takeover_and_corruption_rules() -> None:
    assert copies_at_most(2).check(OUTCOME) == ""
    assert copies_at_most(1.02).check(OUTCOME) == "2.000"
    assert TAKEN_OVER.check(OUTCOME) == ""
    assert TAKEN_OVER.check(replace(OUTCOME, taken_over=6.5)) == "after 6.5 s"
    assert TAKEN_OVER.check(replace(OUTCOME, taken_over=None)) == "never"
    assert "evil.zip" in NO_CORRUPT_ZIPS.check(replace(OUTCOME, wrong=("h1: evil.zip",)))
    assert ONE_COPY_AFTERWARD.check(replace(OUTCOME, second=replace(STORM, sent=Sent(9, 5, 5)))) == ""
    assert ONE_COPY_AFTERWARD.check(replace(OUTCOME, second=STORM)) == "2.000"


def test_table_shows_passed_failed_and_unrunnable_faults() -> None:
    rules = (BUILDS.name, TAKEN_OVER.name)
    shown = format_verdicts(
        [
            FaultVerdict("one", OUTCOME, rules, {TAKEN_OVER.name: "never"}, {}),
            FaultVerdict("two", replace(OUTCOME, storm=replace(STORM, cpu=0.71)), (), {}, {}),
            FaultVerdict("three", None, rules, {}, {}, "no such device"),
        ]
    ).splitlines()
    assert shown[1].split() == ["one", "2/2", "12.0", "s", "1.20", "2.000", "50%"]
    assert shown[2:4] == ["    ok     every build passes", "    FAILED another node takes over within 6 s: never"]
    assert "VOID" in shown[4]
    assert shown[5].split(maxsplit=1) == ["three", "FAILED: no such device"]
    assert len(shown) == 6


def test_fault_names_are_unique() -> None:
    assert len({fault.name for fault in (UNDISTURBED, *FAULTS)}) == len(FAULTS) + 1
