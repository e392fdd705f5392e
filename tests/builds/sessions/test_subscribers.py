"""What projects, background work and the shared build cache learn from the watcher of a whole node."""

from __future__ import annotations

import math
import threading
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock

import pytest
import trio
import trio.lowlevel

from p2pmods.base.concurrency.foreground import Foreground
from p2pmods.builds.sessions import build_processes
from p2pmods.builds.sessions.build_watcher import BuildWatcher
from p2pmods.builds.sessions.session import TOKEN_PREFIX
from p2pmods.config.state.build_cache_switch import FILE_NAME, enable
from p2pmods.features.build_cache.command_history import CommandHistory
from p2pmods.features.build_cache.limits import BuildCacheLimits
from p2pmods.features.build_cache.service import BuildCache
from p2pmods.go.gomod.module import ModuleVersion
from tests.builds.projects.samples import HASH, QUICK, add_project, write_files
from tests.builds.replication.replicas import wait_kept
from tests.builds.sessions.held_commands import on_recorded, path_with_waiting_git
from tests.go_commands import go, on_linux, project
from tests.polling import wait_until
from tests.sessions import sums
from tests.world import open_cluster

pytestmark = [pytest.mark.slow, pytest.mark.go, on_linux]

LIB = ModuleVersion("github.com/corp/lib", "v1.0.0")
BUILD = "build -mod=mod"
on_and_off = pytest.mark.parametrize("has_build_cache", [False, True])


class Laptop:
    """A node without periodic scans, and a log of what it has done. Commands are listed by their directories."""

    def __init__(self, cluster, monkeypatch):
        self.cluster = cluster
        self.world = world = cluster.world
        self.inspected, self.recorded, self.downloaded, self.periods, self.subscriptions = [], [], [], [], []
        self.temporary = write_files(world.directory / "tmp", {"other": ""})
        self.environ = {"GOMODCACHE": str(world.directory / "mod"), "TMPDIR": str(self.temporary), "GOENV": "off"}
        (world.directory / "mod" / "cache" / "vcs").mkdir(parents=True)
        world.limits = replace(
            world.limits,
            projects=replace(QUICK, build_poll_interval=0.05, build_scan_interval=3600, directory_timeout=0.3),
            build_cache=BuildCacheLimits(disabled_poll_interval=0.05, scan_interval=3600, max_scan_gap=3600),
        )
        monkeypatch.setattr(build_processes, "_MAX_RECENT", 1000)  # Other tests start processes too.
        monkeypatch.setattr("p2pmods.builds.sessions.build_watcher.temporary_directory", self._own_directory)
        # The waiting Git keeps forking, and each fork would lead a scan to its `go` command.
        name = build_processes.process_name
        monkeypatch.setattr(build_processes, "process_name", lambda pid: name(pid).replace("git", "sh"))
        on_recorded(monkeypatch, lambda command: self.recorded.append(command.directory))
        before(monkeypatch, build_processes, "read_go_command", lambda go, _: self.inspected.append(go.cwd()))
        before(monkeypatch, CommandHistory, "add", lambda _, period: self.periods.append(period))
        before(monkeypatch, BuildWatcher, "subscribed", lambda _, new: self.subscriptions.append(new))

    def _own_directory(self, settings, environ):
        """Keep the builds of other tests from causing scans, which would hide a missing one."""
        directory = build_processes.temporary_directory(settings, environ)
        return directory if directory.is_relative_to(self.world.directory) else self.world.directory / "elsewhere"

    async def start(self, *, has_build_cache, **settings):
        self.client = await self.cluster.start("ann", replicate="own", environ=self.environ, mesh=False, **settings)
        self.node = self.client.node
        projects = self.node.commands.projects.projects
        projects.on_git_download.append(lambda command: self.downloaded.append(command.directory))
        if has_build_cache:
            enable(self.node.config.data, trimpath=False)
        await wait_until(lambda: len(self.subscriptions) == 1 + has_build_cache)

    @asynccontextmanager
    async def running(self, name, line=BUILD, **options):
        """Run a command in a new project, and yield its directory. It waits for Git until the block ends."""
        module = ModuleVersion(f"github.com/corp/{name}", "v1.0.0")  # Commands must not wait for each other's locks.
        directory = project(self.world, [module], name, go_sum="")
        shell = {"PATH": path_with_waiting_git(self.world.directory), "DONE": str(directory / "done")}
        shell |= {"GOPRIVATE": "github.com", "GOCACHE": str(directory / "cache"), **self.environ, **options}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(go, self.client, directory, line, check=False, **shell))
            try:
                yield directory
            finally:
                (directory / "done").touch()

    def periods_of(self, directory):
        return [period for period in self.periods if period.cache == str(directory / "cache")]

    def distrusts_all_caches_at(self, moment):
        doubts = [period for period in self.periods if period.cache is None and not period.is_ordinary]
        return any(period.start <= moment <= period.end for period in doubts)


