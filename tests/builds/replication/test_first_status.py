"""What `status` says on a new machine is true."""

from __future__ import annotations

import shlex

import pytest
import trio

from p2pmods.cli.client.stopped_node import StoppedNode
from p2pmods.cli.report.projects import project_lines
from p2pmods.cli.report.status_summary import summary_lines
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.node.control.health import find_problems
from p2pmods.node.control.withheld_notices import withheld_notices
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
async def test_status_names_a_missing_module_and_what_the_node_does_about_it(
    world, cluster, monkeypatch, fault, settings, state
):
    monkeypatch.setenv("GOMODCACHE", str(world.directory / "cache"))  # A stopped node reads this environment.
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


async def wait_notice(node, reason):
    def has_reason(summary):
        return (summary["repositories"][0]["withholding"] or {}).get("reason") == reason

    await wait_summary(node, has_reason)
    status = await node.status()
    assert status["verdict"]["attention"] == []
    [notice] = status["notices"]
    assert notice["hint"] in "\n".join(summary_lines(status, ""))
    return notice["text"], shlex.split(notice["hint"].split("`")[1])


async def test_notice_on_a_path_of_the_owner_has_the_only_command_and_a_confirmation_ends_it(world, cluster):
    module = world.publish(ModuleVersion("example.com/lib", "v1.0.0"))
    node = await cluster.start("ann", replicate="own", mesh=False)
    shop = await add_project(world, node, module, action="use")
    text, command = await wait_notice(node, "owner")
    assert module.path in text
    assert command == ["p2pmods", "projects", "add", str(shop)]
    report = await node.control("GET", "projects")
    assert gaps_of(report) == [("withheld", 1, str(module))]
    [hint] = [line for line in project_lines(report, is_running=True) if line.startswith("hint:")]
    assert "GOPRIVATE" in hint
    await add_project(world, node, module)
    await wait_summary(node, lambda summary: summary["ready"])
    assert (await node.status())["notices"] == []


@pytest.mark.parametrize("others", ["", "GONOPROXY=old.example\nGONOSUMDB=old.example\n"])
@pytest.mark.parametrize("reason", ["script", "cloned"])
async def test_suggested_patterns_keep_the_old_ones_and_end_the_notice(world, cluster, reason, others):
    file = write_files(world.directory, {"go.env": f"GOPRIVATE=old.example\n{others}"}) / "go.env"
    environ = {"GOENV": str(file)}
    node = await start_warm(world, cluster, CLONE if reason == "cloned" else {}, private=None, environ=environ)
    if reason == "script":
        write_files(world.directory / "shop", {"Makefile": "export GOPRIVATE=corp.example\n"})
    upgrade = world.publish(ModuleVersion(SECRET.path, "v1.1.0"))
    await add_project(world, node, upgrade, action="use")
    text, command = await wait_notice(node, reason)
    assert SECRET.path in text
    assert command[:3] == ["go", "env", "-w"]
    with file.open("a") as saved:
        saved.write("\n".join(command[3:]))
    await wait_summary(node, lambda summary: gaps_of(summary) == [("private", 1, str(upgrade))])
    assert (await node.status())["notices"] == []
    settings = GoSettings(environ).downloads()
    for patterns in settings.private, settings.no_proxy, settings.no_sumdb:
        assert all(map(patterns.matches, [SECRET.path, "old.example/lib"]))
    assert world.request_count(SECRET.path) == 0


async def test_no_pattern_is_suggested_for_a_computed_value(world, cluster):
    node = await cluster.start("ann", replicate="own", mesh=False)
    write_files(world.directory / "shop", {"Makefile": "HOST = corp.example\nexport GOPRIVATE = $(HOST)/lib\n"})
    await add_project(world, node, world.publish(SECRET), action="use")
    text, command = await wait_notice(node, "script")
    assert SECRET.path in text
    assert command == ["p2pmods", "get", f"{SECRET.path}@latest"]
    [project] = (await node.control("GET", "projects"))["projects"]
    assert project["withholding"]["patterns"] == []


@pytest.mark.parametrize(
    ("exported", "advice"),
    [("old.example", "`export GOPRIVATE="), ("old.example," * 100, f"add to GOPRIVATE: {SECRET.path}")],
    ids=["exported", "too long"],
)
def test_go_env_is_not_suggested_where_it_would_not_work(exported, advice):
    item = {"directory": "/shop", "paths": 1, "example": SECRET.path, "reason": "cloned", "patterns": [SECRET.path]}
    settings = GoSettings({"GOENV": "off", "GOPRIVATE": exported})
    [notice] = withheld_notices([{"directory": "/shop", "withholding": item}], settings)
    assert advice in notice["hint"]
    assert "go env" not in notice["hint"]
