"""The rules by which the `day` scenario compares a member's side effects with those of its twin."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest

if sys.platform != "linux":
    pytest.skip("the lab needs Linux", allow_module_level=True)

from simulations.lab.day.environments import Environment
from simulations.lab.day.leftovers import unexpected_files
from simulations.lab.day.login_use import Gate, LoginUse
from simulations.lab.day.side_effect_rules import (
    FEW_REJECTIONS,
    NOT_ERASED,
    any_login,
    changed_login,
    changed_variables,
    judge_logins,
    rejected_go,
)
from simulations.lab.day.trouble import NO_TROUBLE
from simulations.lab.day.twin import Comparison

if TYPE_CHECKING:
    from pathlib import Path

NOTHING = LoginUse()
ERASE = LoginUse({"get": 1, "erase": 1})
SYSTEM = "/usr/local/go/bin/go"
VARIABLES = {"PATH": "/usr/local/go/bin:/bin", "app.mode": "test", "EMPTY": ""}
TWIN = Environment(VARIABLES, SYSTEM)
CLONES = "go/pkg/mod/cache/vcs"


def rejected(count: int, gate: Gate = Gate.WEB_PROXY) -> LoginUse:
    return LoginUse(rejections={gate: count})


def failed_checks(commands: list[tuple[LoginUse, LoginUse]], background: LoginUse) -> list[str]:
    """Judge a day that has the member's and the twin's logins in each command, and the member's between them."""
    comparisons = [Comparison(1, NO_TROUBLE, [], 0, 0, [], member, twin) for member, twin in commands]
    member = sum((member for member, _ in commands), background)
    twin = sum((twin for _, twin in commands), NOTHING)
    return [result.check for result in judge_logins(comparisons, member, twin) if result.failure]


@pytest.mark.parametrize(
    ("commands", "background", "failed"),
    [
        ([(ERASE, ERASE)], LoginUse({"get": 5}), []),
        ([(ERASE, NOTHING)], NOTHING, [NOT_ERASED]),
        ([(NOTHING, ERASE)], ERASE, [NOT_ERASED]),
        ([(rejected(9), rejected(9))], rejected(3), []),
        ([], rejected(3) + rejected(3, Gate.GIT_SSH), []),
        ([], rejected(4), [FEW_REJECTIONS]),
        ([(rejected(3), rejected(1))], rejected(2), [FEW_REJECTIONS]),
        ([(NOTHING, rejected(9))], rejected(4), [FEW_REJECTIONS]),
    ],
)
def test_a_day_may_have_three_more_rejections_at_each_host_and_no_more_erasures(
    commands: list[tuple[LoginUse, LoginUse]], background: LoginUse, failed: list[str]
) -> None:
    assert failed_checks(commands, background) == failed


def test_a_report_may_not_use_any_kind_of_login() -> None:
    assert not any_login(rejected(2) - rejected(2))
    assert any_login(LoginUse({"get": 1}))
    assert any_login(rejected(1, Gate.GIT_SSH))


def test_run_may_read_a_login_but_not_change_it() -> None:
    assert not changed_login(LoginUse({"get": 1}, {Gate.GIT_HTTPS: 1}))
    assert changed_login(ERASE)
    assert changed_login(LoginUse({"store": 1}))


@pytest.mark.parametrize(
    ("changes", "is_allowed"),
    [
        ({"GOPROXY": "http://127.0.0.1:3070", "GONOPROXY": "none", "GONOSUMDB": "example.com"}, True),
        ({"PATH": f"/tmp/wrapper:{VARIABLES['PATH']}"}, True),
        ({"PATH": "/bin:/usr/local/go/bin"}, False),
        ({"app.mode": None}, False),
        ({"EMPTY": None}, False),
        ({"app.mode": "other"}, False),
        ({"GOFLAGS": "-mod=mod"}, False),
    ],
)
def test_run_may_change_only_the_documented_variables(changes: dict[str, str | None], is_allowed: bool) -> None:
    variables = {name: value for name, value in {**VARIABLES, **changes}.items() if value is not None}
    assert (not changed_variables(Environment(variables, SYSTEM), TWIN)) == is_allowed


@pytest.mark.parametrize("path", ["~/.local/share/p2pmods/go", "/opt/shims/go", ""])
def test_pre_commit_must_accept_go_if_it_accepts_the_twins(path: str) -> None:
    member = Environment(VARIABLES, path)
    assert rejected_go(member, TWIN)
    assert not rejected_go(member, Environment(VARIABLES, "~/sdk/go/bin/go"))
    assert not rejected_go(Environment(VARIABLES, "/tmp/wrapper/go"), TWIN)


def test_only_the_files_of_the_user_and_of_go_are_expected(tmp_path: Path) -> None:
    expected = [
        "src/app/go.mod",
        f"{CLONES}/{'a' * 64}/config",
        f"{CLONES}/{'a' * 64}.info",
        "go/pkg/mod/cache/download/example.com/lib/@v/v1.0.0.zip",
        "go/pkg/mod/example.com/lib@v1.0.0/lib.go",
    ]
    unexpected = [f"{CLONES}/hint", ".config/systemd/user/node.service", "src/app/.git/p2pmods.lock"]
    for name in (*expected, *unexpected):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / ".config/p2pmods").mkdir()
    assert unexpected_files(tmp_path) == {f"~/{name}" for name in (*unexpected, ".config/p2pmods")}