def before(monkeypatch, owner, name, listener):
    """Call `listener` with the positional arguments before each call of a function."""
    function = getattr(owner, name)

    def call(*arguments, **options):
        listener(*arguments)
        return function(*arguments, **options)

    monkeypatch.setattr(owner, name, call)


@pytest.fixture
async def laptop(world, monkeypatch):
    monkeypatch.setattr(BuildCache, "follow", AsyncMock())  # This and `describe_build` would run more commands.
    describe = AsyncMock(side_effect=lambda _go, command, *_: command.directory)
    monkeypatch.setattr("p2pmods.features.build_cache.subscriber.describe_build", describe)
    async with open_cluster(world) as cluster:
        yield Laptop(cluster, monkeypatch)


@on_and_off
async def test_command_that_uses_git_is_inspected_and_recorded_once(laptop, has_build_cache):
    await laptop.start(has_build_cache=has_build_cache)
    async with laptop.running("tidy", "mod tidy") as tidy:
        await wait_until(lambda: tidy in laptop.recorded)
        assert not laptop.node.foreground.is_compiling
        async with laptop.running("build") as build:
            await wait_until(lambda: build in laptop.recorded)
            assert laptop.downloaded == []
    await wait_until(lambda: {tidy, build} <= set(laptop.downloaded))
    assert sorted(laptop.downloaded) == sorted(laptop.recorded) == [build, tidy]
    assert laptop.inspected.count(str(tidy)) == 1
    assert (len(laptop.periods_of(build)), laptop.periods_of(tidy)) == (has_build_cache, [])


@on_and_off
async def test_background_downloads_wait_for_a_build(laptop, world, monkeypatch, has_build_cache):
    module = world.publish()
    await laptop.start(has_build_cache=has_build_cache)
    async with laptop.running("build") as build:
        await wait_until(lambda: build in laptop.recorded)
        assert laptop.node.foreground.is_compiling
        await add_project(world, laptop.client, module)
        checks = []
        is_compiling = Foreground.is_compiling.fget
        monkeypatch.setattr(Foreground, "is_compiling", property(lambda it: checks.append(it) or is_compiling(it)))
        await wait_until(lambda: len(checks) > 2)
        assert set(checks) == {laptop.node.foreground}
    await wait_until(lambda: not laptop.node.foreground.is_compiling)
    await wait_kept(laptop.client, module)


@on_and_off
async def test_build_under_the_wrapper_or_with_another_proxy_is_not_recorded(laptop, has_build_cache):
    await laptop.start(has_build_cache=has_build_cache)
    async with laptop.running("other", GOPROXY="off") as other:
        await wait_until(lambda: str(other) in laptop.inspected)
        async with laptop.running("plain", "mod tidy") as plain:
            await wait_until(lambda: plain in laptop.recorded)
            assert not laptop.node.foreground.is_compiling
            async with laptop.running("wrapped", GOPROXY=f"{laptop.node.url}/{TOKEN_PREFIX}{'a' * 32}"):
                await wait_until(lambda: laptop.node.foreground.is_compiling)
    await wait_until(lambda: plain in laptop.downloaded and not laptop.node.foreground.is_compiling)
    assert laptop.recorded == laptop.downloaded == [plain]


async def test_download_of_named_modules_is_reported_without_its_project(laptop):
    await laptop.start(has_build_cache=False)
    async with laptop.running("named", f"mod download {LIB}") as named:
        await wait_until(lambda: str(named) in laptop.inspected)
        async with laptop.running("tidy", "mod tidy") as tidy:
            await wait_until(lambda: tidy in laptop.recorded)
    await wait_until(lambda: named in laptop.downloaded)
    assert laptop.recorded == [tidy]


