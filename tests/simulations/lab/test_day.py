"""Four short days of the lab's randomized scenario, and a short year on the same machines."""

from __future__ import annotations

import shutil
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from simulations.lab.day.cache_work import ARRIVES, STAYS_DELETED, CacheTask, CacheWork
from simulations.lab.day.catalog import synthetic_catalog
from simulations.lab.day.company import GITHUB_SSH, SELF_HOSTED_HTTPS, SELF_HOSTED_SSH, Via
from simulations.lab.day.mishaps import Mishap, Mishaps
from simulations.lab.day.outage import (
    ADVICE,
    AFTER_GET,
    COPIES,
    FETCHED,
    IN_CI,
    MEMBER_CHECKS,
    PUBLIC_ON_GIT,
    READY,
    WITH_RUN,
)
from simulations.lab.day.runner import SIDE_EFFECTS, Plan, make_plan, run_day
from simulations.lab.day.side_effect_rules import (
    FEW_REJECTIONS,
    KEEPS_LOGIN,
    NO_LOGIN,
    NOT_ERASED,
    NOTHING_LEFT,
    SAME_VARIABLES,
    SYSTEM_GO,
)
from simulations.lab.day.site import DESKTOP, TWINNED
from simulations.lab.day.trouble import Kind, Server, Trouble
from simulations.lab.day.troubled_work import Episode, TroubledWork
from simulations.lab.day.twin import Case
from simulations.lab.day.twin_rules import (
    COPY,
    REFUSALS,
    REJECTIONS,
    RETRY,
    SAME,
    SAME_CAUSE,
    WORKAROUND,
    count_cases,
)
from simulations.lab.ssh_host import SSHD
from simulations.lab.year import history
from simulations.lab.year import runner as year_runner
from tests.simulations.lab.requirements import GO, skip_reason

SEED = 1
STEPS = 5
# No delay is near a timeout of `go` or of the node, so the results are the same on a busy machine.
EPISODES = (
    Episode(TroubledWork.get_latest, Trouble(Kind.SLOW_LOOKUPS, 2)),
    Episode(TroubledWork.get_main, Trouble(Kind.SLOW_GIT, 1), SELF_HOSTED_SSH),
    Episode(TroubledWork.list_updates),
    Episode(TroubledWork.add_public, Trouble(Kind.GAP, 13, Server.PROXY)),
    Episode(TroubledWork.add_public, Trouble(Kind.REFUSES, server=Server.PROXY)),
    Episode(TroubledWork.get_main_after_pull, Trouble(Kind.REFUSES)),
    Episode(TroubledWork.add_during_long_command),
    Mishap(Mishaps.switch_toolchain),
    Mishap(Mishaps.mistype_public),
    Mishap(Mishaps.expire_login),
    Mishap(Mishaps.rename_branch, GITHUB_SSH),
    Mishap(Mishaps.delete_tag, SELF_HOSTED_HTTPS),
    Mishap(Mishaps.interrupt_git),
    Mishap(Mishaps.get_tagged_together),
)
GIT_ROUTE_EPISODES = (
    Mishap(Mishaps.stop_node),
    Mishap(Mishaps.get_slashed_branch),
    Mishap(Mishaps.upgrade_replaced),
    Mishap(Mishaps.get_tagged_together),
    Mishap(Mishaps.upgrade_to_patch),
    Mishap(Mishaps.override_goproxy),
)
CACHE_TASKS = (CacheTask(CacheWork.move_tag_and_clean), CacheTask(CacheWork.upgrade_hotfix_after_fetch))

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.skipif(shutil.which("nft") is None, reason="no nft command"),
    pytest.mark.skipif(not SSHD.exists(), reason="no OpenSSH server"),
    pytest.mark.skipif(not Path("/dev/net/tun").exists(), reason="no /dev/net/tun"),
]


def plan_for_two_members(directory: Path) -> Plan:
    assert GO is not None
    plan = make_plan(directory / "programs", synthetic_catalog(directory / "catalog", GO), GO, steps=0)
    checkouts = {name: plan.programs.checkouts[name] for name in (TWINNED, DESKTOP)}
    return replace(plan, programs=replace(plan.programs, checkouts=checkouts))


@pytest.mark.long
@pytest.mark.waits
@pytest.mark.timeout(900)
def test_a_member_on_the_git_route_matches_go_alone_and_keeps_building_during_an_outage(tmp_path: Path) -> None:
    episodes = (*GIT_ROUTE_EPISODES, Mishap(Mishaps.mistype_public), CacheTask(CacheWork.move_tag_and_clean))
    plan = replace(plan_for_two_members(tmp_path), episodes=episodes, via=Via.GIT, is_short=True)
    day = run_day(plan, tmp_path, SEED)
    assert not day.failures, day.describe()
    checks = {result.check for result in day.results}
    assert checks >= {SAME, SAME_CAUSE, STAYS_DELETED}
    assert checks >= {FETCHED[Via.GIT], AFTER_GET, PUBLIC_ON_GIT, WITH_RUN, IN_CI, ADVICE}
    assert count_cases(day.comparisons).keys() == set(Case)
    assert not any(result.exception for result in day.results)
    assert {bool(result.failure) for result in day.benefit.baseline} == {True, False}


