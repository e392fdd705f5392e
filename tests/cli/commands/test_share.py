"""A machine with nothing but go builds from `p2pmods share` with the line that it prints."""

from __future__ import annotations

import os
import signal
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.gomod.module import ModuleVersion
from tests.cli.reports import is_one_error
from tests.cli.world import GREET, World, read_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

APP = f'package app\n\nimport "{GREET.path}"\n\nconst Name = greet.Name\n'


@pytest.fixture
async def world(home: Path) -> AsyncIterator[World]:
    world = World(home)
    async with world.upstream.running():
        yield world


@pytest.mark.go
@pytest.mark.posix("types the line into sh")
async def test_go_alone_gets_and_builds_with_the_line(world: World, tmp_path: Path, go_command: Path) -> None:
    assert (await world.p2pmods("get", GREET.path)).status == 0
    pupil = tmp_path / "pupil"
    pupil.mkdir()
    (pupil / "go.mod").write_text("module example.com/app\n\ngo 1.21\n")
    (pupil / "app.go").write_text(APP)
    with world.started("share", "--address", "127.0.0.1") as teacher:
        line = (await trio.to_thread.run_sync(read_until, teacher, "    export"))[-1]
        asked = len(world.upstream.requests)
        env = {**os.environ, **world.env, "GOMODCACHE": str(pupil / "mod"), "GOPATH": str(pupil / "go")}
        command = f'{line} && "{go_command}" get {GREET.path} && "{go_command}" build .'
        done = await trio.run_process(["sh", "-ec", command], cwd=pupil, env=env, capture_stderr=True, check=False)
        assert done.returncode == 0, done.stderr.decode()
        assert "v1.1.0" in (pupil / "go.sum").read_text()
        assert len(world.upstream.requests) == asked
        await trio.to_thread.run_sync(read_until, teacher, "127.0.0.1 started")
        teacher.send_signal(signal.SIGINT)
        said, complaints = await trio.to_thread.run_sync(teacher.communicate)
    assert said, complaints
    assert said.splitlines()[-1].endswith("example.com/greet@v1.1.0")
    assert teacher.returncode == 0


async def test_toolchains_are_fetched_before_the_lesson(world: World) -> None:
    machines = ("linux-amd64", "linux-arm64")
    wanted = [f"v0.0.1-go1.99.{patch}.{machine}" for patch in (9, 0, 10) for machine in machines]
    for version in wanted:
        world.add(ModuleVersion("golang.org/toolchain", version))
    with world.started("share", "--get", "go1.99", "--for", "linux", "--address", "127.0.0.1") as teacher:
        lines = await trio.to_thread.run_sync(read_until, teacher, "    export")
        assert lines[0].startswith("4 modules")
    asked = [path for path in world.upstream.requests if path.endswith(".zip")]
    assert sorted(asked) == [f"/golang.org/toolchain/@v/{version}.zip" for version in wanted[2:]]


@pytest.mark.go
async def test_the_release_of_this_machines_go_is_fetched(world: World, go_command: Path) -> None:
    done = await trio.run_process([str(go_command), "env", "GOVERSION"], capture_stdout=True)
    own = done.stdout.decode().strip()
    release = own.rpartition(".")[0]
    for name in (f"{release}.0", own, f"{release}.99"):
        world.add(ModuleVersion("golang.org/toolchain", f"v0.0.1-{name}.linux-amd64"))
        world.add(ModuleVersion("golang.org/toolchain", f"v0.0.1-{name}.linux-arm64"))
    with world.started("share", "--get", release, "--for", "linux", "--address", "127.0.0.1") as teacher:
        await trio.to_thread.run_sync(read_until, teacher, "    export")
    asked = {path.partition("-")[2].rpartition(".linux")[0] for path in world.upstream.requests if ".zip" in path}
    assert asked == {f"{release}.0", own, f"{release}.99"}


@pytest.mark.parametrize(
    ("flags", "complaint"),
    [
        (["--get", "go1.99", "--for", "plan9"], "windows, macos, linux"),
        (["--get", "go1.98"], "no release of go1.98"),
        (["--address", "192.0.2.1"], "192.0.2.1"),
    ],
)
async def test_what_cannot_be_shared_is_said_in_a_line(world: World, flags: list[str], complaint: str) -> None:
    done = await world.p2pmods("share", *flags)
    assert done.status != 0
    assert complaint in done.err
    assert is_one_error(done.err)
