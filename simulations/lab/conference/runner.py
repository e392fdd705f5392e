"""Run the cases of the conference, each in a hall of its own."""

from __future__ import annotations

import math
import sys
from dataclasses import replace
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.lab.conference import afterward, dead_uplink, hack_day
from simulations.lab.workshop.crowd import UPLINK_MBIT
from simulations.lab.workshop.venue import open_hall

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from simulations.lab.checks import Check
    from simulations.lab.conference.program import Program

MIN_ATTENDEES: Final = 4  # Three close their lids.


class Case(StrEnum):
    HACK_DAY = "hack-day"
    ISOLATED = "isolated"
    WORST_LIDS = "worst-lids"
    DEAD_UPLINK = "dead-uplink"
    AFTERWARD = "afterward"


def run_cases(
    cases: Iterable[Case], program: Program, base: Path, go: Path, attendees: int, checkout: Path
) -> list[Check]:
    """Return the checks of all cases, each with its case in its name."""
    if attendees < MIN_ATTENDEES:
        raise BenchFailed(f"a conference needs at least {MIN_ATTENDEES} attendees")
    checks = []
    for case in cases:
        print(f"lab: {case} …", file=sys.stderr, flush=True)
        is_hack_day = case in (Case.HACK_DAY, Case.ISOLATED, Case.WORST_LIDS)
        seats, mbit = (attendees, UPLINK_MBIT) if is_hack_day else (afterward.SEATS, math.inf)
        with open_hall(base / case, program.modules, go, seats=seats, uplink_mbit=mbit, checkout=checkout) as hall:
            if is_hack_day:
                found = hack_day.measure(
                    hall, program, is_isolated=case is Case.ISOLATED, aims_lids=case is Case.WORST_LIDS
                )
            elif case is Case.DEAD_UPLINK:
                found = dead_uplink.measure(hall, program)
            else:
                found = afterward.measure(hall, program)
        checks += [replace(check, name=f"{case}: {check.name}") for check in found]
    return checks
