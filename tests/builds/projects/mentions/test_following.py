"""The follower records a project's needs together with the state of their search."""

from __future__ import annotations

import json
import time

import pytest
import trio

from p2pmods.builds.projects import follower
from p2pmods.builds.projects.known.privacy_hints import Search
from p2pmods.builds.projects.known.registry import Projects
from p2pmods.builds.projects.mentions.tree_search import FULL, Budget
from simulations.virtual.git_repos import git
from tests.builds.projects.desk import H1, module
from tests.builds.projects.samples import QUICK, write_files

pytestmark = [pytest.mark.slow, pytest.mark.posix("the tests run Git with a Unix PATH")]

SECRET = "corp.example/lib"
WITH_SECRET = {"go.sum": f"{module(1)['go.sum']}{SECRET} v1.0.0 {H1}\n"}
SCRIPT = {"ci/env": "GOPRIVATE=corp.example"}


async def test_new_path_in_a_large_tree_waits_for_the_search(desk, monkeypatch):
    monkeypatch.setattr(follower, "FOR_POLL", Budget(0, 0))
    desk.start(module(1))
    await desk.follower.check()
    for files, search in (module(1, 2), Search.COMPLETE), (WITH_SECRET | SCRIPT, Search.PENDING):
        write_files(desk.clone, files)
        await trio.to_thread.run_sync(desk.follower.check_trees)
        assert desk.projects.all()[0].hints.search is search
    await desk.follower.check()
    [project] = desk.projects.all()
    assert (project.hints.search, project.scripted) == (Search.COMPLETE, {"corp.example"})


async def test_nothing_is_searched_while_nothing_changes(desk, monkeypatch):
    monkeypatch.setattr(follower, "_TIME_RESOLUTION", 0)
    desk.start(module(1) | SCRIPT)
    await desk.follower.check()
    await desk.follower.check()
    searches, search = [], follower.search_trees
    monkeypatch.setattr(
        follower, "search_trees", lambda tops, budget: searches.append(budget) or search(tops, budget)
    )
    await desk.follower.check()
    assert searches == []
    desk.push_and_fetch(module(2))
    await desk.follower.check()
    assert searches == [FULL]


async def test_partial_clone_fetches_nothing_and_is_searched_once_it_has_the_files(desk):
    desk.start(module(1), clone_flags=["--filter=blob:limit=1k"])
    desk.push_and_fetch(WITH_SECRET | {"ci/env": SCRIPT["ci/env"].ljust(2000)})
    objects = set((desk.clone / ".git/objects").rglob("*"))
    await desk.follower.check()
    assert desk.projects.all()[0].committed.unsearched == {SECRET}
    assert set((desk.clone / ".git/objects").rglob("*")) == objects
    git(desk.clone, "merge", "-q")
    await desk.follower.check()
    [project] = desk.projects.all()
    assert (project.committed.unsearched, project.scripted) == (set(), {"corp.example"})


async def test_results_survive_a_restart_and_an_earlier_releases_count_until_the_first_search(desk):
    desk.start(module(1))
    desk.push_and_fetch(WITH_SECRET | SCRIPT)
    await desk.follower.check()
    [restarted] = Projects(desk.home, time.time, QUICK).all()
    assert (restarted.hints.search, restarted.committed.scripted) == (Search.COMPLETE, {"corp.example"})
    saved = json.loads((desk.home / "projects.json").read_text())
    [item] = saved["projects"]
    assert (item["scripted_private"], item["hints_complete"]) == ("corp.example", True)
    for key in "search", "unsearched", "confirmed_paths", "has_run_get", "spelled_private":
        del item[key]
    item["scripted_private"] = "*.old.example"
    write_files(desk.home, {"projects.json": json.dumps(saved)})
    [upgraded] = Projects(desk.home, time.time, QUICK).all()
    assert (upgraded.hints.search, upgraded.scripted) == (Search.PENDING, {"*.old.example"})
    assert SECRET in upgraded.committed.unsearched


@pytest.mark.parametrize("is_resting", [False, True])
async def test_an_earlier_releases_result_is_replaced(desk, is_resting):
    desk.start(module(1) | WITH_SECRET | SCRIPT)
    await desk.follower.check()
    saved = json.loads((desk.home / "projects.json").read_text())
    [item] = saved["projects"]
    assert item.pop("spelled_private") == ["corp.example"]
    item |= {"scripted_private": "github.com/linked", "added": False, "at": 1 if is_resting else item["at"]}
    write_files(desk.home, {"projects.json": json.dumps(saved)})
    projects = Projects(desk.home, time.time, QUICK)
    [before] = projects.known()
    assert (before.hints.search, before.scripted, before.spelled) == (Search.PENDING, {"github.com/linked"}, set())
    await follower.Follower(projects, desk.follower.environ, QUICK).check()
    restarted = Projects(desk.home, time.time, QUICK)
    [after] = restarted.known()
    assert (after.hints.search, after.scripted, after.spelled) == (Search.COMPLETE, *2 * [{"corp.example"}])
    assert restarted.is_resting(after) == is_resting
