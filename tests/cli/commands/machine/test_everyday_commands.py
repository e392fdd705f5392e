"""Tests `start`, `on`, `off`, `config set`, `clean` and `alarms unfreeze` on a machine that has been set up."""

from __future__ import annotations

import json
import os
import socket
import stat
import sys
import time
import tomllib
from typing import TYPE_CHECKING, Any

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.errors import UserError
from p2pmods.builds.replication.team import catalogs_file, read_catalogs, write_catalogs
from p2pmods.cli.installer.go.editor import read_env_file
from p2pmods.cli.installer.service.managers import Background, Systemd
from p2pmods.cli.installer.service.settings import saved_settings
from p2pmods.config.state import git_hint_file
from p2pmods.config.state.joined_swarms import read_joined_swarms
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.protocol.replication.catalogs import ProjectSet
from p2pmods.protocol.replication.messages import ID_SIZE
from p2pmods.protocol.replication.needs import Need
from simulations import upstream_faults as faults
from simulations.ports import free_port
from tests.cli.sandbox import COLOR, GREET, NEWER
from tests.polling import wait_until
from tests.scripts import script
from tests.service_managers import fake_launchctl

if TYPE_CHECKING:
    from pathlib import Path

    from tests.cli.commands.machines import Machine

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("a shell script as the service manager"),
]

TEAM = ("team", "create", "office", "--private", "git.corp.example")
LATER = ModuleVersion("example.com/later", "v1.0.0")


@pytest.fixture
def ann(machine: Any) -> Any:
    return machine()


async def succeed(user: Machine, *arguments: str, **env: str) -> str:
    done = await user.run(*arguments, **env)
    assert done.status == 0, done
    return done.out + done.err


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("set coldown 7d", "did you mean cooldown?"),
        ("set cooldown soon", "invalid value 'soon'"),
        ("set need 2", "signers lists no nodes"),
        ("set deny example.com", "[[deny]]"),
        ("set data /elsewhere", "data directory"),
        ("unset coldown", "did you mean cooldown?"),
        ("--seed set cooldown 7d", "no flag other than --data"),
    ],
)
async def test_an_invalid_change_leaves_no_file(ann: Machine, arguments: str, message: str) -> None:
    before = ann.files()
    done = await ann.run("config", *arguments.split())
    assert (done.status, message in done.err, ann.files()) == (2, True, before), done


async def test_set_repairs_a_file_and_keeps_its_link_and_mode_until_it_has_a_secret(ann: Machine) -> None:
    file, link = ann.home / "dotfile", ann.data / "config.toml"
    file.write_text('cooldown = "soon"\n')
    file.chmod(0o644)
    ann.data.mkdir()
    link.symlink_to(file)
    assert "P2PMODS_COOLDOWN overrides" in await succeed(
        ann, "config", "set", "cooldown", "7d", P2PMODS_COOLDOWN="1d"
    )
    file.write_text(f"{file.read_text()}typo = 1\n")
    await succeed(ann, "config", "unset", "typo")
    assert stat.S_IMODE(file.stat().st_mode) == 0o644
    assert "s3cret-token" not in await succeed(ann, "config", "set", "api_token", "s3cret-token")
    assert (link.is_symlink(), stat.S_IMODE(file.stat().st_mode)) == (True, 0o600)
    assert tomllib.loads(file.read_text()) == {"cooldown": "7d", "api_token": "s3cret-token"}


@pytest.mark.usefixtures("node_processes")
async def test_a_new_address_wins_over_the_saved_one_and_a_failed_start_is_undone(ann: Machine) -> None:
    await ann.set_up(*TEAM)
    ann.env["P2PMODS_LISTEN"], address = "", free_address()
    token = read_env_file(ann.goenv)["GOPROXY"].rpartition("/")[2]
    assert f"running at http://{address}" in await succeed(ann, "config", "set", "listen", address)
    assert read_env_file(ann.goenv)["GOPROXY"] == f"http://{address}/{token}"

    node, settings = ann.node(), (ann.data / "config.toml").read_text()
    assert "already" in await succeed(ann, "config", "set", "listen", address)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        busy = await ann.run("config", "set", "listen", f"127.0.0.1:{taken.getsockname()[1]}")
    assert ("in use" in busy.err, ann.node()) == (True, node)

    failed = await ann.run("config", "set", "tls_cert", "missing.pem")
    assert (failed.status, "was not changed" in failed.err) == (1, True)
    assert (ann.data / "config.toml").read_text() == settings
    assert ann.node() is not None

    await succeed(ann, "stop")
    await succeed(ann, "config", "set", "listen", address := free_address())
    assert (read_env_file(ann.goenv)["GOPROXY"], ann.node()) == (f"http://{address}/{token}", None)


async def test_start_needs_no_service_and_leaves_go_alone(ann: Machine) -> None:
    before = ann.goenv.read_bytes()
    assert "Started the node" in await succeed(ann, "start")
    node = ann.node()
    assert "already running" in await succeed(ann, "start")
    assert (ann.node(), ann.goenv.read_bytes()) == (node, before)
    other = await ann.run("start", "--data", str(ann.home / "other"))
    assert (other.status, "second node" in other.err) == (1, True)


