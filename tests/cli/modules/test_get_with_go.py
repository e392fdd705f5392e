"""Tests that `p2pmods get` downloads a module's dependencies, and everything that `check` requires."""

from __future__ import annotations

import json
import os
import subprocess
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.cli.commands.building import check as check_command
from p2pmods.cli.commands.building import get as get_command
from p2pmods.cli.commands.building import run as run_command
from p2pmods.cli.modules import get_with_go
from p2pmods.cli.modules.targets import split_target
from p2pmods.go.gomod.module import FileKind
from p2pmods.store.datadir.fs import remove_tree
from tests.cli.module_files import ModuleFiles, contents

if TYPE_CHECKING:
    from pathlib import Path

A, B, C, T = "example.com/a@v1.0.0", "example.com/b@v1.0.0", "example.com/c@v1.0.0", "example.com/t@v1.0.0"
TOOL = "example.com/tool/v2@v2.0.0"


@pytest.fixture(scope="module")
def build_cache(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("go-build")


@pytest.fixture
def upstream(home: Path, build_cache: Path, monkeypatch: pytest.MonkeyPatch) -> ModuleFiles:
    """An upstream in which A imports B, B imports C, and A's tests import T.

    The current directory is an empty module.
    """
    peer_files = ModuleFiles(home / "upstream")
    peer_files.add(C, {"c.go": "package c\n"})
    peer_files.add(B, {"b.go": 'package b\n\nimport _ "example.com/c"\n'}, C)
    peer_files.add(T, {"t.go": "package t\n"})
    test = 'package a\n\nimport _ "example.com/t"\n'
    peer_files.add(A, {"a.go": 'package a\n\nimport _ "example.com/b"\n', "a_test.go": test}, B, T)
    peer_files.add(A.replace("v1.0.0", "v1.1.0"), {"a.go": "package a\n"})
    peer_files.add(TOOL, {"cmd/x/x.go": "package main\n\nfunc main() {}\n"})
    for module in (A, B, C, T, TOOL):
        path, _, version = module.partition("@")
        (peer_files.root / path / "@v" / "list").write_text(f"{version}\n")
    (peer_files.file(A, FileKind.ZIP).parent / "list").write_text("v1.0.0\nv1.1.0\n")
    for name, value in {
        "P2PMODS_DATA": str(home / "data"),
        "P2PMODS_UPSTREAM": peer_files.root.as_uri(),
        "P2PMODS_MODULE_CACHE": "off",
        "P2PMODS_MESH": "off",
        "GOTOOLCHAIN": "local",
        "GOSUMDB": "off",
        "GOPROXY": "off",
        "GOVCS": "*:off",
        "GOCACHE": str(build_cache),
        "GOENV": "off",
    }.items():
        monkeypatch.setenv(name, value)
    (home / "project").mkdir()
    monkeypatch.chdir(home / "project")
    (home / "project" / "go.mod").write_text("module example.com/main\n\ngo 1.21\n")
    return peer_files


@pytest.fixture
def get(capsys: pytest.CaptureFixture[str]) -> Any:
    """A function that runs `get` and returns its exit status and JSON report."""

    def run(*targets: str) -> tuple[int, dict[str, Any]]:
        status = get_command.get({}, list(targets), as_json=True)
        return status, json.loads(capsys.readouterr().out)

    return run


def stored_zips(home: Path) -> set[str]:
    """Return the last path element of each module whose zip is in the store."""
    return {path.parts[-3] for path in (home / "data" / "modules").rglob("*.zip")}


pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.usefixtures("go_command")]


def test_a_module_that_was_prefetched_can_be_used_offline(
    upstream: ModuleFiles, get: Any, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    status, report = get(A)
    assert (status, report["failed"]) == (0, [])
    assert stored_zips(home) == {"a", "b", "c", "t"}
    assert report["modules"] == report["zips"]["count"] == 4
    (home / "project" / "main.go").write_text('package main\n\nimport _ "example.com/a"\n\nfunc main() {}\n')
    offline = {"offline": True}
    assert run_command.run(offline, ["go", "get", "example.com/a"], fresh=True) == 0
    assert run_command.run(offline, ["go", "get", A], fresh=True) == 0
    assert run_command.run(offline, ["go", "list", "-deps", "./..."], fresh=True) == 0
    assert run_command.run(offline, ["go", "mod", "tidy"], fresh=True) == 0


def test_unavailable_dependency_is_a_failure(upstream: ModuleFiles, get: Any) -> None:
    upstream.zip(C).unlink()
    status, report = get(A)
    assert status == 1
    assert f"{C}.zip" in [failure["name"] for failure in report["failed"]]


def test_unavailable_test_dependency_of_a_module_is_not_a_failure(upstream: ModuleFiles, get: Any) -> None:
    upstream.zip(T).unlink()
    assert get(A)[0] == 0


def test_without_the_go_command_dependencies_come_from_go_mod(
    upstream: ModuleFiles, home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(get_with_go, "find_real_go", lambda _environ: None)
    assert get_command.get({}, [A], as_json=False) == 0
    assert stored_zips(home) == {"a", "b", "t"}
    assert "`go` command not found" in capsys.readouterr().err


def test_get_of_a_project_downloads_modules_missing_from_go_sum(upstream: ModuleFiles, get: Any, home: Path) -> None:
    project = home / "project"
    (project / "main.go").write_text('package main\n\nimport _ "example.com/a"\n\nfunc main() {}\n')
    (project / "go.mod").write_text("module example.com/main\n\ngo 1.21\n\nrequire example.com/a v1.0.0\n")
    before = contents(project)
    assert get()[0] == 0
    assert contents(project) == before
    assert stored_zips(home) >= {"a", "b", "c"}
    assert check_command.check(project, None, as_json=False) == 1
    assert run_command.run({"offline": True}, ["go", "mod", "tidy"], fresh=True) == 0
    assert check_command.check(project, None, as_json=False) == 0


@pytest.mark.parametrize("has_go", [True, False])
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        *((query, "v1.1.0") for query in ("main", "latest", "upgrade", "v1", "1234567", ">v1.0.0")),
        *((query, "v1.0.0") for query in ("<v1.1.0", ">=v1.0.0")),
    ],
)
def test_version_queries_in_an_untidy_go_mod_are_resolved(
    upstream: ModuleFiles,
    get: Any,
    home: Path,
    monkeypatch: pytest.MonkeyPatch,
    query: str,
    expected: str,
    has_go: bool,
) -> None:
    project = home / "project"
    newest = upstream.file(A.replace("v1.0.0", "v1.1.0"), FileKind.INFO)
    for name in ("main", "1234567"):
        newest.with_name(f"{name}.info").write_bytes(newest.read_bytes())
    (project / "main.go").write_text('package main\n\nimport _ "example.com/a"\n\nfunc main() {}\n')
    (project / "go.mod").write_text(f"module example.com/main\n\ngo 1.21\n\nrequire example.com/a {query}\n")
    before = contents(project)
    if not has_go:
        monkeypatch.setattr(get_with_go, "find_real_go", lambda _environ: None)
    status, report = get()
    assert (status, report["failed"]) == (0, [])
    assert contents(project) == before
    assert (home / "data" / "modules" / "example.com" / "a" / "@v" / f"{expected}.zip").is_file()


