"""Tests that `p2pmods init` and `p2pmods join` set up a machine completely, or leave it exactly as it was."""

from __future__ import annotations

import json
import os
import tempfile
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import UserError
from p2pmods.base.system import macos
from p2pmods.cli.commands.machine import init
from p2pmods.cli.installer.go.editor import read_env_file
from p2pmods.cli.installer.reach import Reach
from p2pmods.config.state.joined_swarms import (
    PrivateSwarm,
    format_invite,
    new_secret,
    parse_invite,
    read_joined_swarms,
)
from simulations.virtual.git_repos import GitHost
from tests.cli.commands.machines import SECRET, TEAM
from tests.cli.runner import answer, is_one_error, p2pmods
from tests.scripts import require_git

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.cli.commands.machines import Machine

pytestmark = [pytest.mark.go, pytest.mark.posix("a shell script as the service manager")]

INVITE = format_invite(TEAM)


@pytest.mark.usefixtures("node_processes")
async def test_one_command_each_gives_plain_go_the_private_modules_of_the_team(machine: Any) -> None:
    require_git()
    ann, bob, eve = machine("ann"), machine("bob"), machine("eve")
    host, untouched = GitHost(ann.sandbox.home / "host"), bob.goenv.read_text()
    host.commit(SECRET.path, {"go.mod": f"module {SECRET.path}\n", "secret.go": "package secret\n"}, SECRET.version)
    command = (await ann.set_up("init", "office", "--private", SECRET.path)).splitlines()[-1]
    assert command.startswith("p2pmods join office:")
    joined = await bob.set_up("join", *f"Welcome! Run `{command}`, and tell me.".split())
    assert "is ready" in joined
    assert "1 teammate online (ann)" in joined
    assert "Downloads fail while the node is stopped" in joined
    assert "forms of `go get`" in joined
    assert json.loads((bob.data / "swarms.json").read_text())["public"] is False

    project = ann.sandbox.project(SECRET, sums=False)
    for user, git in ((ann, host.extra_env), (bob, {"GIT_ALLOW_PROTOCOL": "none"})):
        env = {**os.environ, **user.env, **git, "GOFLAGS": "-modcacherw"}
        await trio.run_process(["go", "mod", "download", SECRET.path], env=env, cwd=project)
    assert not any("secret" in path for path in ann.sandbox.upstream.requests)

    node, settings = bob.node(), bob.goenv.read_text()
    again = await bob.run("join", command)  # There is nothing to confirm.
    assert (again.status, again.out.splitlines()[0]) == (0, "p2pmods is already set up.")
    assert (bob.node(), bob.goenv.read_text()) == (node, settings)
    assert (await ann.set_up("init", "office")).splitlines()[-1] == command

    # In this process, the command would also end ann's node, which it would take for one that it started itself.
    assert (await trio.to_thread.run_sync(lambda: p2pmods("uninstall", "--yes", env=bob.env))).status == 0
    assert list(bob.files()) == [str(bob.goenv)]
    assert sorted(bob.goenv.read_text().splitlines()) == sorted([*untouched.splitlines(), f"GOPRIVATE={SECRET.path}"])

    assert (await ann.run("swarm", "rotate", "office")).status == 0
    before = eve.files()
    refused = await eve.run("join", command, "--yes")
    assert (refused.status, "rotated" in refused.err, "swarm invite office" in refused.err) == (1, True, True)
    assert (eve.files(), eve.data.exists()) == (before, False)
    rotated = read_joined_swarms(ann.data)["office"].secret
    assert "outdated" in await ann.set_up("join", command)
    assert read_joined_swarms(ann.data)["office"].secret == rotated != parse_invite(command).secret


@pytest.mark.parametrize(
    ("arguments", "env", "status", "expected"),
    [
        (["join", INVITE[:-7], "--yes"], {}, 1, "incomplete"),
        (["join", INVITE], {}, 2, "--yes"),
        (["join", INVITE, "--yes"], {"GOPROXY": "https://ada:hunter2@corp.example"}, 1, "overrides"),
        (["join", INVITE, "--yes"], {"GOENV": "off"}, 1, "GOENV"),
        (["join", INVITE, "--yes"], {"GOSUMDB": "off"}, 1, "checksum database"),
        (["init", "Our Team", "--yes"], {}, 2, "invalid team name"),
        (["init", "office", "--private", "github.com", "--yes"], {}, 2, "matches public modules"),
        (["init", "--private", "git.corp.example", "--yes"], {}, 2, "needs a team"),
        (["init", "--build-cache", "--yes"], {}, 2, "needs a team"),
    ],
)
async def test_bad_input_changes_nothing(
    machine: Any, arguments: list[str], env: dict[str, str], status: int, expected: str
) -> None:
    ann = machine()
    before = ann.files()
    done = await ann.run(*arguments, **env)
    assert (done.status, is_one_error(done.err), expected in done.err) == (status, True, True), done
    assert "hunter2" not in done.out + done.err
    assert (ann.files(), ann.data.exists()) == (before, False)


