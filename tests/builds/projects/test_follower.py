"""A project's needs follow its working tree and its fetched commits, which are untrusted."""

from __future__ import annotations

import shutil
import threading

import pytest
import trio

from p2pmods.builds.projects import follower
from p2pmods.builds.projects.git.commits import CommitReader
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.requirements.needs import Needs, needs_of, reported_needs
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gomod.h1 import GoSum
from simulations.virtual.git_repos import git
from tests.builds.projects.desk import contents, module
from tests.builds.projects.samples import write_files
from tests.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.posix("the tests run Git with a Unix PATH")]


@pytest.mark.parametrize("prefix", ["", "services/a b/"])
async def test_fetched_commit_is_read_without_changing_the_repository(desk, prefix):
    desk.start(module(1, prefix=prefix), project=prefix)
    assert (await desk.versions("listed"), await desk.versions()) == ([1], [1])
    desk.push_and_fetch(module(2, prefix=prefix))
    before = contents(desk.clone)
    assert (await desk.versions("listed"), await desk.versions()) == ([1], [2])
    assert contents(desk.clone) == before


async def test_only_the_upstream_of_the_current_branch_is_incoming(desk):
    desk.start(module(1))
    git(desk.remote, "branch", "feature")
    desk.push_and_fetch(module(2))
    git(desk.clone, "checkout", "-q", "feature")
    assert await desk.versions() == [1, 2]
    assert {need.key.module.version for need in desk.projects.all()[0].committed.incoming} == {"v1.1.0"}


async def test_unchanged_project_is_not_read_again(desk, monkeypatch):
    desk.start(module(1))
    await trio.sleep(0.1)
    await desk.versions()
    monkeypatch.setattr(follower, "read_working_tree", None)
    assert await desk.versions() == [1]


@pytest.mark.parametrize("vendored", ["v1.1.0", "v1.0.0"], ids=["current", "outdated"])
async def test_vendored_project_needs_its_go_sum_whatever_a_command_reports(desk, monkeypatch, vendored):
    desk.start(module(1) | {"vendor/modules.txt": f"# example.org/lib {vendored}\n## explicit\n"})
    monkeypatch.setattr(follower, "_TIME_RESOLUTION", 0)  # Otherwise new files are read again in any case.
    for _ in range(3):
        assert (await desk.versions("listed"), await desk.versions("build")) == ([1], [])
        desk.projects.add(str(desk.clone), BuildSettings(), Needs(), is_local=False)


@pytest.mark.parametrize(("flag", "is_listed"), [("", False), ("mod", True)])
async def test_vendored_paths_are_listed_only_together_with_their_privacy_hint(desk, flag, is_listed):
    desk.start(module(1) | {"vendor/modules.txt": "# example.org/lib v1.1.0\n## explicit\n"})
    mode = BuildMode(mod=flag)
    needs = needs_of(mode.find_files(desk.clone).read())
    desk.projects.use(str(desk.clone), BuildSettings(), needs, mode)
    assert bool(desk.projects.all()[0].listed) == is_listed
    assert await desk.versions("listed") == [1]
    assert desk.projects.all()[0].hints.is_vendored


async def test_only_the_current_and_the_default_branch_are_followed(desk):
    desk.start(module(1))
    for number, branch in ((2, "mine"), (3, "other")):
        git(desk.remote, "checkout", "-q", "-b", branch, "trunk")
        desk.push_and_fetch(module(number))
    assert await desk.versions() == [1]
    git(desk.clone, "checkout", "-q", "mine")
    assert await desk.versions() == [1, 2]
    git(desk.remote, "checkout", "-q", "trunk")
    desk.push_and_fetch(module(4))
    assert await desk.versions() == [2, 4]
    git(desk.clone, "checkout", "-q", "--detach")
    assert await desk.versions() == [4]


async def test_worktree_sees_a_fetch_in_the_main_tree(desk):
    desk.start(module(1))
    git(desk.clone, "worktree", "add", "-q", "../second")
    desk.projects.use(str(desk.home / "second"), BuildSettings())
    assert await desk.versions() == [1]
    desk.push_and_fetch(module(2))
    assert await desk.versions() == [2]


