"""The guests' line, in each shell that is installed, as the real `go` sees it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.go.gocmd import guest_line
from tests.shells import SHELLS, Student

if TYPE_CHECKING:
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
