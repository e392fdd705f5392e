"""A project on this machine protects its files until it is removed, or is deleted and has rested."""

from __future__ import annotations

import json
import os
import random
import shutil
from unittest.mock import Mock

import pytest

from p2pmods.builds.projects.known import deletion, registry
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.builds.projects.retention import checkouts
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
        store = Mock(data=self.home, file_rows=Mock(published_files=list))
        self.copies = LastCopies(store, self.projects, Mock(find=list), list, saves=True)

    def build(self, name, *, is_added=False):
        need = Need(f"a.example/{name}@v1.0.0.zip", "h1:" + "A" * 43 + "=")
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


@pytest.fixture
def desk(tmp_path, monkeypatch):
    monkeypatch.setattr(checkouts, "TIMEOUT", 60)  # No disk is dead here.
    return Desk(tmp_path)


@pytest.mark.parametrize("seed", range(8))
def test_random_histories(desk, seed):
    rng, used_at, added = random.Random(seed), {}, set()
    for step in range(30):
        action = rng.choice(["build", "build", "add", "delete", "delete", "remove", "wait", "wait", "lose", "shrink"])
        name = rng.choice(sorted(used_at)) if used_at else ""
        if action in ("build", "add") or not name:
            name = f"p{step}"
            if action == "add" and len(added) < 2:
                added.add(name)
            desk.build(name, is_added=name in added)
            used_at[name] = desk.now
        elif action == "delete":
            shutil.rmtree(desk.home / name, ignore_errors=True)
        elif action == "remove":
            desk.remove(name)
            del used_at[name]
        elif action == "wait":
            desk.now += rng.choice([2, 29, 400]) * DAY
        else:
            if action == "lose":
                (desk.home / "projects.json").write_text("{")
            desk.start(max_projects=3)
        assert desk.protected() == {
            name
            for name, at in used_at.items()
            if name in added or (desk.home / name).exists() or desk.now - at < 30 * DAY
        }


def test_protection_returns_with_the_clock_or_the_checkout_but_not_with_its_name(desk):
    moved, reused = desk.build("moved"), desk.build("reused")
    trash = moved.rename(desk.home / "trash")
    shutil.rmtree(reused)
    assert [desk.protected(days) for days in (400, -400, 31)] == [set(), {"moved", "reused"}, set()]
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
    assert desk.protected() == set()


def test_restored_workspace_is_protected_again(desk):
    work = desk.build("work")
    (work / "go.work").write_text("go 1.21\nuse ./app\n")
    (work / "app").mkdir()
    (work / "app" / "go.mod").write_text("module a.example/app\n")
    (work / "go.sum").rename(work / "app" / "go.sum")
    trash = work.rename(desk.home / "trash")
    assert desk.protected(31) == set()
    trash.rename(work)
    assert desk.protected() == {"work"}


def test_new_clone_of_a_later_commit_protects_the_versions_that_it_still_lists(desk):
    app = desk.build("app")
    needs = (*desk.projects.find(str(app)).listed, Need("a.example/leak@v1.0.0.zip", "h1:" + "E" * 43 + "="))
    desk.projects.use(str(app), BuildSettings(), Needs(needs, needs))
    assert desk.protected() == {"app", "leak"}
    clone = app.rename(desk.home / "clone")
    assert desk.protected(31) == set()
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
    assert desk.protected(400) == {"disk/app"}
    disk.mkdir()
    assert desk.protected() == {"disk/app"}
    mounts.add(str(disk))
    assert desk.protected() == set()


def test_unreadable_directory_is_not_deleted(desk, monkeypatch):
    shutil.rmtree(desk.build("app"))
    monkeypatch.setattr(deletion, "os", Mock(wraps=os, lstat=Mock(side_effect=PermissionError)))
    assert desk.protected(400) == {"app"}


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
    assert desk.protected(400) == {"old", "unmounted/app"}
