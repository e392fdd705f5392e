"""Tests that Go's settings change in an order that leaks no private path, completely or not at all."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import UserError
from p2pmods.cli.installer.go import editor, environment_probe, goprivate
from p2pmods.cli.installer.go.editor import read_env_file
from p2pmods.config.state.joined_swarms import PrivateSwarm, format_invite, parse_invite
from p2pmods.go.gomod.patterns import Patterns
from tests.cli.runner import p2pmods_in_process
from tests.cli.sandbox import Sandbox
from tests.config.teams import write_joined_swarms

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

pytestmark = [pytest.mark.slow, pytest.mark.go]

PROXY = "https://corp.example,direct"
OFFICE = PrivateSwarm("office", bytes(32), patterns=Patterns("git.corp.example"))
LAB = PrivateSwarm("lab", b"\1" * 32, patterns=Patterns("lab.example"))


class FakeGoEnvFile:
    """Go's env file, and its content after each edit. The edit with the number `fails_at` fails."""

    def __init__(self, home: Path) -> None:
        self.file, self.data = home / "goenv", home / "data"
        self.file.write_text(f"GOPROXY={PROXY}\n")
        self.history: list[dict[str, str]] = []
        self.fails_at: int | None = None

    @property
    def values(self) -> dict[str, str]:
        return read_env_file(self.file)

    def run(self, *arguments: str) -> str:
        done = p2pmods_in_process(*arguments)
        assert done.status == 0, done
        return done.out

    def join_as_init_does(self, *teams: PrivateSwarm) -> None:
        self.data.mkdir()
        write_joined_swarms(self.data, list(teams))
        self.run("setup", "--strict")
        record = self.data / "setup.json"
        record.write_text(json.dumps({**json.loads(record.read_text()), "strict_for_teams": True}))


@pytest.fixture
def go(home: Path, monkeypatch: pytest.MonkeyPatch, go_command: Path) -> FakeGoEnvFile:
    found, run_go = FakeGoEnvFile(home), editor.run_go

    def recording(program: Path, arguments: Sequence[str], environ: dict[str, str]) -> str:
        is_edit = arguments[1] in ("-w", "-u")
        if is_edit and len(found.history) == found.fails_at:
            raise UserError("`go env` failed")
        output = run_go(program, arguments, environ)
        found.history += [found.values] * is_edit
        return output

    monkeypatch.setattr(editor, "run_go", recording)
    monkeypatch.setenv("GOENV", str(found.file))
    monkeypatch.setenv("P2PMODS_DATA", str(found.data))
    monkeypatch.setenv("P2PMODS_LISTEN", "127.0.0.1:9")
    monkeypatch.setenv("P2PMODS_MESH", "off")
    return found


def test_leaving_the_last_sharing_team_restores_the_fallback_and_no_step_leaks(go: FakeGoEnvFile) -> None:
    go.join_as_init_does(OFFICE, LAB)
    go.run("swarm", "leave", "office")
    assert (go.values["GONOPROXY"], PROXY in go.values["GOPROXY"]) == ("p2pmods", False)
    assert "no team needs strict mode" in go.run("swarm", "leave", "lab")
    assert go.values == {"GOPROXY": f"http://127.0.0.1:9/with-fallback|{PROXY}"}
    assert "GOPRIVATE" in go.history[0]
    assert not any("GONOPROXY" in values and PROXY in values["GOPROXY"] for values in go.history)
    go.run("setup", "--undo")
    assert go.values == {"GOPROXY": PROXY}


def test_the_service_follows_each_change_of_strict_mode(go: FakeGoEnvFile, monkeypatch: pytest.MonkeyPatch) -> None:
    modes = list[bool]()
    follow = "p2pmods.cli.installer.service.lingering.follow_lingering"
    monkeypatch.setattr(follow, lambda data, _: modes.append(goprivate.is_strict(data, os.environ)) or [])
    go.join_as_init_does(OFFICE)
    go.run("swarm", "leave", "office")
    go.run("setup", "--undo")
    assert modes == [True, False, False]


