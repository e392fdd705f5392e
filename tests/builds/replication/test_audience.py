"""No team learns of a local or removed repository, and only its own team learns of a private one.

Every build, branch and tool needs a version of its own, so an announced version shows where it came from. The model
knows which repository it created each directory for, and never looks at a path or at Git's files.
"""

from __future__ import annotations

import json
import math
import os
import random
import shutil
import time
from types import SimpleNamespace

import pytest

from p2pmods.builds.projects import follower
from p2pmods.builds.projects.git.location import locate, module_paths
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.requirements.needs import Needs, needs_of
from p2pmods.builds.projects.retention.inventory import KeptFile
from p2pmods.builds.projects.retention.needs_record import NeedsRecord
from p2pmods.builds.projects.retention.used_files import UsedFiles
from p2pmods.builds.replication.extras import Extras
from p2pmods.builds.replication.plan import Planner, Role, TeamView
from p2pmods.builds.sessions.session import Session
from p2pmods.config.privacy.privacy import PrivacyDecision
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.toolchain_selection import LocalGo
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.protocol.replication.needs import Need
from simulations.virtual.git_repos import git
from tests.builds.projects.desk import H1, module
from tests.builds.projects.samples import QUICK, write_files
from tests.scripts import require_git
from tests.seeds import seeds

pytestmark = [pytest.mark.slow, pytest.mark.posix("the tests run Git with a Unix PATH")]

TEAMS = tuple(
    PrivateSwarm(name, name[0].encode() * 32, patterns=Patterns(f"{name}.example")) for name in ("red", "blue")
)
NOTHING = {"red": set(), "blue": set()}


class Laptop:
    """The parts of a node that decide what it announces, with a store that has every file."""

    def __init__(self, home):
        self.home = home
        self.teams = TEAMS
        self.count = 0
        self.environ = {"PATH": os.environ["PATH"], "HOME": str(home), "GOENV": "off"}
        self.restart()

    def restart(self):
        self.projects = Projects(self.home, time.time, QUICK, is_followed=True)
        self.follower = follower.Follower(self.projects, self.environ, QUICK)
        self.used = UsedFiles(self.home, self.projects, None, time.time, QUICK, is_wanted=lambda: True)

    def write(self, directory, path="tools", stem="go"):
        """Write a module that needs the version `count`."""
        self.count += 1
        files = module(self.count)
        mod = files["go.mod"].replace("example.com/main", path)
        return write_files(self.home / directory, {f"{stem}.mod": mod, f"{stem}.sum": files["go.sum"]})

    async def build(self, directory, *flags):
        """Run a command that also uses the version `count`, which no go.sum lists."""
        self.count += 1
        command = GoCommand(directory, ["build", *flags], self.environ)
        files = command.find_files()
        self.projects.use(str(files.directory), BuildSettings(), needs_of(files.read()), BuildMode.of(command, files))
        session = Session(directory=str(directory.resolve()), location=locate(directory, [files]))
        self.used.record_file(session, SimpleNamespace(key=Need(f"example.org/lib@v1.{self.count}.0.zip").key, h1=H1))
        await self.used.update()

    def mark(self, directory, how):
        if how == "remove":
            self.projects.remove(str(directory))
        else:
            self.projects.add(str(directory), BuildSettings(), Needs(), is_local=how == "local")

    def announced(self):
        privacy = SimpleNamespace(
            shared=SharedPaths(swarms=self.teams), may_tell_peers=bool, for_project=lambda *_: PrivacyDecision()
        )
        inventory = SimpleNamespace(trim=bool, find=lambda needs: dict.fromkeys(needs, KeptFile(1, True)))
        store = SimpleNamespace(vanished=SimpleNamespace(names=frozenset, reported=frozenset))
        last_copies = SimpleNamespace(record=NeedsRecord, check_directories=lambda: None, irreplaceable=dict)
        extras = Extras(self.projects, self.used, privacy)
        planner = Planner(
            self.projects,
            self.follower,
            extras,
            inventory,
            last_copies,
            store,
            None,
            privacy,
            lambda: math.inf,
            False,
        )
        role = Role(announces=True, keeps=False)
        views = [
            TeamView(team.name, "me", "", role, {}, {}, frozenset(), team.patterns.matches) for team in self.teams
        ]
        return {
            team: {int(need.name.split(".")[-3]) for item in sets.values() for need in item.needs}
            for team, sets in planner.plan(views).announced.items()
        }

    async def settled(self):
        await self.follower.check()
        return self.announced()


