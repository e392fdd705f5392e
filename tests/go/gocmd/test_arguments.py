"""A `go` command's arguments and settings determine which go.mod and go.sum files it reads."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest

from p2pmods.base.errors import UserError
from p2pmods.go.gocmd.arguments import GoCommand


@pytest.fixture
def module(tmp_path):
    """One of the two modules of a workspace."""
    for name in "ab":
        (tmp_path / name / "sub").mkdir(parents=True)
        for file in ("go.mod", "other.mod"):
            (tmp_path / name / file).write_text(f"module example.com/{name}\n")
        for file in ("go.sum", "other.sum", "sub/go.sum"):
            (tmp_path / name / file).touch()
    (tmp_path / "go.work").write_text("use ./a\nuse ./b\n")
    return tmp_path / "a"


def go(line, directory=Path(), **environment):
    return GoCommand(directory, shlex.split(line), {"GOENV": "off", **environment})


def sums(command):
    files = command.find_files()
    return files and " ".join("/".join(path.parts[-2:]) for path in files.sums)


@pytest.mark.parametrize(
    ("line", "environment", "expected"),
    [
        ("build ./...", {}, "a/go.sum b/go.sum"),
        ("build ./...", {"GOWORK": "off"}, "a/go.sum"),
        ("mod tidy", {}, "a/go.sum"),
        ("get example.com/x@v1.0.0", {}, "a/go.sum"),
        ("install example.com/x@latest", {}, None),
        ("-C . install -tags a,b -v example.com/x@v1.0.0", {}, None),
        ("run -exec env example.com/x@v1.0.0 .", {}, None),
        ("run . example.com/x@v1.0.0", {}, "a/go.sum b/go.sum"),
        ("install -ldflags example.com/x@v1 ./a@b", {}, "a/go.sum b/go.sum"),
        ("build -modfile other.mod", {"GOWORK": "off"}, "a/other.sum"),
        ("test ./... --modfile=other.mod", {"GOWORK": "off"}, "a/other.sum"),
        ("test . -args -modfile=other.mod", {"GOWORK": "off"}, "a/go.sum"),
        ("mod tidy", {"GOFLAGS": "-x '-modfile=other.mod'"}, "a/other.sum"),
        ("mod tidy -modfile=go.mod", {"GOFLAGS": "-modfile=other.mod"}, "a/go.sum"),
    ],
)
def test_arguments_and_environment_select_the_go_sum(module, line, environment, expected):
    assert sums(go(line, module, **environment)) == expected


def test_go_env_file_selects_the_go_sum(module):
    (module / "env").write_text("GOFLAGS=-modfile=other.mod\nGOWORK=off\n")
    assert sums(go("build", module, GOENV=str(module / "env"), GOFLAGS="")) == "a/other.sum"


def test_a_go_sum_without_a_go_mod_does_not_hide_that_of_the_module(module):
    assert sums(go("get", module / "sub")) == "a/go.sum"


def test_deleted_directory_does_not_fall_back_to_its_parent(module):
    assert sums(go("build", module / "gone")) is None


@pytest.mark.posix("symbolic links")
def test_workspace_search_follows_pwd_rather_than_the_symlink_target(module, tmp_path_factory):
    link = tmp_path_factory.mktemp("elsewhere") / "link"
    link.symlink_to(module)
    assert sums(go("build", module, PWD=str(link))) == "link/go.sum"
    assert sums(go("build", module, PWD=str(link.parent))) == "a/go.sum b/go.sum"


@pytest.mark.posix("named pipes")
def test_fifo_as_go_work_does_not_block(module):
    os.mkfifo(module / "pipe.work")
    with pytest.raises(UserError, match="not a regular file"):
        sums(go("build", module, GOWORK=str(module / "pipe.work")))


def test_go_mod_that_changes_while_being_read_is_rejected(module, monkeypatch):
    files = go("get", module).find_files()

    def shorten(path):
        os.truncate(path, 10)
        return path.open("rb")

    monkeypatch.setattr("p2pmods.go.gocmd.project.open_for_reading", shorten)
    with pytest.raises(UserError, match="changed while"):
        files.read()


@pytest.mark.parametrize(
    ("line", "loads"),
    [
        ("mod download", True),
        ("mod download -json all", True),
        ("mod download example.com/x@v1.0.0", False),
        ("list -m -json all", True),
        ("list -m -versions example.com/x", False),
        ("list example.com/x", True),
    ],
)
def test_query_about_named_modules_does_not_load_the_project(line, loads):
    assert go(line).loads_project is loads


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("build -ldflags '-X main.key=s3.cret' -o ./out ./...", "go build ./..."),
        ("run main.go login s3.cret", "go run main.go"),
        ("test -run TestA ./a ./b -token s3.cret", "go test ./a ./b"),
        ("test -token s3.cret", "go test"),
        ("get https://ann:s3.cret@example.com/x", "go get"),
        ("list -e -json=Name -deps=true -- example.com/x/... builtin", "go list example.com/x/..."),
        ("mod -C a download -x", "go mod download"),
    ],
)
def test_displayed_command_omits_secrets(line, shown):
    assert str(go(line)) == shown