@pytest.mark.parametrize("is_migrated", [True, False])
async def test_start_takes_over_the_service_of_a_migrated_home_directory_only(
    ann: Machine, is_migrated: bool
) -> None:
    await succeed(ann, "start")
    await succeed(ann, "stop")
    [file] = ann.home.rglob("service.json")
    service = json.loads(file.read_text())
    former = ann.home / "former" / ann.data.name if is_migrated else ann.home / "unmounted/cache"
    file.write_text(json.dumps(service | {"flags": {"data": str(former)}}))
    assert (await ann.run("start")).status == (0 if is_migrated else 1)
    assert json.loads(file.read_text())["flags"]["data"] == str(ann.data if is_migrated else former)


@pytest.mark.parametrize("command", [TEAM, ("init",)])
async def test_on_restores_exactly_what_off_removed(ann: Machine, command: tuple[str, ...]) -> None:
    original = read_env_file(ann.goenv)
    await ann.set_up(*command)
    set_up, record = read_env_file(ann.goenv), (ann.data / "setup.json").read_text()
    for _ in range(2):
        await succeed(ann, "off")
        private = {"GOPRIVATE": "git.corp.example"} if command == TEAM else {}
        assert read_env_file(ann.goenv) == original | private
    await succeed(ann, "service", "start")
    assert ((await ann.run("start")).status, ann.node()) == (1, None)
    verdict, hint, *_ = (await succeed(ann, "status")).splitlines()
    assert (verdict, "p2pmods on`" in hint) == ("p2pmods is off.", True)
    for _ in range(2):
        await succeed(ann, "on")
        assert (read_env_file(ann.goenv), (ann.data / "setup.json").read_text()) == (set_up, record)
        assert ann.node() is not None
    await succeed(ann, "off")
    await ann.set_up("uninstall")
    assert (read_env_file(ann.goenv), ann.data.exists()) == (original | private, False)


