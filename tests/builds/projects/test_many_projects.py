"""A repository with many modules and worktrees costs little, and displaces nothing."""

from __future__ import annotations

import json
import os
import random
import threading
import time
from dataclasses import replace

import pytest

from p2pmods.builds.projects import follower, project_read_threads
from p2pmods.builds.projects.git import commits
from p2pmods.builds.projects.known import projects_file
from p2pmods.builds.projects.known.registry import BuildSettings, Committed, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.values.private_lists import PrivateLists
from p2pmods.go.gocmd.project import GoFiles
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.protocol.replication.needs import Need
from simulations.virtual.git_repos import git
from tests.builds.projects.desk import H1, module
from tests.builds.projects.samples import QUICK, write_files

PLAIN = BuildSettings()
PRIVATE = BuildSettings((PrivateLists(*[Patterns("corp.example")] * 3, is_explicit=True),))


def start(home, **limits):
    return Projects(home, time.time, ProjectLimits(**limits), is_followed=True)


def needs(number):
    listed = (Need(f"example.org/lib@v1.{number}.0.zip", H1),)
    return Needs(listed, listed)


def directory_in(repository, name):
    (repository / ".git" / "objects").mkdir(parents=True, exist_ok=True)
    (repository / name).mkdir(exist_ok=True)
    return str(repository / name)


def record_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)

    def spy(*arguments, **options):
        calls.append(arguments)
        return original(*arguments, **options)

    monkeypatch.setattr(owner, name, spy)
    return calls


def test_large_repositories_and_loose_directories_displace_no_repository(tmp_path):
    chance = random.Random(0)
    projects = start(tmp_path, max_projects=3, max_repository_directories=8, max_directories=15)
    service = [directory_in(tmp_path / "service", name) for name in "ab"]
    others = [directory_in(tmp_path / chance.choice("xy"), str(number)) for number in range(30)]
    others += [str(tmp_path / f"loose{number}") for number in range(6)]
    chance.shuffle(others)
    with projects.batch():
        for directory in service + others:
            projects.use(directory, PLAIN)
            projects.update(directory, needs(1))
            assert projects.find(directory)
    kept = {project.directory for project in start(tmp_path).all()}
    assert kept >= set(service)
    assert 10 < len(kept) <= 15


def test_list_is_written_once_for_many_changes_and_equal_needs_stay_one_object(tmp_path, monkeypatch):
    monkeypatch.setattr(projects_file, "MAX_FULL_ENTRIES", 4)
    projects = start(tmp_path)
    projects.use(str(tmp_path), PLAIN, needs(0))
    writes = record_calls(monkeypatch, projects_file.ProjectsFile, "write")
    with projects.batch():
        for number in range(12):
            directory = directory_in(tmp_path / "mono", str(number))
            projects.add(directory, PLAIN, Needs(), is_local=False)
            projects.update(directory, needs(number % 3))
            committed = Committed(modules={"mono": frozenset("ab")})
            projects.update_commits(directory, needs(1).listed, needs(2).listed, committed)
    assert len(writes) == 1
    assert start(tmp_path).all() == projects.all()
    for known in (projects.all(), start(tmp_path).all()):
        assert len({id(some) for project in known for some in project.lists.values() if some}) == 3
    entries = json.loads((tmp_path / DeclaredFile.PROJECTS.file_name).read_text())["projects"]
    assert [bool(entry["listed"]) for entry in entries] == [False] * 9 + [True] * 4


@pytest.mark.parametrize("seed", range(3))
def test_crash_loses_no_project_no_choice_and_no_private_pattern(tmp_path, seed):
    def choices(known):
        described = [(item.id, item.settings, item.is_added, item.is_local, item.location) for item in known.all()]
        return set(described), known.exclusions.items

    chance, projects, journal = (
        random.Random(seed),
        start(tmp_path),
        tmp_path / DeclaredFile.PROJECTS_JOURNAL.file_name,
    )
    with projects.batch():
        for _ in range(25):
            before = journal.read_bytes() if journal.exists() else b""
            directory = directory_in(tmp_path / chance.choice("xyz"), chance.choice("abc"))
            settings, action = chance.choice([PLAIN, PRIVATE]), chance.random()
            if action < 0.1:
                projects.remove(directory)
            elif action < 0.4:
                projects.add(directory, settings, needs(1), is_local=action < 0.2)
            else:
                projects.use(directory, settings, needs(2))
            with journal.open("ab") as file:  # The crash damages a line, or leaves the previous journal.
                file.write(before[:30] + chance.choice([b"", b"\0\n"]) if file.tell() else before)
            assert choices(start(tmp_path)) == choices(projects)