def test_unknown_branch_is_a_failure_that_names_it(upstream: ModuleFiles, get: Any, home: Path) -> None:
    (home / "project" / "go.mod").write_text("module example.com/main\n\nrequire example.com/a gone\n")
    status, report = get()
    assert (status, [failure["name"] for failure in report["failed"]]) == (1, ["example.com/a@gone"])


def test_goflags_from_go_env_do_not_apply_to_a_single_module(
    upstream: ModuleFiles, get: Any, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (home / "goenv").write_text("GOFLAGS=-mod=vendor\n")
    monkeypatch.setenv("GOENV", str(home / "goenv"))
    monkeypatch.delenv("GOFLAGS", raising=False)
    status, report = get(A)
    assert (status, report["failed"]) == (0, [])
    assert stored_zips(home) >= {"a", "b", "c"}


def test_stale_go_sum_line_is_not_a_failure_unless_a_build_needs_it(
    upstream: ModuleFiles, get: Any, home: Path, go_command: Path
) -> None:
    project = home / "project"
    (project / "main.go").write_text('package main\n\nimport _ "example.com/a"\n\nfunc main() {}\n')
    environ = {**os.environ, "GOPROXY": upstream.root.as_uri(), "GOMODCACHE": str(home / "mod")}
    environ["GOFLAGS"] = "-modcacherw"
    subprocess.run([go_command, "get", A], cwd=project, env=environ, check=True, capture_output=True)
    with (project / "go.sum").open("a") as file:
        file.write(f"example.com/gone v1.0.0 h1:{'A' * 43}=\n")
    status, report = get(".")
    assert (status, report["failed"]) == (0, [])
    upstream.remove(A)
    remove_tree(home / "data")
    status, report = get(".")
    assert status == 1
    assert f"{A}.zip" in [failure["name"] for failure in report["failed"]]


@pytest.mark.parametrize(
    "target",
    [
        "example.com/a",
        "example.com/a@v1",
        "https://example.com/a.git",
        "example.com/tool/v2/cmd/x",
        "example.com/tool/v2/...@latest",
    ],
)
def test_get_accepts_the_targets_of_go_get_and_urls(upstream: ModuleFiles, get: Any, home: Path, target: str) -> None:
    status, report = get(target)
    assert (status, report["failed"]) == (0, [])
    assert ("a" if "/a" in target else "v2") in stored_zips(home)


def test_package_missing_from_its_module_is_a_failure(upstream: ModuleFiles, get: Any) -> None:
    status, report = get("example.com/a/typo@v1.0.0")
    assert status == 1
    assert "does not contain package" in report["failed"][0]["reason"]


@pytest.mark.parametrize(
    ("text", "path", "version"),
    [
        ("example.com/a", "example.com/a", "latest"),
        ("example.com/a@v1.2.3", "example.com/a", "v1.2.3"),
        ("example.com/a@1.2.3-rc.1", "example.com/a", "v1.2.3-rc.1"),
        ("example.com/a@1234567", "example.com/a", "1234567"),
        ("example.com/a@upgrade", "example.com/a", "latest"),
        ("git@example.com:team/repo.git", "example.com/team/repo", "latest"),
        ("ssh://git@example.com:22/team/repo.git", "example.com/team/repo", "latest"),
        ("https://me:secret@Example.com/team/repo/?tab=readme#top", "example.com/team/repo", "latest"),
        ("https://example.com/team/repo/tree/main/cmd/x", "example.com/team/repo/cmd/x", "main"),
        ("https://example.com/team/repo/-/tree/main", "example.com/team/repo", "main"),
        ("https://example.com/team/repo/releases/tag/v1.2.3", "example.com/team/repo", "v1.2.3"),
        ("https://pkg.example.org/example.com/a@v1.2.3/sub", "example.com/a/sub", "v1.2.3"),
        ("https://pkg.example.org/example.com/a", "example.com/a", "latest"),
    ],
)
def test_split_target_accepts_paths_versions_and_urls(text: str, path: str, version: str) -> None:
    assert split_target(text) == (path, version)