async def test_committed_workspace_can_add_a_module_but_not_leave_the_repository(desk):
    write_files(desk.home / "outside", module(9))
    desk.start({"go.work": "go 1.21\nuse ./a\n", **module(1, prefix="a/")})
    work = 'go 1.21\nuse (\n./a\n./b\n../outside\n/etc\n"x\\nHEAD:y"\n)\n'
    desk.push_and_fetch({"go.work": work, **module(2, prefix="b/")})
    assert (await desk.versions("listed"), await desk.versions()) == ([1], [1, 2])


async def test_workspace_outside_any_repository_follows_those_of_its_modules(desk):
    desk.start(module(1), project="..")
    (desk.home / "go.work").write_text("go 1.21\nuse ./clone\n")
    desk.push_and_fetch(module(2))
    assert (await desk.versions("listed"), await desk.versions()) == ([1], [2])


async def test_go_lines_of_the_tree_and_of_fetched_commits_survive_a_conflict_and_a_restart(desk):
    desk.start(module(1, go="1.23"))
    desk.push_and_fetch(module(1, go="1.24.1"))
    await desk.versions()
    (desk.clone / "go.mod").write_text("require (\n<<<<<<< HEAD\n")
    await desk.versions()
    (project,) = Projects(desk.home, lambda: 0, ProjectLimits()).all()
    assert project.problem
    assert (project.go_lines, project.committed.go_lines) == ({("go", "1.23")}, {("go", "1.24.1")})


async def test_toolchain_of_a_commit_is_needed_unless_the_project_was_built_with_the_local_one(desk):
    desk.start(module(1))
    desk.push_and_fetch(module(1, go="1.99.1"))
    await desk.versions()
    assert desk.projects.all()[0].fetched[-1].name == "golang.org/toolchain@v0.0.1-go1.99.1.linux-amd64.zip"
    desk.projects.use(str(desk.clone), BuildSettings(toolchain="local"))
    await desk.versions()
    assert not any("toolchain" in need.name for need in desk.projects.all()[0].needs())


async def test_replaced_module_of_a_commit_is_not_needed(desk):
    desk.start(module(1))
    files = module(2)
    desk.push_and_fetch({**files, "go.mod": files["go.mod"] + "replace example.org/lib => ./lib\n"})
    assert await desk.versions() == []


async def test_partial_clone_fetches_nothing_and_runs_nothing(desk):
    desk.start(module(1), clone_flags=["--filter=blob:none"])
    desk.push_and_fetch({**module(2), ".gitattributes": "* filter=spy diff=spy\n"})
    spy = f"touch {desk.home / 'ran'}; false"
    for name in ("filter.spy.smudge", "diff.spy.textconv", "core.fsmonitor", "remote.origin.uploadpack"):
        git(desk.clone, "config", name, spy)
    git(desk.clone, "config", "protocol.file.allow", "always")
    before = contents(desk.clone)
    assert 2 not in await desk.versions()
    assert (contents(desk.clone) == before, (desk.home / "ran").exists()) == (True, False)


DAMAGE = {
    "conflict markers": lambda desk: write_files(
        desk.clone, {"go.sum": f"<<<<<<< HEAD\n{module(5)['go.sum']}=======\n"}
    ),
    "untidy": lambda desk: write_files(desk.clone, {"go.mod": module(5)["go.mod"]}),
    "empty go.sum": lambda desk: write_files(desk.clone, {"go.sum": ""}),
    "invalid go.work": lambda desk: write_files(desk.clone, {"go.work": 'use "a\\x00"\n'}),
    "deleted": lambda desk: shutil.rmtree(desk.clone),
    "corrupt objects": lambda desk: (shutil.rmtree(desk.clone / ".git/objects"), write_files(desk.clone, module(1))),
    "corrupt HEAD": lambda desk: write_files(desk.clone, {".git/HEAD": "\0"}),
    "committed conflict": lambda desk: desk.push_and_fetch({"go.sum": "=======\n"}),
    "huge commit": lambda desk: desk.push_and_fetch(module(*range(10, 10_020))),
}


@pytest.mark.parametrize("damage", DAMAGE)
async def test_last_good_needs_stay(desk, damage):
    desk.start(module(1))
    desk.push_and_fetch(module(2))
    assert await desk.versions() == [2]
    DAMAGE[damage](desk)
    assert (await desk.versions("listed"), 2 in await desk.versions()) == ([1], True)
    assert (str(desk.clone) in desk.projects.missing) == (damage == "deleted")


