"""Tests for `p2pmods service` with fake service managers, and for `p2pmods stop`."""

from __future__ import annotations

import json
import os
import plistlib
import shutil
import stat
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from xml.etree import ElementTree

import psutil
import pytest
import trio

from p2pmods.base.errors import UserError
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.installer.service import lifecycle
from p2pmods.cli.installer.service.environment import environment_to_save
from p2pmods.cli.installer.service.lifecycle import permanent_executable
from p2pmods.cli.installer.service.log_file import MAX_LOG_SIZE, BoundedLog
from p2pmods.cli.installer.service.managers import (
    launchd_agent,
    logon_task,
    node_arguments,
    node_command,
    service_manager,
    systemd_unit,
)
from p2pmods.cli.installer.service.settings import ServiceSettings, write_settings
from p2pmods.cli.installer.service.systemd_unit_lookup import find_systemd_unit
from tests.cli.runner import is_one_error, p2pmods_in_process
from tests.cli.sandbox import CONFIG_HOME, Sandbox, read_until
from tests.polling import wait_until_sync
from tests.scripts import script
from tests.service_managers import SYSTEMCTL, fake_launchctl

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="systemd")
on_posix = pytest.mark.posix("systemd or launchd")


@pytest.fixture
def unit(home: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The path of the user's unit file or agent. A fake `systemctl` or `launchctl` on PATH starts its command."""
    unit = home / ".config" / "systemd" / "user" / "p2pmods.service"
    programs = home / "bin"
    programs.mkdir()
    (programs / "systemctl").write_text(SYSTEMCTL.format(python=sys.executable, unit=str(unit)))
    (programs / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(programs), prepend=os.pathsep)
    if sys.platform == "darwin":
        fake_launchctl(programs)
        return home / "Library" / "LaunchAgents" / "p2pmods.plist"
    return unit


@pytest.mark.slow
@on_posix
async def test_service_saves_flags_without_exposing_secrets(sandbox: Sandbox, unit: Path) -> None:
    secret = f"office:{'5a' * 32}"
    try:
        done = await sandbox.p2pmods("service", "install", "--disk-limit", "5GB", "--swarm", secret)
        assert (done.status, done.err) == (0, "")
        assert ("enable-linger" in done.out) == (sys.platform == "linux")
        settings_path = sandbox.home / CONFIG_HOME / "p2pmods" / "service.json"
        assert stat.S_IMODE(settings_path.stat().st_mode) == 0o600
        assert json.loads(settings_path.read_bytes())["flags"] == {
            "data": str(sandbox.data),
            "disk_limit": "5GB",
            "swarm": secret,
        }
        assert secret not in unit.read_text()
        pid = json.loads((sandbox.data / "node.json").read_text())["pid"]
        assert secret not in " ".join(psutil.Process(pid).cmdline())
        held = json.loads((await sandbox.p2pmods("status", "--json")).out)["held"]
        assert held["limit"] == 5_000_000_000
        state = json.loads((await sandbox.p2pmods("service", "status", "--json")).out)
        assert (state["installed"], state["running"]) == (str(unit), True)
    finally:
        stopped = await sandbox.p2pmods("stop")
    assert "p2pmods start" in stopped.out
    assert (await sandbox.p2pmods("service", "status")).status == 1


@pytest.mark.slow
@on_posix
async def test_remove_stops_the_node_and_keeps_the_data(sandbox: Sandbox, unit: Path) -> None:
    assert (await sandbox.p2pmods("service", "install")).status == 0
    removed = await sandbox.p2pmods("service", "remove")
    assert f"still in {sandbox.data}" in removed.out
    assert not unit.exists()
    assert not (sandbox.data / "node.json").exists()
    assert (sandbox.data / "identity.key").exists()
    assert "not installed" in (await sandbox.p2pmods("service", "remove")).out


def config_entries(home: Path) -> list[str]:
    """Return the names in the user's configuration directory, except Go's own."""
    return [path.name for path in (home / CONFIG_HOME).glob("*") if path.name != "go"]


@pytest.fixture
def no_systemd(unit: Path) -> None:
    """Replace `systemctl` with one that cannot reach systemd, as in a container."""
    (unit.parents[3] / "bin" / "systemctl").write_text("#!/bin/sh\necho 'Failed to connect to bus' >&2\nexit 1\n")


@on_linux
async def test_install_without_systemd_leaves_nothing_and_gives_a_hint(
    sandbox: Sandbox, unit: Path, no_systemd: None
) -> None:
    with sandbox.node():
        done = await sandbox.p2pmods("service", "install")
        assert (done.status, done.out) == (1, "")
        assert "systemd is not running" in done.err
        assert "p2pmods on --yes`" in done.err.partition("\nhint: ")[2]
        assert find_node(sandbox.data) is not None, "the running node is not stopped"
        assert config_entries(sandbox.home) == []
        assert "not installed" in (await sandbox.p2pmods("service", "remove")).out


@on_posix
async def test_a_failed_install_leaves_nothing(sandbox: Sandbox, unit: Path) -> None:
    systemctl = sandbox.home / "bin" / "systemctl"
    script(systemctl.with_name("launchctl"), "sys.exit('bootstrap' in sys.argv)")
    systemctl.write_text('#!/bin/sh\n[ "$2" != restart ]\n')
    assert (await sandbox.p2pmods("service", "install")).status == 1
    assert not unit.exists()
    assert config_entries(sandbox.home) == []


@on_linux
async def test_remove_cleans_up_after_an_earlier_release(sandbox: Sandbox, unit: Path, no_systemd: None) -> None:
    wants = unit.parent / "default.target.wants"
    wants.mkdir(parents=True)
    (wants / unit.name).symlink_to(unit)
    unit.write_text(systemd_unit(["/gone/python", "up"]))
    settings_path = sandbox.home / CONFIG_HOME / "p2pmods" / "service.json"
    settings_path.parent.mkdir()
    for text in ('{"flags": {"data": "/gone"}, "environ": {"GOPROXY": "x"}}', "{"):
        settings_path.parent.mkdir(exist_ok=True)
        settings_path.write_text(text)
        assert (await sandbox.p2pmods("service", "remove")).status == 0
        assert config_entries(sandbox.home) == []


@on_linux
async def test_unit_written_by_the_user_is_not_replaced(sandbox: Sandbox, unit: Path) -> None:
    unit.parent.mkdir(parents=True)
    unit.write_text("[Service]\nExecStart=p2pmods up --seed\n")
    done = await sandbox.p2pmods("service", "install")
    assert done.status == 1
    assert f"{unit} was not created by p2pmods" in done.err
    assert "--seed" in unit.read_text()


@pytest.mark.slow
async def test_stop_ends_a_foreground_node(sandbox: Sandbox) -> None:
    with sandbox.started("up") as process:
        await trio.to_thread.run_sync(read_until, process, "ready ")
        stopped = (await sandbox.p2pmods("stop")).out
        assert stopped.startswith("Stopped")
        assert str(sandbox.data) in stopped
        assert await trio.to_thread.run_sync(process.wait, 20) == 0
    assert "not running" in (await sandbox.p2pmods("stop")).out


@on_linux
def test_unit_that_would_restart_the_node_is_identified(unit: Path, tmp_path: Path) -> None:
    (tmp_path / "17").mkdir()
    (tmp_path / "17" / "cgroup").write_text("0::/system.slice/p2pmods-seed.service\n")
    found = find_systemd_unit(17, tmp_path)
    assert found is not None
    assert found.restarts
    assert found.command("stop") == "sudo systemctl stop p2pmods-seed.service"
    (tmp_path / "18").mkdir()  # A process in a terminal that is itself a service.
    (tmp_path / "18" / "cgroup").write_text("0::/user.slice/user@7.service/app.slice/terminal.service\n")
    assert find_systemd_unit(18, tmp_path) is None


@on_linux
def test_unit_of_the_standalone_binary_is_found_through_the_parent_process(
    unit: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "21").mkdir()
    (tmp_path / "21" / "cgroup").write_text("0::/system.slice/p2pmods-seed.service\n")
    (tmp_path / "21" / "stat").write_text("21 (p2p) mods) S 17 17 17 0 -1")
    assert find_systemd_unit(21, tmp_path) is None
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    assert find_systemd_unit(21, tmp_path) is not None


@on_linux
def test_standalone_binary_in_a_cache_cannot_be_a_service(
    unit: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / ".cache" / "p2pmods"))
    assert f"cache ({tmp_path / '.cache'})" in p2pmods_in_process("service", "install").err


