"""A broken file never takes away the commands that inspect, repair, stop or secure a node."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

import click
import pytest

from p2pmods.cli.app import app
from p2pmods.cli.broken_files import TOLERANT_COMMANDS
from p2pmods.config.sources import user_config_file
from tests.cli.runner import p2pmods_in_process as p2pmods

if TYPE_CHECKING:
    from pathlib import Path

MISTAKES = ['colldown = "7d"', "cooldown = 7d", 'cooldown = "soon"', "need = 2", '[[deny]]\nmodul = "a.org"']


def configure(home: Path, line: str) -> Path:
    """Write a config.toml that has `line`, and moves the data directory and the tokens file."""
    file = user_config_file()
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"data = '{home / 'moved'}'\ntokens_file = '{home / 'tokens'}'\n{line}\n", encoding="utf-8")
    return file


@pytest.mark.parametrize("mistake", MISTAKES)
def test_the_intact_settings_still_apply(home: Path, mistake: str) -> None:
    configure(home, "")
    assert p2pmods("token", "create", "ci").status == 0
    file = configure(home, mistake)
    shown = p2pmods("config", "--json")
    assert (shown.status, shown.err.count(str(file))) == (0, 1)
    assert json.loads(shown.out)["data"]["value"] == str(home / "moved")
    assert p2pmods("token", "revoke", "ci").status == 0
    assert json.loads((home / "tokens").read_text()) == {"tokens": []}


@pytest.mark.usefixtures("go_command")
@pytest.mark.parametrize("command", ["status", "stop", "setup --undo", "swarm list", "uninstall --yes"])
def test_a_command_warns_once_and_goes_on(home: Path, command: str) -> None:
    configure(home, "cooldown = 7d")
    result = p2pmods(*command.split())
    assert (result.status, result.err.count("warning: cannot parse")) == (0, 1), result


@pytest.mark.parametrize("command", ["up", "setup", "run -- go version", "token create ci", "swarm create office"])
def test_other_commands_do_not_guess_the_settings(home: Path, command: str) -> None:
    configure(home, 'privat = "corp.example"')
    result = p2pmods(*command.split())
    assert (result.status, "did you mean private" in result.err) == (2, True)


def test_doctor_fails_the_file_and_runs_the_other_checks(home: Path) -> None:
    file = configure(home, 'colldown = "7d"')
    result = p2pmods("doctor", "--json")
    checks = json.loads(result.out)["checks"]
    assert (result.status, result.err) == (1, "")
    assert [check["ok"] for check in checks if str(file) in check["text"]] == [False]
    assert "disk" in [check["name"] for check in checks]


def test_an_invalid_variable_is_tolerated_only_after_a_broken_file(home: Path) -> None:
    env = {"P2PMODS_LISTEN": "192.0.2.1:3070"}
    assert p2pmods("config", env=env).status == 2
    configure(home, "alow_remote = true")
    assert p2pmods("config", env=env).status == 0


def test_a_damaged_setup_record_is_tolerated(home: Path) -> None:
    configure(home, "")
    (home / "moved").mkdir()
    (home / "moved" / "setup.json").write_text("{")
    result = p2pmods("config")
    assert (result.status, result.err.count("setup.json is damaged")) == (0, 1)


@pytest.mark.usefixtures("go_command")
def test_an_invalid_value_in_gos_env_file_is_tolerated(home: Path) -> None:
    (home / "env").write_text("GOPROXY=ftp://proxy.example\n")
    result = p2pmods("config", env={"GOENV": str(home / "env")})
    assert (result.status, result.err.count("warning: invalid value")) == (0, 1)


@pytest.mark.posix("named pipes")
def test_a_pipe_in_place_of_the_file_does_not_block(home: Path) -> None:
    (file := configure(home, "")).unlink()
    os.mkfifo(file)
    result = p2pmods("config")
    assert (result.status, "not a regular file" in result.err) == (0, True)


@pytest.mark.parametrize("name", sorted(TOLERANT_COMMANDS))
def test_each_tolerant_command_exists(name: str) -> None:
    command, *rest = name.removesuffix(" --undo").split()
    group = app.commands[command]
    assert not rest or (isinstance(group, click.Group) and rest[0] in group.commands)