@pytest.mark.parametrize("reason", ["chosen later", "unrecorded", "own GONOPROXY"])
def test_strict_mode_that_the_user_may_rely_on_stays(go: FakeGoEnvFile, reason: str) -> None:
    go.join_as_init_does(OFFICE)
    record = go.data / "setup.json"
    if reason == "chosen later":
        go.run("setup", "--strict")
    elif reason == "unrecorded":
        record.write_text(record.read_text().replace("strict_for_teams", "unknown"))
    else:
        go.file.write_text(f"{go.file.read_text()}GONOPROXY=none\nGOPRIVATE=git.corp.example,mine.example\n")
    strict = go.values["GOPROXY"]
    go.run("swarm", "leave", "office")
    assert go.values["GOPROXY"] == strict
    assert go.values.get("GONOPROXY") != "p2pmods"


def test_own_gonoproxy_gets_the_team_paths_before_a_fallback_is_added(go: FakeGoEnvFile) -> None:
    go.file.write_text(f"GOPROXY={PROXY}\nGONOPROXY=mine.example\n")
    go.run("setup", "--strict")
    go.run("swarm", "join", format_invite(OFFICE))
    go.history.clear()
    go.run("setup")
    assert [values["GONOPROXY"] for values in go.history] == ["mine.example,git.corp.example"] * 2


def test_own_gonoproxy_gets_the_team_paths_when_an_extended_setup_is_turned_off(go: FakeGoEnvFile) -> None:
    go.file.write_text(f"GOPROXY={PROXY}\nGONOPROXY=mine.example\n")
    go.join_as_init_does(OFFICE)
    go.file.write_text(go.file.read_text().replace("GOPROXY=", "GOPROXY=https://vendor.example,"))
    go.run("off")
    assert go.values["GOPROXY"] == f"https://vendor.example,{PROXY}"
    assert go.values["GONOPROXY"] == "mine.example,git.corp.example"


@pytest.mark.parametrize("fails_at", [1, 2])
def test_a_failed_edit_undoes_the_earlier_ones(go: FakeGoEnvFile, fails_at: int) -> None:
    go.data.mkdir()
    write_joined_swarms(go.data, [OFFICE])
    go.fails_at = fails_at
    assert p2pmods_in_process("setup", "--strict").status == 1
    assert (go.file.read_text(), list(go.data.glob("[gs][oe]*.json"))) == (f"GOPROXY={PROXY}\n", [])


def test_a_new_team_does_not_inherit_the_paths_that_are_withheld_from_another(go: FakeGoEnvFile) -> None:
    go.data.mkdir()
    write_joined_swarms(go.data, [OFFICE.with_patterns(OFFICE.patterns, is_shared=False)])
    go.run("setup", "--strict")
    assert (go.values["GOPRIVATE"], "GONOPROXY" in go.values) == ("git.corp.example", False)
    assert not parse_invite(go.run("swarm", "create", "lab").splitlines()[-1]).all_patterns


def test_print_lists_every_edit_in_order(go: FakeGoEnvFile) -> None:
    go.data.mkdir()
    write_joined_swarms(go.data, [OFFICE])
    lines = [line for line in go.run("setup", "--strict", "--print").splitlines() if "Command" in line]
    assert [line.partition("=")[0].split()[-1].strip("'\"") for line in lines] == [
        "GOPRIVATE",
        "GOPROXY",
        "GONOPROXY",
    ]


@pytest.mark.parametrize("name", ["setup.json", "go-private.json", "swarms.json", "build-cache.json", "config.toml"])
def test_uninstall_removes_the_node_despite_a_damaged_file(go: FakeGoEnvFile, name: str) -> None:
    go.join_as_init_does(OFFICE)
    (go.data / name).write_bytes(b"\xff{")
    output = go.run("uninstall", "--yes")
    assert ("was damaged" in output) == (name == "setup.json")
    assert go.values["GOPRIVATE"] == str(OFFICE.patterns)
    assert f"still has {OFFICE.patterns}," in output
    assert (go.data.exists(), "GONOPROXY" in go.values) == (False, False)
    assert go.values.get("GOPROXY") == (None if name == "setup.json" else PROXY)


