"""Tests that `p2pmods uninstall` removes everything of p2pmods and touches nothing else."""

from __future__ import annotations

import os
import re
import shutil
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from p2pmods.base.errors import StoreError
from p2pmods.builds.projects.go_cache.cache_history import CacheHistory
from p2pmods.builds.projects.go_cache.cache_writer import CacheWriter
from p2pmods.builds.projects.go_cache.clone_hints import CloneHints
from p2pmods.builds.projects.retention.last_copies import LastCopies
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.commands.machine.uninstall import program_removal_command
from p2pmods.cli.installer.service.systemd_unit_lookup import SystemdUnit
from p2pmods.config.state import git_hint_file
from p2pmods.config.state.data_directory import make_data_directory
from p2pmods.config.state.joined_swarms import Memberships, PrivateSwarm
from p2pmods.store.datadir.lifecycle import reason_not_to_delete
from p2pmods.store.module_cache import ModuleCache
from tests.cli.runner import answer, p2pmods_in_process
from tests.cli.sandbox import CONFIG_HOME, GREET, Sandbox, read_until
from tests.service_managers import SYSTEMCTL, fake_launchctl


@pytest.fixture
def env(home: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """An environment in which `go` keeps its settings in this home directory, and a fake manager runs services."""
    unit, programs = home / ".config" / "systemd" / "user" / "p2pmods.service", home / "bin"
    programs.mkdir()
    (programs / "systemctl").write_text(SYSTEMCTL.format(python=sys.executable, unit=str(unit)))
    (programs / "systemctl").chmod(0o755)
    fake_launchctl(programs)
    monkeypatch.setenv("PATH", str(programs), prepend=os.pathsep)
    return {
        "GOENV": str(home / "goenv"),
        "GOPROXY": "",
        "P2PMODS_LISTEN": "127.0.0.1:4444",
        "HTTPS_PROXY": "http://127.0.0.1:9",
    }


def files_below(home: Path) -> set[str]:
    ignored = ("bin", "goenv", "go", ".config/go", f"{CONFIG_HOME}/go", ".cache", "roaming")
    shared = {".config", "Library", "Library/Application Support", "Library/LaunchAgents"}
    found = {str(path.relative_to(home)) for path in home.rglob("*")}
    return {name for name in found - shared if not name.startswith(ignored)}


@pytest.mark.slow
@pytest.mark.go
@pytest.mark.posix("systemd or launchd")
async def test_uninstall_leaves_nothing_behind(
    sandbox: Sandbox, env: dict[str, str], home: Path, go_command: Path
) -> None:
    Path(env["GOENV"]).write_text("GOPROXY=https://ada:hunter2@corp.example,direct\nGOPRIVATE=mine.example\n")
    before = Path(env["GOENV"]).read_text()
    listen = {**env, "P2PMODS_LISTEN": "127.0.0.1:0"}
    assert (await sandbox.p2pmods("service", "install", **listen)).status == 0
    created = await sandbox.p2pmods("swarm", "create", "office", "--private", "git.corp.example", **listen)
    assert "go env -w" in created.out
    assert (await sandbox.p2pmods("setup", **env)).status == 0
    assert (await sandbox.p2pmods("get", str(GREET), **listen)).status == 0
    assert "git.corp.example" in Path(env["GOENV"]).read_text()
    (home / CONFIG_HOME / "p2pmods" / "config.toml").write_text("offline = true\n")
    done = await sandbox.p2pmods("uninstall", "--yes", **env)
    assert (done.status, done.err) == (0, "")
    assert "hint: remove the program itself" in done.out.splitlines()[-1]
    assert "hunter2" not in done.out
    assert files_below(home) == set()
    kept = before.replace("mine.example", "mine.example,git.corp.example")
    assert sorted(Path(env["GOENV"]).read_text().split()) == sorted(kept.split())
    assert "still has git.corp.example, so that these paths stay private" in done.out
    assert "warning" not in done.out
    again = await sandbox.p2pmods("uninstall", **env)
    assert (again.status, again.out.startswith("Found no ")) == (0, True)


async def test_uninstall_without_a_terminal_requires_yes(sandbox: Sandbox, home: Path) -> None:
    assert (await sandbox.p2pmods("get", str(GREET))).status == 0
    before = files_below(home)
    unconfirmed = await sandbox.p2pmods("uninstall")
    assert unconfirmed.status == 2
    assert f"Data directory  {sandbox.data} (1 module" in unconfirmed.out
    assert "--yes" in unconfirmed.err
    assert files_below(home) == before


def make_data(data: Path) -> Path:
    """Create a minimal version of the data directory that a node leaves behind."""
    for name in ("modules", "tmp", "leases"):
        (data / name).mkdir(parents=True)
    (data / "identity.key").write_text("")
    return data


@pytest.mark.parametrize(("typed", "status"), [("n\n", 1), ("", 1), ("y\n", 0)])
def test_uninstall_asks_for_confirmation_on_a_terminal(
    home: Path, monkeypatch: pytest.MonkeyPatch, typed: str, status: int
) -> None:
    data = make_data(home / "data")
    answer(monkeypatch, typed)
    done = p2pmods_in_process("uninstall", "--data", data)
    assert (done.status, data.exists()) == (status, bool(status))
    assert ("nothing was changed" in done.err) == bool(status)


@pytest.mark.parametrize(
    ("others", "reason"),
    [
        ({"modules/a.tf": "", "tmp/x": "", "config.toml": ""}, "no node has ever used it"),
        (
            {".bashrc": "", "go/go.mod": "", "modules/x": "", "git-hint": "mine"},
            "it contains unrelated files: .bashrc, go",
        ),
        (
            {"thesis.tex": "", "identity.key": ""},
            "it contains unrelated files: thesis.tex; p2pmods created only identity.key",
        ),
    ],
)
def test_directory_that_does_not_belong_to_p2pmods_is_untouched(
    home: Path, others: dict[str, str], reason: str
) -> None:
    """For example, P2PMODS_DATA is set to the home directory by mistake."""
    data = home / "mine"
    for name, text in others.items():
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).write_text(text)
    before = files_below(home)
    done = p2pmods_in_process("uninstall", "--yes", env={"P2PMODS_DATA": str(data)})
    assert done.status == 1
    assert f"did not remove {data} because {reason}" in done.err
    assert files_below(home) == before


