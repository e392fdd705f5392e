"""A project on this machine protects its files until it is removed, or its directory has been missing for 30 days."""

from __future__ import annotations

import errno
import json
import math
import os
import random
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from p2pmods.builds.projects.known import registry
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.builds.projects.retention import checkouts
from p2pmods.builds.projects.retention.inventory import KeptFile
from p2pmods.builds.projects.retention.last_copies import LastCopies
from p2pmods.protocol.replication.needs import Need

DAY = 86400


class Desk:
    """A list of projects and its record. Each project needs one zip, whose module has the project's name."""

    def __init__(self, home):
        self.home, self.now = home, 1_800_000_000.0
        self.start()

    def start(self, **limits):
        self.projects = Projects(self.home, lambda: self.now, ProjectLimits(**limits))
        store = Mock(data=self.home, file_rows=Mock(published_files=list), vanished=Mock(names=set))
        inventory = Mock(find=self.find, is_refused=lambda _name: False)
        self.copies = LastCopies(store, self.projects, inventory, list, saves=True)

    def find(self, needs):
        return {need: KeptFile(1, is_verified="public" in need.name) for need in needs}

    def build(self, name, *, is_added=False, module=""):
        need = Need(f"a.example/{module or name}@v1.0.0.zip", "h1:" + "A" * 43 + "=")
        (self.home / name).mkdir(parents=True, exist_ok=True)
        (self.home / name / "go.sum").write_text(f"{need.path} v1.0.0 {need.h1}\n")
        (self.home / name / "go.mod").write_text("module a.example/app\n")
        arguments = str(self.home / name), BuildSettings(), Needs((need,), (need,))
        if is_added:
            self.projects.add(*arguments, is_local=False)
        else:
            self.projects.use(*arguments)
        self.protected()
        return self.home / name

    def remove(self, name):
        return self.projects.remove(str(self.home / name), self.copies.forgotten())

    def protected(self, days=0):
        self.now += days * DAY
        names = self.copies.interest({}).needed
        self.copies.file.flush()
        self.projects.flush()
        explained = {f"{version}.zip" for item in self.copies.protections(names) for version in item["versions"]}
        assert explained == names
        return {Need(name).path.removeprefix("a.example/") for name in names}

    def warned(self):
        """Return the projects that `status` names."""
        self.copies.check_directories()
        return {Path(item["directory"]).name for item in self.copies.missing_projects()}

    def last_copies(self):
        """Return the modules that `uninstall` names."""
        return {need.path.removeprefix("a.example/") for need in self.copies.only_here()}


@pytest.fixture
def desk(tmp_path, monkeypatch):
    monkeypatch.setattr(checkouts, "TIMEOUT", 60)  # No disk is dead here.
    return Desk(tmp_path)


@pytest.mark.parametrize("seed", range(8))
def test_random_histories(desk, seed):
    rng, deleted_at, added = random.Random(seed), {}, set()
    for step in range(30):
        action = rng.choice(["build", "build", "add", "delete", "delete", "remove", "wait", "wait", "lose", "shrink"])
        name = rng.choice(sorted(deleted_at)) if deleted_at else ""
        if action in ("build", "add") or not name:
            name = f"p{step}"
            if action == "add" and len(added) < 2:
                added.add(name)
            desk.build(name, is_added=name in added)
            deleted_at[name] = math.inf
        elif action == "delete":
            shutil.rmtree(desk.home / name, ignore_errors=True)
            deleted_at[name] = min(deleted_at[name], desk.now)
        elif action == "remove":
            desk.remove(name)
            del deleted_at[name]
        elif action == "wait":
            desk.now += rng.choice([2, 29, 100]) * DAY
        else:
            if action == "lose":
                (desk.home / "projects.json").write_text("{")
            desk.start(max_projects=3)
        expected = {name for name, at in deleted_at.items() if name in added or desk.now - at < 30 * DAY}
        assert desk.protected() == expected


