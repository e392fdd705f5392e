"""The node remembers for 30 days what its commands used, and names nothing that a withheld project used."""

from __future__ import annotations

import json
import os
import random
import threading

import pytest
import trio

from p2pmods.builds.projects.git.location import locate
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.builds.projects.retention import used_files
from p2pmods.builds.projects.retention.used_files import UsedFiles
from p2pmods.builds.sessions.session import Session
from p2pmods.config.values.private_lists import PrivateLists
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.proxy.ingest.fetch_result import FetchResult
from p2pmods.store.trust.evidence import SourceKind

DAY = 86400
H1 = "h1:" + "A" * 43 + "="
LIMITS = ProjectLimits()


class Laptop:
    def __init__(self, data):
        self.data = data
        self.has_consent = True
        self.now = 20_000.0 * DAY
        self.restart()

    def restart(self):
        self.projects = Projects(self.data, lambda: self.now, LIMITS)
        self.used = UsedFiles(self.data, self.projects, None, lambda: self.now, LIMITS, lambda: self.has_consent)

    def path(self, name):
        (self.data / name).mkdir(parents=True, exist_ok=True)
        return os.path.normcase(os.path.realpath(self.data / name))

    async def serve(self, number, directory, private=()):
        key = FileKey(ModuleVersion("example.org/lib", f"v1.{number}.0"), FileKind.ZIP)
        path = self.path(directory)
        session = Session(directory=path, location=locate(path), private=private) if directory else None
        self.used.record_file(session, FetchResult(key, SourceKind.STORE, 1, "", H1, True, True, b"", None))
        await self.used.update()

    def announced(self):
        return {int(need.name.split(".")[-3]) for _, need in self.used.shared(lambda _: True)}

    def kept(self):
        return {int(need.name.split(".")[-3]) for _, need in self.used.recent()}


@pytest.mark.parametrize("seed", range(8))
async def test_announced_files_are_the_recent_ones_of_projects_that_are_not_withheld(tmp_path, seed):
    chance, laptop = random.Random(seed), Laptop(tmp_path)
    uses, withheld = [], set()
    for _ in range(40):
        action, project = chance.random(), chance.choice("abcd")
        if action < 0.6:
            number, directory = chance.randrange(10), chance.choice([project, f"{project}/cmd", ""])
            await laptop.serve(number, directory)
            uses.append((number, directory[:1], laptop.now))
        elif action < 0.64:
            laptop.projects.add(laptop.path(project), BuildSettings(), Needs(), is_local=True)
            withheld.add(project)
        elif action < 0.68:
            laptop.projects.remove(laptop.path(project))
            withheld.add(project)
        elif action < 0.8:
            laptop.restart()
        else:
            laptop.now += chance.randrange(20) * DAY
        hidden = withheld | {""} if withheld else set()
        recent = {number for number, name, at in uses if laptop.now - at <= 30 * DAY and name not in hidden}
        assert laptop.announced() == recent


async def test_repeated_command_writes_nothing_and_no_password_is_saved(tmp_path):
    laptop = Laptop(tmp_path)
    private = (PrivateLists(Patterns("corp.example"), goproxy="https://me:secret@proxy"),)
    await laptop.serve(1, "shop", private)
    version = laptop.used.version
    await laptop.serve(1, "shop", private)
    assert (laptop.used.version, "secret" in (tmp_path / "used.json").read_text()) == (version, False)
    laptop.restart()
    assert laptop.used.recent()[0][0].private[0].hides("corp.example/lib")


async def test_use_from_before_the_consent_is_kept_but_never_announced(tmp_path):
    laptop = Laptop(tmp_path)
    laptop.has_consent = False
    await laptop.serve(1, "shop")
    laptop.has_consent = True
    laptop.restart()
    assert (laptop.announced(), laptop.kept()) == (set(), {1})
    assert [item["days"] for item in json.loads((tmp_path / "used.json").read_text())] == [{}]


@pytest.mark.parametrize("has_consent", [False, True])
async def test_local_project_keeps_its_tools_and_a_removed_one_does_not(tmp_path, has_consent):
    laptop = Laptop(tmp_path)
    laptop.has_consent = has_consent
    await laptop.serve(1, "local")
    await laptop.serve(2, "removed")
    laptop.projects.add(laptop.path("local"), BuildSettings(), Needs(), is_local=True)
    laptop.projects.remove(laptop.path("removed"))
    assert (laptop.announced(), laptop.kept()) == (set(), {1})


async def test_oldest_uses_are_forgotten_beyond_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(used_files, "MAX_FILES", 2)
    laptop = Laptop(tmp_path)
    for number in (1, 2, 1, 3):
        laptop.now += DAY
        await laptop.serve(number, "shop")
    assert laptop.announced() == {1, 3}


@pytest.mark.parametrize("text", ["{", "[1]", '[{"directory": "", "private": [], "days": {"../x 0 ": 1}}]'])
async def test_damaged_file_is_replaced(tmp_path, text):
    await trio.Path(tmp_path / "used.json").write_text(text)
    laptop = Laptop(tmp_path)
    await laptop.serve(1, "shop")
    laptop.restart()
    assert laptop.announced() == {1}


async def test_a_slow_first_reader_does_not_undo_a_newer_use(tmp_path, monkeypatch):
    laptop = Laptop(tmp_path)
    is_loading, is_served = threading.Event(), threading.Event()

    def locate_slowly(*_):
        if not is_loading.is_set():
            is_loading.set()
            is_served.wait(0.2)  # This times out if the writer waits for the reader, as it should.
        return {}

    monkeypatch.setattr(used_files, "read_all", locate_slowly)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.to_thread.run_sync, laptop.used.recent)
        await trio.to_thread.run_sync(is_loading.wait)
        await laptop.serve(1, "shop")
        is_served.set()
    assert laptop.kept() == {1}


async def test_uses_of_a_withheld_project_stay_unknown_if_the_project_list_is_lost(tmp_path):
    laptop = Laptop(tmp_path)
    await laptop.serve(1, "secret")
    laptop.projects.remove(laptop.path("secret"))
    await laptop.used.update()
    (tmp_path / "projects.json").unlink()
    laptop.restart()
    assert laptop.announced() == set()


async def test_files_of_one_directory_share_their_caller(tmp_path):
    laptop = Laptop(tmp_path)
    for number in range(3):
        await laptop.serve(number, "a")
    assert len({id(caller) for caller, _ in laptop.used.recent()}) == 1


async def test_uses_outlast_a_clock_jump_but_not_a_week_of_work_after_they_expire(tmp_path):
    laptop = Laptop(tmp_path)
    await laptop.serve(0, "shop")
    start = laptop.now
    for day in range(1, 8):
        laptop.now = start + (100 + day) * DAY
        await laptop.serve(day, "shop")
        assert 0 not in laptop.announced()
        laptop.now = start
        laptop.restart()
        assert (0 in laptop.announced()) == (day < 7)