@pytest.mark.parametrize("is_hidden", [False, True])
def test_on_macos_private_modules_use_the_node_if_it_can_read_the_environment_of_go(
    go: FakeGoEnvFile, monkeypatch: pytest.MonkeyPatch, is_hidden: bool
) -> None:
    if sys.platform == "darwin" and not environment_probe.can_read_go_environment(os.environ):
        pytest.skip("this `go` is a restricted binary")
    monkeypatch.setattr(goprivate, "sys", SimpleNamespace(platform="darwin"))
    if is_hidden:
        monkeypatch.setattr("psutil.Process.environ", lambda _process: {})
    go.run("swarm", "join", format_invite(OFFICE))
    assert ("macOS hides" in go.run("setup", "--strict")) == is_hidden
    assert ("GONOPROXY" in go.values) != is_hidden


def test_undo_removes_the_node_from_an_invalid_goproxy(go: FakeGoEnvFile) -> None:
    go.join_as_init_does(OFFICE)
    go.file.write_text(f"{go.file.read_text()}GOPROXY={go.values['GOPROXY']}|ftp://proxy.example\n")
    go.run("setup", "--undo")
    assert (go.values["GOPROXY"], "GONOPROXY" in go.values) == (f"{PROXY}|ftp://proxy.example", False)


def test_undo_works_while_go_env_rejects_another_setting(go: FakeGoEnvFile) -> None:
    go.join_as_init_does(OFFICE)
    go.file.write_text(f"{go.file.read_text()}GO111MODULE=maybe\n")
    go.run("setup", "--undo")
    assert go.values == {"GOPROXY": PROXY, "GO111MODULE": "maybe"}


@pytest.mark.parametrize("name", ["setup.json", "go-private.json"])
def test_undo_keeps_a_damaged_record_as_a_backup(go: FakeGoEnvFile, name: str) -> None:
    go.join_as_init_does(OFFICE)
    (go.data / name).write_text("{")
    go.run("setup", "--undo")
    assert ((go.data / f"{name}.damaged").read_text(), (go.data / name).exists()) == ("{", False)
    go.run("uninstall", "--yes")
    assert not go.data.exists()


def test_leaving_with_a_damaged_list_of_teams_keeps_a_backup_and_all_private_patterns(go: FakeGoEnvFile) -> None:
    go.join_as_init_does(OFFICE, LAB)
    (file := go.data / "swarms.json").write_text(damaged := file.read_text()[:-1])
    before = go.values
    assert json.loads(go.run("swarm", "list", "--json")) == {"swarms": []}
    go.run("swarm", "leave", "public")
    assert file.read_text() == damaged
    go.run("swarm", "leave", "office")
    assert (go.data / "swarms.json.damaged").read_text() == damaged
    assert (json.loads(file.read_text()), go.values) == ({"swarms": [], "public": False}, before)
    go.run("setup")
    assert go.values["GOPRIVATE"] == before["GOPRIVATE"]


@pytest.mark.parametrize("line", ["swarm = lab", 'swarm = "lab"'])
def test_leaving_keeps_the_patterns_of_a_team_that_a_broken_setting_may_name(go: FakeGoEnvFile, line: str) -> None:
    go.join_as_init_does(OFFICE, LAB)
    write_joined_swarms(go.data, [OFFICE])
    (go.data / "config.toml").write_text(line)
    go.run("swarm", "leave", "office")
    assert "lab.example" in go.values["GOPRIVATE"]