def test_program_in_a_cache_cannot_be_a_service() -> None:
    with pytest.raises(UserError, match="uv tool install"):
        permanent_executable("/home/u/.cache/uv/archive-v0/x/bin/python", Path("/home/u/.cache/uv/archive-v0/x"))
    installed = "/home/u/.local/share/uv/tools/p2pmods/bin/python"
    assert permanent_executable(installed, Path(installed).parents[1]) == Path(installed)


def test_only_setting_variables_are_saved() -> None:
    settings = {"P2PMODS_SWARM": "a", "GOPROXY": "b", "https_proxy": "c", "PATH": "d", "SSL_CERT_FILE": "e"}
    others = {"GOOGLE_APPLICATION_CREDENTIALS": "f", "HOME": "g", "AWS_SECRET_ACCESS_KEY": "h", "SSH_AUTH_SOCK": "i"}
    assert environment_to_save({**settings, **others}) == settings


UNUSUAL_ARGUMENT = 'a "b" \\c\nExecStartPre=/bin/false\r\u2028[Install]\x85 \udcff%h é'


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze")
def test_systemd_accepts_the_unit_with_any_path(tmp_path: Path) -> None:
    odd = tmp_path / "my 100% $HOME"
    odd.mkdir()
    program = odd / "python"
    program.symlink_to(sys.executable)
    file = tmp_path / "p2pmods.service"
    file.write_text(systemd_unit([str(program), 'a "b" \\c', UNUSUAL_ARGUMENT]), "utf-8")
    done = subprocess.run(
        ["systemd-analyze", "--user", "verify", str(file)],
        env={**os.environ, "XDG_RUNTIME_DIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_path_cannot_inject_a_line_into_the_unit() -> None:
    plain = systemd_unit(["/usr/bin/python", "up"]).splitlines()
    odd = systemd_unit(["/usr/bin/python", UNUSUAL_ARGUMENT]).splitlines()
    assert [line for line, old in zip(odd, plain, strict=True) if line != old] == [odd[7]]
    assert odd[7].startswith('ExecStart="/usr/bin/python" "a ')


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (["/opt/python", "$HOME", "/${USER}/$$/%h"], '"/opt/python" "$$HOME" "/$${USER}/$$$$/%%h"'),
        (["/${USER}/%h/python", "up"], '@"/${USER}/%%h/python" "/$${USER}/%%h/python" "up"'),
    ],
)
def test_paths_stay_literal_without_the_prefix_that_systemd_239_lacks(command: list[str], expected: str) -> None:
    assert f"ExecStart={expected}" in systemd_unit(command).splitlines()


