"""Tests for `p2pmods setup`, `setup --strict` and `setup --undo` with the real `go` command."""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import command_line, quoted
from p2pmods.cli.client.control_api import RunningNode
from p2pmods.cli.commands.machine import setup as setup_command
from p2pmods.cli.installer.go.editor import read_env_file
from p2pmods.config import load_config
from p2pmods.config.state.joined_swarms import PrivateSwarm, format_invite, new_secret
from p2pmods.config.state.setup_record import SetupRecord
from p2pmods.go.gomod.patterns import Patterns
from tests.cli.runner import is_one_error, p2pmods_in_process
from tests.config.teams import write_joined_swarms
from tests.go_commands import go_env
from tests.scripts import script

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.go

NODE = "http://127.0.0.1:3070"
CORPORATE_PROXY = "https://corp.example/proxy,direct"


@pytest.fixture(autouse=True)
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, go_command: Path) -> Path:
    monkeypatch.setenv("P2PMODS_DATA", str(tmp_path / "data"))
    monkeypatch.setenv("GOENV", str(tmp_path / "goenv"))
    monkeypatch.setenv("GOFLAGS", "")
    monkeypatch.setattr(
        "p2pmods.cli.installer.listen_port.is_free", lambda _port: True
    )  # The developer may run a node.
    return tmp_path / "data"


@pytest.fixture
def env_file(tmp_path: Path) -> Path:
    return tmp_path / "goenv"


def test_setup_prepends_the_node_and_undo_removes_it(go_command: Path, env_file: Path) -> None:
    go_env(go_command, "-w", f"GOPROXY={CORPORATE_PROXY}")
    done = p2pmods_in_process("setup")
    assert done.status == 0, done.err
    assert go_env(go_command, "GOPROXY") == f"{NODE}/with-fallback|{CORPORATE_PROXY}"
    assert command_line("go", "env", "-w", f"GOPROXY={CORPORATE_PROXY}") in done.out
    undone = p2pmods_in_process("setup", "--undo")
    assert undone.status == 0, undone.err
    assert command_line("go", "env", "-w", f"GOPROXY={CORPORATE_PROXY}") in undone.out
    assert read_env_file(env_file)["GOPROXY"] == CORPORATE_PROXY


def test_setup_explains_what_peers_can_see_and_download(monkeypatch: pytest.MonkeyPatch) -> None:
    output = p2pmods_in_process("setup", "--private", "corp.example").out
    assert "every module you request, except corp.example.\n" in output
    assert "verified by sum.golang.org" in output
    monkeypatch.setenv("P2PMODS_MESH", "off")
    assert re.search(r"^Peer sharing is off: .*mesh", p2pmods_in_process("setup").out, re.MULTILINE)


def test_undo_unsets_a_goproxy_that_was_unset(go_command: Path, env_file: Path) -> None:
    default = go_env(go_command, "GOPROXY")
    assert p2pmods_in_process("setup").status == 0
    assert go_env(go_command, "GOPROXY") == f"{NODE}/with-fallback|{default}"
    undone = p2pmods_in_process("setup", "--undo")
    assert "go env -u GOPROXY" in undone.out
    assert "GOPROXY" not in read_env_file(env_file)
    assert go_env(go_command, "GOPROXY") == default


def test_strict_setup_uses_only_the_node_with_its_own_token(go_command: Path, data: Path, env_file: Path) -> None:
    go_env(go_command, "-w", f"GOPROXY={CORPORATE_PROXY}")
    assert p2pmods_in_process("setup", "--strict").status == 0
    written = go_env(go_command, "GOPROXY")
    token = json.loads((data / "setup.json").read_text())["token"]
    assert written == f"{NODE}/{token}"
    assert len(token) >= 32
    config = json.loads(p2pmods_in_process("config", "--json").out)
    assert config["upstream"] == {"value": CORPORATE_PROXY, "origin": "setup record"}
    assert p2pmods_in_process("setup", "--undo").status == 0
    assert read_env_file(env_file)["GOPROXY"] == CORPORATE_PROXY


def test_a_second_setup_changes_nothing(go_command: Path, data: Path) -> None:
    go_env(go_command, "-w", f"GOPROXY={CORPORATE_PROXY}")
    assert p2pmods_in_process("setup").status == 0
    record, written = (data / "setup.json").read_text(), go_env(go_command, "GOPROXY")
    again = p2pmods_in_process("setup")
    assert again.status == 0
    assert "already" in again.out
    assert (data / "setup.json").read_text() == record
    assert go_env(go_command, "GOPROXY") == written


