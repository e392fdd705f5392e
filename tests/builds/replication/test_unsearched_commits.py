"""A commit that the node cannot search may name private patterns, so the paths that only it needs are not sent."""

from __future__ import annotations

import pytest
import trio

from p2pmods.go.gomod.module import ModuleVersion
from simulations.virtual.git_repos import git
from tests.builds.projects.samples import add_project, project_files, write_files
from tests.builds.replication.replicas import GADGET, wait_kept

pytestmark = [pytest.mark.slow, pytest.mark.posix("the tests run Git with a Unix PATH")]

SECRET = ModuleVersion("corp.example/lib", "v1.0.0")
OLD = ModuleVersion("old.example/lib", "v1.0.0")
WELL_KNOWN = ModuleVersion("golang.org/x/text", "v0.1.0")  # The keeper requests it after the others.
MAX_BLOB_SIZE = 1024  # The clone lacks larger files until it checks them out.


def commit(directory, files):
    write_files(directory, files)
    git(directory, "add", ".")
    git(directory, "commit", "-qm", "change")


def clone_partially(world):
    origin = world.directory / "origin"
    origin.mkdir()
    git(origin, "init", "-qb", "main")
    git(origin, "config", "uploadpack.allowFilter", "true")
    commit(origin, project_files(world, OLD))
    git(world.directory, "clone", "-q", f"--filter=blob:limit={MAX_BLOB_SIZE}", origin.as_uri(), "shop")


def push_and_fetch(world, branch, script):
    origin = world.directory / "origin"
    git(origin, "checkout", "-qB", branch)
    commit(origin, project_files(world, SECRET, GADGET, WELL_KNOWN) | {"Makefile": script})
    git(origin, "checkout", "-q", "main")
    git(world.directory / "shop", "fetch", "-q")


async def sent_modules(world, node, *awaited):
    for module in (*awaited, WELL_KNOWN):
        await wait_kept(node, module)
    await node.wait_proven()
    return {module for module in (OLD, SECRET, GADGET) if world.request_count(module.path)}


@pytest.mark.parametrize("branch", ["main", "topic"])
@pytest.mark.parametrize("is_searchable", [False, True])
async def test_commits_new_paths_are_sent_only_once_it_has_been_searched(world, cluster, branch, is_searchable):
    for module in OLD, SECRET, GADGET, WELL_KNOWN:
        world.publish(module)
    script = "export GOPRIVATE=corp.example\n" + ("" if is_searchable else "\n" * MAX_BLOB_SIZE)
    await trio.to_thread.run_sync(clone_partially, world)
    await trio.to_thread.run_sync(push_and_fetch, world, branch, script)
    node = await cluster.start("ann", replicate="own")
    shop = await add_project(world, node, OLD, action="use")
    if not is_searchable:
        assert await sent_modules(world, node, OLD) == {OLD}
        await trio.to_thread.run_sync(git, shop, "merge", "-q", f"origin/{branch}")
    assert await sent_modules(world, node, OLD, GADGET) == {OLD, GADGET}
