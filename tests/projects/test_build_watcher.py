"""The node learns of a project from a real build that makes no request."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest
import trio

from tests.api.test_go_sessions import go, project
from tests.polling import wait_until
from tests.projects.samples import QUICK
from tests.world import WIDGET

pytestmark = [pytest.mark.go, pytest.mark.posix("the build waits for a shell script")]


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
    async with world.node(replicate="own", environ={"PATH": os.environ["PATH"]}) as node:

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
        assert (await node.status())["commands"] == []
        assert [entry["directory"] for entry in (await node.control("GET", "projects"))["projects"]] == [str(mine)]
