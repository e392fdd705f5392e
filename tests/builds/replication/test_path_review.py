"""Background work sends a project's path only with evidence, or with settings that a download has confirmed."""

from __future__ import annotations

import shutil

import pytest
import trio

from p2pmods.builds.projects.limits import SessionLimits
from p2pmods.builds.sessions.go_sessions import GoSessions
from p2pmods.cli.client.stopped_node import StoppedNode
from p2pmods.cli.report.projects import project_lines
from p2pmods.go.gomod.module import ModuleVersion
from tests.builds.projects.samples import add_project, project_files, wait_summary, write_files
from tests.builds.replication.replicas import GADGET, has, start, wait_kept
from tests.go_commands import go, project
from tests.polling import wait_until
from tests.sessions import fetch_as_get, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET

pytestmark = pytest.mark.slow

SECRET = ModuleVersion("corp.example/lib", "v1.0.0")
WELL_KNOWN = ModuleVersion("golang.org/x/text", "v0.1.0")  # The keeper requests it after the others.
MIT = "Permission is hereby granted, free of charge"
CLONE = {"cache/vcs/1.info": f"git3:https://{SECRET.path}", "cache/vcs/1/objects/pack/1": ""}
LICENSED = {f"{SECRET}/LICENSE": MIT}
NOT_IN_SUMDB = {"private": "corp.example", "no_proxy": "none", "no_sumdb": "corp.example"}


async def start_warm(world, cluster, extra_files):
    for module in SECRET, WELL_KNOWN, GADGET:
        world.publish(module)
    cache = write_files(fill_module_cache(world, world.directory / "project-cache", SECRET), extra_files)
    return await cluster.start("ann", replicate="own", module_cache=str(cache)), cache


@pytest.mark.parametrize(("action", "extra_files"), [("use", LICENSED), ("add", CLONE)])
async def test_path_without_evidence_is_only_linked(world, cluster, action, extra_files):
    node, cache = await start_warm(world, cluster, extra_files)
    shop = await add_project(world, node, SECRET, action=action)
    await wait_kept(node, SECRET)
    await cluster.stop(node)
    shutil.rmtree(cache)
    write_files(shop, project_files(world, world.publish(ModuleVersion(SECRET.path, "v1.1.0")), WELL_KNOWN))
    node = await cluster.start("ann", replicate="own")
    await wait_kept(node, WELL_KNOWN)
    await node.wait_proven()
    assert world.request_count(SECRET.path) == 0
    report = await node.control("GET", "projects")
    assert report["projects"][0]["withheld"] == 1
    assert "GOPRIVATE" in "".join(project_lines(report, is_running=True))


@pytest.mark.parametrize("evidence", ["request", "mention"])
async def test_new_evidence_wakes_the_keeper(world, cluster, evidence):
    node = await cluster.start("ann", replicate="own")
    await add_project(world, node, world.publish(GADGET), action="use")
    await wait_summary(node, lambda summary: summary["withheld"])
    assert world.request_count(GADGET.path) == 0
    world.publish(mod=f"module {WIDGET.path}\nrequire {GADGET.path} v0.1.0\n".encode())
    await node.file(GADGET if evidence == "request" else WIDGET, "mod")
    await wait_kept(node, GADGET)


@pytest.mark.parametrize(("extra_files", "is_public"), [(LICENSED, True), ({}, False), (LICENSED | CLONE, False)])
async def test_open_source_project_is_public_if_its_modules_are(world, cluster, extra_files, is_public):
    node, _ = await start_warm(world, cluster, extra_files)
    write_files(world.directory / "shop", {"LICENSE": MIT})
    shop = await add_project(world, node, SECRET, action="use")
    write_files(shop, project_files(world, SECRET, GADGET, WELL_KNOWN))
    await wait_kept(node, WELL_KNOWN)
    assert bool(world.request_count(GADGET.path)) == is_public