@pytest.fixture
def laptop(tmp_path, monkeypatch):
    require_git()
    monkeypatch.setattr(follower, "installed_go", lambda _environ: LocalGo("1.25.0", "linux", "amd64"))
    monkeypatch.setattr(follower, "_TIME_RESOLUTION", 20_000_000)
    return Laptop(tmp_path)


def commit(directory):
    if not (directory / ".git").exists():
        git(directory, "init", "-q")
    git(directory, "add", ".")
    git(directory, "commit", "-q", "--allow-empty", "-m", "change")
    return directory


def worktree(repository, name):
    git(repository, "worktree", "add", "-q", f"../{name}")
    return repository.parent / name


class History:
    """Random work in three repositories, of which `red` and `blue` are private to the teams with those names."""

    def __init__(self, laptop, seed):
        self.laptop = laptop
        self.chance = random.Random(seed)
        self.sources = {}  # the repository of each version
        self.marks = {}
        self.trees = {}
        for name in ("red", "blue", "open"):
            self.trees[name] = [self.write(name, name, f"{name}.example/app")]

    def write(self, name, *arguments, **options):
        self.sources[self.laptop.count + 1] = name
        return self.laptop.write(*arguments, **options)

    async def build(self, name, *arguments):
        self.sources[self.laptop.count + 1] = name
        await self.laptop.build(*arguments)

    def mark(self, name, directory, how):
        self.laptop.mark(directory, how)
        if how != "add":
            self.marks[name] = how
        elif self.marks.get(name) == "remove":
            del self.marks[name]

    async def step(self, number):
        chance, laptop = self.chance, self.laptop
        name = chance.choice(list(self.trees))
        trees = self.trees[name]
        directory = tree = chance.choice(trees)
        action = chance.choice(["build", "mark", "mark", "worktree", "delete", "workspace", "modfile", "restart"])
        if chance.random() < 0.6:
            directory = self.write(name, tree / chance.choice(["tools", "cmd/gen"]))
        if chance.random() < 0.3 or (action == "mark" and directory != tree):
            commit(tree)
        if chance.random() < 0.3:
            (link := laptop.home / f"link{number}").symlink_to(directory)
            directory = link
        if action == "mark":
            self.mark(name, directory, chance.choice(["local", "remove", "add", "add"]))
        elif action == "worktree":
            trees.append(worktree(commit(tree), f"tree{number}"))
        elif action == "workspace":
            await self.build(name, write_files(laptop.home / f"work{number}", {"go.work": f"use {directory}\n"}))
        elif action == "modfile":
            self.write(name, directory, stem="extra")
            await self.build(name, self.write("open elsewhere", f"other{number}"), f"-modfile={directory}/extra.mod")
        elif action == "restart":
            laptop.restart()
        else:
            await self.build(name, directory)
            if action == "delete" and tree != trees[0]:
                git(trees[0], "worktree", "remove", "--force", str(tree))
                trees.remove(tree)

    def allowed(self, team):
        names = {team, "open", "open elsewhere"} - self.marks.keys()
        return {version for version, name in self.sources.items() if name in names}


@pytest.mark.parametrize("seed", seeds(2, first=2))
async def test_a_team_learns_of_exactly_the_repositories_that_it_may(laptop, seed):
    history = History(laptop, seed)
    for number in range(30):
        await history.step(number)
        announced = await laptop.settled() if history.chance.random() < 0.2 else laptop.announced()
        for team, versions in announced.items():
            assert versions <= history.allowed(team), number
    before = laptop.count
    for name, trees in history.trees.items():
        for tree in (*trees, worktree(commit(trees[0]), f"last-{name}")):
            await history.build(name, last := history.write(name, tree / "last"))
            project = laptop.projects.find(str(last))
            assert (project and project.is_local) == {"local": True, "remove": None, None: False}[
                history.marks.get(name)
            ]
    for team, versions in (await laptop.settled()).items():
        assert {version for version in history.allowed(team) if version > before} <= versions <= history.allowed(team)