@pytest.mark.parametrize("unused_days", [0, 20, 60])
@pytest.mark.parametrize("is_forgotten", [False, True])
def test_the_30_days_start_when_the_directory_disappears_and_survive_restarts(desk, unused_days, is_forgotten):
    app = desk.build("app")
    if is_forgotten:
        desk.start(max_projects=1)
        desk.build("other")
        assert desk.projects.find(str(app)) is None
    desk.protected(unused_days)
    shutil.rmtree(app)
    for days in (0, 15, 14.9):
        assert "app" in desk.protected(days)
        assert desk.warned() == {"app"}
        desk.start()
    assert "app" not in desk.protected(0.2)
    assert desk.warned() == set()


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_build_with_a_future_date_does_not_prolong_the_30_days(desk, is_forgotten):
    desk.now += 400 * DAY
    app = desk.build("app")
    if is_forgotten:
        desk.start(max_projects=1)
        desk.build("other")
    desk.protected(-400)
    shutil.rmtree(app)
    assert ["app" in desk.protected(days) for days in (0, 29, 2)] == [True, True, False]


def test_directory_that_returns_gets_30_new_days_when_it_disappears_again(desk):
    app = desk.build("app")
    trash = app.rename(desk.home / "trash")
    assert [desk.protected(days) for days in (40, 29)] == [{"app"}] * 2
    trash.rename(app)
    assert desk.warned() == set()
    shutil.rmtree(app)
    assert [desk.protected(days) for days in (0, 29, 1)] == [{"app"}, {"app"}, set()]


def test_only_a_missing_project_that_alone_protects_an_irreplaceable_version_is_named(desk):
    desk.build("main", module="shared"), desk.build("present")
    gone = [desk.build("worktree", module="shared"), desk.build("public"), desk.build("added", is_added=True)]
    gone += [desk.build("moved"), desk.build("removed"), desk.build("clone", module="moved")]
    for directory in gone:
        shutil.rmtree(directory)
    assert desk.warned() == {"moved", "clone", "removed"}
    desk.build("elsewhere", module="moved")
    assert desk.warned() == {"removed"}
    desk.remove("removed")
    assert desk.warned() == set()


def test_version_of_a_missing_project_is_a_last_copy_until_the_project_is_removed(desk):
    shutil.rmtree(desk.build("app"))
    assert [desk.protected(days) for days in (0, 31)] == [{"app"}, set()]
    desk.start()
    assert desk.last_copies() == {"app"}
    assert [need.path for need in desk.copies.only_here("team", lambda _path: True)] == ["a.example/app"]
    desk.remove("app")
    assert desk.last_copies() == set()


@pytest.mark.parametrize("error", [-3650, -365, 365, 3650])
@pytest.mark.parametrize("is_noticed_first", [False, True])
def test_wrong_clock_neither_ends_the_protection_nor_makes_it_endless(desk, error, is_noticed_first):
    app = desk.build("app")
    desk.protected(60)
    shutil.rmtree(app)
    if is_noticed_first:
        desk.protected()
    assert [desk.protected(days) for days in (error, 1, -error, 28)] == [{"app"}] * 4
    assert desk.protected(3) == set()


def test_project_that_an_earlier_release_gave_up_gets_its_30_days(desk):
    shutil.rmtree(desk.build("app")), shutil.rmtree(desk.build("removed"))
    desk.remove("removed")
    assert [desk.protected(days) for days in (0, 60)] == [{"app"}, set()]
    file = desk.home / "projects.json"
    file.write_text(file.read_text().replace('"missing_since"', '"ignored"'))
    desk.start()
    assert [desk.protected(days) for days in (0, 29, 1)] == [{"app"}, {"app"}, set()]


def test_protection_returns_with_the_clock_or_the_checkout_but_not_with_its_name(desk):
    moved, reused = desk.build("moved"), desk.build("reused")
    trash = moved.rename(desk.home / "trash")
    shutil.rmtree(reused)
    assert [desk.protected(days) for days in (0, 90, -90, 31)] == [{"moved", "reused"}, set()] * 2
    trash.rename(moved)
    reused.mkdir()
    assert desk.protected() == {"moved"}
    desk.projects.use(str(reused), BuildSettings())
    assert desk.protected() == {"moved"}