@pytest.mark.go
@pytest.mark.parametrize("patterns", ["", "corp.example"])
async def test_download_confirms_only_settings_that_explain_the_cache(world, cluster, patterns):
    node, _ = await start_warm(world, cluster, {})
    shop = project(world, [SECRET, world.publish()])
    await go(node, shop, "list -deps .", GOPRIVATE=patterns)
    await wait_until(lambda: has(node, SECRET))
    projects = node.node.commands.projects.projects
    await wait_until(lambda: (known := projects.find(str(shop))) and known.is_confirmed == bool(patterns))
    await add_project(world, node, SECRET, GADGET, WELL_KNOWN, name=shop.name, action="use")  # a plain, warm build
    await wait_kept(node, WELL_KNOWN)
    await node.wait_proven()
    assert (world.request_count(SECRET.path), bool(world.request_count(GADGET.path))) == (0, bool(patterns))
    assert any(lists.hides(SECRET.path) for lists in projects.find(str(shop)).settings.private) == bool(patterns)


async def test_private_path_goes_only_to_a_proxy_that_has_served_one(world, cluster):
    other = world.publish(ModuleVersion("corp.example/other", "v1.0.0"))
    node = await cluster.start("ann", replicate="own", private="corp.example", no_proxy="", no_sumdb="corp.example")
    await add_project(world, node, world.publish(SECRET), other, world.publish(WELL_KNOWN), action="use")
    await wait_kept(node, WELL_KNOWN)
    assert (world.request_count("corp.example"), (await node.status())["projects"]["withheld"]) == (0, 1)
    await node.file(other, "zip")
    await wait_until(lambda: has(node, SECRET))


@pytest.mark.go
async def test_command_that_lacks_the_projects_pattern_causes_no_lookup(world, cluster):
    node = await cluster.start("ann", replicate="own")
    lists = dict.fromkeys(("private", "no_proxy", "no_sumdb"), "corp.example")
    shop = await add_project(world, node, world.publish(SECRET), world.publish(), private=[lists])
    await go(node, shop, "mod download")
    await wait_kept(node, WIDGET)
    await node.wait_proven()
    assert world.request_count(f"lookup/{SECRET.path}") == 0


@pytest.mark.parametrize(
    ("name", "text"),
    [("Makefile", "export GOPRIVATE := $(OLD),*,corp.example\r\n"), (".envrc", "export GONOSUMDB='corp.example/*'")],
)
async def test_first_private_module_of_a_confirmed_project_is_withheld(world, cluster, name, text):
    node = await cluster.start("ann", replicate="own")
    write_files(world.directory / "shop", {name: text})
    shop = await add_project(world, node, world.publish())
    write_files(shop, project_files(world, *map(world.publish, (SECRET, GADGET))))
    await wait_kept(node, GADGET)
    assert (world.request_count(SECRET.path), (await node.status())["projects"]["withheld"]) == (0, 1)


async def test_only_a_download_shows_that_a_path_is_public(world, cluster):
    node = await cluster.start("ann", replicate="own", mesh=False)
    shop = await add_project(world, node, world.publish(SECRET, recorded=False), action="use")
    await wait_summary(node, lambda summary: summary["withheld"])
    offline = await node.control("POST", "sessions", {"offline": True})
    for prefix, kind in (("/cached-only", "zip"), (f"/{offline['token']}", "zip"), ("", "info")):
        await node.get(f"{prefix}/{SECRET.path}/@v/{SECRET.version}.{kind}")
    await fetch_as_get(node, SECRET, offline=True, project=str(shop), go_sum=go_sum(world, SECRET))
    assert node.node.commands.privacy.is_doubtful(SECRET.path)
    await fetch_as_get(node, SECRET)
    await wait_kept(node, SECRET)


async def test_get_confirms_the_settings_for_later_commits(world, cluster):
    node = await cluster.start("ann", replicate="own", mesh=False)
    shop = write_files(world.directory / "shop", project_files(world, world.publish()))
    await fetch_as_get(node, WIDGET, project=str(shop), go_sum=go_sum(world))
    write_files(shop, project_files(world, WIDGET, world.publish(GADGET)))
    await wait_kept(node, GADGET)


