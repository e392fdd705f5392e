"""Tests that no command reveals the passwords and signatures in the URLs of settings."""

from __future__ import annotations

import json
import os
import socket
from typing import TYPE_CHECKING

import pytest
import trio

from tests.cli.runner import p2pmods_in_process
from tests.cli.sandbox import GREET, Sandbox, read_until
from tests.go_commands import go_env

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.slow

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
    monkeypatch.setenv("HTTPS_PROXY", "http://ada:hunter2@127.0.0.1:9")
    with socket.socket() as reserved:  # Reserve a port on which nothing listens.
        reserved.bind(("127.0.0.1", 0))
        monkeypatch.setenv("P2PMODS_LISTEN", f"127.0.0.1:{reserved.getsockname()[1]}")
        yield


def secret_free_output(*command: str, **env: str) -> str:
    result = p2pmods_in_process(*command, env=env)
    output = result.out + result.err
    assert "hunter2" not in output, command
    assert "abc123" not in output, command
    return output


@pytest.mark.go
@pytest.mark.parametrize("url", [*URLS, *REFUSED])
def test_no_command_shows_a_password_from_go_settings(url: str, go_command: Path) -> None:
    go_env(go_command, "-w", f"GOPROXY={url}", f"GOSUMDB={MIRROR}")
    for command in COMMANDS:
        secret_free_output(*command)
    assert go_env(go_command, "GOPROXY") == url
    secret_free_output("setup", GOPROXY=url.replace("corp", "other"))


@pytest.mark.go
def test_password_is_preserved_in_go_settings(go_command: Path) -> None:
    go_env(go_command, "-w", f"GOPROXY={URLS[0]}")
    assert "replace … with the credentials" in secret_free_output("setup")
    assert go_env(go_command, "GOPROXY") == f"http://{os.environ['P2PMODS_LISTEN']}/with-fallback|{URLS[0]}"
    commands = json.loads(secret_free_output("setup", "--print", "--json"))
    assert commands["undo"][:3] == ["p2pmods", "setup", "--undo"]
    assert p2pmods_in_process(*commands["undo"][1:]).status == 0
    assert go_env(go_command, "GOPROXY") == URLS[0]
    assert p2pmods_in_process(*commands["command"][1:]).status == 0
    assert go_env(go_command, "GOPROXY") == f"http://{os.environ['P2PMODS_LISTEN']}/with-fallback|{URLS[0]}"


@pytest.mark.go
def test_no_command_shows_the_api_token(go_command: Path) -> None:
    for command in (
        ("setup",),
        ("setup", "--print"),
        ("doctor",),
        ("setup", "--print", "--json"),
        ("setup", "--undo"),
    ):
        secret_free_output(*command, P2PMODS_API_TOKEN="a-hunter2-b")


@pytest.mark.parametrize("value", [*URLS, *REFUSED])
def test_a_refused_setting_is_quoted_without_its_password(value: str) -> None:
    assert "invalid value" in secret_free_output("config", "--upstream", f"ftp://x.example,{value}")


async def test_node_neither_prints_nor_stores_the_secrets_of_its_upstream(home: Path) -> None:
    sandbox = Sandbox(home)
    async with sandbox.upstream.running():
        signed, with_password = (
            f"{sandbox.upstream.url}?sig=abc123",
            sandbox.upstream.url.replace("http://", "https://ada:hunter2@"),
        )
        env = {"P2PMODS_UPSTREAM": f"{signed}|{with_password}"}
        with sandbox.started("up", **env) as process:
            output = await trio.to_thread.run_sync(read_until, process, "ready ")
            for command in (
                *(["get", GREET], ["get", "example.com/nowhere@v1.0.0"], ["why", GREET, "--json"]),
                *(["status", "--verbose"], ["status", "--json"], ["doctor", "--json"], ["config", "--json"]),
            ):
                result = await sandbox.p2pmods(*map(str, command), **env)
                output += result.out, result.err
            process.terminate()
            output += process.communicate(timeout=30)
    assert GREET.path in "".join(output)
    assert "127.0.0.1" in "".join(output)
    assert [text for text in output if "abc123" in text or "hunter2" in text] == []
    written = {path: path.read_bytes() for path in sandbox.data.rglob("*") if path.is_file()}
    assert [path for path, data in written.items() if b"abc123" in data or b"hunter2" in data] == []
