"""Tests that setup ends with a running node if the service manager refuses, or if macOS denies the agent the LAN."""

from __future__ import annotations

import json
import os
import sys
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import UserError
from p2pmods.cli.installer.service import lifecycle
from p2pmods.cli.installer.service.managers import Background, Systemd, run_checked
from p2pmods.cli.installer.service.settings import saved_settings
from tests.cli.commands.machines import create_team, fails, succeeds
from tests.mac import IS_SIMULATED
from tests.polling import wait_until
from tests.scripts import script
from tests.service_managers import fake_launchctl

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.cli.commands.machines import Machine

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("systemd or launchd")]
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="systemd")
on_mac = pytest.mark.skipif(not IS_SIMULATED, reason="needs the simulated Mac")

TEAM = ("team", "create", "office", "--private", "git.corp.example")
NO_AUTOSTART = "will not start at your next login"
STAND_IN = "service takes over at your next login"


async def is_strict(user: Machine) -> bool:
    return "|" not in await user.go_env("GOPROXY")


@pytest.fixture
def refusing(home: Path, machine: Any, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file. systemd refuses to enable a unit while it exists."""
    file = home / "refusing"
    file.touch()
    script(home / "bin" / "systemctl", f"if 'enable' in sys.argv and os.path.exists({str(file)!r}): sys.exit('no')")
    monkeypatch.setattr(Systemd, "can_hold_socket", False)
    monkeypatch.setattr(Systemd, "restart", lambda _manager: Background(saved_settings()).restart())
    return file


@on_linux
async def test_setup_falls_back_and_on_returns_to_the_manager(machine: Any, refusing: Path, home: Path) -> None:
    ann = machine()
    assert "failed: no" in await fails(ann, "service", "install")
    assert ann.node() is None
    out = await ann.set_up(*TEAM)
    assert ("running in the background" in out, out.count(NO_AUTOSTART), await is_strict(ann)) == (True, 1, False)
    assert not list(home.rglob("p2pmods.service"))
    assert [NO_AUTOSTART in text for text in await ann.repairs()] == [True]
    await fails(ann, "service", "install")
    assert NO_AUTOSTART in await succeeds(ann, "service", "status")
    await succeeds(ann, "off")
    assert NO_AUTOSTART in await succeeds(ann, "on")
    refusing.unlink()
    assert NO_AUTOSTART not in await succeeds(ann, "on")
    assert (len(list(home.rglob("p2pmods.service"))), await ann.repairs()) == (1, [])
    assert not await is_strict(ann)


@on_linux
async def test_a_fallback_is_strict_if_the_user_asks_for_that(machine: Any, refusing: Path) -> None:
    ann = machine()
    assert "`go` cannot download modules without it" in await ann.set_up(*TEAM, "--private-via", "node")
    assert await is_strict(ann)


@on_linux
@pytest.mark.parametrize("command", ["on", "restart"])
async def test_a_passing_refusal_does_not_remove_an_installed_service(
    machine: Any, refusing: Path, home: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    ann = machine()
    refusing.unlink()
    await ann.set_up(*TEAM)
    await succeeds(ann, "stop")
    start = Systemd.restart
    refusals = ["busy"]

    def restart(manager: Systemd) -> None:
        if refusals:
            raise UserError(refusals.pop())
        start(manager)

    monkeypatch.setattr(Systemd, "restart", restart)
    assert NO_AUTOSTART not in await succeeds(ann, command)
    assert (refusals, len(list(home.rglob("p2pmods.service"))), await is_strict(ann)) == ([], 1, True)
    await succeeds(ann, "stop")
    refusals += ["masked", "masked"]
    assert "`go` cannot download modules without it" in await succeeds(ann, command)


@on_linux
async def test_a_shell_that_cannot_reach_systemd_does_not_remove_the_service(
    machine: Any, refusing: Path, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That is the case after `su`, and in a cron job."""
    ann = machine()
    refusing.unlink()
    await ann.set_up("on")
    script(home / "bin" / "systemctl", "sys.exit('Failed to connect to bus')")
    monkeypatch.setattr(Systemd, "restart", lambda _manager: run_checked("systemctl", "--user", "restart"))
    for command in ("restart", "start", "on"):
        assert "Failed to connect to bus" in await fails(ann, command)
        assert len(list(home.rglob("p2pmods.service"))) == 1


@on_linux
async def test_a_manager_that_never_runs_the_node_has_refused_it(
    machine: Any, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script(home / "bin" / "systemctl", "sys.exit('is-active' in sys.argv)")
    monkeypatch.setattr(lifecycle, "START_TIMEOUT", 0)
    assert NO_AUTOSTART in await machine().set_up("on")
    assert not list(home.rglob("p2pmods.socket"))


class Mac:
    """A user of the simulated Mac, and launchd."""

    def __init__(self, user: Machine, programs: Path) -> None:
        self.user = user
        self.programs = programs
        self.agent = user.home / "Library" / "LaunchAgents" / "p2pmods.plist"
        self._launchctl = fake_launchctl(programs)

    async def launchctl(self, *arguments: str) -> None:
        await trio.run_process([self._launchctl, *arguments], env={**os.environ, **self.user.env})

    async def reboot(self) -> None:
        await succeeds(self.user, "stop")
        await self.launchctl("login")
        if self.is_agent_running():
            await wait_until(self.user.node, timeout=60)

    def is_agent_running(self) -> bool:
        import fcntl  # Windows lacks it.

        with (self.programs / "agent.pid").open("a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def deny(self) -> None:
        """Let the agent connect only to its own port. Everything else on loopback stands for the LAN."""
        (self.programs / "denied").write_text(self.user.env["P2PMODS_LISTEN"].rpartition(":")[2])

    def allow(self) -> None:
        (self.programs / "denied").unlink()

    async def check_uninstall(self) -> None:
        await self.user.set_up("uninstall")
        await self.launchctl("login")
        assert (self.agent.exists(), self.is_agent_running(), self.user.node()) == (False, False, None)
        assert list(self.user.files()) == [str(self.user.goenv)]


@pytest.fixture
async def mac(machine: Any, home: Path, node_processes: None) -> Mac:
    return Mac(machine(), home / "bin")


@pytest.fixture
def _group_umask() -> Iterator[None]:
    before = os.umask(0o002)
    yield
    os.umask(before)


@on_mac
@pytest.mark.usefixtures("_group_umask")
async def test_launchd_accepts_the_agent_whatever_the_umask(mac: Mac) -> None:
    ann = mac.user
    mac.agent.parent.mkdir(parents=True)
    mac.agent.touch()
    assert "running as a service" in await ann.set_up(*TEAM)
    assert await is_strict(ann)
    mac.agent.chmod(0o664)
    assert "repaired" in await succeeds(ann, "on")
    await mac.reboot()
    assert mac.is_agent_running()
    await mac.check_uninstall()


@on_mac
async def test_a_disabled_job_stays_disabled(mac: Mac) -> None:
    ann = mac.user
    await mac.launchctl("disable", "p2pmods")
    assert "Login Items" in await fails(ann, "service", "install")
    out = await ann.set_up(*TEAM)
    assert (NO_AUTOSTART in out, "Login Items" in out, await is_strict(ann)) == (True, True, False)
    assert mac.agent.exists(), "Login Items lists only the agents that have a file"
    node = ann.node()
    assert ("already on" in await succeeds(ann, "on"), ann.node()) == (True, node)
    await mac.reboot()
    assert ann.node() is None
    assert NO_AUTOSTART in await succeeds(ann, "on")
    assert not mac.is_agent_running()
    await mac.check_uninstall()


@on_mac
@pytest.mark.parametrize("command", ["on", "restart"])
async def test_a_job_that_is_disabled_after_setup_and_enabled_again(mac: Mac, command: str) -> None:
    ann = mac.user
    await ann.set_up(*TEAM)
    await mac.launchctl("disable", "p2pmods")
    assert ["agent is disabled" in text for text in await ann.repairs()] == [True]
    assert "`go` cannot download modules without it" in await succeeds(ann, command)
    assert not mac.is_agent_running()
    await mac.launchctl("enable", "p2pmods")
    assert NO_AUTOSTART not in await succeeds(ann, "on")
    assert (mac.is_agent_running(), await ann.repairs()) == (True, [])


@on_mac
async def test_launchd_refuses_without_a_reason(mac: Mac) -> None:
    ann = mac.user
    (mac.programs / "refusing").touch()
    out = await ann.set_up("on")
    assert ("Input/output error)" in out, "Login Items" in out, "as root" in out) == (True, True, False)
    await mac.reboot()
    assert ann.node() is None
    await succeeds(ann, "on")
    await succeeds(ann, "off")
    assert (mac.agent.exists(), ann.node()) == (False, None)
    await succeeds(ann, "on")
    await mac.check_uninstall()


@on_mac
async def test_the_agent_takes_over_after_the_user_has_allowed_the_local_network(mac: Mac) -> None:
    ann = mac.user
    mac.deny()
    out = await ann.set_up(*TEAM)
    assert (STAND_IN in out, "is ready" in out, await is_strict(ann)) == (True, True, False)
    node = ann.node()
    assert "already set up" in await ann.set_up("team", "setup")
    mac.allow()
    await mac.launchctl("login")  # The background node has outlived the logout.
    await wait_until(lambda: not mac.is_agent_running(), timeout=60)
    assert (ann.node(), "error" in (ann.data / "service.log").read_text()) == (node, False)
    await mac.reboot()
    assert STAND_IN not in await succeeds(ann, "on")
    assert mac.is_agent_running()
    await mac.check_uninstall()


@on_mac
async def test_a_user_who_is_never_asked_gets_a_working_team(mac: Mac, machine: Any) -> None:
    ann, bob = mac.user, machine("bob")
    bob.env["PATH"] = f"{script(bob.home / 'bin' / 'launchctl', 'sys.exit(1)').parent}:{os.environ['PATH']}"
    invite, _ = await create_team(bob)
    mac.deny()
    assert "1 teammate online (bob)" in await ann.set_up("join", invite)
    assert STAND_IN in await succeeds(ann, "restart")
    await mac.reboot()
    assert mac.is_agent_running()
    assert STAND_IN in await succeeds(ann, "on")
    assert json.loads(await succeeds(ann, "service", "status", "--json"))["installed"] == str(mac.agent)
    await wait_until(lambda: ann.node().get("swarms")["swarms"][0]["members"], timeout=60)
    await mac.check_uninstall()
