"""Tests that `run` and `get` download private modules as `go` does, with the settings of the user's shell."""

from __future__ import annotations

import json
import os
import sys
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.cli.client.control_api import read_node_file
from p2pmods.go.gomod.module import ModuleVersion
from simulations.virtual.git_repos import GitHost
from tests.cli.sandbox import GREET, Sandbox, read_until
from tests.scripts import require_git

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.cli.runner import CommandResult

pytestmark = pytest.mark.slow

# `go` resolves github.com paths without contacting the host.
SECRET = ModuleVersion("github.com/corp/secret", "v1.0.0")


class Office:
    """A running node that has neither the Git settings nor the private patterns, and a shell that has both."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        require_git()
        self.host = GitHost(sandbox.home / "host")
        files = {"go.mod": f"module {SECRET.path}\n\ngo 1.21\n", "secret.go": "package secret\n"}
        self.host.commit(SECRET.path, files, SECRET.version)
        self.node = {
            "P2PMODS_MESH": "on",
            "P2PMODS_PEER_LISTEN": "127.0.0.1:0",
            "P2PMODS_SWARM": f"tests:{'5a' * 32}",
            "HTTPS_PROXY": "http://127.0.0.1:9",  # Keep all requests on this machine.
        }
        self.shell = {"GOPRIVATE": SECRET.path, **self.host.extra_env}
        self.project = sandbox.project(SECRET, sums=False)
        (self.project / "main.go").write_text(f'package main\n\nimport _ "{SECRET.path}"\n\nfunc main() {{}}\n')

    async def run(self, *arguments: str, **shell: str) -> CommandResult:
        return await self.sandbox.p2pmods(*arguments, cwd=self.project, **{**self.node, **self.shell, **shell})

    async def create_team(self, patterns: str) -> None:
        created = await self.run("swarm", "create", "team", "--private", patterns)
        assert created.status == 0, created.err


@pytest.fixture
async def office(sandbox: Sandbox, go_command: Path, request: pytest.FixtureRequest) -> AsyncIterator[Office]:
    office = Office(sandbox)
    if (
        "node_processes" in request.fixturenames
    ):  # Only such a node cannot find the shell's variables in `os.environ`.
        with sandbox.started("up", **office.node) as process:
            await trio.to_thread.run_sync(read_until, process, "ready ")
            yield office
    else:
        with sandbox.node(**office.node):
            yield office
    assert not any("secret" in path for path in sandbox.upstream.requests)


@pytest.mark.go
@pytest.mark.usefixtures("node_processes")
async def test_module_that_a_team_shares_goes_through_the_node_without_setup(office: Office) -> None:
    download = ("run", "--fresh", "--", "go", "mod", "download", str(SECRET))
    bypassed = await office.run(*download)
    assert (bypassed.status, bypassed.err.splitlines()[-1]) == (0, "p2pmods: no modules downloaded"), bypassed
    await office.create_team(SECRET.path)
    via_node = await office.run(*download)
    assert via_node.status == 0, via_node.err
    assert "1 module from version control" in via_node.err.splitlines()[-1]
    cached = await office.run(*download, GIT_CONFIG_COUNT="0", GIT_ALLOW_PROTOCOL="none")
    assert "1 module from the local cache" in cached.err.splitlines()[-1]


@pytest.mark.go
async def test_user_without_access_sees_the_git_error(office: Office) -> None:
    await office.create_team(SECRET.path)
    elsewhere = f"url.file://{office.sandbox.home}/elsewhere/.insteadOf"
    denied = await office.run("run", "--", "go", "mod", "download", str(SECRET), GIT_CONFIG_KEY_0=elsewhere)
    assert denied.status == 1
    _, _, report = denied.err.partition(f"p2pmods: cannot download {SECRET}: not found")
    assert "does not appear to be a git repository" in report, denied.err


@pytest.mark.go
@pytest.mark.usefixtures("node_processes")
async def test_get_fetches_the_private_modules_of_a_project(office: Office) -> None:
    got = await office.run("get")
    assert got.status == 0, got
    assert "1 module from version control" in got.out


@pytest.mark.parametrize(
    ("shell", "expected"),
    [
        ({"GOPRIVATE": "a.example"}, "none a.example,corp.example"),
        (
            {"GOPRIVATE": "a.example", "GONOSUMDB": "b.example", "GONOPROXY": "c.example"},
            "none b.example,corp.example",
        ),
        ({"GOPRIVATE": ""}, "none corp.example"),
        ({"GOPRIVATE": "", "GOENV": "env"}, "none d.example,corp.example"),
    ],
)
async def test_run_sets_gonoproxy_and_gonosumdb_for_team_patterns(
    office: Office, shell: dict[str, str], expected: str
) -> None:
    (office.project / "env").write_text("GONOSUMDB=d.example\n")
    show = "import os; print(os.environ.get('GONOPROXY'), os.environ.get('GONOSUMDB'))"
    before = await office.run("run", "--", sys.executable, "-c", show, **shell)
    assert before.out.split() == [shell.get("GONOPROXY", "None"), shell.get("GONOSUMDB", "None")]
    await office.create_team("corp.example")
    in_ci = await office.run("run", "--", sys.executable, "-c", show, **shell, CI="true")
    assert in_ci.out == f"{expected}\n"
    on_workstation = await office.run("run", "--", sys.executable, "-c", show, **shell)
    assert on_workstation.out.replace("none, ", "none ") == in_ci.out  # `go` ignores an empty pattern.


@pytest.mark.go
async def test_private_path_reaches_no_proxy_after_setup_even_if_the_node_is_down(
    home: Path, go_command: Path
) -> None:
    sandbox = Sandbox(home)
    require_git()
    host = GitHost(home / "host")
    host.commit(SECRET.path, {"go.mod": f"module {SECRET.path}\n"}, SECRET.version)
    settings = {name: value for name, value in sandbox.env.items() if name not in ("GOPROXY", "GOENV")}
    off = {"GOENV": str(home / "goenv"), "P2PMODS_LISTEN": "127.0.0.1:9"}
    env = {**os.environ, **settings, **host.extra_env, **off}

    async def run(*command: str | Path) -> None:
        await trio.run_process([str(word) for word in command], env=env, cwd=home, capture_stdout=True)

    async with sandbox.upstream.running():
        await run(go_command, "env", "-w", f"GOPROXY={sandbox.upstream.url}", f"GOPRIVATE={SECRET.path}")
        await run(sys.executable, "-m", "p2pmods", "setup")
        await run(go_command, "mod", "download", str(SECRET), str(GREET))
        assert "GOPROXY=http://127.0.0.1:9/with-fallback|" in (home / "goenv").read_text()
        assert sandbox.upstream.requests
        assert not any("secret" in path for path in sandbox.upstream.requests)


async def test_environment_with_unusual_bytes_is_accepted(office: Office) -> None:
    unusual = {"A\nB": "\x1b[2J", "ODD": os.fsdecode(b"\xff\xfe")}
    assert (await office.run("run", "--", sys.executable, "-c", "", **unusual)).status == 0


async def set_up(office: Office, *flags: str) -> str:
    """Run `setup` with GOPROXY taken from Go's env file from now on, and return that file's contents."""
    node, file = read_node_file(office.sandbox.data), office.sandbox.home / "goenv"
    if not file.exists():
        file.write_text(f"GOPROXY={office.sandbox.upstream.url}\n")
    office.shell |= {"GOPROXY": "", "GOENV": str(file), "P2PMODS_LISTEN": node.api.removeprefix("http://")}
    done = await office.run("setup", *flags)
    assert done.status == 0, done
    return file.read_text()


@pytest.mark.go
@pytest.mark.skipif(sys.platform == "darwin", reason="macOS may hide the environment of `go`")
@pytest.mark.parametrize(
    "shared", [SECRET.path, "corp.example"], ids=["shared by the team", "private only in the shell"]
)
@pytest.mark.parametrize("flags", [["--strict"], []])
async def test_plain_go_gets_shared_modules_through_the_node_only_in_strict_mode(
    office: Office, flags: list[str], shared: str
) -> None:
    await set_up(office, *flags)
    await office.create_team(shared)
    is_via_node = bool(flags) and shared == SECRET.path
    env = {**os.environ, **office.sandbox.env, **office.shell}
    await trio.run_process(["go", "get", str(SECRET)], env=env, cwd=office.project)
    assert json.loads((await office.run("status", "--json")).out)["held"]["modules"] == int(is_via_node)


@pytest.mark.go
@pytest.mark.skipif(sys.platform == "darwin", reason="macOS may hide the environment of `go`")
async def test_gonoproxy_is_set_only_while_the_node_is_the_only_proxy(office: Office) -> None:
    assert "GONOPROXY" not in await set_up(office, "--strict"), "no team shares a private module"
    await office.create_team(SECRET.path)
    for flags in ([], ["--undo"]):
        assert "GONOPROXY=p2pmods" in await set_up(office, "--strict")
        assert "GONOPROXY" not in await set_up(office, *flags)
    await set_up(office, "--strict")
    assert "GONOPROXY" not in (await office.run("doctor")).out
    assert "go env -u GONOPROXY" in (await office.run("doctor", GOPROXY=office.sandbox.upstream.url)).out
    assert "go env -u GONOPROXY" in (await office.run("swarm", "leave", "team")).out


@pytest.mark.go
@pytest.mark.parametrize("flags", [["--strict"], []])
async def test_stop_says_if_downloads_will_fail(office: Office, flags: list[str]) -> None:
    await set_up(office, *flags)
    out = (await office.run("stop")).out
    assert ("cannot download" in out, "p2pmods start`" in out, "p2pmods off`" in out) == (bool(flags),) * 3


@pytest.mark.go
async def test_private_pattern_set_by_a_script_under_run_leaks_to_no_proxy(office: Office) -> None:
    await office.create_team("corp.example")
    script = ["env", f"GOPRIVATE={SECRET.path}", "GONOSUMDB=", "go", "mod", "download", str(SECRET)]
    done = await office.run("run", "--", *script, GOPRIVATE="")
    assert "1 module from version control" in done.err
