"""One short day of the lab's randomized scenario."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from simulations.lab.day.catalog import synthetic_catalog
from simulations.lab.day.outage import COPIES, IN_CI, ON_MEMBER, READY
from simulations.lab.day.runner import make_plan, run_day
from tests.simulations.lab.test_cluster import GO, skip_reason

SEED = 1
STEPS = 8

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.skipif(shutil.which("nft") is None, reason="no nft command"),
    pytest.mark.skipif(not Path("/dev/net/tun").exists(), reason="no /dev/net/tun"),
]


@pytest.mark.waits
@pytest.mark.timeout(900)
def test_commands_of_a_working_day_work_during_an_outage(tmp_path: Path) -> None:
    assert GO is not None
    plan = make_plan(tmp_path / "programs", synthetic_catalog(tmp_path / "catalog"), GO, STEPS)
    day = run_day(plan, tmp_path, SEED)
    assert not day.failures, day.describe()
    assert {ON_MEMBER, IN_CI, READY, COPIES} <= {result.check for result in day.results}