@pytest.mark.slow
def test_undo_works_after_switching_mode_and_port(go_command: Path, env_file: Path) -> None:
    for arguments in (["--strict"], [], ["--listen", "127.0.0.1:4444"], ["--strict", "--listen", "127.0.0.1:4444"]):
        assert p2pmods_in_process("setup", *arguments).status == 0
    assert go_env(go_command, "GOPROXY").startswith("http://127.0.0.1:4444/")
    assert p2pmods_in_process("setup", "--undo").status == 0
    assert "GOPROXY" not in read_env_file(env_file)


def test_overriding_variable_fails_setup_before_anything_is_written(env_file: Path, data: Path) -> None:
    done = p2pmods_in_process("setup", env={"GOPROXY": "https://other.example"})
    assert done.status == 1
    assert is_one_error(done.err)
    assert "environment variable GOPROXY=https://other.example overrides" in done.err
    assert read_env_file(env_file) == {}
    assert not (data / "setup.json").exists()


def test_undo_reports_a_variable_that_overrides_the_restored_value(env_file: Path) -> None:
    assert p2pmods_in_process("setup").status == 0
    done = p2pmods_in_process("setup", "--undo", env={"GOPROXY": NODE})
    assert done.status == 1
    assert "overrides" in done.err
    assert "GOPROXY" not in read_env_file(env_file)


def test_print_changes_nothing(go_command: Path, env_file: Path, data: Path) -> None:
    done = p2pmods_in_process("setup", "--print")
    assert done.status == 0
    assert f"{NODE}/with-fallback|{go_env(go_command, 'GOPROXY')}" in done.out
    assert "go env -u GOPROXY" in done.out
    strict = json.loads(p2pmods_in_process("setup", "--print", "--strict", "--json").out)
    assert strict["would_be"] == f"{NODE}/TOKEN"
    assert read_env_file(env_file) == {}
    assert not data.exists()


def test_print_reports_an_overriding_variable_and_a_finished_setup() -> None:
    assert "warning" not in p2pmods_in_process("setup", "--print").out
    overridden = p2pmods_in_process("setup", "--print", env={"GOPROXY": "https://other.example"})
    assert (overridden.status, overridden.err) == (0, "")
    assert re.search(r"warning: .*GOPROXY=https://other\.example overrides", overridden.out)
    assert p2pmods_in_process("setup").status == 0
    assert "already set up" in p2pmods_in_process("setup", "--print").out
    assert re.search("Command +go env -w", p2pmods_in_process("setup", "--print", "--strict").out)


