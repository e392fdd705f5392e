"""Tests for what differs in the standalone binary. `test_built_onefile.py` runs the binary itself."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.system.onefile import STALE_UNPACKED_AGE, lock_unpacked_directory, reset_child_environment
from p2pmods.cli.client import node_lease
from p2pmods.cli.client.limits import CommandLimits
from p2pmods.cli.client.node_lease import _environment, node_command
from p2pmods.cli.installer.service.managers import node_arguments
from tests.cli.runner import p2pmods_in_process

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

on_posix = pytest.mark.posix("Windows locks running programs itself")


def test_binary_starts_itself_instead_of_python(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert node_command(tmp_path, {})[1:5] == ["-P", "-m", "p2pmods", "up"]
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    assert node_command(tmp_path, {})[:2] == [sys.executable, "up"]
    assert node_arguments()[0] == "up"


def test_node_of_the_binary_gets_no_pythonpath(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONPATH", raising=False)
    assert "PYTHONPATH" in _environment({})
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    assert "PYTHONPATH" not in _environment({})


def start_launcher(command: str) -> subprocess.Popen[bytes]:
    """Start a process whose child runs `command`, as the standalone binary runs its node."""
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    return subprocess.Popen(["sh", "-c", f"(sleep 2; {command}) & wait"], start_new_session=True, **pipes)


@on_posix
def test_node_that_does_not_become_ready_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_lease, "read_node_file", lambda _: pytest.fail("it lives"))
    with start_launcher("echo ready http://127.0.0.1:1") as process:
        assert node_lease._wait_ready(tmp_path, process, CommandLimits(start_timeout=0.1)) is None


@on_posix
@pytest.mark.usefixtures("node_processes")
def test_node_that_does_not_exit_is_killed(tmp_path: Path) -> None:
    with start_launcher("echo it lives >&2") as process:
        node_lease._stop(tmp_path, process, CommandLimits(stop_timeout=0.1))
        assert process.stderr is not None
        assert process.stderr.read() == b""


@pytest.mark.skipif(sys.platform != "linux", reason="the loader's variable is Linux's")
@pytest.mark.parametrize("before", [None, "/opt/lib"])
def test_child_processes_do_not_get_the_bundled_libraries(
    before: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LD_LIBRARY_PATH", "/tmp/_MEI1")
    monkeypatch.setenv("PYINSTALLER_RESET_ENVIRONMENT", "")
    if before is not None:
        monkeypatch.setenv("LD_LIBRARY_PATH_ORIG", before)
    reset_child_environment()
    assert os.environ["LD_LIBRARY_PATH"] == "/tmp/_MEI1"
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    reset_child_environment()
    assert os.environ.get("LD_LIBRARY_PATH") == before
    assert os.environ["PYINSTALLER_RESET_ENVIRONMENT"] == "1"


@pytest.fixture
def unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], Path]:
    """A function that creates the directory of a binary that was unpacked long ago.

    This process runs from `_MEIown`.
    """

    def make(name: str, package: str = "p2pmods") -> Path:
        directory = tmp_path / f"_MEI{name}"
        (directory / package).mkdir(parents=True)
        long_ago = time.time() - 2 * STALE_UNPACKED_AGE
        os.utime(directory, (long_ago, long_ago))
        return directory

    monkeypatch.setattr(sys, "_MEIPASS", str(make("own")), raising=False)
    return make


@on_posix
def test_directories_of_killed_processes_are_removed(unpacked: Callable[..., Path], tmp_path: Path) -> None:
    unpacked("killed")
    kept = {tmp_path / "_MEIown", unpacked("other", "another_program"), unpacked("new")}
    os.utime(tmp_path / "_MEInew")
    lock_unpacked_directory()
    assert set(tmp_path.glob("_MEI*")) == kept


@on_posix
def test_directory_of_a_running_process_is_kept(
    unpacked: Callable[..., Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    lock_unpacked_directory()
    in_use = unpacked("another_process")
    monkeypatch.setattr(sys, "_MEIPASS", str(in_use))
    lock_unpacked_directory()
    assert in_use.with_name("_MEIown").exists()


@on_posix
def test_directory_of_a_running_process_is_locked_against_systemd_tmpfiles(
    unpacked: Callable[..., Path], tmp_path: Path
) -> None:
    import fcntl

    lock_unpacked_directory()
    with pytest.raises(BlockingIOError):
        fcntl.flock(os.open(tmp_path / "_MEIown", os.O_RDONLY), fcntl.LOCK_SH | fcntl.LOCK_NB)


@on_posix
def test_directory_of_another_user_is_kept(unpacked: Callable[..., Path], monkeypatch: pytest.MonkeyPatch) -> None:
    theirs = unpacked("theirs")
    monkeypatch.setattr(os, "geteuid", lambda: theirs.stat().st_uid + 1)
    lock_unpacked_directory()
    assert theirs.exists()


@pytest.mark.slow
def test_licenses_of_all_bundled_components_are_printed() -> None:
    output = p2pmods_in_process("--licenses").out
    for name in ("trio", "cryptography", "Python"):
        assert f"\n\n{name} " in output