async def test_clone_in_a_cache_is_kept_as_a_tool_and_its_private_paths_are_withheld(laptop, world):
    await laptop.start(has_build_cache=False, module_cache=laptop.environ["GOMODCACHE"])
    public, secret = world.publish(), "github.com/newco/secret"
    hooks = world.directory / "hooks"
    hooks.mkdir()
    await go(laptop.client, project(world, [public], "hooks/first"), "mod download", **laptop.environ)
    clone = project(world, [public, LIB], "hooks/repo", go_sum=f"{sums(world, [public])}{secret} v1.0.0 {HASH}\n")
    (clone / "Makefile").write_text("export GOPRIVATE = github.com/newco\n")
    shell = {"PATH": path_with_waiting_git(world.directory), "DONE": str(clone / "done"), **laptop.environ}
    shell |= {"GOPRIVATE": "github.com/corp", "PRE_COMMIT_HOME": str(hooks)}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(go, laptop.client, clone, BUILD, check=False, **shell))
        try:
            await wait_until(lambda: clone in laptop.recorded)
        finally:
            (clone / "done").touch()
    reports = laptop.node.commands.projects

    def used():
        return {need.name for caller, need in reports.used_files.recent() if caller.directory == str(clone)}

    await wait_until(lambda: f"{public}.zip" in used())
    assert reports.projects.find(str(clone)) is None
    assert not [name for name in used() if secret in name]
    assert laptop.node.commands.privacy.is_withheld(secret)


async def test_tool_is_reported_even_with_an_unwatched_module_cache(laptop, world):
    await laptop.start(has_build_cache=False)
    await scan_once(laptop)
    line = f"install {LIB}"
    async with laptop.running("tool", line, GOMODCACHE=str(world.directory / "unwatched")) as tool:
        await wait_until(lambda: touch_work_directory(laptop) and tool in laptop.recorded, interval=0.1)
    await wait_until(lambda: tool in laptop.downloaded)


def touch_work_directory(laptop):
    """Give the sign of a build that has already ended, and return its time."""
    (laptop.temporary / "go-build1").mkdir()
    moment = time.time_ns()
    (laptop.temporary / "go-build1").rmdir()
    return moment


async def scan_once(laptop):
    """Return after the watcher has examined all processes that exist now."""
    async with laptop.running("marker") as marker:
        await wait_until(lambda: marker in laptop.recorded)
    await wait_until(lambda: marker in laptop.downloaded)


async def test_shell_that_becomes_go_after_a_scan_is_found_by_its_use_of_git(laptop):
    await laptop.start(has_build_cache=False)
    script = 'touch ready; while [ ! -e start ]; do sleep 0.05; done; exec go "$@"'
    async with laptop.running("late", "mod tidy", program=("sh", "-c", script, "sh")) as late:
        await wait_until((late / "ready").exists)
        await scan_once(laptop)
        (late / "start").touch()
        await wait_until(lambda: late in laptop.recorded)


async def test_ordinary_build_is_trusted_only_while_it_is_known_to_run(laptop):
    await laptop.start(has_build_cache=True)
    async with laptop.running("build", GOPROXY="off") as build:
        [period] = await wait_until(partial(laptop.periods_of, build))
        for _ in range(3):  # The first scans may be due to signs of its start.
            seen_at = time.time_ns()
            await wait_until(lambda seen_at=seen_at: period.end > seen_at)
        assert period.is_ordinary
        assert period.start < seen_at < period.end < time.time_ns()


async def test_build_with_toolexec_is_distrusted_whenever_the_cache_is_turned_on(laptop):
    await laptop.start(has_build_cache=False)
    async with laptop.running("build", f"{BUILD} -toolexec=env") as build:
        await wait_until(lambda: build in laptop.recorded)
        seen_at = time.time_ns()
        enable(laptop.node.config.data, trimpath=False)
        [first] = await wait_until(partial(laptop.periods_of, build))
        (laptop.node.config.data / FILE_NAME).unlink()
        await wait_until(lambda: first.end < math.inf)
        enable(laptop.node.config.data, trimpath=False)
        [second] = await wait_until(lambda: laptop.periods_of(build)[1:])
        assert (second.is_ordinary, second.end) == (False, math.inf)
        assert second.start < seen_at
    await wait_until(lambda: second.end < math.inf)
    assert laptop.recorded == [build]


