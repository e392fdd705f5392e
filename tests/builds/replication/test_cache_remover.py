"""A node takes back what it has added to Go's module cache once no go.sum lists it, and never touches anything else.

No interval here ever elapses, so only the change itself can have caused what a test waits for.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import sys
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from p2pmods.builds.projects import change_detector
from p2pmods.builds.projects.go_cache import added_files
from p2pmods.builds.projects.go_cache.cache_writer import CacheWriter
from p2pmods.builds.projects.go_cache.direct_files import GoRoute
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.replication import cache_filler, cache_listings
from p2pmods.builds.replication.cache_filler import CacheFiller
from p2pmods.builds.sessions.cache_users import CacheUsers
from p2pmods.cli.modules.get_direct import add_direct_files
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.store.module_cache import ModuleCache
from p2pmods.store.trust.evidence import Pin
from p2pmods.store.trust.file_verification import ExpectedHash, admit
from simulations.virtual.git_repos import GitHost, git
from tests.builds.projects.samples import QUICK, add_project, project_files, write_files
from tests.builds.replication.go_caches import (
    clean,
    dated_info,
    report_git_use,
    start_alone,
    start_with_copies,
    via_git,
    zips,
)
from tests.builds.replication.releases import WITH_GIT
from tests.mesh.private_modules import LIB
from tests.polling import wait_until
from tests.store.module_caches import fill_module_cache
from tests.store.samples import UPSTREAM, verified

pytestmark = [pytest.mark.slow, pytest.mark.posix("Git")]

NEVER = 86400
OTHER = ModuleVersion("corp.example/other", "v1.0.0")
ZIP, MOD, INFO = (FileKey(LIB, kind) for kind in (FileKind.ZIP, FileKind.MOD, FileKind.INFO))
ALL = {".info", ".mod", ".zip", ".ziphash"}


class Laptop:
    """A node that has copies of some private versions and cannot get others, and a clone that lists none yet."""

    def __init__(self, world, cluster, monkeypatch):
        self.world = world
        self.cluster = cluster
        self.cache = ModuleCache(world.directory / "mod")
        self.rounds = 0
        do_round = CacheFiller._do_round

        async def count(filler, *arguments):
            await do_round(filler, *arguments)
            self.rounds += 1

        monkeypatch.setattr(CacheFiller, "_do_round", count)
        monkeypatch.setattr(cache_filler, "is_cleaning_module_cache", lambda: False)  # Other tests clean too.
        monkeypatch.setattr(CacheUsers, "is_in_use", lambda *_: False)  # They also run `go` in sandboxes.

    async def start(self, *modules):
        self.cache.download.mkdir(parents=True)
        fill_module_cache(self.world, self.cache.directory, self.world.publish())
        self.world.limits = replace(self.world.limits, projects=QUICK)
        self.node = await start_with_copies(self.world, self.cluster, self.cache, *modules)
        for module in modules:
            info = FileKey(module, FileKind.INFO)
            self.node.node.store.commit(verified(info, dated_info(module)), dated_info(module))
            self.world.upstream.remove(module)
        self.host = GitHost(self.world.directory)
        self.clone = self.host.commit("shop", project_files(self.world))
        await add_project(self.world, self.node, mode=via_git(self.cache))
        limits = ProjectLimits(follow_interval=NEVER, poll_interval=NEVER, max_yield_duration=NEVER)
        self.world.limits = replace(self.world.limits, projects=limits)
        await self.stop()
        await self.resume()
        await self.settle()

    async def stop(self):
        await self.cluster.stop(self.node)

    async def resume(self):
        self.node = await start_alone(self.cluster, self.cache, environ=WITH_GIT)

    async def settle(self):
        """Wait for a whole round that begins after this call. A round may be counted twice."""
        for _ in range(3):
            before = self.rounds
            report_git_use(self.node, self.clone, self.cache)
            await wait_until(lambda before=before: self.rounds > before, interval=0.01)

    def require(self, *modules):
        write_files(self.clone, project_files(self.world, *modules))

    async def add(self, module=LIB):
        self.require(module)
        await self.wait_for(ALL, module)

    def files(self, module=LIB):
        directory = (self.cache.download / FileKey(module, FileKind.ZIP).url_path).parent
        return {name.removeprefix(module.version) for name in listed(directory) if name.startswith(module.version)}

    async def wait_for(self, files, module=LIB):
        await wait_until(lambda: self.files(module) == files, interval=0.02)

    async def get(self, module):
        """Do the last phase of `p2pmods get MODULE@VERSION`."""
        keys = [FileKey(module, kind) for kind in FileKind]
        route = GoRoute(self.cache, Patterns("corp.example"), uses_node=True)
        session = SimpleNamespace(url=self.node.node.url, served=lambda: (keys, set()))
        plan = SimpleNamespace(sums={}, files=keys, named=[module], directories=[], projects={})
        assert not await trio.to_thread.run_sync(add_direct_files, route, session, plan, None, [])

    async def git(self, *arguments):
        await trio.to_thread.run_sync(partial(git, self.clone, *arguments))

    @property
    def history(self):
        return self.node.node.config.data / DeclaredFile.CACHE_HISTORY.file_name


def listed(directory):
    try:
        return [path.name for path in directory.iterdir()]
    except FileNotFoundError:
        return []


@pytest.fixture
async def laptop(world, cluster, monkeypatch):
    return Laptop(world, cluster, monkeypatch)


@pytest.mark.parametrize("has_inotify", [True, False])
async def test_a_version_comes_and_goes_with_its_branch(laptop, monkeypatch, has_inotify):
    def fail():
        raise OSError("inotify is unavailable")

    if not has_inotify:
        monkeypatch.setattr(change_detector, "Inotify", fail)
    await laptop.start(LIB)
    before = set(laptop.cache.download.rglob("*"))
    for _ in range(2):
        await laptop.add()
        laptop.require()
        await wait_until(lambda: not (laptop.cache.download / "corp.example").exists())
        assert set(laptop.cache.download.rglob("*")) == before
    await laptop.settle()
    written = laptop.history.stat().st_mtime_ns
    await laptop.settle()
    assert laptop.history.stat().st_mtime_ns == written


async def test_a_removal_does_not_count_as_a_clean_for_other_versions(laptop):
    await laptop.start(LIB, OTHER)
    await laptop.add()
    await laptop.settle()  # Its go.mod is now the sentinel.
    await laptop.add(OTHER)
    assert not laptop.files()
    await laptop.add()


@pytest.mark.parametrize("use", ["unpacked", "locked", "get", "downloaded again", "no copy", "blocked"])
async def test_a_version_that_is_not_only_a_spare_copy_stays(laptop, use):
    await laptop.start(LIB, OTHER)
    await laptop.add()
    await laptop.settle()
    cache = laptop.cache
    if use == "unpacked":
        cache.unpacked(LIB).mkdir(parents=True)
    elif use == "locked":
        cache.find(ZIP).with_suffix(".lock").touch()
    elif use == "get":
        await laptop.get(LIB)
    elif use == "downloaded again":
        shutil.rmtree(cache.download / "corp.example")
        fill_module_cache(laptop.world, cache.directory, LIB)
        await laptop.settle()  # A clean counts for every version that go.sum lists when the node notices it.
    elif use == "blocked":
        await laptop.node.control("POST", "rm", {"modules": [str(LIB)]})
    else:
        await laptop.node.control("POST", "pause", {"paused": True})
        for file in laptop.node.node.store.kept.copies(ZIP) + laptop.node.node.store.kept.copies(MOD):
            file.path.unlink()
        await laptop.stop()
        laptop.require()
        await laptop.resume()
    await laptop.add(OTHER)
    await laptop.settle()
    assert laptop.files() >= ALL


async def test_the_files_with_which_go_has_won_a_race_stay(laptop, monkeypatch):
    await laptop.start(LIB)
    publish = CacheWriter._publish

    def lose(writer, staged, target, modified):
        if target.suffix == ".mod":
            target.write_text(f"module {LIB.path}\n")
        publish(writer, staged, target, modified)

    monkeypatch.setattr(CacheWriter, "_publish", lose)
    await laptop.add()
    laptop.require()
    await laptop.wait_for({".mod"})


async def test_the_commit_time_stays_with_a_zip_that_go_has_downloaded(laptop):
    await laptop.start(LIB, OTHER)
    fill_module_cache(laptop.world, laptop.world.directory / "new", LIB)
    next(laptop.world.directory.glob("new/**/*.info")).unlink()
    (laptop.world.directory / "new/cache/download/corp.example").rename(laptop.cache.download / "corp.example")
    await laptop.add()
    await laptop.add(OTHER)
    assert laptop.files() == ALL


async def test_each_line_of_go_sum_keeps_its_own_file(laptop):
    await laptop.start(LIB)
    await laptop.add()
    listing = laptop.cache.find(MOD).with_name("list")
    listing.write_text(f"v0.1.0\n{LIB.version}\nv1.9.0\n")
    lines = project_files(laptop.world, LIB)["go.sum"].splitlines(keepends=True)
    laptop.require()
    write_files(laptop.clone, {"go.sum": "".join(line for line in lines if "/go.mod" in line)})
    await wait_until(lambda: laptop.files() - {".info"} == {".mod"})
    laptop.require()
    await laptop.wait_for(set())
    await wait_until(lambda: listing.read_text() == "v0.1.0\nv1.9.0\n")


async def test_a_new_hash_in_go_sum_replaces_the_content(laptop):
    await laptop.start(LIB)
    await laptop.add()
    world = laptop.world
    world.publish(LIB, b"package lib // fixed\n", recorded=False)
    world.upstream.remove(LIB)
    laptop.require(LIB)
    await laptop.wait_for({".mod"})
    await laptop.settle()
    assert laptop.files() == {".mod"}, "The stored commit time is that of the old content."
    checked = verified(ZIP, world.zips[LIB]).file
    pinned = laptop.node.node.store.pinned
    pinned.save(admit(checked, UPSTREAM, [ExpectedHash(checked.h1, Pin("go.sum"))]), world.zips[LIB])
    await laptop.settle()
    assert laptop.cache.find(ZIP).read_bytes() == world.zips[LIB]
    assert laptop.cache.recorded_h1(ZIP) == checked.h1


@pytest.mark.parametrize("then", ["leaves the branch", "fetches a revert"])
async def test_a_fetched_upstream_keeps_a_version_only_while_it_lists_it(laptop, then):
    await laptop.start(LIB)
    await laptop.git("update-ref", "refs/heads/old", "HEAD")
    await laptop.git("switch", "-c", "topic")
    laptop.host.commit("shop", project_files(laptop.world, LIB))
    await laptop.git("update-ref", "refs/remotes/origin/topic", "HEAD")
    await laptop.git("config", "remote.origin.url", str(laptop.clone))
    await laptop.git("config", "remote.origin.fetch", "+refs/heads/*:refs/remotes/origin/*")
    await laptop.git("branch", "--set-upstream-to", "origin/topic")
    await laptop.node.node.commands.projects.follower.check()
    await laptop.wait_for(ALL)
    await laptop.git("reset", "--hard", "old")
    await laptop.settle()
    assert laptop.files() == ALL
    if then == "leaves the branch":
        await laptop.git("switch", "old")
    else:
        await laptop.git("fetch", "origin")
    await laptop.wait_for(set())


@pytest.mark.parametrize("doubt", ["merge conflict", "checkout", "unmounted disk"])
async def test_a_tree_that_cannot_be_read_keeps_its_versions_until_it_can(laptop, monkeypatch, doubt):
    await laptop.start(LIB)
    await laptop.add()
    lock = laptop.clone / ".git" / "index.lock"
    mounts = cache_listings.listed_mounts
    if doubt == "merge conflict":
        write_files(laptop.clone, {"go.sum": "<<<<<<< HEAD\n"})
    elif doubt == "checkout":
        lock.touch()
        laptop.require()
    else:
        monkeypatch.setattr(cache_listings, "listed_mounts", lambda: {"/", str(laptop.world.directory)})
        shutil.rmtree(laptop.clone)
    await laptop.settle()
    assert laptop.files() == ALL
    if doubt == "merge conflict":
        laptop.require()
    elif doubt == "checkout":
        lock.unlink()
    else:
        monkeypatch.setattr(cache_listings, "listed_mounts", mounts)
        await laptop.settle()
    await laptop.wait_for(set())


@pytest.mark.parametrize("end", ["removed", "without go.mod"])
async def test_the_versions_of_a_former_project_are_removed(laptop, end):
    await laptop.start(LIB)
    await laptop.add()
    if end == "removed":
        await laptop.node.control("POST", "projects", {"action": "remove", "project": str(laptop.clone)})
    else:
        (laptop.clone / "go.mod").unlink()
    await laptop.settle()
    assert not laptop.files()


async def test_a_resting_project_keeps_what_its_tree_lists(laptop, monkeypatch):
    await laptop.start(LIB)
    await laptop.add()
    monkeypatch.setattr(laptop.node.node.commands.projects.projects, "_is_resting", lambda *_: True)
    await laptop.settle()
    assert laptop.files() == ALL
    laptop.require()
    await laptop.wait_for(set())


async def test_an_old_worktree_that_was_never_built_keeps_its_versions(laptop):
    await laptop.start(LIB)
    review = laptop.world.directory / "review"
    await laptop.git("worktree", "add", "--detach", str(review))
    write_files(review, project_files(laptop.world, LIB))
    await laptop.settle()
    for path in (review / ".git", laptop.clone / ".git" / "worktrees"):
        os.utime(path, (1, 1))
    await laptop.stop()
    await laptop.resume()
    await laptop.settle()
    assert laptop.files() == ALL
    await laptop.git("worktree", "remove", "--force", str(review))
    await laptop.wait_for(set())


async def test_every_cache_is_cleared_even_if_no_project_uses_it_any_longer(laptop):
    await laptop.start(LIB)
    other = ModuleCache(laptop.world.directory / "other")
    other.directory.mkdir()
    directory = await add_project(laptop.world, laptop.node, LIB, name="tool", mode=via_git(other))
    await wait_until(lambda: zips(other) == {LIB} and LIB in zips(laptop.cache))
    await laptop.node.control("POST", "projects", {"action": "remove", "project": str(directory)})
    await laptop.settle()
    assert not list(other.scan())
    assert not laptop.files()


async def test_a_running_command_delays_the_removal_only_until_it_ends(laptop, monkeypatch):
    await laptop.start(LIB)
    await laptop.add()
    running = [True]
    monkeypatch.setattr(CacheUsers, "is_in_use", lambda *_: bool(running))
    laptop.require()
    await laptop.settle()
    assert laptop.files() == ALL
    running.clear()
    await laptop.wait_for(set())


async def test_a_file_that_cannot_be_deleted_holds_up_no_other_and_is_tried_again(laptop, monkeypatch):
    await laptop.start(LIB)
    await laptop.add()
    locked, unlink = {".mod"}, added_files.unlink

    def unlink_unless_locked(path):
        if path.suffix in locked:
            raise PermissionError(path)
        unlink(path)

    monkeypatch.setattr(added_files, "unlink", unlink_unless_locked)
    laptop.require()
    await laptop.settle()
    assert laptop.files() == locked
    locked.clear()
    await laptop.settle()
    assert not laptop.files()


async def test_nothing_is_removed_while_the_list_of_projects_cannot_be_read(laptop, monkeypatch):
    await laptop.start(LIB)
    await laptop.add()
    monkeypatch.setattr(laptop.node.node.commands.projects.projects.file, "is_held", True)
    laptop.require()
    await laptop.settle()
    assert laptop.files() == ALL


async def test_a_crash_just_after_a_file_has_appeared_loses_no_record(laptop, monkeypatch):
    await laptop.start(LIB)
    publish, saved = CacheWriter._publish, []

    def record(writer, staged, target, modified):
        publish(writer, staged, target, modified)
        saved.append(laptop.history.read_bytes())

    monkeypatch.setattr(CacheWriter, "_publish", record)
    await laptop.add()
    await laptop.stop()
    laptop.history.write_bytes(saved[0])
    laptop.require()
    await laptop.resume()
    await laptop.wait_for(set())


@pytest.mark.parametrize("added", [None, [], {"../x@v1.zip": ["", 1, 0]}, {str(ZIP): ["", "soon"]}])
async def test_nothing_is_removed_with_a_released_or_damaged_history(laptop, added):
    await laptop.start(LIB)
    await laptop.add()
    await laptop.stop()
    history = json.loads(laptop.history.read_text())
    for record in history["caches"].values():
        del record["added"]
        record |= {} if added is None else {"added": added}
    laptop.history.write_text(json.dumps(history))
    laptop.require()
    await laptop.resume()
    await laptop.settle()
    assert laptop.files() == ALL
    assert bool(list(laptop.history.parent.glob("cache-history.json.damaged*"))) == (added is not None)


ADD_AS_RUN_DOES = """
import sys
from pathlib import Path
from types import SimpleNamespace
from p2pmods.cli.modules.get_direct import add_listed_files
from p2pmods.protocol.replication.needs import Need
url, cache, data, name, h1 = sys.argv[1:]
add_listed_files(SimpleNamespace(url=url), Path(cache), {Need(name).key: h1}, Path(data))
sys.stdin.read()
"""


async def test_what_run_has_added_is_removed_only_after_that_command(laptop):
    await laptop.start(LIB)
    data = laptop.node.node.config.data
    (h1,) = laptop.node.node.store.kept.hashes(ZIP)
    arguments = map(str, (laptop.node.node.url, laptop.cache.directory, data, ZIP, h1))
    process = await trio.lowlevel.open_process(
        [sys.executable, "-c", ADD_AS_RUN_DOES, *arguments], stdin=subprocess.PIPE
    )
    try:
        await laptop.wait_for({".zip", ".ziphash"})
        (data / DeclaredFile.CACHE_ADDITIONS.file_name / "damaged.json").write_text('{"pid": []}')
        await laptop.settle()
        assert laptop.files() == {".zip", ".ziphash"}
    finally:
        await process.stdin.aclose()
        await process.wait()
    await laptop.settle()
    assert not laptop.files()
    assert not (data / DeclaredFile.CACHE_ADDITIONS.file_name).exists()


@pytest.mark.parametrize("seed", range(3))
async def test_the_cache_has_what_the_user_wants_after_any_history(laptop, seed):
    """The model knows only what the user has done: which versions are listed, and which were used or deleted."""
    choices = random.Random(seed)
    versions = [ModuleVersion(f"corp.example/lib{n % 3}", f"v1.{n}.0") for n in range(6)]
    await laptop.start(*versions)
    world, cache = laptop.world, laptop.cache
    second = await add_project(world, laptop.node, name="second", mode=via_git(cache))
    trees = {laptop.clone: [], second: []}
    present, owned, deleted = set(), set(), set()
    events = ["switch"] * 5 + ["switch while stopped", "build", "download", "get", "delete", "clean"]
    for step, event in enumerate(choices.choices(events, k=20)):
        module = choices.choice(versions)
        if event.startswith("switch"):
            tree = choices.choice(list(trees))
            trees[tree] = choices.sample(choices.choice([versions[:3], versions[3:]]), choices.randrange(3))
            if event != "switch":
                await laptop.stop()
            write_files(tree, project_files(world, *trees[tree]))
            if event != "switch":
                await laptop.resume()
        elif event == "clean":
            clean(cache)
            fill_module_cache(world, cache.directory)
            deleted |= present
            owned = set()
        elif event == "download" and module not in present:
            fill_module_cache(world, cache.directory, module)
            owned.add(module)
        elif present:
            module = choices.choice(sorted(present))
            if event == "delete":
                for path in list(cache.find(FileKey(module, FileKind.ZIP)).parent.glob(f"{module.version}.*")):
                    path.unlink()
                shutil.rmtree(cache.unpacked(module), ignore_errors=True)
                owned.discard(module)
                deleted.add(module)
            elif event == "get":
                await laptop.get(module)
                owned.add(module)
            else:
                cache.unpacked(module).mkdir(parents=True, exist_ok=True)
                owned.add(module)
        await laptop.settle()
        present = owned | ({module for modules in trees.values() for module in modules} - deleted)
        found = {module: files - {".lock"} for module in versions if (files := laptop.files(module))}
        assert found == dict.fromkeys(present, ALL), f"step {step}: {event}"
