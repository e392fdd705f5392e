"""The lab's workshop, with generated modules."""

from __future__ import annotations

import math
import shutil
from typing import TYPE_CHECKING

import pytest

from simulations.lab.workshop.matrix import Room, Workshop
from simulations.lab.workshop.student import Laptop
from simulations.lab.workshop.synthetic_course import synthetic_course
from simulations.lab.workshop.venue import open_venue
from tests.simulations.lab.requirements import GO, skip_reason

if TYPE_CHECKING:
    from pathlib import Path

ROOMS = [room for room in Room if room is not Room.CLOSED]  # CLOSED is STOPPED with 40 s of timeouts in `go`.

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.skipif(shutil.which("nft") is None, reason="no nft command"),
]


@pytest.mark.long
@pytest.mark.waits
@pytest.mark.timeout(900)
def test_every_student_gets_the_same_results_as_go_alone(tmp_path: Path) -> None:
    assert GO is not None
    course = synthetic_course(tmp_path, GO)
    with open_venue(tmp_path, course, GO, seats=len(Laptop), uplink_mbit=math.inf) as venue:
        cells = Workshop(venue).run(ROOMS, list(Laptop))
    failed = [cell.describe() for cell in cells if cell.failures]
    assert not failed, "\n".join(failed)
    assert {(cell.room, cell.laptop) for cell in cells} >= {(room, laptop) for room in ROOMS for laptop in Laptop}