def test_the_hint_in_gits_errors_ends_even_if_the_directory_is_kept(home: Path) -> None:
    data = make_data(home / "data")
    (data / "thesis.tex").touch()
    (data / git_hint_file.OLD_FILE_NAME).write_bytes(git_hint_file.hint_content())
    assert p2pmods_in_process("uninstall", "--yes", env={"P2PMODS_DATA": str(data)}).status == 1
    assert not (data / git_hint_file.OLD_FILE_NAME).exists()


@pytest.mark.parametrize("command", [("off",), ("uninstall", "--yes")])
def test_the_hint_is_removed_from_every_cache_without_a_running_node(home: Path, command: tuple[str, ...]) -> None:
    data = make_data(home / "data")
    (data / git_hint_file.OLD_FILE_NAME).write_bytes(git_hint_file.hint_content())
    recorded, present = caches = [ModuleCache(home / name) for name in ("recorded", "present")]
    history = CacheHistory(data, list)
    history.record(recorded)
    history.save()
    for cache in caches:
        cache.directory.mkdir(mode=0o755)
        CloneHints(data).add(cache, CacheWriter(cache, lambda: False), ["github.com/acme/lib"])
        assert files_below(cache.directory)
    done = p2pmods_in_process(*command, env={"P2PMODS_DATA": str(data), "GOMODCACHE": str(present.directory)})
    assert done.status == 0
    assert not list(home.glob("*/cache/vcs/*"))
    assert not (data / git_hint_file.OLD_FILE_NAME).exists()
    assert data.exists() == ("off" in command)


def test_files_that_file_managers_and_editors_leave_do_not_protect_the_directory(home: Path) -> None:
    data = make_data(home / "data")
    for name in (".DS_Store", "._swarms.json", "Thumbs.db", "Desktop.ini", "config.toml~", ".config.toml.swp"):
        (data / name).touch()
    assert (p2pmods_in_process("uninstall", "--yes", "--data", data).status, data.exists()) == (0, False)


def make_team_data(data: Path) -> Path:
    """Create a data directory with a team's secret, as a command does."""
    make_data_directory(data)
    Memberships(joined={"office": PrivateSwarm("office", bytes(32))}).write(data)
    (data / "swarms.json.damaged").touch()
    return make_data(data)


