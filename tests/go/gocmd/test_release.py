"""The release of a command is found without running `go`, and decides which rules apply."""

from __future__ import annotations

import pytest

from p2pmods.base.system.programs import EXE
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gocmd.release import GoRelease, release_of, selected_release


def install(goroot, name):
    """Create a `go` that cannot run, and return the variables that select it."""
    (goroot / "bin").mkdir(parents=True)
    (goroot / "bin" / f"go{EXE}").touch(0o755)
    (goroot / "VERSION").write_text(f"{name}\ntime 2026-12-01T00:00:00Z\n")
    return {"PATH": str(goroot / "bin"), "GOENV": "off"}


@pytest.mark.parametrize(
    ("name", "is_new"),
    [("go1.9", False), ("go1.27.30", False), ("", False), ("go1.28rc1", True), ("go1.29-devel_1a2b", True)],
)
def test_new_rules_start_with_the_first_prerelease(tmp_path, name, is_new):
    install(tmp_path, name)
    assert release_of(tmp_path / "bin" / f"go{EXE}").logs_in_on_any_port == is_new


@pytest.mark.parametrize(
    ("installed", "setting", "line", "expected"),
    [
        ("go1.27.3", "auto", "go 1.26", "1.27.3"),
        ("go1.27.3", "auto", "go 1.28", "1.28.0"),
        ("go1.27.3", "local", "toolchain go1.28.1", "1.27.3"),
        ("go1.28.0", "go1.27.3", "go 1.26", "1.27.3"),
    ],
)
def test_project_and_gotoolchain_select_the_release(tmp_path, installed, setting, line, expected):
    environ = install(tmp_path / "go", installed) | {"GOTOOLCHAIN": setting}
    (tmp_path / "go.mod").write_text(f"module example.org/app\n{line}\n")
    assert selected_release(environ, tmp_path) == GoRelease(expected)


@pytest.mark.parametrize(
    ("version", "name", "value", "expected"),
    [
        ("1.28.0", "build", "1", True),
        ("1.28.0", "build", "0", False),
        ("1.28.0", "get", "1", False),
        ("1.27.3", "build", "1", False),
    ],
)
def test_only_a_new_go_build_is_restricted(tmp_path, version, name, value, expected):
    command = GoCommand(tmp_path, [name], {"GOENV": "off", "GORESTRICTEDBUILD": value})
    assert GoRelease(version).restricts(command) == expected
