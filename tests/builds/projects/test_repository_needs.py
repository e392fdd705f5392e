"""A node keeps the modules of a repository's other branches, releases and modules, within bounds."""

from __future__ import annotations

import os
import random
import shutil
import subprocess

import pytest

from p2pmods.builds.projects import repository_needs
from p2pmods.builds.projects.git import refs
from p2pmods.builds.projects.git.commits import MAX_WORKSPACES, CommitReader
from p2pmods.builds.projects.git.refs import Ref, worth_keeping
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.builds.projects.known.registry import BuildSettings
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gocmd.build_mode import BuildMode
from simulations.virtual.git_repos import git
from tests.builds.projects.desk import contents, module
from tests.builds.projects.samples import write_files

pytestmark = pytest.mark.posix("the tests run Git with a Unix PATH")

NOW = 2_000_000_000


def output(directory, *arguments):
    return subprocess.run(["git", *arguments], cwd=directory, capture_output=True, text=True, check=False).stdout


def listed_in(clone, *revisions):
    """The oracle: the minor versions that `git grep` finds in the go.sum files of these revisions."""
    found = output(clone, "grep", "-ho", r"v1\.[0-9]*", *revisions, "--", "*go.sum", ":!*testdata/*")
    return sorted({int(version[3:]) for version in found.split()})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_every_module_of_every_branch_and_release_is_needed_after_any_history(desk, seed):
    chance = random.Random(seed)
    desk.start(module(0))
    git(desk.home, "clone", "-q", "remote", "fork")
    git(desk.clone, "remote", "add", "upstream", "../fork")
    for number in range(1, 9):
        repository = chance.choice([desk.remote, desk.clone, desk.home / "fork"])
        git(repository, "checkout", "-q", "-B", chance.choice(["trunk", "main", "fix/a", "b"]))
        prefix = chance.choice(["", "worker/", "_tools/a b/", "x/testdata/"])
        write_files(repository, module(number, prefix=prefix))
        git(repository, "add", ".")
        git(repository, "commit", "-q", "-m", "change")
        if number % 2:
            git(repository, "tag", *chance.choice([[], ["-m", "annotated"]]), f"v1.{number}.0")
        git(desk.clone, "fetch", "-q", "--all", *chance.choice([[], ["--tags"]]))
        if chance.random() < 0.2:
            git(desk.clone, "pack-refs", "--all")
        revisions = output(desk.clone, "for-each-ref", "--format=%(refname)").split()
        assert await desk.versions("rest") == listed_in(desk.clone, *revisions), f"step {number}"


async def test_modfile_is_needed_but_vendored_and_malformed_modules_are_not(desk):
    tools = {name.replace("go.", "tools."): text for name, text in module(2).items()}
    vendored = {**module(3, prefix="v/"), "v/vendor/modules.txt": ""}
    malformed = {**module(4, prefix="bad/"), "bad/go.sum": "=======\n"}
    desk.start({**module(1), **tools, **vendored, **malformed, **module(5, prefix="z/")})
    git(desk.clone, "tag", "v9.9.9", "HEAD:go.mod")
    assert await desk.versions("rest") == [1, 2, 5]


async def test_oversized_module_does_not_hide_the_others(desk, monkeypatch):
    monkeypatch.setattr("p2pmods.builds.projects.git.commits.MAX_OUTPUT", 5000)
    desk.start({**module(1), **module(*range(100, 200), prefix="big/"), **module(2, prefix="z/")})
    assert await desk.versions("rest") == [1, 2]


async def test_partial_clone_gives_what_it_has_and_fetches_nothing(desk):
    desk.start({**module(1), **module(2, prefix="worker/")}, clone_flags=["--filter=blob:none"])
    desk.push_and_fetch(module(3, prefix="worker/"))
    before = contents(desk.clone)
    assert (await desk.versions("rest"), contents(desk.clone) == before) == ([1, 2], True)


async def test_needs_stay_while_the_repository_cannot_be_read(desk):
    desk.start({**module(1), **module(2, prefix="worker/")})
    assert await desk.versions("rest") == [1, 2]
    shutil.rmtree(desk.clone / ".git/objects")
    write_files(desk.clone, module(1))
    assert await desk.versions("rest") == [1, 2]


async def test_local_repository_stays_out_of_the_one_that_absorbs_it(desk):
    desk.start(module(1))
    secret = write_files(desk.clone / "secret", module(2))
    git(secret, "init", "-q")
    desk.projects.add(str(secret), BuildSettings(), Needs(), is_local=True)
    (secret / ".git").rename(desk.home / "history")
    git(secret, "add", ".")
    git(secret, "commit", "-q", "-m", "secret")
    desk.projects.use(str(desk.clone), BuildSettings())
    assert await desk.versions("rest") == [1]


@pytest.mark.slow
async def test_many_modules_do_not_displace_the_releases_of_the_one_that_is_built(desk, monkeypatch):
    monkeypatch.setattr(repository_needs, "MAX_MODULES", 5)
    desk.start(module(1, prefix="z/"), project="z")
    git(desk.remote, "tag", "v1.0.0")
    others = {name: text for number in range(10, 30) for name, text in module(number, prefix=f"m{number}/").items()}
    desk.push_and_fetch({**module(2, prefix="z/"), **others})
    assert await desk.versions("rest") == [1, 2, 10, 11, 12]