@pytest.mark.parametrize("how", ["local", "remove"])
@pytest.mark.parametrize("where", ["app/tools", "fix", "deleted"])
async def test_mark_of_an_earlier_release_covers_the_repository(laptop, how, where):
    await laptop.build(laptop.write("open"))
    tools = laptop.write("app/tools")
    app = commit(laptop.write("app"))
    for directory in (app, tools, worktree(app, "fix"), worktree(app, "deleted")):
        await laptop.build(directory)
    await laptop.settled()
    shutil.rmtree(laptop.home / "deleted")
    saved, used = (json.loads((laptop.home / name).read_text()) for name in ("projects.json", "used.json"))
    del saved["exclusions"], saved["teams"]
    for caller in used:
        del caller["location"]
    for project in saved["projects"]:
        del project["location"], project["committed_location"], project["committed_modules"]
        project["local"] = project["added"] = project["directory"] == str(laptop.home / where)
    if how == "remove":
        saved["projects"] = [project for project in saved["projects"] if not project["local"]]
        saved["removed"] = [str(laptop.home / where)]
    write_files(laptop.home, {"projects.json": json.dumps(saved), "used.json": json.dumps(used)})
    laptop.teams = TEAMS[:1]
    laptop.restart()
    assert laptop.announced()["red"] <= {1, 2}
    assert await laptop.settled() == {"red": {1, 2}}


async def test_nested_module_that_was_marked_before_git_init_covers_the_repository(laptop):
    laptop.mark(laptop.write("app/tools"), "local")
    fix = worktree(commit(laptop.write("app")), "fix")
    assert laptop.projects.exclusions.covers(locate(fix)), "even before a command has used the repository"
    await laptop.build(fix)
    assert await laptop.settled() == NOTHING


@pytest.mark.parametrize("pointer", ["gitdir: /no\0where", "x" * 10_000], ids=len)
@pytest.mark.parametrize("marked", ["app", "fix"])
async def test_unreadable_worktree_is_not_a_way_out(laptop, pointer, marked):
    app = commit(laptop.write("app"))
    fix = write_files(worktree(app, "fix"), {".git": pointer})
    laptop.teams = TEAMS[:1]
    await laptop.build(app)
    await laptop.build(fix)
    laptop.mark(laptop.home / marked, "local")
    assert laptop.announced() == await laptop.settled() == {"red": set()}


async def test_private_module_that_was_never_built_decides_for_its_repository_even_after_leaving(laptop):
    laptop.write("app/server", "red.example/server")
    tools = laptop.write("app/tools")
    commit(tools.parent)
    await laptop.build(tools)
    assert laptop.announced() == NOTHING
    assert await laptop.settled() == {"red": {1, 2, 3}, "blue": set()}
    laptop.teams = (TEAMS[1], PrivateSwarm("red", bytes(32), team_id=bytes(32)))  # another team with the same name
    laptop.restart()
    assert await laptop.settled() == NOTHING


async def test_workspace_of_two_teams_is_announced_to_neither(laptop):
    for name in ("red", "blue"):
        laptop.write(name, f"{name}.example/app")
    await laptop.build(write_files(laptop.home / "work", {"go.work": "use ../red\nuse ../blue\n"}))
    assert await laptop.settled() == NOTHING


async def test_local_workspace_covers_the_repositories_below_it_but_not_the_others_that_it_uses(laptop):
    await laptop.build(commit(laptop.write("library")))
    git(commit(laptop.write("work/app")), "worktree", "add", "-q", "../../fix")
    laptop.mark(write_files(laptop.home / "work", {"go.work": "use ./app\nuse ../library\n"}), "local")
    await laptop.build(laptop.home / "fix")
    assert (await laptop.settled())["red"] == {1, 2}


