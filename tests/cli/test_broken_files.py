"""A broken file never takes away the commands that inspect, repair, stop or secure a node."""

from __future__ import annotations

import json
import os
from functools import partial
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.cli.broken_files import TOLERANT_COMMANDS
from p2pmods.config.settings.sources import user_config_file
from p2pmods.config.state.joined_swarms import PrivateSwarm, read_joined_swarms
from tests.cli.command_tree import ALL_COMMANDS
from tests.cli.runner import p2pmods_in_process as p2pmods
from tests.config.teams import write_joined_swarms

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import World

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


@pytest.mark.parametrize("is_directory", [False, True])
def test_revoking_a_token_in_a_damaged_file_revokes_all_and_keeps_a_backup(home: Path, is_directory: bool) -> None:
    configure(home, "")
    assert [p2pmods("token", "create", name).status for name in ("ci", "ann")] == [0, 0]
    (file := home / "tokens").write_text(damaged := f"{file.read_text()},")
    if is_directory:
        file.unlink()
        file.mkdir()
    for command in ("token list", "token list --json", "status"):
        result = p2pmods(*command.split())
        assert (result.status, str(file) in result.err + result.out) == (0, True)
        assert '"ann"' not in result.out
    assert any(str(file) in check["text"] for check in json.loads(p2pmods("doctor", "--json").out)["checks"])
    result = p2pmods("token", "revoke", "ci")
    assert (result.status, "tokens.damaged" in result.err) == (0, True)
    assert json.loads(file.read_text()) == {"tokens": []}
    assert (home / "tokens.damaged").is_dir() if is_directory else (home / "tokens.damaged").read_text() == damaged


@pytest.mark.parametrize("name", ["setup.json", "swarms.json", "private.json"])
def test_doctor_runs_its_checks_despite_a_damaged_state_file(home: Path, name: str) -> None:
    configure(home, "")
    (home / "moved").mkdir()
    (home / "moved" / name).write_text("{")
    assert "disk" in [check["name"] for check in json.loads(p2pmods("doctor", "--json").out)["checks"]]
    assert "swarms" in json.loads(p2pmods("swarm", "list", "--json").out)


async def test_a_running_node_is_found_and_keeps_its_teams_despite_damaged_files(world: World) -> None:
    (data := world.directory / "node").mkdir(mode=0o700)
    write_joined_swarms(data, [PrivateSwarm("office", bytes(32)), PrivateSwarm("lab", bytes([1] * 32))])
    (data / "private.json").write_text("{")
    async with world.node() as node:
        assert "private.json is damaged" in (await node.status())["private"]["problems"][0]
        await node.control("POST", "sessions", {"private": [{"private": "corp.example"}]})
        for name in ("node.json", "swarms.json"):
            (data / name).write_text("{")
        result = await trio.to_thread.run_sync(partial(p2pmods, "swarm", "leave", "office", "--data", data))
        assert (result.status, list(read_joined_swarms(data))) == (0, ["lab"]), result
    assert [(data / f"{name}.json.damaged").read_text() for name in ("private", "swarms")] == ["{", "{"]
    assert not list(data.glob("node.*"))


@pytest.mark.parametrize("name", sorted(TOLERANT_COMMANDS))
def test_each_tolerant_command_exists(name: str) -> None:
    assert name.removesuffix(" --undo") in ALL_COMMANDS