async def test_go_does_not_depend_on_the_node_if_off_or_on_fails(
    ann: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise UserError("failed")

    await ann.set_up(*TEAM)
    set_up = read_env_file(ann.goenv)
    with monkeypatch.context() as patch:
        for step, command in (("lifecycle.remove_service", "off"), ("start_service", "on")):
            patch.setattr(f"p2pmods.cli.installer.apply.{step}", fail)
            assert (await ann.run(command)).status == 1
            assert read_env_file(ann.goenv)["GOPROXY"] == ann.sandbox.upstream.url
    await succeed(ann, "on")
    assert read_env_file(ann.goenv) == set_up


async def test_the_hint_in_gits_errors_ends_with_off_and_returns_with_on(ann: Machine) -> None:
    clones = ann.home / (await ann.go_env("GOMODCACHE")).strip() / "cache" / "vcs"
    os.makedirs(clones, exist_ok=True)
    await ann.set_up(*TEAM, "--private-via", "git", P2PMODS_REPLICATE="own")
    hint = clones / git_hint_file.FILE_NAME
    await wait_until(hint.exists)
    await succeed(ann, "off")
    assert not hint.exists()
    await succeed(ann, "on", P2PMODS_REPLICATE="own")
    await wait_until(hint.exists)


@pytest.mark.skipif(sys.platform != "darwin", reason="launchd")
async def test_off_removes_the_agent_and_on_restores_it(ann: Machine, home: Path) -> None:
    fake_launchctl(home / "bin")
    await ann.set_up("init")
    agent = ann.home / "Library" / "LaunchAgents" / "p2pmods.plist"
    installed = agent.read_bytes()
    await succeed(ann, "off")
    assert not agent.exists()
    assert ann.node() is None
    await succeed(ann, "on")
    assert agent.read_bytes() == installed
    await succeed(ann, "stop")
    await succeed(ann, "start")
    assert ann.node() is not None


@pytest.mark.skipif(sys.platform != "linux", reason="systemd")
async def test_off_removes_the_units_and_on_restores_them(
    ann: Machine, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start_node(_manager: Systemd) -> None:
        settings = saved_settings()
        assert settings is not None
        Background(settings).restart()

    script(home / "bin" / "systemctl", "sys.exit('is-active' in sys.argv)")
    monkeypatch.setattr(Systemd, "restart", start_node)
    await ann.set_up("init")
    units = {path: path.read_text() for path in home.rglob("systemd/user/p2pmods.*")}
    assert sorted(path.suffix for path in units) == [".service", ".socket"]
    await succeed(ann, "off")
    assert (any(path.exists() for path in units), ann.node()) == (False, None)
    await succeed(ann, "on")
    assert {path: path.read_text() for path in units} == units


async def test_clean_keeps_what_is_needed_or_irreplaceable(ann: Machine) -> None:
    await ann.set_up(*TEAM)
    await succeed(ann, "get", str(COLOR), str(NEWER))
    await succeed(ann, "get", str(ann.sandbox.project(GREET)))
    await succeed(ann, "stop")
    swarm = Swarm("office", read_joined_swarms(ann.data)["office"].secret)
    catalogs, needed = read_catalogs(ann.data, swarm), ProjectSet.of([Need(f"{NEWER}.zip", size=1)])
    catalogs.announce(
        Ed25519PrivateKey.generate(), swarm.discovery_tag, "", {b"x" * ID_SIZE: needed}, [], now=time.time()
    )
    write_catalogs(catalogs_file(ann.data, swarm), swarm, catalogs.members, catalogs.sets)

    async def counts(**env: str) -> list[int]:
        report = json.loads((await ann.run("clean", "--json", **env)).out)
        return [report[name]["files"] for name in ("freed", "projects", "team", "irreplaceable")]

    assert await counts(P2PMODS_OFFLINE="true") == [0, 1, 1, 1]
    assert await counts(P2PMODS_PRIVATE=COLOR.path) == [0, 1, 1, 1]
    assert await counts() == [1, 1, 1, 0]
    assert sorted(path.stem for path in ann.data.glob("modules/**/*.zip")) == [GREET.version, NEWER.version]


async def test_clean_works_through_the_running_node(ann: Machine) -> None:
    await ann.set_up("init")
    await succeed(ann, "get", str(COLOR))
    assert "(1 module)" in await succeed(ann, "clean")
    assert not list(ann.data.glob("modules/**/*.zip"))
    await succeed(ann, "get", str(COLOR))


@pytest.mark.parametrize("is_running", [True, False])
async def test_clean_keeps_a_zip_unless_the_upstream_serves_it_now(ann: Machine, is_running: bool) -> None:
    await ann.set_up("init")
    await succeed(ann, "get", str(COLOR))
    if not is_running:
        await succeed(ann, "stop")
    upstream = ann.sandbox.upstream
    served = dict(upstream.files)
    upstream.remove(COLOR)
    assert await cleaned(ann) == (0, 1, False)
    upstream.files.update(served)
    for fault in (faults.status(500), faults.body(b""), faults.body(b"log in", "text/plain"), faults.login_page()):
        upstream.fault(".zip", fault)
        assert await cleaned(ann) == (0, 1, True)
        upstream.clear_faults()
    if not is_running:
        assert await cleaned(ann) == (1, 0, False)


async def test_clean_offline_does_not_rely_on_the_module_cache(ann: Machine) -> None:
    await ann.set_up("init")
    await succeed(ann, "get", str(COLOR))
    await succeed(ann, "stop")
    (stored,) = ann.data.glob("modules/**/*.zip")
    copy = ann.home / "mod" / "cache" / "download" / stored.relative_to(ann.data / "modules")
    copy.parent.mkdir(parents=True)
    copy.write_bytes(stored.read_bytes())
    result = await cleaned(
        ann, P2PMODS_UPSTREAM=f"http://{free_address()}", P2PMODS_MODULE_CACHE=str(ann.home / "mod")
    )
    assert result == (0, 1, True)


async def test_clean_prints_only_json_when_its_own_requests_fail(ann: Machine) -> None:
    await ann.set_up("init")
    await succeed(ann, "get", str(COLOR))
    await succeed(ann, "stop")
    ann.sandbox.upstream.fault(".zip", faults.status(500))
    command = [sys.executable, "-m", "p2pmods", "clean", "--json"]
    done = await trio.run_process(command, env={**os.environ, **ann.env}, capture_stdout=True)
    assert json.loads(done.stdout)["offline"]


async def cleaned(user: Machine, **env: str) -> tuple[int, int, bool]:
    """Run `clean`, and return the numbers of freed and irreplaceable zips, and whether it saw an outage."""
    report = json.loads((await user.run("clean", "--json", **env)).out)
    return report["freed"]["files"], report["irreplaceable"]["files"], report["offline"]


@pytest.mark.parametrize("trust", ["local", "conflicting"])
async def test_unfreeze_lets_the_node_verify_again_and_keeps_the_evidence(
    ann: Machine, trust: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sandbox = ann.sandbox
    await ann.set_up("init")
    await succeed(ann, "get", str(GREET))
    real, fork = sandbox.log, sandbox.log.fork(3)
    fork.grow(9)
    for log in (real, fork):
        sandbox.log = log
        sandbox.add(LATER)
    monkeypatch.setattr(sandbox.upstream, "_sumdb", fork.respond)
    assert (await ann.run("get", str(LATER))).status
    if trust == "local":
        await succeed(ann, "alarms", "unfreeze", "--yes")
        assert (await ann.run("get", str(LATER))).status, "the log was kept, so the fork freezes it again"
    evidence = sorted((ann.data / "evidence").iterdir())
    assert (await ann.run("alarms", "unfreeze")).status == 2, "it asks first"
    monkeypatch.setattr(sandbox.upstream, "_sumdb", (real if trust == "local" else fork).respond)
    assert "Restarted" in await succeed(ann, "alarms", "unfreeze", "--trust", trust, "--yes")
    await succeed(ann, "get", str(LATER))
    assert (await succeed(ann, "alarms"), sorted((ann.data / "evidence").iterdir())) == ("No alarms.\n", evidence)
    assert "not frozen" in await succeed(ann, "alarms", "unfreeze")