@pytest.mark.parametrize(
    ("goproxy", "gosumdb", "flags", "is_reported"),
    [
        ("{proxy}/lacking", "", [], True),
        ("{directory},off", "", [], True),
        ("{proxy}/lacking,{proxy}", "", [], False),
        ("{proxy}/lacking,direct", "", [], False),
        ("{proxy}/lacking", "off", [], False),
        ("{proxy}/lacking", "{key} {proxy}", [], False),
        ("{proxy}/lacking", "", ["--strict"], False),
    ],
)
async def test_setup_reports_fallback_proxies_that_do_not_serve_the_checksum_database(
    go: FakeGoEnvFile, home: Path, goproxy: str, gosumdb: str, flags: list[str], is_reported: bool
) -> None:
    sandbox = Sandbox(home)
    async with sandbox.upstream.running():
        key = sandbox.env["GOSUMDB"].split()[0]
        names = {"proxy": sandbox.upstream.url, "directory": home.as_uri(), "key": key}
        go.file.write_text(f"GOPROXY={goproxy.format(**names)}\n")
        env = {"GOENV": str(go.file), "GOPROXY": "", "P2PMODS_LISTEN": "127.0.0.1:9"}
        done = await sandbox.p2pmods("setup", *flags, **env, GOSUMDB=gosumdb.format(**names) or key)
    assert (done.status, "does not serve the checksum database" in done.out) == (0, is_reported), done
    assert go.values["GOPROXY"].endswith("direct") == goproxy.endswith("direct")


@contextmanager
def open_editor(**variables: str) -> Iterator[str]:
    """Run a program with these variables, and yield how a message names it."""
    command, pipe = [sys.executable, "-ISc", "print(flush=True); input()"], subprocess.PIPE
    with subprocess.Popen(command, env={**os.environ, **variables}, stdin=pipe, stdout=pipe) as process:
        process.stdout.readline()
        yield f"(process {process.pid})"
        process.communicate(b"\n")


def test_an_open_editor_is_named_when_strict_mode_begins_and_until_it_exits(go: FakeGoEnvFile) -> None:
    go.data.mkdir()
    write_joined_swarms(go.data, [OFFICE])
    with open_editor(GOPROXY=PROXY) as name, open_editor(GOPROXY=PROXY, GOENV="off") as unrelated:
        warning = p2pmods_in_process("setup", "--strict").err
        assert (name in warning, unrelated in warning, "private module paths" in warning) == (True, False, True)
        assert name in go.run("status", "--verbose")
        assert p2pmods_in_process("setup", "--strict").err == ""
    assert "old GOPROXY" not in go.run("status", "--verbose")


@pytest.mark.parametrize("command", ["off", "setup", "setup --undo", "swarm leave office"])
def test_an_open_editor_is_named_when_strict_mode_ends(go: FakeGoEnvFile, command: str) -> None:
    go.join_as_init_does(OFFICE)
    with open_editor(GOPROXY=go.values["GOPROXY"]) as name:
        assert "old GOPROXY" not in go.run("status", "--verbose")
        warning = p2pmods_in_process(*command.split()).err
        assert (name in warning, "cannot download" in warning) == (True, True)
        assert name in go.run("status", "--verbose")


@pytest.mark.parametrize(
    ("variables", "leaks"),
    [
        ({"GOPROXY": "http://127.0.0.1:9|https://corp.example"}, True),
        ({"GOPROXY": "corp.example"}, True),
        ({"GOPROXY": PROXY, "GONOPROXY": "git.corp.example"}, False),
        ({"GOPROXY": "http://127.0.0.1:9/run-abc"}, False),
        ({"GOPROXY": "off"}, False),
        ({"GOPROXY": "direct"}, False),
        ({}, False),
    ],
)
def test_only_a_program_that_can_reach_another_proxy_is_reported(
    go: FakeGoEnvFile, variables: dict[str, str], leaks: bool
) -> None:
    go.join_as_init_does(OFFICE)
    with open_editor(**variables) as name:
        assert (name in go.run("status", "--verbose")) == leaks


def test_an_older_running_node_gets_a_url_without_the_mark(
    go: FakeGoEnvFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "p2pmods.cli.installer.machine.find_node", lambda _: SimpleNamespace(get=lambda _: {"commands": []})
    )
    go.run("setup")
    assert go.values["GOPROXY"] == f"http://127.0.0.1:9|{PROXY}"


def test_a_url_that_an_earlier_release_saved_stays(go: FakeGoEnvFile) -> None:
    go.run("setup")
    for file in (go.file, go.data / "setup.json"):
        file.write_text(file.read_text().replace("/with-fallback", ""))
    assert "already set up" in go.run("setup")
    assert go.values["GOPROXY"] == f"http://127.0.0.1:9|{PROXY}"
