"""A command waits for an unresponsive Git host only if there is no copy of what it needs."""

from __future__ import annotations

import pytest

from p2pmods.base.concurrency.request_context import is_fail_fast
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.sources.upstream.errors import Unreachable, Unresponsive
from p2pmods.sources.upstream.goproxy_list import Upstream
from tests.builds.projects.samples import add_project
from tests.builds.replication.replicas import start, wait_private_copy
from tests.go_commands import go, project
from tests.mesh.private_modules import LIB, fetch_statuses
from tests.node.api.nested_modules import CHILD, PARENT, importing, publish
from tests.polling import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def silence(monkeypatch):
    """A function that makes the origin drop packets. It returns the paths for which the node then waits in full."""
    awaited = []

    async def search(_self, path, *_):
        if is_fail_fast():
            raise Unresponsive("version control", "does not respond")
        awaited.append(path)
        raise Unreachable("version control", "connection timed out")

    def start_outage():
        monkeypatch.setattr(Upstream, "_search", search)
        monkeypatch.setattr(Upstream, "fetch_file", lambda self, key, *_, **__: search(self, key.module.path))
        return awaited

    return start_outage


async def test_private_copy_is_served_without_waiting_for_the_origin(world, cluster, silence):
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    await add_project(world, ann, LIB)
    bob = await start(cluster, "bob", ann)
    await wait_private_copy(bob)
    await cluster.stop(ann)
    awaited = silence()
    assert await fetch_statuses(bob) == {200}
    assert awaited == []
    assert (await bob.get(f"/{LIB.path}/@v/v1.9.9.zip")).status_code != 200
    assert awaited == [LIB.path]


async def test_last_list_of_the_origin_does_not_hide_a_newer_version_on_a_teammate(world, cluster, silence):
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    bob = await start(cluster, "bob", ann)
    assert (await bob.get(f"/{LIB.path}/@v/list")).text.split() == [LIB.version]
    newer = ModuleVersion(LIB.path, "v1.9.0")
    world.publish(newer, recorded=False)
    assert await fetch_statuses(ann, newer) == {200}
    await wait_until(lambda: (signed := ann.node.store.manifests.read(newer)) and signed.manifest.zip_h1)
    silence()
    assert (await bob.get(f"/{LIB.path}/@v/list")).text.split() == [LIB.version, newer.version]


@pytest.mark.go
@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.parametrize("target", ["", "@v1.0.0", "/inner", "/inner@v1.0.0", "/...@v1", None])
async def test_prefix_probes_do_not_wait_if_the_module_has_a_copy(world, silence, target):
    publish(world.upstream, PARENT)
    async with world.node(sumdb="off") as node:
        assert {(await node.file(PARENT, kind)).status_code for kind in ("mod", "zip")} == {200}
        awaited = silence()
        directory = importing(world, f"{PARENT.path}/inner")
        await go(node, directory, "mod tidy" if target is None else f"get {PARENT.path}{target}")
    assert awaited == []


@pytest.mark.go
@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.parametrize("query", ["", "@v1.0.0"])
@pytest.mark.parametrize(("cached", "wanted"), [(PARENT, CHILD), (CHILD, PARENT)])
async def test_copy_of_a_related_module_does_not_shorten_the_wait(world, silence, cached, wanted, query):
    publish(world.upstream, cached)
    async with world.node(sumdb="off") as node:
        assert {(await node.file(cached, kind)).status_code for kind in ("mod", "zip")} == {200}
        awaited = silence()
        await go(node, project(world, []), f"get {wanted.path}{query}", check=False)
    assert wanted.path in awaited