@pytest.mark.parametrize("is_clone", [False, True])
async def test_commits_of_a_local_repository_are_not_announced_when_a_workspace_drops_it(laptop, is_clone):
    laptop.write("open")
    commit(laptop.write("remote" if is_clone else "app"))
    if is_clone:
        git(laptop.home, "clone", "-q", "remote", "app")
        commit(laptop.write("remote"))
        git(laptop.home / "app", "fetch", "-q")
    laptop.mark(laptop.home / "app", "local")
    await laptop.build(work := write_files(laptop.home / "work", {"go.work": "use ../open\nuse ../app\n"}))
    assert await laptop.settled() == NOTHING
    write_files(work, {"go.work": "use ../open\n"})
    laptop.follower.check_trees()
    assert laptop.announced()["red"] <= {1}
    assert (await laptop.settled())["red"] == {1}


async def test_submodule_in_a_worktree_of_a_bare_repository_is_covered(laptop):
    git(laptop.home, "clone", "-q", "--bare", str(commit(laptop.write("remote"))), "app.git")
    main, fix = (worktree(laptop.home / "app.git", name) for name in ("one", "two"))
    git(fix, "-c", "protocol.file.allow=always", "submodule", "add", str(commit(laptop.write("library"))))
    await laptop.build(fix / "library")
    laptop.mark(main, "remove")
    assert await laptop.settled() == NOTHING


async def test_mistyped_directory_does_not_remove_the_repository_around_it(laptop):
    await laptop.build(app := commit(laptop.write("app")))
    laptop.mark(app / "typo", "remove")
    assert (await laptop.settled())["red"] == {1, 2}


async def test_dotfiles_do_not_join_the_projects_in_a_home_directory(laptop, monkeypatch):
    monkeypatch.setenv("HOME", str(commit(laptop.home)))
    await laptop.build(laptop.write("open"))
    laptop.mark(laptop.write("scratch"), "remove")
    assert (await laptop.settled())["red"] == {1, 2}


@pytest.mark.parametrize(
    "text",
    [b"module a.b/c// x", b'// module x\nmodule "a.b/c"\r\n', b"module ( // x\n a.b/c\n)", b"<<<<<<<\nmodule a.b/c"],
)
def test_module_path_is_found_in_any_spelling(text):
    assert module_paths(text + b"\nmodule.example/x v1.0.0\nmodule " + b"//\n" * 100_000) == {"a.b/c"}


@pytest.mark.parametrize("damage", ["truncated", "directory"])
async def test_after_damage_only_the_repositories_that_were_added_again_are_announced(laptop, damage):
    await laptop.build(shared := commit(laptop.write("open")))
    laptop.mark(hidden := commit(laptop.write("app")), "local")
    file = laptop.home / "projects.json"
    if damage == "truncated":
        file.write_text(file.read_text()[:-1])
    else:
        file.unlink()
        file.mkdir()
    for _ in range(2):
        laptop.restart()
        assert laptop.projects.unconfirmed() == []
    assert await laptop.settled() == NOTHING
    laptop.mark(laptop.write("scratch"), "remove")
    laptop.mark(shared, "add")
    assert laptop.projects.unconfirmed() is None

    laptop.restart()
    await laptop.build(hidden)
    assert (await laptop.settled())["red"] == {1, 2}
    assert laptop.projects.unconfirmed() == [str(hidden)]


def damage_list(laptop):
    (laptop.home / "projects.json").write_text("{")
    laptop.restart()


async def test_after_damage_a_project_outside_a_repository_is_hidden(laptop):
    laptop.mark(hidden := laptop.write("app"), "local")
    damage_list(laptop)
    await laptop.build(hidden)
    assert await laptop.settled() == NOTHING


async def test_after_damage_an_added_workspace_is_hidden_once_it_uses_another_repository(laptop):
    laptop.write("open")
    laptop.mark(commit(laptop.write("app")), "local")
    damage_list(laptop)
    laptop.mark(work := write_files(laptop.home / "work", {"go.work": "use ../open\n"}), "add")
    assert (await laptop.settled())["red"] == {1}
    await laptop.build(write_files(work, {"go.work": "use ../open\nuse ../app\n"}))
    assert (await laptop.settled())["red"] <= {1}
