"""The `git-down` part of the lab's day: what its user does with an error, how it judges, and one small run."""

from __future__ import annotations

import shutil
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from simulations.bench.workspace import ROOT
from simulations.lab.day.catalog import synthetic_catalog
from simulations.lab.day.git_down.advice import PREFIX, Step, next_step
from simulations.lab.day.git_down.report import describe, judge
from simulations.lab.day.git_down.runner import HOST_UP, Cell, Day, Setting, make_plan, run_setting
from simulations.lab.day.git_down.users import Attempt, Outcome, User
from simulations.lab.ssh_host import SSHD
from tests.simulations.lab.requirements import GO, skip_reason

if TYPE_CHECKING:
    from pathlib import Path

GET = "go get example.com/lib@main"
GIT_ERROR = "fatal: unable to access 'https://example.com/lib/': The requested URL returned error: 503\n"
HINT = "hint: if your Git host is down, try again, or put `p2pmods run --` before the command\n"
WORKS = Attempt(Step(GET), "", "")
FAILS = Attempt(Step(GET), GIT_ERROR, "503")


def test_the_user_does_nothing_that_no_hint_says() -> None:
    assert next_step(GET, f"{GIT_ERROR}try again, or see `p2pmods run --`", []) is None


def test_the_user_retries_then_uses_the_prefix_and_then_gives_up() -> None:
    retry, prefixed = Step(GET), Step(f"{PREFIX} {GET}")
    assert next_step(GET, GIT_ERROR + HINT, []) == retry
    assert next_step(GET, GIT_ERROR + HINT, [retry]) == prefixed
    assert next_step(prefixed.line, GIT_ERROR + HINT, [retry, prefixed]) is None


@pytest.mark.parametrize(
    ("hint", "step"),
    [
        ("run `p2pmods publish v1.0.0 /src/lib`", Step(f"{PREFIX} {GET}", "p2pmods publish v1.0.0 /src/lib")),
        ("run `go get example.com/lib@v1.1.0`", Step("go get example.com/lib@v1.1.0")),
        ("request `@0123456789ab` instead", Step(f"{PREFIX} go get example.com/lib@0123456789ab")),
    ],
)
def test_the_user_follows_an_exact_hint(hint: str, step: Step) -> None:
    assert next_step(f"{PREFIX} {GET}", f"hint: {hint}", []) == step


def test_a_newcomer_remembers_the_command_that_join_gave_for_a_clone() -> None:
    assert next_step(GET, GIT_ERROR, [], "Run `p2pmods get .` in a clone.") == Step(GET, "p2pmods get .")
    assert next_step(GET, GIT_ERROR, [], "Run `p2pmods projects`.") is None


def passes(failure: str, *cells: Cell, leaks: tuple[str, ...] = ()) -> bool:
    return all(check.passed for check in judge(Day(Setting(failure, "github", "https"), cells, leaks)))


@pytest.mark.parametrize(("at_once", "later", "is_met"), [(5, 4, True), (4, 6, False), (8, 0, False)])
def test_a_team_member_must_meet_both_targets(at_once: int, later: int, is_met: bool) -> None:
    attempts = [[WORKS]] * at_once + [[FAILS, WORKS]] * later + [[FAILS]] * (10 - at_once - later)
    assert passes("503", Cell(User.TEAM, [Outcome("get", it, "") for it in attempts], 0)) == is_met


def test_with_the_host_up_any_difference_from_go_alone_fails() -> None:
    outcome = Outcome("get", [WORKS], "go.mod")
    alone, member = Cell(User.GO_ALONE, [outcome], 5), Cell(User.TEAM, [outcome], 5)
    assert passes(HOST_UP, alone, member)
    assert not passes(HOST_UP, alone, member, leaks=("/other/ada/github.com/!acme!inc/lib/@v/list",))
    assert not passes(HOST_UP, alone, replace(member, requests=6))
    for change in {"files": "other"}, {"attempts": [FAILS, WORKS]}, {"attempts": [replace(WORKS, output=HINT)]}:
        assert not passes(HOST_UP, alone, replace(member, outcomes=[replace(outcome, **change)]))


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.waits
@pytest.mark.go
@pytest.mark.timeout(900)
@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())
@pytest.mark.skipif(shutil.which("nft") is None, reason="no nft command")
@pytest.mark.skipif(not SSHD.exists(), reason="no OpenSSH server")
def test_a_team_member_who_follows_the_output_keeps_working_while_github_answers_503(tmp_path: Path) -> None:
    assert GO is not None
    catalog = synthetic_catalog(tmp_path / "catalog", GO)
    plan = make_plan(tmp_path / "programs", catalog, GO, ROOT, [User.GO_ALONE, User.TEAM])
    names = [
        "build after an edit",
        "build a fetched branch",
        "build a bot's branch",
        "get @latest",
        "build as a newcomer",
    ]
    plan = replace(plan, actions=[action for action in plan.actions if action.name in names])
    day = run_setting(plan, tmp_path, Setting("503", "github", "https"))
    alone, member = ([outcome.action for outcome in cell.outcomes if outcome.works] for cell in day.cells)
    assert alone == ["build after an edit"], describe(day)
    assert member == [name for name in names if "bot" not in name], describe(day)  # Nobody has the bot's version.
    assert not day.leaks
