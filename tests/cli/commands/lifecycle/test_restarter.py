"""A crashed node is restarted at once, later if it keeps crashing, and never after `p2pmods stop`."""

from __future__ import annotations

import os
import plistlib
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import psutil
import pytest

from p2pmods.base.errors import UserError
from p2pmods.cli.client.control_api import find_node, http_request
from p2pmods.cli.commands.lifecycle import node_process
from p2pmods.cli.installer import service_plan
from p2pmods.cli.installer.rollback import Rollback
from p2pmods.cli.installer.service import lifecycle, managers, restarter
from p2pmods.cli.installer.service.activation import activate
from p2pmods.cli.installer.service.lifecycle import remove_service
from p2pmods.cli.installer.service.restarter import Restarter, StartRecord
from p2pmods.cli.installer.service.settings import (
    ServiceSettings,
    find_restarter,
    settings_file,
    start_record,
    write_settings,
)
from p2pmods.cli.installer.service_plan import plan_saved_service, plan_service, start_service
from simulations.ports import free_port
from tests.cli.runner import p2pmods_in_process
from tests.polling import wait_until_sync
from tests.scripts import script

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.usefixtures("node_processes")
FLAGS = {"mesh": False, "upstream": "off"}


@pytest.fixture
def data(home: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("P2PMODS_DATA", str(home / "data"))
    settings_file().parent.mkdir(parents=True, exist_ok=True)
    return home / "data"


@pytest.fixture
def background(data: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(type(managers.service_manager()), "is_available", lambda _self: False)
    yield
    remove_service()


def delays(path: Path, uptimes: list[float]) -> list[float]:
    """Return the delay before each start, if the runs last for `uptimes` and each start is a new process."""
    now, found = 1e9, []
    for uptime in uptimes:
        found.append(StartRecord(str(path)).begin(now))
        now += found[-1] + uptime
    return found


def test_only_crashes_in_quick_succession_are_delayed(tmp_path: Path) -> None:
    assert delays(tmp_path / "a", [30] * 50) == [0] * 50
    assert delays(tmp_path / "b", [1] * 11 + [30, 1, 1]) == [0, 0, 0, 0.5, 1, 2, 4, 8, 16, 30, 30, 30, 0, 0]


@pytest.mark.parametrize("content", [b"", b"\xff x", b"1 2", b"1 1000000000 " + b"9" * 5000, b"-1 " * 3])
def test_a_damaged_record_never_keeps_the_node_from_starting(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "starts").write_bytes(content)
    assert StartRecord(str(tmp_path / "starts")).begin(1e9) <= restarter.MAX_DELAY


@pytest.mark.slow
@pytest.mark.posix("signals")
@pytest.mark.usefixtures("background")
def test_a_killed_node_is_restarted_and_requests_wait_for_it(data: Path) -> None:
    first = start_service(plan_service({**FLAGS, "listen": f"127.0.0.1:{free_port()}"}), Rollback())
    parent = find_restarter()
    assert parent is not None
    second = subprocess.run(parent.cmdline(), check=False, timeout=120)
    assert (second.returncode, find_restarter()) == (0, parent), "there is only one restarter"

    os.kill(first.pid, signal.SIGKILL)
    wait_until_sync(lambda: [child for child in parent.children() if child.pid != first.pid], timeout=120)
    assert http_request(first.api, "GET", "/-/healthz", {}, None, 120)[0] == 200
    node = find_node(data)
    assert node is not None
    assert "killed by signal 9" in p2pmods_in_process("logs").out

    os.kill(node.pid, signal.SIGKILL)
    assert activate(data) not in (None, node), "a command does not take the data directory from the next node"
    assert p2pmods_in_process("stop").status == 0
    assert (find_restarter(), find_node(data)) == (None, None)


@pytest.mark.slow
@pytest.mark.parametrize("command", [("stop",), ("service", "remove"), ("restart",)])
@pytest.mark.usefixtures("background")
@pytest.mark.first_variant
def test_commands_end_a_restarter_whose_node_keeps_failing(
    data: Path, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    monkeypatch.setattr(managers, "node_command", lambda program: [str(program), "-S", "-c", "raise SystemExit(1)"])
    with pytest.raises(UserError, match="failed to start"):
        lifecycle.restart_service(saved(data, is_background=True))
    wait_until_sync(lambda: start_record().crashes > restarter.MAX_IMMEDIATE_RESTARTS, timeout=120)
    process = find_restarter()
    assert process is not None
    managers.Background._started.pop().returncode = 0  # As if another command had started it.
    assert p2pmods_in_process(*command).status == (command == ("restart",))
    assert not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    process.wait()


@pytest.mark.posix("signals")
def test_a_restarter_is_awaited_even_after_its_command_line_is_gone(data: Path) -> None:
    """Linux clears the command line before it closes the files of a process. Here `exec` widens that moment."""
    program = "trap 'exec sleep 0.3' TERM; echo; while :; do sleep 0.01; done"
    with subprocess.Popen(["sh", "-c", program, *restarter.ARGUMENTS], stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "getpid", lambda: process.pid)
            start_record().begin(time.time())
        managers.end_restarter()
        assert process.poll() == 0


def saved(data: Path, **fields: object) -> ServiceSettings:
    settings = ServiceSettings({**FLAGS, "data": str(data), "listen": f"127.0.0.1:{free_port()}"}, {}, **fields)
    write_settings(settings)
    return settings


def test_a_process_that_reuses_the_restarters_id_is_left_alone(data: Path) -> None:
    start_record().begin(time.time())
    assert find_restarter() is None


# The first run becomes ready and crashes. The second connects to its own socket and fails; if it is slow, it first
# waits until that connection is closed. The third checks that the port is closed.
NODE = """
import os, socket, sys
runs, port, fault = sys.argv[1:]
with open(runs, "a") as file:
    file.write(str(bool(os.environ["_P2PMODS_RESTARTER_SOCKET"])) + " ")
run = len(open(runs).read().split())
if run == 1:
    print("127.0.0.1", port, flush=True)
client = socket.socket()
if client.connect_ex(("127.0.0.1", int(port))) == 0:
    if fault == "slow":
        client.settimeout(60)
        client.recv(1)
    open(runs + ".open", "a").write(str(run))
sys.exit(run < 3)
"""


@pytest.mark.posix("inherited sockets")
@pytest.mark.parametrize("fault", ["exit", "slow"])
def test_clients_do_not_wait_for_a_restarted_node_that_fails_or_is_slow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    runs = tmp_path / "runs"
    if fault == "slow":
        monkeypatch.setattr(restarter, "HOLD_TIMEOUT", 0)
    command = [sys.executable, "-S", "-c", NODE, str(runs), str(free_port()), fault]
    assert Restarter(str(tmp_path / "starts"), command).run() == 0
    assert runs.read_text().split() == ["False", "True", "False"]
    assert (tmp_path / "runs.open").read_text() == "2", "a slow node is not killed"


def test_the_restarter_imports_almost_nothing(tmp_path: Path) -> None:
    arguments = ["service", "run", tmp_path / "starts", sys.executable, "-S", "-c", ""]
    done = subprocess.run(
        [sys.executable, "-X", "importtime", "-m", "p2pmods", *arguments], capture_output=True, text=True, check=True
    )
    names = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert {name.rpartition(".")[2] for name in names if name.startswith("p2pmods.")} <= {
        *("cli", "installer", "service", "restarter", "system", "init_process")
    }


@pytest.fixture
def calls(home: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The calls of a fake `systemctl` and `launchctl`, which succeed and start nothing."""
    (home / "bin").mkdir()
    for name in ("systemctl", "launchctl"):
        script(home / "bin" / name, "open(os.environ['HOME'] + '/calls', 'a').write(' '.join(sys.argv[1:]) + '\\n')")
    monkeypatch.setenv("PATH", str(home / "bin"), prepend=os.pathsep)
    monkeypatch.setattr(lifecycle, "wait_for_node", lambda _settings: None)
    return home / "calls"


def use_manager(monkeypatch: pytest.MonkeyPatch, platform: str) -> managers.ServiceManager:
    manager = managers.service_manager(platform)
    for module in (managers, lifecycle, service_plan):
        monkeypatch.setattr(module, "service_manager", lambda: manager)
    return manager


@pytest.mark.parametrize(("platform", "call"), [("linux", "stop p2pmods"), ("darwin", "bootout")])
def test_under_a_service_manager_a_failing_node_delays_itself_until_it_is_stopped(
    data: Path, calls: Path, monkeypatch: pytest.MonkeyPatch, platform: str, call: str
) -> None:
    use_manager(monkeypatch, platform)
    saved(data)
    waited: list[float] = []
    monkeypatch.setattr(restarter, "STABLE_UPTIME", 1000)
    monkeypatch.setattr(node_process, "_back_off", lambda delay, _sockets: waited.append(delay))
    monkeypatch.setattr(node_process, "enter_service", lambda _file: {"disk_limit": "plenty"})
    for _ in range(5):
        assert p2pmods_in_process("up", "--service", settings_file()).status != 0
    assert waited == [0, 0, 0, 0.5, 1]
    assert p2pmods_in_process("stop").out.startswith("Stopped the service")
    assert call in calls.read_text()
    assert "not running" in p2pmods_in_process("stop").out


@pytest.mark.slow
def test_restart_updates_the_systemd_unit_of_an_earlier_release(
    data: Path, calls: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    manager = use_manager(monkeypatch, "linux")
    manager.install(Path(sys.executable))
    unit = Path(manager.installed())
    current = unit.read_text()
    old = [line for line in current.splitlines(keepends=True) if not line.startswith("StartLimit")]
    unit.write_text("".join(old).replace("RestartSec=1\n", "RestartSec=10\n").replace("ExecStart=", "ExecStart=:"))
    lifecycle.restart_service(saved(data))
    assert unit.read_text() == current
    assert "RestartSec=1\n" in current


@pytest.mark.slow
def test_the_launchd_agent_has_no_socket_and_an_earlier_one_loses_it(
    data: Path, calls: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_manager(monkeypatch, "darwin")
    plan = plan_service({**FLAGS, "listen": f"127.0.0.1:{free_port()}"})
    assert plan.settings.socket is None
    earlier = replace(plan.settings, socket=plan.config.listen)
    for update in (
        lambda: lifecycle.restart_service(earlier),
        lambda: start_service(plan_saved_service(data), Rollback()),
    ):
        lifecycle.install_service(earlier)
        agent = Path(managers.Launchd().installed())
        assert "Sockets" in plistlib.loads(agent.read_bytes())
        update()
        assert "Sockets" not in plistlib.loads(agent.read_bytes())

    agent.write_bytes(plistlib.dumps({"ProgramArguments": [sys.executable]}))  # From an earlier release.
    lifecycle.restart_service(plan.settings)
    assert "ProcessType" in plistlib.loads(agent.read_bytes())