@pytest.mark.long
@pytest.mark.waits
@pytest.mark.timeout(1800)
def test_commands_of_a_working_day_work_during_an_outage_on_both_routes(tmp_path: Path) -> None:
    assert GO is not None
    plan = make_plan(tmp_path / "programs", synthetic_catalog(tmp_path / "catalog", GO), GO, STEPS)
    day = run_day(replace(plan, episodes=(*GIT_ROUTE_EPISODES, *CACHE_TASKS), via=Via.GIT), tmp_path, SEED)
    assert not day.failures, day.describe()
    checks = {result.check for result in day.results}
    assert checks >= {*MEMBER_CHECKS, IN_CI, READY, COPIES, ADVICE, STAYS_DELETED, ARRIVES}
    for check in FETCHED.values():
        authors = {result.kind for result in day.results if result.check == check}
        assert len(authors) == len(Via)
    assert count_cases(day.comparisons).keys() == set(Case)
    assert not any(result.exception for result in day.results)
    assert {bool(result.failure) for result in day.benefit.baseline} == {True, False}
    assert all(day.benefit.reported.values())


@pytest.mark.long
@pytest.mark.waits
@pytest.mark.timeout(900)
def test_a_member_on_the_node_route_gets_the_same_results_as_go_alone(tmp_path: Path) -> None:
    day = run_day(replace(plan_for_two_members(tmp_path), episodes=EPISODES, has_outage=False), tmp_path, SEED)
    assert {result.check for result in day.failures} <= {RETRY}, day.describe()  # That check measures time.
    survived = {result.kind for result in day.results if result.check == SAME}
    assert survived >= {Kind.NONE, Kind.SLOW_LOOKUPS, Kind.SLOW_GIT, Kind.GAP}
    refusals = {result.kind for result in day.results if result.check == SAME_CAUSE}
    assert refusals == REFUSALS.keys() - {"checksum", "other"}
    assert {COPY, REJECTIONS, WORKAROUND} <= {result.check for result in day.results}

    twin = [(it.trouble.kind, pair.twin) for it in day.comparisons for pair in it.pairs]
    assert any("switching to go1.99" in outcome.output for _, outcome in twin)
    assert [outcome.status for kind, outcome in twin if kind is Kind.STALL] == [128 + signal.SIGINT]
    for error in (outcome.output for kind, outcome in twin if kind is Kind.NONE and outcome.status):
        assert any(words.search(error) for words in REFUSALS.values()), error


@pytest.mark.long
@pytest.mark.waits
@pytest.mark.timeout(900)
def test_a_member_has_no_side_effects_that_go_alone_lacks(tmp_path: Path) -> None:
    plan = replace(plan_for_two_members(tmp_path), tasks=[SIDE_EFFECTS], via=Via.GIT, has_outage=False)
    day = run_day(plan, tmp_path, SEED)
    assert not day.failures, day.describe()
    checks = {result.check for result in day.results}
    assert checks >= {NOT_ERASED, FEW_REJECTIONS, NO_LOGIN, KEEPS_LOGIN, SAME_VARIABLES, SYSTEM_GO, NOTHING_LEFT}


@pytest.mark.long
@pytest.mark.waits
@pytest.mark.timeout(900)
def test_a_newcomer_gets_the_modules_of_an_author_who_left_a_year_ago(tmp_path: Path) -> None:
    assert GO is not None
    events = [
        history.Event(0, history.Kind.START_PROJECT, ("ada",)),
        history.Event(0, history.Kind.PUBLISH, ("ada",)),
        history.Event(0, history.Kind.DROP_PUBLIC),
        history.Event(0, history.Kind.RETIRE, ("ada",)),
        history.Event(0, history.Kind.CLONE, ("cy",), "toy"),
        history.Event(0, history.Kind.DROP_PUBLIC, (), "toy"),
        # Warnings are read once after days have passed, which the first time may be before the second probe.
        history.Event(20, history.Kind.DAMAGE, ("bob",)),
        history.Event(25, history.Kind.DELETE_CHECKOUT, ("cy",), "toy"),
        # By now, bob has read all files again, while the deleted checkout still protects its own.
        history.Event(40, history.Kind.CLEAN_GO, ("bob",)),
        history.Event(80, history.Kind.QUIT, ("cy",)),
        history.Event(80, history.Kind.LIMIT_DISK, ("bob",)),
        history.Event(90, history.Kind.FREE_DISK, ("bob",)),
    ]
    year = year_runner.run_year(year_runner.make_plan(tmp_path / "programs", GO), tmp_path, SEED, events)
    assert not year.faults, year.describe()
    assert year.counts["versions checked"] == 4
    assert year.counts["projects ended"] == year.counts["  after a warning"] == 1
    assert year.counts["files repaired"] == 3
    assert year.counts["files evicted"] > 0