@pytest.mark.posix("symbolic links")
def test_checkout_behind_a_link_stays_protected_when_the_target_moves(desk):
    link, target = desk.home / "src", desk.home / "small"
    target.mkdir()
    link.symlink_to(target)
    app = desk.build("src/app")
    link.unlink()
    link.symlink_to(target.rename(desk.home / "large"))
    assert [desk.protected(days) for days in (31, 0)] == [{"src/app"}] * 2
    shutil.rmtree(app)
    assert [desk.protected(days) for days in (0, 30)] == [{"src/app"}, set()]


def test_restored_workspace_is_protected_again(desk):
    work = desk.build("work")
    (work / "go.work").write_text("go 1.21\nuse ./app\n")
    (work / "app").mkdir()
    (work / "app" / "go.mod").write_text("module a.example/app\n")
    (work / "go.sum").rename(work / "app" / "go.sum")
    trash = work.rename(desk.home / "trash")
    assert [desk.protected(days) for days in (0, 31)] == [{"work"}, set()]
    trash.rename(work)
    assert desk.protected() == {"work"}


def test_new_clone_of_a_later_commit_protects_the_versions_that_it_still_lists(desk):
    app = desk.build("app")
    needs = (*desk.projects.find(str(app)).listed, Need("a.example/leak@v1.0.0.zip", "h1:" + "E" * 43 + "="))
    desk.projects.use(str(app), BuildSettings(), Needs(needs, needs))
    assert desk.protected() == {"app", "leak"}
    clone = app.rename(desk.home / "clone")
    assert [desk.protected(days) for days in (0, 31)] == [{"app", "leak"}, set()]
    clone.rename(app)
    assert desk.protected() == {"app"}


@pytest.mark.skipif(os.name == "nt", reason="Windows has no table of mounts")
def test_directory_on_an_unmounted_disk_is_not_deleted(desk, monkeypatch):
    mounts = {"/", str(desk.home / "disk")}
    for importer in (registry, checkouts):
        monkeypatch.setattr(importer, "listed_mounts", lambda: mounts)
    disk = desk.build("disk/app").parent
    shutil.rmtree(disk)
    mounts.remove(str(disk))
    assert [desk.protected(days) for days in (40, 40)] == [{"disk/app"}] * 2
    disk.mkdir()
    assert [desk.protected(days) for days in (40, 40)] == [{"disk/app"}] * 2
    assert desk.warned() == set()
    mounts.add(str(disk))
    assert [desk.protected(days) for days in (0, 30)] == [{"disk/app"}, set()]


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO, errno.ESTALE], ids=errno.errorcode.get)
def test_unreadable_directory_is_not_deleted(desk, monkeypatch, code):
    """Only the paths below one folder fail, as if its permissions were 000. The folder itself is still found."""
    folder = desk.build("locked/app").parent

    def failing(stat):
        def call(path, **options):
            if str(path).startswith(f"{folder}{os.sep}"):
                raise OSError(code, os.strerror(code))
            return stat(path, **options)

        return call

    monkeypatch.setattr(os, "stat", failing(os.stat))
    monkeypatch.setattr(os, "lstat", failing(os.lstat))
    assert [desk.protected(days) for days in (40, 40)] == [{"locked/app"}] * 2
    assert desk.warned() == set()


def test_files_of_an_earlier_release_have_no_mount_points(desk):
    for name in ("deleted", "clones/last", "unmounted/app"):
        shutil.rmtree(desk.build(name))
    for name, at in (("clones", desk.now + DAY), ("unmounted", desk.now - DAY)):
        os.utime(desk.home / name, (at, at))
    desk.build("old"), desk.build("removed")
    desk.remove("removed")
    for file, key in (("projects.json", "mount"), ("last-needs.json", "checkouts")):
        (desk.home / file).write_text((desk.home / file).read_text().replace(json.dumps(key), '"ignored"'))
    desk.start()
    assert desk.protected(400) == {"old", "unmounted/app", "deleted", "clones/last"}
    assert desk.protected(30) == {"old", "unmounted/app"}
