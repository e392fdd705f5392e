"""Two short days of the lab's randomized scenario."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from simulations.lab.day.catalog import synthetic_catalog
from simulations.lab.day.outage import COPIES, IN_CI, ON_MEMBER, READY
from simulations.lab.day.runner import make_plan, run_day
from simulations.lab.day.site import DESKTOP, SSH_REPOSITORY, TWINNED
from simulations.lab.day.trouble import Kind, Server, Trouble
from simulations.lab.day.troubled_work import Episode, TroubledWork
from simulations.lab.day.twin_rules import SAME
from simulations.lab.ssh_host import SSHD
from tests.simulations.lab.requirements import GO, skip_reason

SEED = 1
STEPS = 8
# No delay is near a timeout of `go` or of the node, so the results are the same on a busy machine.
EPISODES = (
    Episode(TroubledWork.get_latest, Trouble(Kind.SLOW_LOOKUPS, 2)),
    Episode(TroubledWork.get_main, Trouble(Kind.SLOW_GIT, 1), SSH_REPOSITORY),
    Episode(TroubledWork.list_updates),
    Episode(TroubledWork.add_public, Trouble(Kind.GAP, 13, Server.PROXY)),
    Episode(TroubledWork.add_public, Trouble(Kind.REFUSES, server=Server.PROXY)),
    Episode(TroubledWork.get_main_after_pull, Trouble(Kind.REFUSES)),
    Episode(TroubledWork.add_during_long_command),
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.skipif(shutil.which("nft") is None, reason="no nft command"),
    pytest.mark.skipif(not SSHD.exists(), reason="no OpenSSH server"),
    pytest.mark.skipif(not Path("/dev/net/tun").exists(), reason="no /dev/net/tun"),
]


@pytest.mark.waits
@pytest.mark.timeout(900)
def test_commands_of_a_working_day_work_during_an_outage(tmp_path: Path) -> None:
    assert GO is not None
    plan = make_plan(tmp_path / "programs", synthetic_catalog(tmp_path / "catalog"), GO, STEPS)
    day = run_day(replace(plan, episodes=()), tmp_path, SEED)
    assert not day.failures, day.describe()
    assert {ON_MEMBER, IN_CI, READY, COPIES} <= {result.check for result in day.results}


@pytest.mark.waits
@pytest.mark.timeout(900)
def test_a_member_gets_the_same_results_as_go_alone(tmp_path: Path) -> None:
    assert GO is not None
    plan = make_plan(tmp_path / "programs", synthetic_catalog(tmp_path / "catalog"), GO, steps=0)
    programs = replace(plan.programs, checkouts={name: plan.programs.checkouts[name] for name in (TWINNED, DESKTOP)})
    day = run_day(replace(plan, programs=programs, episodes=EPISODES, has_outage=False), tmp_path, SEED)
    assert not day.failures, day.describe()
    survived = {result.kind for result in day.results if result.check == SAME}
    assert survived >= {Kind.NONE, Kind.SLOW_LOOKUPS, Kind.SLOW_GIT, Kind.GAP}
    assert all(pair.twin.status == 0 for it in day.comparisons if it.trouble.kind is Kind.NONE for pair in it.pairs)