async def test_stuck_directories_do_not_stop_the_others_and_recover(desk, monkeypatch):
    desk.start(module(1))
    for number in range(40):
        desk.projects.use(str(write_files(desk.home / "stuck" / str(number), module(7))), BuildSettings())
    await desk.versions()
    release, stamp = threading.Event(), follower.change_stamp

    def stamp_or_block(file):
        if "/stuck/" in str(file):
            release.wait()
        return stamp(file)

    async def problems():
        await desk.follower.check()
        return {project.problem for project in desk.projects.all()}

    async def has_recovered():
        return await problems() == {""}

    monkeypatch.setattr(follower, "change_stamp", stamp_or_block)
    write_files(desk.clone, module(3))
    try:
        assert await problems() == {"", follower.NOT_RESPONDING}
        assert any("v1.3.0" in need.name for need in desk.projects.all()[-1].listed)
        threads = threading.active_count()
        await problems()
        assert threading.active_count() <= threads + 2, "A stuck directory takes only one thread."
    finally:
        release.set()
    await wait_until(has_recovered)


@pytest.mark.parametrize(
    "files",
    [{}, {"go.work": "go 1.21\nuse .\n"}, {"vendor/modules.txt": "# example.org/lib v1.1.0\n## explicit\n"}],
    ids=["module", "workspace", "vendored"],
)
async def test_a_command_records_the_same_needs_as_the_follower(desk, files):
    desk.start(module(1) | files)
    assert await desk.versions("listed") == [1]
    [followed] = desk.projects.all()
    assert reported_needs(str(desk.clone), None, GoSum({}), []) == (followed.listed, followed.build)


async def start_two_projects(desk, monkeypatch):
    monkeypatch.setattr(follower, "_TIME_RESOLUTION", 0)  # Otherwise new files are read again in any case.
    desk.start(module(1, prefix="a/") | module(1, prefix="b/"), project="a")
    desk.projects.use(str(desk.clone / "b"), BuildSettings())
    await desk.follower.check()
    await desk.follower.check()


def scripted(desk):
    return {pattern for project in desk.projects.all() for pattern in project.scripted}


async def test_pulled_pattern_of_one_project_is_read_with_the_pulled_needs_of_another(desk, monkeypatch):
    await start_two_projects(desk, monkeypatch)
    desk.commit(module(2, prefix="a/") | {"b/Makefile": "export GOPRIVATE = example.org"})
    git(desk.clone, "pull", "-q")
    await trio.to_thread.run_sync(desk.follower.check_trees)
    assert scripted(desk) == {"example.org"}


@pytest.mark.parametrize("is_reading", [False, True], ids=["between reads", "during a read"])
async def test_pattern_of_one_project_is_known_before_another_records_the_commit(desk, monkeypatch, is_reading):
    await start_two_projects(desk, monkeypatch)
    read_refs, update_commits, known = CommitReader.refs, desk.projects.update_commits, []

    def edit_and_fetch():
        write_files(desk.clone, {"b/Makefile": "export GOPRIVATE = example.org"})
        desk.push_and_fetch(module(3, prefix="b/"))

    async def read_refs_late(reader):
        edit_and_fetch()
        return await read_refs(reader)

    def record(directory, fetched, rest, committed):
        if any("v1.3.0" in need.name for need in rest):
            known.append(committed.scripted)
        update_commits(directory, fetched, rest, committed)

    monkeypatch.setattr(desk.projects, "update_commits", record)
    if is_reading:
        desk.push_and_fetch(module(2, prefix="b/"))
        monkeypatch.setattr(CommitReader, "refs", read_refs_late)
    else:
        edit_and_fetch()
    await desk.follower.check()
    assert known == 2 * [{"example.org"}]


async def test_commit_is_recorded_after_a_stuck_script_recovers(desk, monkeypatch):
    await start_two_projects(desk, monkeypatch)
    release, search = threading.Event(), follower.search_trees

    def search_late(tops, budget):
        assert budget != follower.FULL or release.wait()
        return search(tops, budget)

    async def has_recovered():
        await trio.sleep(0.1)  # A poll that finds the directory stuck would read everything again.
        return await desk.versions() == [2]

    monkeypatch.setattr(follower, "search_trees", search_late)
    desk.push_and_fetch(module(2, prefix="b/"))
    try:
        assert await desk.versions() == [1]
    finally:
        release.set()
    await wait_until(has_recovered)