def test_the_markers_of_backup_tools_are_deleted_with_the_directory(home: Path) -> None:
    data = make_team_data(home / "data")
    (data / "CACHEDIR.TAG").touch()
    (data / ".nobackup").touch()
    assert (p2pmods_in_process("uninstall", "--yes", "--data", data).status, data.exists()) == (0, False)


@pytest.mark.parametrize("name", ["thesis.tex", "index.html", "config.toml.mine"])
def test_only_files_that_were_added_to_the_data_directory_are_kept(home: Path, name: str) -> None:
    data = make_team_data(home / "data")
    (data / name).touch()
    (data / "config.toml~").touch()
    done = p2pmods_in_process("uninstall", "--yes", "--data", data)
    assert (done.status, files_below(data)) == (0, {name})
    assert f"did not create: {name}" in done.out


@pytest.mark.parametrize("is_repository", [False, True])
def test_only_secrets_are_deleted_from_a_directory_that_had_other_files_first(
    home: Path, *, is_repository: bool
) -> None:
    data = home / "mine"
    (data / (".git" if is_repository else "notes")).mkdir(parents=True)
    (data / ".gitignore").write_text("*\n" if is_repository else "*.o\n")
    make_team_data(data)
    (data / "modules" / "main.tf").touch()
    before = files_below(data)
    assert p2pmods_in_process("uninstall", "--yes", "--data", data).status == 1
    assert before - files_below(data) == {"identity.key", "swarms.json", "swarms.json.damaged"}


@pytest.mark.posix("permission bits")
def test_a_scratch_directory_that_git_ignores_keeps_the_files_of_its_user(home: Path) -> None:
    data = home / "scratch"
    (data / "notes").mkdir(parents=True)
    data.chmod(0o755)
    (data / ".gitignore").write_text("*\n")
    make_team_data(data)
    (data / "modules" / "main.tf").touch()
    assert p2pmods_in_process("uninstall", "--yes", "--data", data).status == 1
    assert (data / "modules" / "main.tf").exists()
    assert not (data / "swarms.json").exists()


@pytest.mark.posix("symbolic links")
def test_a_link_is_not_followed(home: Path) -> None:
    data = make_data(home / "data")
    (home / "link").symlink_to(data)
    assert p2pmods_in_process("uninstall", "--yes", "--data", home / "link").status == 1
    (data / "modules" / "elsewhere").symlink_to(home)
    assert p2pmods_in_process("uninstall", "--yes", "--data", data).status == 0
    assert home.is_dir()
    assert not data.exists()


@pytest.mark.go
@pytest.mark.posix("a script with a #! line")
def test_failed_step_does_not_stop_the_rest_and_keeps_the_setup_record(
    env: dict[str, str], home: Path, go_command: Path
) -> None:
    data = make_data(home / "data")
    env |= {"P2PMODS_DATA": str(data)}
    Path(env["GOENV"]).write_text("GOPROXY=https://corp.example\n")
    assert p2pmods_in_process("setup", env=env).status == 0
    broken = home / "bin" / "go"
    broken.write_text(f'#!/bin/sh\n[ "$2" = -w ] && exit 1\nexec "{go_command}" "$@"\n')
    broken.chmod(0o755)
    done = p2pmods_in_process("uninstall", "--yes", env=env)
    assert done.status == 1
    assert "cannot restore your Go settings: `go env -w" in done.err
    assert str(data / "setup.json") in done.err
    assert [path.name for path in data.iterdir()] == ["setup.json"]
    broken.unlink()
    assert p2pmods_in_process("uninstall", "--yes", env=env).status == 0
    assert not data.exists()
    assert Path(env["GOENV"]).read_text() == "GOPROXY=https://corp.example\n"


@pytest.mark.go
def test_go_settings_are_restored_even_without_the_data_directory(
    env: dict[str, str], home: Path, go_command: Path
) -> None:
    env |= {"P2PMODS_DATA": str(home / "data")}
    Path(env["GOENV"]).write_text("GOPROXY=https://corp.example\n")
    assert p2pmods_in_process("setup", env=env).status == 0
    shutil.rmtree(home / "data")
    assert p2pmods_in_process("uninstall", "--yes", env=env).status == 0
    assert Path(env["GOENV"]).read_text() == "GOPROXY=https://corp.example\n"


