"""What `status` says on a new machine is true."""

from __future__ import annotations

import pytest
import trio

from p2pmods.cli.client.stopped_node import StoppedNode
from p2pmods.cli.report.status_summary import summary_lines
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.node.control.health import find_problems
from simulations import upstream_faults
from tests.builds.projects.samples import add_project, wait_summary, write_files
from tests.builds.replication.replicas import has
from tests.polling import wait_until
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET

pytestmark = pytest.mark.slow

SECRET = ModuleVersion("corp.example/lib", "v1.0.0")
CLONE = {"cache/vcs/1.info": f"git3:https://{SECRET.path}", "cache/vcs/1/objects/pack/1": ""}


async def start_warm(world, cluster, files, **settings):
    cache = write_files(fill_module_cache(world, world.directory / "warm", world.publish(SECRET)), files)
    return await cluster.start("ann", replicate="own", mesh=False, module_cache=str(cache), **settings)


def gaps_of(report):
    return [(gap["state"], gap["modules"], gap["example"]) for gap in report["repositories"][0]["gaps"]]


async def checksum_problems(node):
    return [finding for finding in find_problems(await node.status()) if finding.name == "checksums"]


@pytest.mark.parametrize("patterns", ["", "corp.example"])
async def test_only_a_pattern_makes_a_module_count_as_private(world, cluster, patterns):
    node = await start_warm(world, cluster, CLONE, private=patterns)
    await add_project(world, node, SECRET, action="use")
    await wait_until(lambda: has(node, SECRET, "zip"))
    await node.wait_proven()
    assert (await node.status())["held"]["private"] == bool(patterns)
    assert (await node.why(SECRET))["private"] == bool(patterns)
    assert (await node.control("GET", "held"))["modules"][0]["private"] == bool(patterns)


async def test_checksum_database_is_not_blamed_while_the_first_request_is_under_way(world, cluster):
    world.upstream.fault("/sumdb/", upstream_faults.hang())
    node = await cluster.start("ann", mesh=False)
    await node.file(world.publish(), "mod")

    async def has_unverified_file():
        return (await node.status())["held"]["unproven"]

    await wait_until(has_unverified_file)
    assert await checksum_problems(node) == []


@pytest.mark.parametrize("fault", [upstream_faults.status(503), upstream_faults.body(b"not a tree head")])
async def test_checksum_database_is_blamed_after_a_request_has_failed(world, cluster, fault):
    world.upstream.fault("/sumdb/", fault)
    node = await cluster.start("ann", mesh=False)
    await node.file(world.publish(), "mod")
    [finding] = await wait_until(lambda: checksum_problems(node))
    assert "connection" in finding.advice


@pytest.mark.parametrize(
    ("fault", "settings", "state"),
    [
        (upstream_faults.hang(), {}, "fetching"),
        (upstream_faults.status(404), {}, "failed"),
        (upstream_faults.hang(), {"metered": "true"}, "suspended"),
        (upstream_faults.hang(), {"private": WIDGET.path}, "private"),
    ],
)
async def test_status_names_a_missing_module_and_what_the_node_does_about_it(world, cluster, fault, settings, state):
    world.upstream.fault(".zip", fault)
    node = await cluster.start("ann", replicate="own", mesh=False, **settings)
    await add_project(world, node, world.publish())
    summary = await wait_summary(node, lambda summary: gaps_of(summary) == [(state, 1, str(WIDGET))])
    assert summary["ready"] == 0
    text = "\n".join(summary_lines(await node.status(), ""))
    assert f"shop lacks {WIDGET}" in text
    assert "can build offline" not in text
    await cluster.stop(node)
    report = await trio.to_thread.run_sync(StoppedNode(node.node.config.data).get, "projects")
    assert gaps_of(report) == [("off", 1, str(WIDGET))]


async def test_ready_project_lacks_nothing(world, cluster):
    node = await cluster.start("ann", replicate="own", mesh=False)
    await add_project(world, node, world.publish())
    assert gaps_of(await wait_summary(node, lambda summary: summary["ready"])) == []