@on_linux
def test_unit_with_the_colon_prefix_is_kept_until_it_is_replaced_or_removed(unit: Path) -> None:
    manager, current = service_manager(), systemd_unit([sys.executable, *node_arguments()])
    unit.parent.mkdir(parents=True)
    unit.write_text(current.replace("ExecStart=", "ExecStart=:"))
    assert (manager.installed(), manager.is_outdated()) == (str(unit), False)  # Replacing it would close the port.
    manager.remove()
    assert not unit.exists()


@on_linux
@pytest.mark.parametrize("name", ["a\nb", 'a"b', "a'b", "a\\b"])
def test_program_path_that_systemd_rejects_gives_one_error(
    unit: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(sys, "executable", f"/opt/{name}/python")
    done = p2pmods_in_process("service", "install")
    assert (done.status, is_one_error(done.err)) == (1, True)
    assert "hint: install p2pmods outside /opt/a" in done.err
    assert not unit.exists()


def test_path_that_launchd_cannot_represent_is_refused() -> None:
    with pytest.raises(UserError, match="invalid path for launchd"):
        launchd_agent(["/opt/a\x01b/python"])


def test_launchd_restarts_the_agent_only_after_a_failure() -> None:
    agent = plistlib.loads(launchd_agent(["/Users/a & b/python", "-m", "p2pmods"]))
    assert agent["ProgramArguments"] == ["/Users/a & b/python", "-m", "p2pmods"]
    assert (agent["RunAtLoad"], agent["KeepAlive"]) == (True, {"SuccessfulExit": False})
    assert (agent["ThrottleInterval"], agent["ProcessType"]) == (1, "Interactive")


def test_windows_task_is_for_this_user_and_has_no_time_limit() -> None:
    text = logon_task(
        Path("C:/A & B/pythonw.exe"), ["-m", "p2pmods", "a b"], {"USERDOMAIN": "CORP", "USERNAME": "R&D"}
    )
    task = ElementTree.fromstring(text.encode("utf-16"))
    found = {element.tag.partition("}")[2]: element.text for element in task.iter()}
    assert Path(found["Command"] or "") == Path("C:/A & B/pythonw.exe")
    assert found["Arguments"] == '-m p2pmods "a b"'
    users = [element.text for element in task.iter() if element.tag.endswith("UserId")]
    assert users == ["CORP\\R&D", "CORP\\R&D"]  # Without a user in its trigger, the task would need an administrator.
    assert found["ExecutionTimeLimit"] == "PT0S"
    assert found["DisallowStartIfOnBatteries"] == found["StopIfGoingOnBatteries"] == "false"


def test_the_windows_task_gives_the_node_a_console() -> None:
    assert node_command(Path("bin/pythonw.exe"))[0] == str(Path("bin/python.exe"))


@pytest.mark.parametrize("starter", ["pythonw.exe", "conhost.exe"])
def test_the_windows_task_opens_no_window(home: Path, monkeypatch: pytest.MonkeyPatch, starter: str) -> None:
    script(home / "schtasks", "if '/Create' in sys.argv: os.rename(sys.argv[-1], os.environ['HOME'] + '/task')")
    monkeypatch.setenv("PATH", str(home))
    monkeypatch.setenv("USERNAME", "ada")
    monkeypatch.setattr("p2pmods.cli.installer.service.managers.user_sid", lambda: "S-1-5-21-1001")
    monkeypatch.setattr(tempfile, "tempdir", str(home))
    (home / starter).touch()
    service_manager("win32").install(home / "python.exe")
    task = (home / "task").read_text("utf-16")
    assert f"{starter}</Command>" in task
    assert ("<Arguments>--headless " in task) == (starter == "conhost.exe")


def test_launchd_install_retries_while_the_previous_agent_unloads(home: Path, monkeypatch) -> None:
    busy = "os.chdir(os.environ['HOME'])\nif 'bootout' in sys.argv: os.mkdir('busy')\n"
    script(home / "launchctl", f"{busy}elif os.path.isdir('busy'): os.rmdir('busy'); sys.exit(5)")
    monkeypatch.setenv("PATH", str(home))
    manager = service_manager("darwin")
    for _ in range(2):
        manager.install(home / "python")
    assert manager.installed()


@pytest.mark.windows("pythonw.exe")
def test_windows_task_runs_a_node_until_it_is_stopped(home: Path) -> None:
    data = home / "data"
    write_settings(
        ServiceSettings({"data": str(data), "listen": "127.0.0.1:0", "mesh": False, "upstream": "off"}, {})
    )
    with subprocess.Popen([Path(sys.executable).with_name("pythonw.exe"), "-m", "p2pmods", "service", "run"]) as task:
        try:
            wait_until_sync((data / "node.json").exists, timeout=90)
            wait_until_sync(lambda: "ready http" in (data / "service.log").read_text("utf-8"))
            assert p2pmods_in_process("stop", "--data", data).status == 0
            assert task.wait(60) == 0
        finally:
            task.kill()


def test_oversized_service_log_is_truncated(tmp_path: Path) -> None:
    log = tmp_path / "service.log"
    for text in ("one", "two", "x" * (1 << 20), "three"):
        with BoundedLog(log) as opened:
            opened.write(f"{text}\n")
    assert log.read_text() == "three\n"


def test_service_log_stays_bounded_and_keeps_the_latest_lines(tmp_path: Path) -> None:
    log = tmp_path / "service.log"
    with BoundedLog(log) as opened:
        for number in range(4000):
            opened.write(f"{number:999}\n")
            assert log.stat().st_size <= MAX_LOG_SIZE + 1000
    lines = log.read_text().splitlines()
    assert [int(line) for line in lines] == list(range(4000 - len(lines), 4000))
    assert len(lines) >= 500


@pytest.mark.parametrize(("restarter", "crashes"), [(object(), 0), (object(), 1), (None, 0)])
def test_slow_start_is_awaited_only_while_the_restarter_has_seen_no_crash(tmp_path, monkeypatch, restarter, crashes):
    answers = iter([None, None, None, "node"])
    monkeypatch.setattr(lifecycle, "START_TIMEOUT", -1)
    monkeypatch.setattr(lifecycle, "POLL_INTERVAL", 0)
    monkeypatch.setattr(lifecycle, "find_node", lambda _data: next(answers))
    monkeypatch.setattr(lifecycle, "find_restarter", lambda: restarter)
    monkeypatch.setattr(lifecycle, "start_record", lambda: SimpleNamespace(crashes=crashes))
    if restarter and not crashes:
        assert lifecycle.wait_for_node(tmp_path) == "node"
    else:
        with pytest.raises(UserError, match="failed to start the node"):
            lifecycle.wait_for_node(tmp_path)
