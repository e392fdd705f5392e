"""The service and Git get the variables that they need, and none that go stale."""

from __future__ import annotations

import json
import os
import sys
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import UsageError
from p2pmods.base.system.programs import EXE
from p2pmods.cli.commands.lifecycle import service
from p2pmods.cli.installer.service.environment import variable_problems
from p2pmods.cli.installer.service.managers import service_manager
from p2pmods.cli.installer.service.settings import (
    ServiceSettings,
    enter_service,
    settings_file,
    settings_to_save,
    write_settings,
)
from p2pmods.cli.installer.service_plan import plan_service
from p2pmods.config.settings.settings import SETTINGS
from p2pmods.go.gocmd.run_go import find_go
from p2pmods.sources.upstream.vcs.client import VcsLimits, VersionControl
from p2pmods.sources.upstream.vcs.env import go_environment

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.config.settings.settings import Setting

KEYS = {"AWS_ACCESS_KEY_ID": "hidden-1", "AWS_SECRET_ACCESS_KEY": "hidden-2"}
S3 = {"bucket": "s3://modules"}


@pytest.fixture(autouse=True)
def shell(home: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The environment. No test here starts a node or opens a bucket."""
    monkeypatch.setattr(type(service_manager()), "is_available", lambda _self: False)
    monkeypatch.chdir(home)
    environ = {name: text for name, text in os.environ.items() if not name.startswith(("AWS_", "GOOGLE_", "AZURE_"))}
    monkeypatch.setattr(os, "environ", environ)
    return environ


def test_the_variables_of_the_bucket_and_named_ones_are_saved_and_listed(shell: dict[str, str], home: Path) -> None:
    shell |= {**KEYS, "AZURE_STORAGE_ACCOUNT_KEY": "x", "GIT_TOKEN": "hidden-3", "OTHER": "x", "GOROOT": str(home)}
    assert not plan_service({}).settings.environ.keys() & {*KEYS, "GIT_TOKEN", "GOROOT"}
    plan = plan_service({**S3, "save_env": ["GIT_TOKEN", "MISSING", "GOROOT"]})
    assert plan.settings.environ.items() >= {**KEYS, "GIT_TOKEN": "hidden-3"}.items()
    assert not plan.settings.environ.keys() & {"AZURE_STORAGE_ACCOUNT_KEY", "OTHER", "GOROOT"}
    text = " ".join(plan.lines)
    assert ("AWS_SECRET_ACCESS_KEY" in text, "GIT_TOKEN" in text, "hidden" in text) == (True, True, False)
    missing, stale = map(str, variable_problems(plan.config, plan.settings.environ))
    assert ("MISSING" in missing, "GOROOT" in stale) == (True, True)


def test_a_value_in_place_of_a_name_is_rejected_and_not_shown() -> None:
    with pytest.raises(UsageError, match="save_env") as raised:
        plan_service({"save_env": ["GIT_TOKEN=hidden"]})
    assert "hidden" not in str(raised.value)


def test_temporary_credentials_cause_a_warning_and_are_never_mixed_with_others(shell: dict[str, str]) -> None:
    shell |= {**KEYS, "AWS_SESSION_TOKEN": "hidden", "AWS_REGION": "north"}
    first = plan_service(S3)
    assert [
        "AWS_SESSION_TOKEN" in str(problem) for problem in variable_problems(first.config, first.settings.environ)
    ] == [True]
    write_settings(first.settings)
    for name in (*KEYS, "AWS_SESSION_TOKEN", "AWS_REGION"):
        del shell[name]
    assert plan_service({}).settings == first.settings, "a shell without credentials keeps the saved ones"
    shell |= KEYS
    second = plan_service({})
    assert (variable_problems(second.config, second.settings.environ), second.settings.environ["AWS_REGION"]) == (
        [],
        "north",
    )
    assert "AWS_SESSION_TOKEN" not in second.settings.node_environment({"AWS_SESSION_TOKEN": "other"})


def test_restart_names_the_variables_that_the_service_lacks(
    shell: dict[str, str], home: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    shell |= KEYS
    service._warn_of_unsaved_variables(ServiceSettings({**S3, "data": str(home)}, {}))
    assert "AWS_ACCESS_KEY_ID" in capsys.readouterr().err


@pytest.mark.parametrize("setting", [each for each in SETTINGS if each.is_path], ids=lambda each: each.key)
def test_relative_paths_are_resolved(home: Path, setting: Setting) -> None:
    (home / "file").touch()
    environ = {setting.variable: "file", "SSL_CERT_FILE": "file"}
    saved = settings_to_save({setting.key: "file"}, environ, home / "file")
    assert {saved.flags[setting.key], *saved.environ.values()} == {str(home / "file")}


def test_the_service_of_an_earlier_release_ignores_its_goroot(
    shell: dict[str, str], home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for stream in ("stdout", "stderr"):
        monkeypatch.setattr(sys, stream, getattr(sys, stream))
    settings_file().parent.mkdir(parents=True)
    fields = {"flags": {"data": str(home / "data")}, "environ": {"GOROOT": "gone", "PATH": "gone", **KEYS}}
    settings_file().write_text(json.dumps(fields))
    shell.pop("GOROOT", None)
    shell |= {"PATH": "system", "AWS_SESSION_TOKEN": "other"}
    enter_service(settings_file())
    sys.stdout.close()
    assert (shell["PATH"].split(os.pathsep), shell.keys() & {"GOROOT", "AWS_SESSION_TOKEN"}) == (
        ["gone", "system"],
        set(),
    )


def test_go_is_found_after_the_release_on_path_was_replaced(home: Path) -> None:
    commands = [home / "gos [2.0]" / f"go{version}" / "bin" / f"go{EXE}" for version in ("1.9", "1.26.8", "1.26.10")]
    for command in commands:
        command.parent.mkdir(parents=True)
        command.touch(0o755)
    assert find_go({"PATH": str(home / "gos [2.0]" / "go1.26.7" / "bin")}) == commands[-1]


async def test_a_running_node_follows_an_upgrade_of_go(home: Path) -> None:
    roots = [home / "old", home / "new"]
    for root in roots:
        root.mkdir()
    answers = iter({"GOROOT": str(root)} for root in roots)
    vcs = VersionControl(None, home, reachability=None, limits=VcsLimits(), settings=lambda _environ: next(answers))
    assert await vcs._read_settings(None) == await vcs._read_settings(None) == {"GOROOT": str(roots[0])}
    roots[0].rmdir()
    assert await vcs._read_settings(None) == {"GOROOT": str(roots[1])}


def test_git_gets_the_nodes_environment_only_with_vcs_credentials(home: Path) -> None:
    passed = {"GIT_ASKPASS": "ask", "GIT_TOKEN": "t", "GOOGLE_APPLICATION_CREDENTIALS": "f", "HOME": "h"}
    withheld = dict.fromkeys(
        ("P2PMODS_SWARM", "GOROOT", "GOPROXY", "GONOSUMDB", "GIT_DIR", "GIT_TRACE", "TMPDIR"), "x"
    )
    for credentials in (False, True):
        environ = go_environment(home, passed | withheld, settings={}, credentials=credentials)
        assert dict(environ.items() & (passed | withheld).items()) == (passed if credentials else {})
        assert ("GIT_CONFIG_NOSYSTEM" in environ) != credentials