@pytest.mark.parametrize("seed", range(10))
def test_bots_displace_no_release_and_no_branch_of_a_person(seed):
    chance = random.Random(seed)

    def ref(name, days, author="ann"):
        return Ref(f"refs/{name}", name, NOW - int(days * 86400), author)

    wanted = [
        *(ref(f"remotes/{remote}/main", 900) for remote in ("origin", "upstream")),
        ref("remotes/mirror/trunk", 900),
        *(ref(f"tags/v2.{number}.0", 500 - number) for number in range(5)),
        ref("tags/worker/v1.0.0", 700),
        *(ref(f"remotes/origin/topic{number}", chance.uniform(2, 29), f"p{number % 3}") for number in range(9)),
    ]
    unwanted = [ref("tags/v1.0.0", 800), ref("remotes/origin/stale", 31)]
    name, author = chance.choice([("update-", "bot"), ("renovate/", "p0")])
    noise = [ref(f"remotes/origin/{name}{number}", chance.random(), author) for number in range(2000)]
    noise += [ref(f"tags/{kind}{number}", 1) for kind in ("v3.0.0-rc.", "ci/build-") for number in range(300)]
    everything = [*wanted, *unwanted, *noise]
    chance.shuffle(everything)
    chosen = worth_keeping(everything, now=NOW)
    assert set(wanted) <= set(chosen) - set(unwanted) == set(chosen)
    assert len(chosen) <= 3 + 2 * refs.MAX_TAGS + refs.MAX_BRANCHES


async def test_branches_count_again_once_the_clock_is_back(desk, monkeypatch):
    monkeypatch.setattr("p2pmods.builds.projects.follower._TIME_RESOLUTION", 0)
    desk.start(module(1))
    git(desk.remote, "checkout", "-q", "-b", "feature")
    desk.push_and_fetch(module(2))
    with monkeypatch.context() as patch:
        patch.setattr("time.time", lambda: 2 * NOW)
        assert await desk.versions("rest") == [1]
    assert await desk.versions("rest") == [1, 2]


async def test_go_work_sum_adds_only_the_zips_that_may_replace_a_requirement(desk):
    path = module(5)["go.sum"].split()[0]
    stray = module(9)["go.sum"].replace(path, "example.org/stray")
    files = {**module(5), "go.work": "go 1.21\nuse .\n", "go.work.sum": module(4, 6)["go.sum"] + stray}
    files["go.mod"] = f"module example.com/main\ngo 1.21\nrequire {path} v1.5.0\n"
    desk.start(files)
    assert [await desk.versions(which) for which in ("listed", "fetched")] == [[5, 6]] * 2
    assert {need.key.module.version for need in desk.projects.all()[0].committed.old} == {"v1.4.0", "v1.9.0"}
    desk.push_and_fetch({"go.work": f"{files['go.work']}replace {path} => example.org/stray v1.9.0\n"})
    assert await desk.versions("fetched") == [9]


@pytest.mark.parametrize(
    ("name", "text", "setting", "follows"),
    [
        (".go-version", "{}\n", "go1.99.1", True),
        (".go-version", "\ufeff{}\r\n", "go1.99.1+auto", True),
        (".tool-versions", "helm 1.2.3\ngolang {}\n", "go1.99.1", True),
        ("build/common.mk", "K8S_GO_VERSION = {}\n", "go1.99.1", True),
        ("versions.yaml", "- version: 1.99.7\n- version: {}\n", "go1.99.1", False),
        ("Makefile", "LINT := v1.99.1\nexport GOTOOLCHAIN ?= go{}\n", "go1.99.1", True),
        (".go-version", "{}\n", "go1.99.0", False),
    ],
)
async def test_toolchain_that_a_script_takes_from_a_file_follows_that_file(desk, name, text, setting, follows):
    async def patches(which):
        await desk.follower.check()
        needs = getattr(desk.projects.all()[0], which)
        return {int(need.name.split(".")[-3]) for need in needs if "-go1.99." in need.name}

    desk.start({**module(1, prefix="server/"), name: text.format("1.99.1")}, project="server")
    command = GoCommand(desk.clone / "server", ["build"], {"GOTOOLCHAIN": setting, "GOENV": "off"})
    mode = BuildMode.of(command, command.find_files())
    desk.projects.use(str(command.directory), BuildSettings(toolchain=setting), mode=mode)
    desk.projects.use(str(command.directory), BuildSettings())  # A plain build does not undo that.
    for patch, ref in enumerate(["tag v1.0.0", "tag v1.1.0", "branch release", "status"], 2):
        desk.commit({name: text.format(f"1.99.{patch}")})
        git(desk.remote, *ref.split())
    git(desk.clone, "fetch", "-q")
    assert (await patches("fetched"), await patches("rest")) == (({5}, {1, 3, 4, 5}) if follows else (set(), set()))
    git(desk.clone, "merge", "-q")
    assert await patches("build") == ({1, 5} if follows else {int(setting[-1])})


async def test_members_are_listed_for_a_limited_number_of_workspaces(desk):
    names = "go.mod", "go.work", "go.work.sum"
    workspaces = {f"{number}/{name}": "\n" for number in range(MAX_WORKSPACES + 1) for name in names}
    desk.start({**module(1), **workspaces})
    reader = CommitReader(Repository.containing(desk.clone), os.environ, timeout=60)
    tracked = await reader.tracked_modules(output(desk.clone, "rev-parse", "HEAD").strip())
    counts = [len(item.member_blobs) for item in tracked if item.member_blobs is not None]
    assert counts == [1] * MAX_WORKSPACES + [0]
