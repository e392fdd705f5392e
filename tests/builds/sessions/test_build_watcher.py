"""The node learns of a project from a real build that makes no request."""

from __future__ import annotations

import os
import shutil
import tempfile
import threading
from dataclasses import replace
from functools import partial

import pytest
import trio

from p2pmods.builds.sessions import build_processes, build_watcher
from p2pmods.builds.sessions.build_start_detector import PollingWatcher
from p2pmods.go.gomod.module import ModuleVersion
from tests.builds.projects.samples import QUICK, write_files
from tests.builds.sessions.held_commands import path_with_waiting_git
from tests.go_commands import go, on_linux, project
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("the build waits for a shell script")]


async def test_build_with_a_warm_module_cache_adds_its_project_if_it_uses_the_node(world):
    world.publish()
    world.limits = replace(world.limits, projects=replace(QUICK, build_poll_interval=0.05, build_scan_interval=0.5))
    mine, other = project(world, [WIDGET], "mine"), project(world, [WIDGET], "other")
    done = world.directory / "done"
    (tool := world.directory / "wait").write_text(
        f'#!/bin/sh\nwhile [ ! -e {done} ]; do sleep 0.05; done\nexec "$@"\n'
    )
    tool.chmod(0o755)
    shared = {"GOMODCACHE": str(world.directory / "cache"), "GOPRIVATE": "corp.example"}
    # `go` may be a launcher. After its exec, the node notices the build only by its work directory.
    environ = {"PATH": os.environ["PATH"], "TMPDIR": tempfile.gettempdir()}
    async with world.node(replicate="own", environ=environ) as node:

        async def build(directory, **env):
            await go(node, directory, f"build -toolexec={tool} .", **shared, **env)

        await go(node, mine, "mod download", **shared, GOPROXY=world.upstream.url)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: build(other, GOPROXY=world.upstream.url))
            nursery.start_soon(build, mine)
            try:
                (known,) = await wait_until(node.node.commands.projects.projects.all)
            finally:
                done.touch()
        assert (known.directory, str(known.settings.private[0].no_proxy)) == (str(mine), "corp.example")
        assert (await node.status())["private"]["shells"] == ["corp.example"]
        assert (await node.status())["commands"] == []
        assert [entry["directory"] for entry in (await node.control("GET", "projects"))["projects"]] == [str(mine)]


async def test_each_build_adds_its_way_of_building_although_another_one_is_stuck(world, monkeypatch):
    tool = world.publish(ModuleVersion("example.org/tool", "v1.0.0"))
    world.limits = replace(world.limits, projects=replace(QUICK, build_poll_interval=0.05, build_scan_interval=0.5))
    mine, stuck = project(world, [world.publish()], "mine"), project(world, [], "stuck")
    tools = project(world, [WIDGET, tool], "mine/tools")
    done = world.directory / "done"
    (wait := world.directory / "wait").write_text(
        f'#!/bin/sh\nwhile [ ! -e {done} ]; do sleep 0.05; done\nexec "$@"\n'
    )
    wait.chmod(0o755)
    is_stuck, release, read = threading.Event(), threading.Event(), build_processes.read_go_command

    def read_or_block(process, environ):
        if process.cwd() == str(stuck):
            is_stuck.set()
            release.wait()
        return read(process, environ)

    monkeypatch.setattr(build_processes, "read_go_command", read_or_block)
    cache = str(world.directory / "cache")
    async with world.node(replicate="own", environ={"PATH": os.environ["PATH"]}) as node:

        async def build(directory, flags):
            await go(node, directory, f"build {flags} -toolexec={wait} .", GOMODCACHE=cache)

        def has_both_modes():
            known = node.node.commands.projects.projects.find(str(mine))
            return known is not None and set(map(str, known.modes)) == {"", "-modfile=tools/go.mod"}

        await go(node, tools, "mod download", GOMODCACHE=cache, GOPROXY=world.upstream.url)
        async with trio.open_nursery() as nursery:
            try:
                nursery.start_soon(build, stuck, "")
                await wait_until(is_stuck.is_set)
                nursery.start_soon(build, world.directory, "-C mine -modfile=tools/go.mod")
                nursery.start_soon(build, mine, "")
                await wait_until(has_both_modes)
                (report,) = (await node.control("GET", "projects"))["projects"]
            finally:
                done.touch()
                release.set()
        assert (report["directory"], report["modules"]) == (str(mine), 2)


@pytest.mark.parametrize("has_inotify", [True, False])
async def test_command_that_only_talks_to_git_adds_its_project(world, monkeypatch, has_inotify):
    if not has_inotify:
        monkeypatch.setattr(build_watcher, "open_watcher", PollingWatcher)
    world.limits = replace(world.limits, projects=replace(QUICK, build_poll_interval=0.05, build_scan_interval=3600))
    cache = world.directory / "not" / "created" / "yet"
    environ = {"PATH": path_with_waiting_git(world.directory), "GOMODCACHE": str(cache)}
    async with world.node(replicate="own", environ=environ) as node:
        ended = []
        node.node.commands.projects.projects.on_git_download.append(ended.append)
        for name in ("first", "after-clean"):
            ended.clear()
            mine = project(world, [], name)
            done = mine / "done"
            get = partial(go, node, mine, "get github.com/corp/lib@v1.0.0", check=False)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(get, **environ, GOPRIVATE="github.com", DONE=str(done)))
                try:
                    await wait_until(partial(node.node.commands.projects.projects.find, str(mine)))
                finally:
                    done.touch()
            await wait_until(lambda: ended)
            shutil.rmtree(cache)
        assert (await node.status())["commands"] == []


@on_linux
async def test_build_with_its_own_temporary_directory_is_noticed_without_a_periodic_scan(world):
    world.limits = replace(world.limits, projects=replace(QUICK, build_poll_interval=0.05, build_scan_interval=3600))
    script = 'TMPDIR="$(mktemp -d "$PWD/tmp.XXXXXX")"; export TMPDIR; go env GOOS; exec go "$@"'
    settings = write_files(world.directory / "settings", {"env": ""}) / "env"
    async with world.node(replicate="own", environ={"PATH": os.environ["PATH"], "GOENV": str(settings)}) as node:

        async def is_noticed(directory):
            await go(node, directory, "build", program=("sh", "-c", script, "sh"), GOENV=str(settings))
            return node.node.commands.projects.projects.find(str(directory))

        for name in ("first", "second"):  # The scan at the node's start may find the first one.
            await wait_until(partial(is_noticed, project(world, [], name)))
