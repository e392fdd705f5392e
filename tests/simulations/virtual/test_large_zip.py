"""A wired room gets a large zip almost as fast as one machine, and no fault makes a download fail."""

from __future__ import annotations

import pytest

from simulations.large_zip import Fault, Room, main, time_alone

pytestmark = [pytest.mark.slow, pytest.mark.long]

SIZE = 10 << 20


@pytest.mark.parametrize("nodes", [20, pytest.param(50, marks=pytest.mark.slow)])
def test_room_does_not_stall(nodes):
    result = Room(nodes, SIZE, seed=1).play()
    assert result.copies == 1
    assert result.seconds <= 1.5 * time_alone(SIZE)


@pytest.mark.slow
@pytest.mark.parametrize("fault", [Fault.LEAVERS, Fault.SLOW_NODE])
def test_followers_that_leave_or_are_slow_cost_the_others_no_timeout(fault):
    result = Room(20, SIZE, 1, [fault]).play()
    assert result.seconds <= time_alone(SIZE) + 1


def test_no_download_fails_with_all_faults_at_once(capsys):
    assert main(["--nodes", "12", "--mib", "10", "--seeds", "1", "--faults"]) == 0
    *_, copies, failed = capsys.readouterr().out.split()
    assert 1.5 <= float(copies) < 2  # The first fetcher had half of the zip.
    assert failed == "0"
