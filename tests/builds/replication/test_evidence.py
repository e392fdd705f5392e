"""A verdict, a guess or a failed request is no evidence that a path is public."""

from __future__ import annotations

import json

import pytest

from p2pmods.cli.commands.cache.why import format_why
from p2pmods.go.gomod.module import ModuleVersion
from tests.builds.projects.samples import add_project, project_files, wait_summary, write_files
from tests.builds.replication.replicas import GADGET, wait_kept
from tests.go_commands import go, project
from tests.polling import wait_until
from tests.sessions import fetch_as_get, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET

pytestmark = pytest.mark.slow

SECRET = ModuleVersion("corp.example/lib", "v1.0.0")
OWNED = ModuleVersion("example.com/lib", "v1.0.0")  # The projects are called example.com/main.
WELL_KNOWN = ModuleVersion("golang.org/x/text", "v0.1.0")  # The keeper requests it after the others.
EVERYONE = {"proxy", "sumdb", "team"}


def recipients(node, module):
    """Return who may hear of the module in the background."""
    privacy = node.node.commands.privacy
    questions = {"proxy": privacy.may_prefetch, "sumdb": privacy.may_ask_sumdb, "team": privacy.may_tell_peers}
    return {recipient for recipient, may_hear in questions.items() if may_hear(module.path)}


@pytest.mark.parametrize("earlier", ["verdict", "request", "get"])
async def test_later_mention_outranks_what_only_suggested_a_public_path(world, cluster, earlier):
    node = await cluster.start("ann", replicate="own", mesh=False)
    world.publish(SECRET, recorded=False)
    shop = await add_project(world, node, SECRET, world.publish(WELL_KNOWN), action="use")
    await wait_kept(node, WELL_KNOWN)
    if earlier == "request":
        assert (await node.file(SECRET, "zip")).status_code == 200
    elif earlier == "get":
        await fetch_as_get(node, WELL_KNOWN, project=str(shop), go_sum=go_sum(world, SECRET))
    assert recipients(node, SECRET) == EVERYONE
    upgrade = world.publish(ModuleVersion(SECRET.path, "v1.1.0"), recorded=False)
    files = project_files(world, upgrade, world.publish(GADGET))
    write_files(shop, {"Makefile": "export GOPRIVATE=corp.example\n", **files})
    await wait_kept(node, GADGET)
    assert recipients(node, SECRET) == set()
    assert world.request_count(upgrade.version) == 0
    assert SECRET.path in json.loads((node.node.config.data / "doubtful.json").read_text())


@pytest.mark.parametrize("client", ["uninspected", "get"])
async def test_only_a_request_that_succeeds_ends_a_doubt(world, cluster, client):
    node = await cluster.start("ann", replicate="own", mesh=False)
    await add_project(world, node, world.publish(OWNED), action="use")
    await wait_summary(node, lambda summary: summary["withheld"])

    async def request(module):
        await (fetch_as_get(node, module) if client == "get" else node.file(module, "zip"))

    await request(ModuleVersion(OWNED.path, "v1.9.9"))
    assert recipients(node, OWNED) == set()
    await request(OWNED)
    await wait_until(lambda: recipients(node, OWNED) == EVERYONE)


@pytest.mark.go
async def test_failed_download_confirms_no_settings(world, cluster):
    node = await cluster.start("ann", replicate="own", mesh=False)
    shop = project(world, [world.publish(OWNED)])
    for file in shop / "go.mod", shop / "go.sum":
        file.write_text(file.read_text().replace(OWNED.version, "v1.9.9"))
    assert (await go(node, shop, "mod download", check=False)).returncode
    await wait_summary(node, lambda summary: summary["withheld"])
    assert not node.node.commands.projects.projects.find(str(shop)).is_confirmed
    assert recipients(node, OWNED) == set()


async def test_saved_doubt_is_recomputed_only_for_a_known_project(world, cluster):
    node = await cluster.start("ann", replicate="off", mesh=False)
    await add_project(world, node, world.publish(GADGET), action="use")
    await cluster.stop(node)
    write_files(node.node.config.data, {"doubtful.json": json.dumps([GADGET.path, SECRET.path])})
    node = await cluster.start("ann", replicate="own", mesh=False)
    await wait_kept(node, GADGET)
    assert recipients(node, SECRET) == set()
    assert json.loads((node.node.config.data / "doubtful.json").read_text()) == [SECRET.path]


async def test_why_gives_the_reason_for_a_possibly_private_path(world, cluster):
    cache = fill_module_cache(world, world.directory / "cache", world.publish(OWNED))
    node = await cluster.start("ann", replicate="own", mesh=False, module_cache=str(cache))
    await add_project(world, node, OWNED, action="use")
    await wait_kept(node, OWNED)
    assert "does not prefetch this module: it has the same owner" in "".join(format_why(await node.why(OWNED)))
    await node.file(world.publish(), "zip")
    assert (await node.why(WIDGET))["withheld"] is None
