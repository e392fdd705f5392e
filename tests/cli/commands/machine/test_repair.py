"""Tests how the node, `on` and `doctor` deal with a changed GOPROXY, and with a service that is cut off."""

from __future__ import annotations

import sys
import threading
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import Unavailable
from p2pmods.cli.installer.go.editor import read_env_file
from p2pmods.cli.installer.service.managers import Background, Launchd, Systemd
from p2pmods.cli.installer.service.settings import saved_settings
from p2pmods.node import gonoproxy_guard
from p2pmods.node.control import reach
from tests.cli.thread_nodes import ThreadNode
from tests.scripts import script

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.cli.commands.machines import Machine

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("a shell script as the service manager"),
]

TEAM = ("team", "create", "office", "--private", "git.corp.example")


@pytest.fixture
def ann(machine: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    for name in ("POLL_INTERVAL", "IDLE_INTERVAL", "SETTLE_DELAY"):
        monkeypatch.setattr(gonoproxy_guard, name, 0.02)
    return machine()


@pytest.fixture
def service_manager(ann: Machine, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A service manager without socket activation."""
    script(home / "bin" / "systemctl", "pass")
    script(home / "bin" / "launchctl", "pass")
    install_agent = Launchd.install

    def start_node(_manager: object) -> None:
        Background(saved_settings()).restart()

    def install_and_start(manager: Launchd, *arguments: Any) -> str:
        agent = install_agent(manager, *arguments)
        start_node(manager)
        return agent

    monkeypatch.setattr(Launchd, "install", install_and_start)
    monkeypatch.setattr(Launchd, "restart", start_node)
    monkeypatch.setattr(Systemd, "can_hold_socket", False)
    monkeypatch.setattr(Systemd, "restart", start_node)


def cut_off(monkeypatch: pytest.MonkeyPatch, cause: str, applies: Callable[[], bool]) -> None:
    probe = reach.probe_proxies

    async def failing(urls: list[str], *arguments: Any) -> Any:
        return dict.fromkeys(urls, Unavailable("proxy", cause)) if applies() else await probe(urls, *arguments)

    monkeypatch.setattr(reach, "probe_proxies", failing)


def is_service() -> bool:
    return isinstance(threading.current_thread(), ThreadNode) and not saved_settings().is_background


@pytest.mark.parametrize("template", ["{other},direct", "{node}|{other}", "{other},{node}"])
async def test_the_node_removes_gonoproxy_and_on_repairs_the_setup(ann: Machine, template: str) -> None:
    own = await ann.go_env("GOPROXY")
    await ann.set_up(*TEAM)
    set_up = read_env_file(ann.goenv)
    other = f"{ann.sandbox.upstream.url}/other"
    goproxy = template.format(node=set_up["GOPROXY"], other=other)
    await ann.go_env("-w", f"GOPROXY={goproxy}")
    with trio.fail_after(20):
        while "removed GONOPROXY" not in (await ann.run("status")).out:  # noqa: ASYNC110 - there is no event
            await trio.sleep(0.05)
    assert (await ann.go_env("GOPROXY", "GONOPROXY")).split() == [goproxy, "git.corp.example"]
    assert ["GONOPROXY=p2pmods" in text for text in await ann.repairs()] == [False, True]
    assert "was repaired" in (await ann.run("on")).out
    assert (read_env_file(ann.goenv), await ann.repairs()) == (set_up, [])
    assert "removed GONOPROXY" not in (await ann.run("status")).out
    await ann.run("off")
    assert await ann.go_env("GOPROXY") == template.format(node=own, other=other)


@pytest.mark.parametrize("edits", [["GOPROXY=direct", "GONOPROXY=none"], [f"GOPROXY=http://127.0.0.1:9/{'a' * 32}"]])
async def test_the_gonoproxy_of_the_user_or_of_another_node_stays(ann: Machine, edits: list[str]) -> None:
    await ann.set_up(*TEAM)
    await ann.go_env("-w", *edits)
    await trio.sleep(0.3)
    assert "GONOPROXY" in read_env_file(ann.goenv)


@pytest.mark.parametrize("ending", ["goproxy", "off", "uninstall"])
async def test_private_paths_stay_private_after_a_script_has_extended_gonoproxy(ann: Machine, ending: str) -> None:
    await ann.go_env("-w", "GOPRIVATE=mine.example")
    await ann.set_up(*TEAM)
    await ann.go_env("-w", f"GONOPROXY={await ann.go_env('GONOPROXY')},extra.example")
    if ending == "goproxy":
        await ann.go_env("-w", "GOPROXY=direct")
        with trio.fail_after(20):
            while "p2pmods" in await ann.go_env("GONOPROXY"):  # noqa: ASYNC110 - there is no event
                await trio.sleep(0.05)
    else:
        await (ann.run("off") if ending == "off" else ann.set_up("uninstall"))
    assert await ann.go_env("GONOPROXY") == f"{await ann.go_env('GOPRIVATE')},extra.example"


async def test_doctor_advises_adding_goprivate_to_an_extended_gonoproxy(ann: Machine) -> None:
    await ann.go_env("-w", "GOPRIVATE=mine.example", "GONOPROXY=p2pmods,extra.example")
    found = await ann.run("doctor")
    assert "send private module paths" in found.out
    assert "go env -w GONOPROXY=mine.example,extra.example" in found.out


async def test_an_extended_gonoproxy_keeps_an_exported_goprivate(ann: Machine) -> None:
    await ann.set_up(*TEAM)
    await ann.go_env("-w", "GONOPROXY=p2pmods,extra.example")
    await ann.set_up("uninstall", GOPRIVATE="shell.example")
    assert read_env_file(ann.goenv)["GONOPROXY"] == f"{await ann.go_env('GOPRIVATE')},shell.example,extra.example"


async def test_team_setup_repeats_a_setup_without_a_team_but_never_opens_a_new_machine(ann: Machine) -> None:
    done = await ann.run("team", "setup", "--yes")
    assert (done.status, "p2pmods join INVITE" in done.err, ann.node()) == (1, True, None)
    await ann.set_up("init")
    await ann.go_env("-w", "GOPROXY=direct")
    await ann.set_up("team", "setup")
    assert (await ann.go_env("GOPROXY")).startswith(ann.node().api)


def test_a_file_that_has_changed_again_is_not_overwritten(home: Path) -> None:
    file = home / "env"
    file.write_bytes(b"GONOPROXY=p2pmods\r\nGOPROXY=b\r\n")
    assert not gonoproxy_guard.remove_line(file, b"GONOPROXY=p2pmods\r\nGOPROXY=a\r\n")
    assert gonoproxy_guard.remove_line(file, file.read_bytes())
    assert file.read_bytes() == b"GOPROXY=b\r\n"


async def test_on_keeps_a_list_that_the_user_has_extended(ann: Machine) -> None:
    await ann.set_up("init")
    goproxy = f"{await ann.go_env('GOPROXY')},direct"
    await ann.go_env("-w", f"GOPROXY={goproxy}")
    for command in ("on", "off", "on"):
        assert (await ann.run(command)).status == 0
    assert (await ann.go_env("GOPROXY"), await ann.repairs()) == (goproxy, [])


async def test_on_restores_a_deleted_service(ann: Machine, service_manager: None) -> None:
    await ann.set_up("init")
    (unit,) = ann.home.rglob("p2pmods.plist" if sys.platform == "darwin" else "p2pmods.service")
    unit.unlink()
    assert "as a service" in "".join(await ann.repairs())
    await ann.run("on")
    assert (unit.exists(), await ann.repairs()) == (True, [])


async def test_a_service_that_is_cut_off_does_not_become_the_only_proxy(ann: Machine, service_manager: None) -> None:
    with pytest.MonkeyPatch.context() as patch:
        cut_off(patch, "timed out", is_service)
        out = await ann.set_up(*TEAM)
        assert ("is ready" in out, "but the service cannot" in out) == (False, True)
        assert (await ann.run("setup", "--strict")).status == 1
        assert (await ann.go_env("GOPROXY")).endswith(f"|{ann.sandbox.upstream.url}")
        assert await ann.go_env("GONOPROXY") == "git.corp.example"
    await ann.set_up("init")
    assert await ann.go_env("GONOPROXY") == "p2pmods"


async def test_an_outage_does_not_prevent_strict_mode(ann: Machine) -> None:
    assert "is ready" in await ann.set_up(*TEAM, P2PMODS_UPSTREAM="http://127.0.0.1:9")
    assert await ann.go_env("GONOPROXY") == "p2pmods"


@pytest.mark.usefixtures("impatient")
async def test_join_is_not_ready_before_a_teammate_has_confirmed_the_invite(ann: Machine, machine: Any) -> None:
    invite = (await ann.set_up(*TEAM)).split()[-1]
    await ann.run("stop")
    out = await machine("bob").set_up("join", invite)
    assert ("is ready" in out, "has not reached team office" in out, "p2pmods team invite" in out) == (
        False,
        True,
        True,
    )


async def test_setup_is_undone_if_the_node_is_on_another_port(ann: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    own = read_env_file(ann.goenv)
    monkeypatch.setattr("p2pmods.cli.installer.service.lifecycle.is_on_configured_port", lambda *_: False)
    done = await ann.run(*TEAM, "--yes")
    assert (done.status, "not on its configured port" in done.err) == (1, True)
    assert read_env_file(ann.goenv) == own