async def test_missing_go_changes_nothing(machine: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2pmods.go.gocmd.run_go._packaged_go", lambda: None)
    ann = machine()
    done = await ann.run("init", "office", "--yes", PATH=str(ann.sandbox.home / "bin"))
    assert (done.status, is_one_error(done.err), "install Go" in done.err) == (1, True, True)
    assert not ann.data.exists()


async def test_declining_changes_nothing(machine: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    ann = machine()
    answer(monkeypatch, "\n")
    done = await ann.run("join", INVITE)
    assert (done.status, "canceled" in done.err, ann.data.exists()) == (1, True, False)


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
async def test_join_succeeds_alone_and_the_build_cache_needs_its_flag(
    machine: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann = machine()
    answer(monkeypatch, "y\ny\ny\n")
    done = await ann.run("join", INVITE)
    assert (done.status, "no teammates online" in done.out) == (0, True)
    assert ("is ready" in done.out, "has not reached team office" in done.out) == (False, True)
    assert "compiled" not in done.err
    assert not (ann.data / "build-cache.json").exists()
    assert "standard library and dependencies" in await ann.set_up("join", INVITE, "--build-cache")
    assert read_env_file(ann.goenv)["GOFLAGS"] == "-modcacherw -trimpath"


def cache_secret(machine: Machine) -> None:
    """Put a private module into the machine's own module cache."""
    cache = machine.home / "modcache"
    machine.env |= {"GOMODCACHE": str(cache), "P2PMODS_MODULE_CACHE": str(cache)}
    directory = cache / "cache" / "download" / SECRET.path / "@v"
    directory.mkdir(parents=True)
    (directory / f"{SECRET.version}.mod").write_text(f"module {SECRET.path}\n")
    (directory / f"{SECRET.version}.info").write_text(
        json.dumps({"Version": SECRET.version, "Origin": {"VCS": "git"}})
    )


@pytest.mark.slow
async def test_private_modules_are_served_only_after_a_separate_yes(
    machine: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def join(answers: str) -> str:
        answer(monkeypatch, answers)
        done = await bob.run("join", invite)
        assert done.status == 0, done
        return done.out + done.err

    async def is_served() -> bool:
        """Return whether a teammate without access to Git gets the file."""
        env = {**os.environ, **ann.env, "GIT_ALLOW_PROTOCOL": "none", "GOMODCACHE": tempfile.mkdtemp(dir=ann.home)}
        command = ["go", "list", "-m", "-json", str(SECRET)]
        return not (await trio.run_process(command, env=env, cwd=ann.home, check=False)).returncode

    ann, bob = machine("ann"), machine("bob")
    cache_secret(bob)
    invite = (await ann.set_up("init", "office", "--private", "github.com/corp")).splitlines()[-1]
    asked = await join("y\n\n\n")
    for fact in (f"{SECRET.path} (1 version)", "Git permissions", "run --` before", "team office? [y/N]"):
        assert fact in asked
    assert "forms of `go get`" not in asked
    declined = read_env_file(bob.goenv)
    assert (declined["GOPRIVATE"], "GONOPROXY" in declined, "|" in declined["GOPROXY"]) == (
        "github.com/corp",
        False,
        True,
    )
    assert not await is_served()

    invite = (await ann.run("swarm", "rotate", "office")).out.splitlines()[-1]
    assert (await bob.run("restart")).status == 0
    assert "does not share github.com/corp" in await bob.set_up("join", invite), "--yes does not overrule a no"
    assert json.loads((await bob.run("offered", "--json")).out)["private"] == []
    assert parse_invite((await bob.run("swarm", "invite", "office")).out.splitlines()[-1]).patterns

    assert "overrides GOPROXY" in await join("node\n")
    assert read_env_file(bob.goenv)["GONOPROXY"] == "p2pmods"
    assert await is_served()
    assert "[Y/n]" in await join("n\n")
    assert read_env_file(bob.goenv) == declined
    assert json.loads((await bob.run("offered", "--json")).out)["private"] == []


@pytest.mark.slow
async def test_goprivate_enters_the_invite_only_after_a_yes(machine: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    ann = machine()
    cache_secret(ann)
    ann.goenv.write_text(f"{ann.goenv.read_text()}GOPRIVATE=github.com/corp\n")
    for answers, patterns in (("y\n\n\n", ""), ("y\n", "github.com/corp")):
        answer(monkeypatch, answers)
        done = await ann.run("init", "office")
        assert str(parse_invite(done.out.splitlines()[-1]).patterns) == patterns
        assert "GONOPROXY" not in read_env_file(ann.goenv)
    for command in (
        ["init", "office", "--yes"],
        ["init", "office", "--private", "github.com/corp"],
        ["swarm", "create", "office"],
    ):
        done = await ann.run(*command)
        assert (f"{SECRET.path} (1 version)" in done.out, "Share private" in done.err) == (True, False)
    assert (await ann.run("swarm", "leave", "office")).status == 0
    assert read_env_file(ann.goenv)["GOPROXY"].endswith(f"|{ann.sandbox.upstream.url}")


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
async def test_go_keeps_its_fallback_unless_strict_mode_brings_private_modules(machine: Any) -> None:
    ann = machine()
    assert "forms of `go get`" not in await ann.set_up("init", "lab")
    assert read_env_file(ann.goenv)["GOPROXY"].endswith(f"|{ann.sandbox.upstream.url}")
    ann.goenv.write_text(f"{ann.goenv.read_text()}GONOPROXY=git.corp.example\n")
    out = await ann.set_up("join", INVITE)
    assert read_env_file(ann.goenv)["GOPROXY"].endswith(f"|{ann.sandbox.upstream.url}")
    assert "your Git host for" in out
    assert "warning" not in out


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("error", [KeyboardInterrupt(), UserError("the last check failed")], ids=["Ctrl-C", "error"])
async def test_a_late_failure_restores_the_earlier_setup(
    machine: Any, monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    def fail(*_arguments: object) -> None:
        raise error

    def settings() -> dict[str, bytes]:
        kept = ("goenv", "setup.json", "go-private.json", "build-cache.json", "service.json")
        return {name: content for name, content in ann.files().items() if name.endswith(kept)}

    ann = machine()
    has_setup = isinstance(error, UserError)
    if has_setup:
        await ann.set_up("init", "lab", "--public")
    before, teams = settings(), read_joined_swarms(ann.data)
    monkeypatch.setattr(init.build_cache, "add_trimpath", fail)
    done = await ann.run("join", INVITE, "--build-cache", "--disk-limit", "5GB", "--yes")
    assert (done.status, "its changes were undone" in done.err) == (1 if has_setup else 130, True), done.err
    assert (settings(), read_joined_swarms(ann.data)) == (before, teams)
    assert (ann.node() is not None, ann.data.exists()) == (has_setup, has_setup)
    if has_setup:
        assert json.loads((ann.data / "swarms.json").read_text()).get("public", True)


@pytest.mark.slow
async def test_a_node_that_macos_blocks_from_the_lan_is_not_called_ready(
    machine: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann = machine()
    monkeypatch.setattr(macos, "restricts_local_network", lambda: True)
    assert "is ready" in await ann.set_up("init", "office")
    monkeypatch.setattr("p2pmods.node.control.reach._is_lan_blocked", lambda _config: True)
    out = await ann.set_up("init", "office", "--private", "git.corp.example")
    assert ("is ready" in out, macos.ALLOW_HINT in out) == (False, True)
    assert "p2pmods on` in Terminal" in out
    assert out.splitlines()[-1].startswith("p2pmods join office:")


@pytest.mark.long
async def test_on_restarts_a_background_node_only_if_this_terminal_can_reach_more(
    machine: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann = machine()
    await ann.set_up("init", "office")
    blocked = ann.node().token
    monkeypatch.setattr(macos, "restricts_local_network", lambda: True)
    await ann.set_up("on")
    assert ann.node().token == blocked
    reaches = iter([Reach({"LAN": macos.NO_ROUTE}), Reach()])
    monkeypatch.setattr("p2pmods.cli.installer.apply.compare_reach", lambda _difference: next(reaches))
    await ann.set_up("on")
    assert ann.node().token != blocked


async def test_an_invite_for_another_team_of_the_same_name_is_refused(machine: Any) -> None:
    ann = machine()
    assert (await ann.run("swarm", "join", INVITE)).status == 0
    before = ann.files()
    done = await ann.run("join", format_invite(PrivateSwarm("office", new_secret())), "--yes")
    assert (done.status, "team leave --team office" in done.err, ann.files()) == (1, True, before)


@pytest.mark.slow
async def test_setup_says_how_to_get_the_private_modules_of_the_team(machine: Any) -> None:
    ann = machine()
    assert (await ann.run("swarm", "join", INVITE)).status == 0
    assert "p2pmods team setup" in (await ann.run("setup")).out
    assert "from your Git host" not in (await ann.run("setup", "--strict")).out


@pytest.mark.slow
async def test_run_explains_an_unset_team_and_init_decides_about_the_public_swarm(
    machine: Callable[..., Machine],
) -> None:
    ann = machine()
    ann.env |= {"P2PMODS_MDNS": "off", "P2PMODS_SUMDB": "sum.golang.org", "P2PMODS_OFFLINE": "on"}
    assert "P2PMODS_SWARM" not in (await ann.run("run", "--", "go", "version", P2PMODS_SWARM=INVITE)).err
    assert "used for team office" in (await ann.run("run", "--", "go", "version")).err
    assert "Share public modules" in (await ann.run("init")).out
    assert "only teammates" in (await ann.run("init", "lab")).out
