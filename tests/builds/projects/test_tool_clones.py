"""A tool's clone in a cache directory is not a project, and the user's own work always is."""

from __future__ import annotations

import pytest

from p2pmods.builds.projects.known.tool_clones import ToolClones
from p2pmods.builds.projects.requirements.needs import Needs
from tests.builds.projects.registry_home import NEEDS, PLAIN, WIDGET, RegistryHome
from tests.builds.projects.samples import write_files


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "cache-user"))
    for name in ("XDG_CACHE_HOME", "PRE_COMMIT_HOME", "LOCALAPPDATA"):
        monkeypatch.delenv(name, raising=False)
    return RegistryHome(tmp_path)


def use(machine, name, **directories):
    """Build in a directory, and return whether it is a project afterward."""
    environ = {variable: machine.path(value) for variable, value in directories.items()}
    machine.projects.use(machine.path(name), PLAIN, NEEDS, environ=environ)
    return machine.path(name) in [project.directory for project in machine.projects.all()]


@pytest.mark.parametrize(
    ("name", "directories", "is_project"),
    [
        ("cache-user/.cache/tool/clone", {}, False),
        ("cache-user/Library/Caches/tool/clone", {}, False),
        ("cache-user/.cache-tools/app", {}, True),
        ("cache-user/src/cache/app", {}, True),
        ("disk/cache/tool/clone", {"XDG_CACHE_HOME": "disk/cache"}, False),
        ("disk/src/app", {"XDG_CACHE_HOME": "disk"}, True),
        ("disk/pre-commit/repo1", {"XDG_CACHE_HOME": "disk"}, False),
        ("cache-user/app", {"XDG_CACHE_HOME": "cache-user"}, True),
        ("hooks/repo1", {"PRE_COMMIT_HOME": "hooks"}, False),
        ("cache-user/app", {"PRE_COMMIT_HOME": "cache-user"}, True),
        ("local/tool/Cache/clone", {"LOCALAPPDATA": "local"}, False),
        ("local/Temp/cache/app", {"LOCALAPPDATA": "local"}, True),
        ("local/src/app", {"LOCALAPPDATA": "local"}, True),
    ],
)
def test_only_a_directory_in_a_cache_is_a_tools(machine, name, directories, is_project):
    assert use(machine, "shop")
    assert use(machine, name, **directories) == is_project


def test_a_cache_directory_that_has_the_users_work_keeps_its_projects(machine, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", machine.path("cache"))
    assert [use(machine, name) for name in ("cache/a", "cache/b", "trial", "cache/c")] == [True] * 4
    assert not use(machine, "cache/pre-commit/repo1")
    assert len(machine.restart().all()) == 4


def test_a_projects_worktree_in_the_cache_is_a_project(machine):
    worktree = "cache-user/.cache/editor/shop"
    files = {"shop/.git/objects/info": "", "shop/.git/worktrees/a/commondir": "../..\n"}
    write_files(machine.home, {**files, f"{worktree}/.git": f"gitdir: {machine.path('shop/.git/worktrees/a')}\n"})
    assert use(machine, worktree)


def test_a_clone_is_a_project_once_it_is_added(machine):
    clone = "cache-user/.cache/tool/clone"
    machine.projects.add(machine.path(clone), PLAIN, Needs(), is_local=False)
    machine.restart()
    assert use(machine, clone)


def test_clones_that_an_earlier_release_has_recorded_are_neither_listed_nor_missed(machine, monkeypatch):
    write_files(machine.home, {"hooks/db.db": ""})
    clones = ["cache-user/.cache/pre-commit/repo1", "hooks/repo_abc1234"]
    with monkeypatch.context() as earlier:
        earlier.setattr(ToolClones, "includes", lambda *_: False)
        assert all(use(machine, name) for name in ("shop", *clones))
    projects = machine.restart()
    assert not any(use(machine, name) for name in clones)
    assert (machine.names(), projects.resting()) == (["shop"], [])
    assert [project.listed for project in projects.moved_on()] == [(WIDGET,)] * 2, "the review still reads them"
    projects.add(machine.path(clones[0]), PLAIN, NEEDS, is_local=False)
    assert use(machine, clones[0])