@pytest.mark.slow
@pytest.mark.posix("the tests run Git with a Unix PATH")
async def test_worktrees_share_their_reads_but_each_follows_its_own_branch(desk, monkeypatch):
    desk.start({name: text for n in range(5) for name, text in module(n, prefix=f"m{n}/").items()}, project="m0")
    git(desk.remote, "checkout", "-q", "-b", "topic")
    desk.push_and_fetch(module(9, prefix="m0/"))
    for name in ("one", "two", "topic"):
        git(desk.clone, "worktree", "add", "-q", "-b", name, f"../{name}", "trunk")
        for number in range(5):
            desk.projects.use(str(desk.home / name / f"m{number}"), PLAIN)
    parses = record_calls(monkeypatch, GoFiles, "read")
    commands = record_calls(monkeypatch, commits.CommitReader, "_git")
    monkeypatch.setattr(project_read_threads, "_SAMPLE_INTERVAL", 60)  # A second thread might repeat a read.
    await desk.follower.check()
    assert len(parses) == 5
    assert [command[1] for command in commands].count("for-each-ref") == 1
    assert len(commands) < 18
    assert len({id(project.rest) for project in desk.projects.all()}) == 1
    upgraded = [project.directory for project in desk.projects.all() if needs(9).listed[0] in project.fetched]
    assert upgraded == [str(desk.home / "topic" / "m0")]


def test_report_after_a_restart_must_read_only_the_changed_trees(desk, monkeypatch):
    monkeypatch.setattr(follower, "_TIME_RESOLUTION", 0)
    monkeypatch.setattr(follower, "MAX_UNHURRIED_TREES", 0)
    for name in ("same", "changed"):
        desk.projects.use(str(write_files(desk.home / name, module(1))), PLAIN)
    desk.follower.check_trees()
    changed = str(write_files(desk.home / "changed", module(1, 2)))
    restarted = follower.Follower(start(desk.home), desk.follower.environ, QUICK)
    assert restarted.check_trees(timeout=0) == {changed}
    assert restarted.check_trees(timeout=600) == set()
    assert needs(2).listed[0] in start(desk.home).find(changed).build


@pytest.fixture
def timeouts_passed(monkeypatch):
    """An event that is set once visits have lasted for 60 samples of 5 ms."""
    passed, samples, sample = threading.Event(), [], project_read_threads._Visit.sample

    def count(visit):
        sample(visit)
        samples.append(visit)
        if len(samples) >= 60:
            passed.set()

    monkeypatch.setattr(project_read_threads, "_SAMPLE_INTERVAL", 0.005)
    monkeypatch.setattr(project_read_threads._Visit, "sample", count)
    yield passed
    passed.set()


@pytest.mark.slow
def test_long_computation_is_not_a_dead_disk(timeouts_passed):
    def compute(_directory):
        while not timeouts_passed.is_set():
            module(*range(100))

    assert DirectoryVisitor(0.2).visit_all(["busy"], compute) == set()


def test_waiting_for_the_list_is_not_a_dead_disk(desk, timeouts_passed):
    desk.projects.use(str(write_files(desk.clone, module(1))), PLAIN)
    desk.projects.on_changed.append(lambda _modules: timeouts_passed.wait(30))  # This runs with the list's lock.
    follower.Follower(desk.projects, desk.follower.environ, replace(QUICK, directory_timeout=0.2)).check_trees()
    assert (timeouts_passed.is_set(), desk.projects.all()[0].problem) == (True, "")


def test_report_does_not_wait_for_a_slow_disk_or_for_an_earlier_check(desk, monkeypatch):
    slow = str(write_files(desk.clone, module(1)))
    desk.projects.use(slow, PLAIN)
    release, read = threading.Event(), follower.read_working_tree
    monkeypatch.setattr(project_read_threads._Visit, "sample", lambda _visit: None)  # It keeps making progress.
    monkeypatch.setattr(follower, "read_working_tree", lambda *arguments: release.wait(30) and read(*arguments))
    impatient = follower.Follower(desk.projects, desk.follower.environ, replace(QUICK, directory_timeout=0.05))
    assert [impatient.check_trees(timeout=0), impatient.check_trees(timeout=0)] == [{slow}, {slow}]
    release.set()
    assert impatient.check_trees() == set()
    assert desk.projects.all()[0].build


@pytest.mark.slow
@pytest.mark.posix("the tests run Git with a Unix PATH")
def test_detached_member_does_not_make_a_workspace_an_old_checkout(desk):
    desk.start(module(1))
    desk.projects.use(str(write_files(desk.home, {"go.work": "go 1.21\nuse ./clone\n"})), PLAIN)
    git(desk.clone, "checkout", "-q", "--detach")
    os.utime(desk.clone / ".git" / "HEAD", (time.time() + 60,) * 2)
    desk.follower.check_trees()
    assert [project.directory for project in desk.projects.all() if project.checked_out_at] == [str(desk.clone)]
