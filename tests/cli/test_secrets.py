"""The passwords and signatures in the URLs of settings: whatever a command is asked, it shows none."""

from __future__ import annotations

import json
import os
import socket
from typing import TYPE_CHECKING

import pytest
import trio

from tests.cli.commands.test_setup import go_env
from tests.cli.runner import p2pmods_here
from tests.cli.world import GREET, World, read_until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

URLS = [
    "https://ada:hunter2@modules.corp.example/?sig=abc123",
    "https://ada:hunter2@modules.corp.example/go,https://modules.corp.example/?sig=abc123|direct",
    "ada:hunter2@modules.corp.example,off",
    "hunter2@modules.corp.example",
    "https://ada:!%2Fhunter2$&'()*+;=:~@modules.corp.example",
]
REFUSED = ["https://ada:#hunter2@modules.corp.example", "https://ada:x hunter2@modules.corp.example"]
MIRROR = "sum.golang.org https://ada:hunter2@sum.corp.example/?sig=abc123"
COMMANDS = (
    ("config",),
    ("config", "--json"),
    ("doctor",),
    ("doctor", "--json"),
    ("setup", "--print"),
    ("setup", "--print", "--json"),
    ("setup",),
    ("setup",),
    ("setup", "--print", "--json"),
    ("doctor",),
    ("setup", "--strict"),
    ("setup", "--undo"),
    ("setup", "--undo"),
)


@pytest.fixture(autouse=True)
def _own_settings(home: Path, go_command: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("P2PMODS_DATA", str(home / "data"))
    monkeypatch.setenv("GOFLAGS", "")
    monkeypatch.setenv("HTTPS_PROXY", "http://ada:hunter2@proxy.corp.example:8080")
    with socket.socket() as kept:  # nobody listens there, and nobody else will
        kept.bind(("127.0.0.1", 0))
        monkeypatch.setenv("P2PMODS_LISTEN", f"127.0.0.1:{kept.getsockname()[1]}")
        yield


def shown_by(*command: str, **env: str) -> str:
    ended = p2pmods_here(*command, env=env)
    said = ended.out + ended.err
    assert "hunter2" not in said, command
    assert "abc123" not in said, command
    return said


@pytest.mark.go
@pytest.mark.parametrize("url", [*URLS, *REFUSED])
def test_no_command_shows_a_password_of_gos_settings(url: str, go_command: Path) -> None:
    go_env(go_command, "-w", f"GOPROXY={url}", f"GOSUMDB={MIRROR}")
    for command in COMMANDS:
        shown_by(*command)
    assert go_env(go_command, "GOPROXY") == url
    shown_by("setup", GOPROXY=url.replace("corp", "other"))


@pytest.mark.go
def test_what_go_reads_has_the_password(go_command: Path) -> None:
    go_env(go_command, "-w", f"GOPROXY={URLS[0]}")
    assert "replace … with the credentials" in shown_by("setup")
    assert go_env(go_command, "GOPROXY") == f"http://{os.environ['P2PMODS_LISTEN']}|{URLS[0]}"
    commands = json.loads(shown_by("setup", "--print", "--json"))
    assert commands["undo"][:3] == ["p2pmods", "setup", "--undo"]
    assert p2pmods_here(*commands["undo"][1:]).status == 0
    assert go_env(go_command, "GOPROXY") == URLS[0]
    assert p2pmods_here(*commands["command"][1:]).status == 0
    assert go_env(go_command, "GOPROXY") == f"http://{os.environ['P2PMODS_LISTEN']}|{URLS[0]}"


@pytest.mark.go
def test_the_token_that_opens_the_node_is_shown_by_no_command(go_command: Path) -> None:
    for command in (
        ("setup",),
        ("setup", "--print"),
        ("doctor",),
        ("setup", "--print", "--json"),
        ("setup", "--undo"),
    ):
        shown_by(*command, P2PMODS_API_TOKEN="a-hunter2-b")


@pytest.mark.parametrize("value", [*URLS, *REFUSED])
def test_a_refused_setting_is_quoted_without_its_password(value: str) -> None:
    assert "invalid value" in shown_by("config", "--upstream", f"ftp://x.example,{value}")


async def test_a_node_keeps_the_secrets_of_its_upstream_to_itself(home: Path) -> None:
    world = World(home)
    async with world.upstream.running():
        signed, closed = (
            f"{world.upstream.url}?sig=abc123",
            world.upstream.url.replace("http://", "https://ada:hunter2@"),
        )
        env = {"P2PMODS_UPSTREAM": f"{signed}|{closed}"}
        with world.started("up", **env) as process:
            said = await trio.to_thread.run_sync(read_until, process, "ready ")
            for command in (
                *(["get", GREET], ["get", "example.com/nowhere@v1.0.0"], ["why", GREET, "--json"]),
                *(["status"], ["status", "--json"], ["doctor", "--json"], ["config", "--json"]),
            ):
                ended = await world.p2pmods(*map(str, command), **env)
                said += ended.out, ended.err
            process.terminate()
            said += process.communicate(timeout=30)
    assert GREET.path in "".join(said)
    assert "127.0.0.1" in "".join(said)
    assert [text for text in said if "abc123" in text or "hunter2" in text] == []
    written = {path: path.read_bytes() for path in world.data.rglob("*") if path.is_file()}
    assert [path for path, data in written.items() if b"abc123" in data or b"hunter2" in data] == []