@pytest.mark.parametrize("has_own_directory", [False, True])
async def test_build_that_was_missed_makes_all_caches_doubtful(laptop, world, has_own_directory):
    await laptop.start(has_build_cache=True)
    if has_own_directory:  # It is watched once a build has used it.
        laptop.temporary = write_files(world.directory / "own", {"other": ""})
        async with laptop.running("first", GOPROXY="off", TMPDIR=str(laptop.temporary)) as first:
            await wait_until(partial(laptop.periods_of, first))
    moments = []

    def is_noticed():  # It is repeated, because the build of another test may be taken for the directory's owner.
        moments.append(touch_work_directory(laptop))
        return any(map(laptop.distrusts_all_caches_at, moments))

    await wait_until(is_noticed, interval=0.1)


async def test_late_scan_beside_a_build_makes_all_caches_doubtful(laptop, world):
    world.limits = replace(world.limits, build_cache=replace(world.limits.build_cache, max_scan_gap=0))
    await laptop.start(has_build_cache=True)
    async with laptop.running("build", GOPROXY="off") as build:
        await wait_until(partial(laptop.periods_of, build))
        await wait_until(partial(laptop.distrusts_all_caches_at, time.time_ns()))


async def test_build_on_a_stuck_disk_makes_all_caches_doubtful_and_is_found_later(laptop, monkeypatch):
    release = threading.Event()
    stuck_at = []

    def block(process, _environ):
        if process.cwd() == str(laptop.world.directory / "stuck"):
            stuck_at.append(time.time_ns())
            release.wait()

    before(monkeypatch, build_processes, "read_go_command", block)
    limits = laptop.world.limits
    laptop.world.limits = replace(limits, build_cache=replace(limits.build_cache, scan_interval=0.2))
    await laptop.start(has_build_cache=True)
    async with laptop.running("stuck", GOPROXY="off") as stuck:
        try:
            await wait_until(lambda: stuck_at and laptop.distrusts_all_caches_at(stuck_at[0]))
            for _ in range(2):  # By now, no new sign leads to the command.
                await wait_until(partial(laptop.distrusts_all_caches_at, time.time_ns()))
        finally:
            release.set()
        await wait_until(partial(laptop.periods_of, stuck))


async def test_cache_follows_only_builds_that_use_the_node_and_only_while_it_is_on(laptop):
    await laptop.start(has_build_cache=True)
    async with laptop.running("other", GOPROXY="off") as other:
        await wait_until(partial(laptop.periods_of, other))
    async with laptop.running("mine") as mine:
        [call] = await wait_until(lambda: BuildCache.follow.call_args_list)
        directory, process = call.args
        assert (directory, process.finished.is_set()) == (mine, False)
        (laptop.node.config.data / FILE_NAME).unlink()
        await wait_until(process.finished.is_set)
        assert laptop.node.foreground.is_compiling


async def test_turning_the_cache_off_evicts_its_packages(laptop, world, monkeypatch):
    limits = replace(world.limits.build_cache, scan_interval=0.05, cleanup_delay=0)
    world.limits = replace(world.limits, build_cache=limits)
    evictions = []
    before(monkeypatch, BuildCache, "_evict", evictions.append)
    await laptop.start(has_build_cache=True)
    await wait_until(lambda: evictions)
    evictions.clear()
    (laptop.node.config.data / FILE_NAME).unlink()
    await wait_until(lambda: evictions)


async def test_projects_have_no_subscriber_unless_they_are_kept(laptop):
    ann = await laptop.cluster.start("ann", replicate="off", environ=laptop.environ, mesh=False)
    laptop.client = ann
    enable(ann.node.config.data, trimpath=False)
    async with laptop.running("build") as build:
        await wait_until(lambda: BuildCache.follow.called and laptop.periods_of(build))
    assert (len(laptop.subscriptions), laptop.recorded) == (1, [])


async def test_build_that_never_connects_leaves_its_project_its_goproxy(laptop):
    await laptop.start(has_build_cache=False)
    company = "http://127.0.0.1:9"
    async with laptop.running("build", GOPROXY=f"{company},{laptop.node.url}") as build:
        await wait_until(lambda: build in laptop.recorded)
    known = laptop.node.commands.projects.projects.find(str(build))
    assert laptop.node.commands.privacy.project_proxies(known.settings.private)[0].url == company
