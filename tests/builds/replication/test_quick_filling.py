"""Go's module cache follows a working tree without waiting for a poll or for a command.

No interval here ever elapses, so only the change itself can have caused what a test waits for.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest
import trio

from p2pmods.builds.projects import change_detector
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.replication import cache_filler
from p2pmods.builds.replication.cache_filler import CacheFiller
from p2pmods.config.state.git_hint_file import FILE_NAME as HINT_FILE
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.store.module_cache import ModuleCache
from simulations.virtual.git_repos import GitHost, git
from tests.builds.projects.samples import HASH, add_project, project_files
from tests.builds.replication.go_caches import report_git_use, via_git, zips
from tests.builds.replication.releases import WITH_GIT
from tests.builds.replication.replicas import has_copy, start, wait_kept
from tests.mesh.private_modules import LIB, fetch_statuses
from tests.polling import wait_until
from tests.world import zip_h1

pytestmark = [pytest.mark.slow, pytest.mark.posix("Git")]

NEVER = 86400
FIRST, OTHER = (ModuleVersion(f"corp.example/{name}", "v1.0.0") for name in ("first", "other"))


@pytest.fixture
def cache(world):
    (world.directory / "mod").mkdir()
    return ModuleCache(world.directory / "mod")


@pytest.fixture(params=["inotify", "polling"])
def each_detector(request, monkeypatch):
    def fail():
        raise OSError("inotify is unavailable")

    if request.param == "polling":
        monkeypatch.setattr(change_detector, "Inotify", fail)


@pytest.fixture
def plans(monkeypatch):
    """The plans of all rounds so far."""
    made = []
    make = CacheFiller._plan
    monkeypatch.setattr(CacheFiller, "_plan", lambda *arguments: made.append(make(*arguments)) or made[-1])
    return made


async def start_team(world, cluster, cache, branches):
    """Ann has all versions. Bob's clone is on `main`, which needs FIRST. Return his node and his clone."""
    ann = await start(cluster, "ann", replicate="off")
    for module in (FIRST, LIB, OTHER):
        await fetch_statuses(ann, world.publish(module, recorded=False))
        await wait_kept(ann, module)
        world.upstream.remove(module)
    limits = ProjectLimits(follow_interval=NEVER, poll_interval=NEVER, max_yield_duration=NEVER)
    world.limits = replace(world.limits, projects=limits)
    bob = await start(cluster, "bob", ann, module_cache=str(cache.directory), environ=WITH_GIT)
    host = GitHost(world.directory)
    for name, files in {**branches(), "main": project_files(world, FIRST)}.items():
        git(clone := host.commit("shop", files), "update-ref", f"refs/heads/{name}", "HEAD")
    await add_project(world, bob, FIRST, mode=via_git(cache))
    report_git_use(bob, clone, cache)
    await wait_until(lambda: FIRST in zips(cache))
    return bob, clone


async def run_git(directory, *arguments):
    await trio.to_thread.run_sync(partial(git, directory, *arguments))


@pytest.mark.usefixtures("each_detector")
@pytest.mark.parametrize("change", ["switch feature", "switch --detach feature", "worktree add ../review feature"])
async def test_a_teammates_version_arrives_while_a_command_is_running(world, cluster, cache, change):
    def branches():
        return {"feature": project_files(world, FIRST, LIB), "unused": project_files(world, OTHER)}

    (cache.directory / "cache" / "vcs").mkdir(parents=True)
    bob, clone = await start_team(world, cluster, cache, branches)
    with bob.node.foreground:
        await run_git(clone, *change.split())
        await wait_until(lambda: LIB in zips(cache))
    assert zips(cache) == {FIRST, LIB}
    assert [project.directory for project in bob.node.commands.projects.projects.all()] == [str(clone)]
    await wait_until((cache.directory / "cache" / "vcs" / HINT_FILE).exists)


async def test_a_new_project_gets_its_versions_at_once(world, cluster, cache):
    bob, _ = await start_team(world, cluster, cache, dict)
    with bob.node.foreground:
        await add_project(world, bob, LIB, name="new", mode=via_git(cache))
        await wait_until(lambda: LIB in zips(cache))


async def test_a_clean_elsewhere_delays_a_version_only_while_it_runs(world, cluster, cache, monkeypatch):
    _, clone = await start_team(world, cluster, cache, lambda: {"feature": project_files(world, LIB)})
    answers = [True] * 4  # These outlast the rounds that the switch itself causes.
    monkeypatch.setattr(cache_filler, "is_cleaning_module_cache", lambda: bool(answers) and answers.pop())
    await run_git(clone, "switch", "feature")
    await wait_until(lambda: LIB in zips(cache))
    assert not answers


async def test_a_paused_node_copies_nothing(world, cluster, cache, monkeypatch, plans):
    bob, clone = await start_team(world, cluster, cache, lambda: {"feature": project_files(world, LIB)})
    copies = []
    copy = "p2pmods.builds.replication.copier.Copier.copy_own_private"
    monkeypatch.setattr(copy, lambda *arguments, **_: copies.append(arguments))
    await bob.control("POST", "pause", {"paused": True})
    await run_git(clone, "switch", "feature")
    await wait_until(lambda: any(need.path == LIB.path for need in plans[-1].lacking))
    await trio.testing.wait_all_tasks_blocked()
    assert not copies


@pytest.mark.parametrize("then", ["builds there", "goes back"])
async def test_a_glance_at_a_moved_tag_leaves_nothing_behind(world, cluster, cache, plans, then):
    def branches():
        moved = project_files(world, LIB)
        moved["go.sum"] = moved["go.sum"].replace(zip_h1(LIB, world.zips[LIB]), HASH)
        return {"old": project_files(world, LIB, OTHER), "new": moved}

    bob, clone = await start_team(world, cluster, cache, branches)
    await bob.node.commands.projects.follower.check()
    await run_git(clone, "switch", "old")
    await wait_until(lambda: plans[-1].has_deferred)
    await wait_until(lambda: has_copy(bob, LIB) and OTHER in zips(cache))
    assert LIB not in zips(cache)
    if then == "builds there":
        await wait_until(lambda: report_git_use(bob, clone, cache) or LIB in zips(cache), interval=0.2)
    else:
        await run_git(clone, "switch", "new")
        await wait_until(lambda: any(need.h1 == HASH for need in plans[-1].lacking))
        assert not cache.versions(LIB.path)