@pytest.mark.go
async def test_uninstall_warns_of_data_that_exists_nowhere_else(
    sandbox: Sandbox, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = home / "lib"
    module.mkdir()
    (module / "go.mod").write_text("module git.corp.example/lib\n\ngo 1.21\n")
    published = await sandbox.p2pmods("publish", "v1.2.3", str(module), GOPRIVATE="git.corp.example")
    assert published.status == 0, published.err
    (sandbox.data / "evidence" / "x").mkdir()
    output = (await sandbox.p2pmods("uninstall")).out
    assert "nowhere else: git.corp.example/lib@v1.2.3\n" in output
    assert f"evidence for alarms is in {sandbox.data / 'evidence'}\n" in output

    listed, drive = sandbox.data / "last-copies.sum", home / "drive"
    assert f"p2pmods export DIR {listed}" in output
    drive.mkdir()
    exported = await sandbox.p2pmods("export", str(drive), str(listed), GOPRIVATE="git.corp.example")
    assert exported.status == 0, exported.err
    assert (drive / "git.corp.example/lib/@v/v1.2.3.zip").exists()

    monkeypatch.setattr("p2pmods.node.control.last_copy_report._count_unconfirmed", lambda _commands: 2)
    output = (await sandbox.p2pmods("uninstall", "--data", sandbox.data, P2PMODS_DATA="")).out
    assert f"{listed} --data {sandbox.data}" in output
    assert "cannot check whether teammates still have 2" in output

    (sandbox.data / "vanished.json").write_text('{"zips": []}')
    monkeypatch.setattr(LastCopies, "only_here", Mock(side_effect=StoreError("the disk has failed")))
    output = (await sandbox.p2pmods("uninstall", "--yes")).out
    assert re.search("(?s)cannot check.*the disk has failed.*lib@v1.2.3.*was removed", output)


@pytest.mark.slow
async def test_uninstall_stops_a_running_node(sandbox: Sandbox) -> None:
    with sandbox.started("up") as process:
        await trio.to_thread.run_sync(read_until, process, "ready ")
        assert (await sandbox.p2pmods("uninstall", "--yes")).status == 0
        assert await trio.to_thread.run_sync(process.wait, 20) == 0
    assert not sandbox.data.exists()


async def test_node_that_systemd_would_restart_is_left_running(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    seed = SystemdUnit("p2pmods-seed.service", "systemctl", "always")
    monkeypatch.setattr("p2pmods.cli.installer.service.lifecycle.find_systemd_unit", lambda _pid: seed)
    with sandbox.node():
        done = await sandbox.p2pmods("uninstall", "--yes")
        assert done.status == 1
        assert "systemd would restart the node\nhint: run `systemctl disable --now p2pmods-seed.service`" in done.err
        assert "cannot remove the data" in done.err
        assert find_node(sandbox.data) is not None
        assert (sandbox.data / "identity.key").exists()


@pytest.mark.parametrize(
    ("marker", "expected"),
    [
        ("pipx_metadata.json", "pipx uninstall p2pmods"),
        ("uv-receipt.toml", "uv tool uninstall p2pmods"),
        ("pyvenv.cfg", f"{sys.executable} -m pip uninstall p2pmods"),
    ],
)
@pytest.mark.posix("rm, and the quotes of sh")
def test_removal_command_matches_the_installer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, marker: str, expected: str
) -> None:
    prefix = tmp_path / "p2pmods"
    prefix.mkdir()
    (prefix / marker).write_text("")
    monkeypatch.setattr(sys, "prefix", str(prefix))
    monkeypatch.setattr("importlib.util.find_spec", lambda _name: True)
    assert program_removal_command() == expected
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", "/home/ada/my p2pmods")
    assert program_removal_command() == "rm '/home/ada/my p2pmods'"


def test_line_in_a_shell_startup_file_is_pointed_out(home: Path) -> None:
    (home / ".bashrc").write_text('alias a=b\neval "$(_P2PMODS_COMPLETE=bash_source p2pmods)"\n')
    assert f"delete line 2 of {home / '.bashrc'}" in p2pmods_in_process("uninstall").out


def test_every_documented_file_belongs_to_the_data_directory(tmp_path: Path) -> None:
    page = (Path(__file__).parents[4] / "docs" / "internals" / "storage.md").read_text("utf-8")
    table = page[page.index("| `modules/` |") :].partition("\n\n")[0]
    for row in table.splitlines():
        for name in re.findall("`([^`/]+)[^`]*`", row.split("|")[1]):
            (tmp_path / name.replace("NAME", "private")).touch()
    assert (tmp_path / "used.json").exists()
    assert reason_not_to_delete(tmp_path) is None
