"""The guests' line, in each shell that is installed, as the real `go` sees it."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.go.gocmd import guest_line
from tests.shells import SHELLS, Student

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

pytestmark = [pytest.mark.go, pytest.mark.posix("uses POSIX paths"), pytest.mark.parametrize("shell", SHELLS)]

URL = "http://127.0.0.1:3080/swan"
MOVED = "http://[::1]:41000/swan"


def line(shell: str, url: str = URL) -> str:
    return guest_line.powershell_line(url) if shell == "pwsh" else guest_line.posix_line(url)


async def test_line_works_offline_in_a_project_that_needs_a_newer_go(tmp_path: Path, shell: str) -> None:
    student = Student(tmp_path, shell)
    (student.home / "go.mod").write_text("module m\n\ngo 1.99.0\n")
    found = await student.settings(line(shell))
    assert found["GOPROXY"] == f"{URL}|off|file://{found['GOMODCACHE']}/cache/download,,off"
    assert found["GONOPROXY"] == ""
    assert found["GOTOOLCHAIN"] == "auto"
    assert found["GOBIN"] == f"{student.home}/go/bin"
    assert found["GOPATH"].startswith(f"{student.home}/go-class-cache/swan-")


async def test_own_settings_survive_a_second_line_with_a_new_address(tmp_path: Path, shell: str) -> None:
    proxies = "http://ada:a&$b@127.0.0.1:1,http://127.0.0.1:2,off"
    student = Student(tmp_path, shell, GOPROXY=proxies, GOBIN="/my bin", GOMODCACHE="/cache", GONOPROXY="*.a.example")
    student.env["GONOSUMDB"] = "b.example,c.example"
    saved = student.env_file.read_text()
    found = await student.settings(line(shell), line(shell), line(shell, MOVED))
    assert found["GOPROXY"].startswith(f"{MOVED}|{proxies.removesuffix(',off').replace(',', '|')}|file://")
    assert found["GOPROXY"].partition(",,")[2] == proxies
    assert set(found["GONOPROXY"].split(",")) == {"*.a.example", "b.example", "c.example"}
    assert found["GONOSUMDB"] == "b.example,c.example"
    assert found["GOBIN"] == "/my bin"
    assert found["GOMODCACHE"] == f"{found['GOPATH']}/pkg/mod"
    assert student.env_file.read_text() == saved


@pytest.mark.parametrize("no_proxy", ["none", "p2pmods"])
async def test_paths_for_a_corporate_proxy_or_a_team_bypass_the_share(
    tmp_path: Path, shell: str, no_proxy: str
) -> None:
    student = Student(tmp_path, shell, GOPRIVATE="a.example", GONOPROXY=no_proxy, GONOSUMDB="b.example")
    found = await student.settings(line(shell))
    assert found["GONOPROXY"] == f"a.example,{no_proxy},b.example"


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        ({}, "::1,127.0.0.1,"),
        ({"no_proxy": "*.a.example, b.example"}, "::1,127.0.0.1,*.a.example, b.example"),
        ({"NO_PROXY": "a.example", "no_proxy": "b.example"}, "::1,127.0.0.1,a.example"),
        ({"NO_PROXY": "*"}, "*"),
    ],
)
async def test_no_proxy_continues_the_list_that_go_was_using(
    tmp_path: Path, shell: str, own: dict[str, str], expected: str
) -> None:
    student = Student(tmp_path, shell)
    student.env |= own
    found = await student.run(line(shell), line(shell, MOVED), "env")
    assert f"NO_PROXY={expected}" in found.splitlines()
    assert "no_proxy" not in own or f"no_proxy={own['no_proxy']}" in found.splitlines()


@pytest.fixture
async def listeners() -> AsyncIterator[list[trio.SocketListener]]:
    """Listeners on IPv4 and IPv6 loopback, which are closed even if the test is skipped."""
    async with AsyncExitStack() as stack:
        opened = []
        for host in ("127.0.0.1", "::1"):
            try:
                (listener,) = await trio.open_tcp_listeners(0, host=host)
            except OSError:
                pytest.skip("no IPv6")
            opened.append(await stack.enter_async_context(listener))
        yield opened


@pytest.mark.parametrize(("share", "fallback"), [("0.0.0.0", "[::]"), ("[::]", "0.0.0.0")])
async def test_only_the_share_bypasses_a_web_proxy(
    tmp_path: Path, listeners: list[trio.SocketListener], shell: str, share: str, fallback: str
) -> None:
    """`go` never uses a web proxy for loopback. It does for an unspecified address, which also leads to loopback."""
    targets = []

    async def not_found(stream: trio.SocketStream) -> None:
        request = b""
        while b"\r\n\r\n" not in request and (data := await stream.receive_some()):
            request += data
        targets.append(request.split()[1].decode().partition("/example.org")[0])
        await stream.send_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")

    ports = dict(zip(("0.0.0.0", "[::]"), (each.socket.getsockname()[1] for each in listeners), strict=True))
    own = f"http://{fallback}:{ports[fallback]}/own"
    student = Student(tmp_path, shell, GOPROXY=own, GOSUMDB="off")
    student.env["http_proxy"] = f"http://127.0.0.1:{ports['0.0.0.0']}"
    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, not_found, listeners)
        pasted = line(shell, f"http://{share}:{ports[share]}/swan")
        await student.run(pasted, "go list -m -e example.org/m@v1.0.0")
        nursery.cancel_scope.cancel()
    assert set(targets) == {"/swan", own}  # A request to a web proxy has the whole URL.


async def test_tools_in_the_first_entry_of_gopath_are_on_the_path(tmp_path: Path, shell: str) -> None:
    student = Student(tmp_path, shell, GOPATH=f"{tmp_path}/first one:/second")
    tool = tmp_path / "first one/bin/class-tool"
    tool.parent.mkdir(parents=True)
    tool.write_text("#!/bin/sh\ngo env GOBIN\n")
    tool.chmod(0o755)
    assert await student.run(line(shell), line(shell), tool.name) == f"{tool.parent}\n"


async def test_each_class_has_its_own_gopath_and_one_command_deletes_them(
    tmp_path: Path, shell: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    student = Student(tmp_path, shell)
    lines = [line(shell), line(shell, "http://127.0.0.1:3080/wren")]
    with monkeypatch.context() as patch:
        patch.setattr("time.strftime", lambda _: "991231")
        lines.append(line(shell))
    await student.run(*(f'{each}; mkdir -p "$(go env GOMODCACHE)"' for each in lines))
    cache = student.home / guest_line.CACHE_DIRECTORY
    assert len(list(cache.iterdir())) == 3
    await student.run(guest_line.POWERSHELL_CLEANUP if shell == "pwsh" else guest_line.POSIX_CLEANUP)
    assert not cache.exists()