@pytest.mark.parametrize("source", ["a Makefile", "an earlier command"])
async def test_get_respects_the_projects_pattern_for_a_module_of_another_commit(world, source):
    async with world.node() as node:
        if source == "a Makefile":
            shop = await add_project(world, node, world.publish())
            write_files(shop, {"Makefile": "export GOPRIVATE=corp.example\n"})
        else:
            shop = await add_project(world, node, world.publish(), private=[NOT_IN_SUMDB])
        await fetch_as_get(node, WIDGET, world.publish(SECRET), project=str(shop), go_sum=go_sum(world))
        await node.wait_proven()
    assert [bool(world.request_count(f"lookup/{module}")) for module in (WIDGET, SECRET)] == [True, False]


async def test_path_that_only_gonoproxy_matches_is_not_looked_up(world, cluster):
    cache = fill_module_cache(world, world.directory / "cache", world.publish(SECRET))
    settings = {"no_proxy": "corp.example", "no_sumdb": "", "mesh": False}
    node = await cluster.start("ann", replicate="own", module_cache=str(cache), **settings)
    await add_project(world, node, SECRET, action="use")
    await wait_until(lambda: has(node, SECRET))
    await node.wait_proven()
    assert world.request_count(SECRET.path) == 0


async def test_a_teammates_verified_file_shows_that_a_path_is_public(world, cluster):
    bob = await start(cluster, "bob")
    await add_project(world, bob, world.publish(GADGET), action="use")
    await wait_summary(bob, lambda summary: summary["withheld"])
    ann = await start(cluster, "ann", bob)
    await add_project(world, ann, GADGET, name="anns")
    await wait_until(lambda: has(bob, GADGET))


@pytest.mark.parametrize("described", [{"action": "use"}, {"goproxy": "http://me:secret@127.0.0.1:9"}])
async def test_a_stopped_node_reports_the_withheld_paths_too(world, cluster, described):
    node = await cluster.start("ann", replicate="own", mesh=False)
    await add_project(world, node, world.publish(GADGET), **described)
    await wait_summary(node, lambda summary: summary["withheld"])
    await cluster.stop(node)
    report = await trio.to_thread.run_sync(StoppedNode(node.node.config.data).get, "projects")
    assert [item["withheld"] for item in report["projects"]] == [1]


@pytest.fixture
def reviewed(monkeypatch):
    """The commands whose settings the node has finished reviewing."""
    sessions, plan_prefetch = [], GoSessions._plan_prefetch

    async def plan_and_record(self, session, *arguments, **options):
        await plan_prefetch(self, session, *arguments, **options)
        sessions.append(session)

    monkeypatch.setattr(GoSessions, "_plan_prefetch", plan_and_record)
    return sessions


@pytest.mark.go
@pytest.mark.limits(sessions=SessionLimits(identify_grace=0))
@pytest.mark.parametrize("is_warm", [False, True])
async def test_a_go_mod_from_the_nodes_cache_confirms_but_an_info_does_not(world, reviewed, is_warm):
    shop = project(world, [world.publish()])
    async with world.node() as node:
        await node.file(WIDGET, "mod")
        await node.wait_proven()
        if is_warm:
            await go(node, shop, "mod graph", GOPROXY=world.upstream.url)
        await go(node, shop, "list -m all")
        await wait_until(lambda: reviewed)
        assert node.node.commands.projects.projects.find(str(shop)).is_confirmed != is_warm


@pytest.mark.go
async def test_a_later_download_confirms_new_patterns(world, reviewed):
    async with world.node() as node:
        shop = await add_project(world, node, world.publish())
        await go(node, shop, "mod download", GOPRIVATE="corp.example")
        await wait_until(lambda: reviewed)
        await add_project(world, node, WIDGET, action="use")  # a plain, warm build
        known = node.node.commands.projects.projects.find(str(shop))
        assert any(lists.hides(SECRET.path) for lists in known.settings.private)