@pytest.fixture
def address() -> Iterator[tuple[str, socket.socket]]:
    """A bound address and its socket, on which nothing listens until the test calls `listen`."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{taken.getsockname()[1]}", taken


@pytest.mark.slow
@pytest.mark.posix("a variable before a command")
def test_setup_reports_a_stopped_node_and_another_listener_on_its_port(
    address: tuple[str, socket.socket], data: Path
) -> None:
    name, taken = address
    output = p2pmods_in_process("setup", "--listen", name).out
    assert f"not running\nhint: start it with `P2PMODS_DATA={data} p2pmods start`" in output
    taken.listen()
    output = p2pmods_in_process("setup", "--listen", name).out
    assert f"warning: {name} is in use by " in output
    assert p2pmods_in_process("setup", "--undo", "--listen", name).status == 0


RECORD = SetupRecord("http://127.0.0.1:4444", "http://127.0.0.1:4444", None, "", None)


@pytest.mark.parametrize(("port", "expected"), [(4444, []), (4445, ["listening on http://127.0.0.1:4445"])])
def test_setup_reports_a_node_at_a_different_address(
    monkeypatch: pytest.MonkeyPatch, port: int, expected: list[str]
) -> None:
    node = RunningNode(1, f"http://127.0.0.1:{port}", "token", None, "id")
    monkeypatch.setattr(setup_command, "find_node", lambda _data: node)
    lines = setup_command.node_lines(
        load_config({"listen": "127.0.0.1:4444", "upstream": "off"}, {}, lambda: None), RECORD
    )
    assert len(lines) == len(expected)
    assert all(part in line for part, line in zip(expected, lines, strict=True))


def test_setup_warns_of_an_unresponsive_node(monkeypatch: pytest.MonkeyPatch) -> None:
    def hangs(_data: Path) -> None:
        raise UserError("the node (process 7) does not answer")

    monkeypatch.setattr(setup_command, "find_node", hangs)
    config = load_config({"upstream": "off"}, {}, lambda: None)
    assert setup_command.node_lines(config, RECORD) == ["warning: the node (process 7) does not answer"]


def test_undo_keeps_a_goproxy_that_the_user_has_changed(go_command: Path, data: Path) -> None:
    assert p2pmods_in_process("setup").status == 0
    go_env(go_command, "-w", "GOPROXY=https://mine.example")
    done = p2pmods_in_process("setup", "--undo")
    assert done.status == 0
    assert "Nothing to undo" in done.out
    assert go_env(go_command, "GOPROXY") == "https://mine.example"
    assert not (data / "setup.json").exists()


def test_undo_removes_the_node_from_an_edited_list_without_a_record(go_command: Path, data: Path) -> None:
    assert p2pmods_in_process("setup").status == 0
    go_env(go_command, "-w", f"GOPROXY={NODE}|https://mine.example,direct")
    (data / "setup.json").unlink()
    assert p2pmods_in_process("setup", "--undo").status == 0
    assert go_env(go_command, "GOPROXY") == "https://mine.example,direct"


@pytest.mark.slow
def test_setup_adds_team_patterns_to_goprivate_and_undo_removes_them(
    go_command: Path, data: Path, env_file: Path
) -> None:
    go_env(go_command, "-w", "GOPRIVATE=mine.example")
    data.mkdir()
    write_joined_swarms(data, [PrivateSwarm("office", new_secret(), patterns=Patterns("*.corp.example"))])
    assert command_line("go", "env", "-w", "GOPRIVATE=mine.example,*.corp.example") in p2pmods_in_process("setup").out
    assert go_env(go_command, "GOPRIVATE") == "mine.example,*.corp.example"
    undone = p2pmods_in_process("setup", "--undo").out
    assert go_env(go_command, "GOPRIVATE") == "mine.example"
    assert f"keep them private with `go env -w GOPRIVATE={quoted('mine.example,*.corp.example')}`" in undone
    p2pmods_in_process("setup")
    undone = p2pmods_in_process("setup", "--undo", env={"GOPRIVATE": "*.corp.example"}).out
    assert "remove the team's private patterns" in undone
    assert "keep them private" not in undone, "the shell's GOPRIVATE covers them"


def test_undo_without_setup_does_nothing() -> None:
    done = p2pmods_in_process("setup", "--undo")
    assert (done.status, done.err) == (0, "")
    assert "Nothing to undo" in done.out
    manual = p2pmods_in_process("setup", "--undo", env={"GOPROXY": f"{NODE},direct"})
    assert "Nothing to undo" in manual.out
    assert f"{NODE},direct" in manual.out


def test_setup_rejects_port_zero() -> None:
    done = p2pmods_in_process("setup", "--listen", "127.0.0.1:0")
    assert done.status == 2
    assert "port" in done.err


def test_setup_fails_if_goenv_is_off() -> None:
    done = p2pmods_in_process("setup", env={"GOENV": "off"})
    assert done.status == 1
    assert "GOENV is off" in done.err


def test_error_of_a_broken_go_command_is_shown(tmp_path: Path) -> None:
    broken = tmp_path / "bin"
    script(broken / "go", "sys.exit('go: no GOROOT here')")
    done = p2pmods_in_process("setup", env={"PATH": str(broken)})
    assert done.status == 1
    assert "no GOROOT here" in done.err
    assert len(done.err.splitlines()) == 1


def test_go_env_files_are_read_as_go_reads_them(tmp_path: Path) -> None:
    file = tmp_path / "env"
    file.write_text("# GOPROXY=no\nGOPROXY=one\r\nlower=x\nGOPROXY=two,direct\nGOFLAGS=-a=b\nrubbish\n")
    assert read_env_file(file) == {"GOPROXY": "two,direct", "GOFLAGS": "-a=b"}
    assert read_env_file(tmp_path / "none") == {}


@pytest.fixture
def path_with_read_only_go(go_command: Path, tmp_path: Path) -> str:
    code = f"import subprocess; sys.exit('-w' in sys.argv or subprocess.call([{str(go_command)!r}, *sys.argv[1:]]))"
    return os.pathsep.join([str(script(tmp_path / "bin" / "go", code).parent), os.environ["PATH"]])


def test_failed_setup_leaves_no_record(path_with_read_only_go: str, data: Path) -> None:
    done = p2pmods_in_process("setup", env={"PATH": path_with_read_only_go})
    assert done.status == 1
    assert "failed" in done.err
    assert not (data / "setup.json").exists()


@pytest.mark.slow
def test_failed_setup_keeps_the_previous_record(path_with_read_only_go: str, data: Path) -> None:
    assert p2pmods_in_process("setup").status == 0
    before = (data / "setup.json").read_text()
    assert p2pmods_in_process("setup", "--strict", env={"PATH": path_with_read_only_go}).status == 1
    assert (data / "setup.json").read_text() == before


@pytest.mark.parametrize("command", [("up",), ("get", "example.org/m@v1.0.0")])
def test_a_regular_file_is_rejected_as_the_data_directory(data: Path, command: tuple[str, ...]) -> None:
    data.write_text("")
    done = p2pmods_in_process(*command, "--no-mesh")
    assert done.status == 1
    assert f"{data}: not a directory\nhint: " in done.err


def test_unwritable_data_directory_fails_before_go_settings_change(data: Path, env_file: Path) -> None:
    data.write_text("")
    done = p2pmods_in_process("setup")
    assert done.status == 1
    assert done.err.startswith(f"p2pmods: cannot write {data}/setup.json: not a directory\nhint: ")
    assert "--data" in done.err
    assert not env_file.exists()


@pytest.mark.parametrize("flags", [(), ("--strict",), ("--undo",)])
def test_json_without_print_is_a_usage_error(flags: tuple[str, ...], env_file: Path) -> None:
    done = p2pmods_in_process("setup", "--json", *flags)
    assert (done.status, done.out) == (2, "")
    assert not env_file.exists()


def test_go_env_file_may_have_crlf_line_endings(tmp_path: Path) -> None:
    file = tmp_path / "env with CRLF"
    file.write_bytes(f"GOPROXY={CORPORATE_PROXY}\r\nGOSUMDB=off\r\n".encode())
    for command in (["config"], ["setup"], ["config"], ["setup", "--undo"]):
        done = p2pmods_in_process(*command, env={"GOENV": str(file)})
        assert (done.status, CORPORATE_PROXY in done.out, "\\r" in done.out) == (0, True, False), done
    assert f"GOPROXY={CORPORATE_PROXY}" in file.read_text().splitlines()


@pytest.mark.posix("a POSIX shell")
@pytest.mark.parametrize("joins", ["before", "after"])
@pytest.mark.parametrize(
    "before", ["", f"GOPROXY={CORPORATE_PROXY}\nGOPRIVATE=mine.example\n", "GONOPROXY=mine.example\n"]
)
def test_the_printed_undo_command_restores_all_settings(data: Path, env_file: Path, before: str, joins: str) -> None:
    env_file.write_text(before)
    expected, team = (
        read_env_file(env_file),
        PrivateSwarm("office", new_secret(), patterns=Patterns("*.corp.example")),
    )
    data.mkdir()
    write_joined_swarms(data, [team] if joins == "before" else [])
    printed = p2pmods_in_process("setup", "--strict").out
    if joins == "after":  # The paths are the user's own, so that joining changes only GONOPROXY.
        subprocess.run(["go", "env", "-w", "GOPRIVATE=*.corp.example"], check=True)
        expected["GOPRIVATE"] = "*.corp.example"
        assert p2pmods_in_process("swarm", "join", format_invite(team)).status == 0
    subprocess.run(printed.partition("without p2pmods:")[2].splitlines()[0], shell=True, check=True)
    assert read_env_file(env_file) == expected


@pytest.mark.posix("a POSIX shell")
def test_the_printed_undo_command_adds_goprivate_to_an_extended_gonoproxy(env_file: Path) -> None:
    env_file.write_text("GOPRIVATE=mine.example\nGONOPROXY=p2pmods,extra.example\n")
    printed = p2pmods_in_process("setup", "--strict").out
    subprocess.run(printed.partition("without p2pmods:")[2].splitlines()[0], shell=True, check=True)
    assert read_env_file(env_file) == {"GOPRIVATE": "mine.example", "GONOPROXY": "mine.example,extra.example"}


def test_print_shows_the_complete_undo_of_a_strict_setup(env_file: Path) -> None:
    assert "go env -u GOPROXY GONOPROXY\n" in p2pmods_in_process("setup", "--strict", "--print").out
    env_file.write_text(f"GOPROXY={CORPORATE_PROXY}\n")
    undo = json.loads(p2pmods_in_process("setup", "--strict", "--print", "--json").out)["undo"]
    assert undo[:3] == ["p2pmods", "setup", "--undo"], "No single `go` command can both write and remove."


@pytest.mark.slow
def test_undo_keeps_the_private_paths_that_were_there_before_the_setup(data: Path, env_file: Path) -> None:
    team = PrivateSwarm("office", new_secret(), patterns=Patterns("*.corp.example"))
    assert p2pmods_in_process("swarm", "join", format_invite(team)).status == 0
    for command in (["setup", "--strict"], ["setup", "--strict"], ["setup", "--undo"]):
        assert p2pmods_in_process(*command).status == 0
    assert read_env_file(env_file) == {"GOPRIVATE": "*.corp.example"}
    assert p2pmods_in_process("setup").status == p2pmods_in_process("uninstall", "--yes").status == 0
    assert read_env_file(env_file) == {"GOPRIVATE": "*.corp.example"}
