"""A node fetches what its own projects need, in the background and within the user's rules."""

from __future__ import annotations

import shutil
from dataclasses import replace

import pytest
import trio

from p2pmods.base.concurrency.request_context import current_context
from p2pmods.builds.projects.retention import large_graphs
from p2pmods.builds.replication.gate import CopyGate
from p2pmods.builds.replication.keeper import Keeper
from p2pmods.config.values.values import DiskLimit
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.sources.upstream.proxy.pacing import Pacer
from p2pmods.store.limits import StoreLimits
from simulations import upstream_faults
from simulations.upstream_exchange import send
from tests.builds.projects.samples import QUICK, add_project, project_files, wait_summary, write_files
from tests.builds.replication.replicas import GADGET, has, has_copy, start, wait_kept
from tests.mesh.private_modules import LIB
from tests.polling import wait_until
from tests.proxy.limits import NO_HEDGING
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, noise, zip_h1

SECRET = ModuleVersion("corp.example/lib", "v1.0.0")
QUICK_RETRIES = replace(QUICK, poll_interval=0.02)  # The first retry of a download comes after four intervals.


async def test_new_needs_arrive_with_their_records_before_any_request(world, cluster):
    world.publish(), world.publish(GADGET)
    node = await cluster.start("ann", replicate="own")
    shop = await add_project(world, node, WIDGET)
    await wait_kept(node, WIDGET)
    write_files(shop, project_files(world, WIDGET, GADGET))
    await wait_kept(node, GADGET)
    await node.wait_proven()
    summary = (await node.status())["projects"]
    assert (summary["count"], summary["ready"], summary["replication"]["mode"]) == (1, 1, "own")
    assert world.request_count(".zip") == 2


async def test_zips_that_no_build_reads_come_last(world, cluster):
    world.limits = replace(world.limits, projects=replace(QUICK, max_own_in_flight=1))
    world.publish(), world.publish(GADGET)
    node, files = await cluster.start("ann", replicate="own"), project_files(world, WIDGET)
    files["go.sum"] = project_files(world, GADGET, WIDGET)["go.sum"]
    shop = write_files(world.directory / "shop", files)
    described = {"project": str(shop), "go_sum": files["go.sum"], "selected": [str(WIDGET)]}
    await node.control("POST", "projects", {"action": "add", **described})
    await wait_kept(node, GADGET)
    assert [path.split("/")[3] for path in world.upstream.requests if path.endswith(".zip")] == ["widget", "gadget"]


async def test_files_in_the_module_cache_are_linked_and_survive_its_removal(world, cluster):
    world.publish(WIDGET, noise(100_000))
    cache = fill_module_cache(world, world.directory / "cache")
    node = await cluster.start("ann", replicate="own", module_cache=str(cache))
    await add_project(world, node, WIDGET)
    await wait_kept(node, WIDGET)
    assert (world.request_count(".zip"), (await node.status())["held"]["linked"]) == (0, len(world.zips[WIDGET]))
    shutil.rmtree(cache)
    world.upstream.remove(WIDGET)
    assert (await node.file(WIDGET, "zip")).content == world.zips[WIDGET]
    assert (await node.status())["held"]["linked"] == 0


@pytest.mark.slow
@pytest.mark.limits(store=StoreLimits(in_use_duration=0))
async def test_hard_links_do_not_count_toward_the_disk_limit(world, cluster):
    world.publish(WIDGET, noise(100_000)), world.publish(GADGET)
    cache = fill_module_cache(world, world.directory / "cache")
    node = await cluster.start("ann", replicate="own", module_cache=str(cache), disk_limit=DiskLimit(50_000, None))
    shop = await add_project(world, node, WIDGET)
    await wait_kept(node, WIDGET)
    write_files(shop, project_files(world, WIDGET, GADGET))
    await wait_kept(node, GADGET)
    held = (await node.status())["held"]
    assert held["bytes"] - held["linked"] < held["limit"] < held["bytes"]
    assert has(node, WIDGET)


async def test_failed_download_is_retried_without_an_entry_in_the_failures(world, cluster):
    world.publish()
    world.upstream.fault(".zip", upstream_faults.status(404), times=1)
    node = await cluster.start("ann", replicate="own")
    await add_project(world, node, WIDGET)
    await wait_kept(node, WIDGET)
    assert (await node.status())["failures"] == []


@pytest.mark.parametrize("has_mod", [False, True])
async def test_info_file_that_the_proxy_lacks_is_not_requested_again_soon(world, cluster, has_mod):
    world.limits = replace(world.limits, projects=QUICK_RETRIES)
    world.publish()
    world.upstream.fault(".info", upstream_faults.status(404))
    world.upstream.fault(".zip", upstream_faults.status(404), times=3)
    node = await cluster.start("ann", replicate="own")
    if has_mod:  # The node then synthesizes the `.info` file.
        assert (await node.file(WIDGET, "mod")).status_code == 200
    await add_project(world, node, WIDGET)
    await wait_until(lambda: has(node, WIDGET))
    assert world.request_count(".info") == 1


async def test_file_that_no_build_reads_and_the_proxy_lacks_is_not_requested_again_soon(world, cluster):
    world.limits = replace(world.limits, projects=QUICK_RETRIES)
    world.publish(), world.publish(GADGET)
    node, files = await cluster.start("ann", replicate="own"), project_files(world, WIDGET)
    files["go.sum"] = project_files(world, GADGET, WIDGET)["go.sum"]
    world.upstream.fault("gadget/@v/", upstream_faults.status(404))
    world.upstream.fault(".zip", upstream_faults.status(404), times=3)
    shop = write_files(world.directory / "shop", files)
    described = {"project": str(shop), "go_sum": files["go.sum"], "selected": [str(WIDGET)]}
    await node.control("POST", "projects", {"action": "add", **described})
    await wait_kept(node, WIDGET)
    asked = [path.rpartition(".")[2] for path in world.upstream.requests if "gadget/@v/" in path]
    assert sorted(asked) == ["info", "mod", "zip"]


async def test_version_control_and_credential_commands_are_never_run(world, cluster, monkeypatch):
    world.publish()
    node, contexts = await cluster.start("ann", replicate="own"), []
    fetch_file = node.node.upstream.fetch_file

    async def record(*arguments, **options):
        contexts.append((current_context().purpose.may_use_vcs, current_context().purpose.may_prompt))
        return await fetch_file(*arguments, **options)

    monkeypatch.setattr(node.node.upstream, "fetch_file", record)
    await add_project(world, node, WIDGET)
    await wait_kept(node, WIDGET)
    assert set(contexts) == {(False, False)}


async def test_rules_and_the_projects_private_patterns_apply(world, cluster):
    world.publish(), world.publish(GADGET), world.publish(SECRET)
    node = await cluster.start("ann", replicate="own", deny=GADGET.path)
    lists = dict.fromkeys(("private", "no_proxy", "no_sumdb"), "corp.example")
    shop = await add_project(world, node, GADGET, private=[lists])
    await node.get(f"/{SECRET.path}/@v/list")  # A command in another project treats the path as public.
    write_files(shop, project_files(world, SECRET, GADGET, WIDGET))
    await wait_kept(node, WIDGET)
    assert (world.request_count(f"{SECRET.path}/@v/v1"), world.request_count("gadget/@v/v1.0.0.zip")) == (0, 0)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [({"metered": True}, "metered"), ({}, "paused"), ({"disk_limit": DiskLimit(1, None)}, "disk_limit")],
)
async def test_nothing_is_fetched_while_the_node_must_hold_back(world, cluster, settings, reason):
    world.publish(), world.publish(GADGET)
    node = await cluster.start("ann", replicate="own", **settings)
    await node.file(GADGET, "mod")  # The store is not empty.
    await node.control("POST", "pause", {"paused": not settings})
    await add_project(world, node, WIDGET)
    summary = await wait_summary(node, lambda summary: summary["replication"]["problem"])
    assert (reason in summary["replication"]["problem"], summary["ready"], world.request_count("widget")) == (
        True,
        0,
        0,
    )
    warnings = [item["text"] for item in (await node.status())["verdict"]["attention"]]
    assert any("not being kept" in text for text in warnings) == (reason == "disk_limit")
    if not settings:
        await node.control("POST", "pause", {"paused": False})
        await wait_kept(node, WIDGET)


async def test_downloads_wait_for_a_build(world, cluster, monkeypatch):
    world.publish()
    checks = []

    def is_compiling(_foreground):
        checks.append(world.request_count("widget"))
        return not finished.is_set()

    finished = trio.Event()
    monkeypatch.setattr("p2pmods.base.concurrency.foreground.Foreground.is_compiling", property(is_compiling))
    node = await cluster.start("ann", replicate="own")
    await add_project(world, node, WIDGET)
    checks.clear()
    await wait_until(lambda: len(checks) > 2)
    assert not any(checks)
    finished.set()
    await wait_kept(node, WIDGET)


@pytest.mark.parametrize(
    ("replicate", "environ", "is_kept"),
    [("auto", {}, True), ("off", {}, False), ("auto", {"CI": "1"}, False), ("team", {"CI": "1"}, True)],
)
async def test_setting_and_ci_decide_whether_projects_are_kept(
    world, cluster, monkeypatch, replicate, environ, is_kept
):
    started = []

    async def run(_keeper):
        started.append(True)

    monkeypatch.setattr(Keeper, "run", run)
    node = await cluster.start("ann", replicate=replicate, environ=environ)
    replication = (await node.status())["projects"]["replication"]
    assert (bool(started), replication and replication["mode"]) == (is_kept, "own" if is_kept else None)


@pytest.mark.parametrize("is_in_module_cache", [False, True])
async def test_a_projects_patterns_apply_if_a_command_overrules_them_while_its_files_are_queued(
    world, cluster, is_in_module_cache
):
    world.limits = replace(world.limits, projects=replace(QUICK, max_own_in_flight=1, follow_interval=3600))
    first, release = ModuleVersion("a.example/first", "v1.0.0"), trio.Event()
    world.publish(first), world.publish(SECRET), world.publish()

    async def delayed(exchange):
        await release.wait()
        await send(exchange)

    world.upstream.fault(f"/{first.path}/@v/v1.0.0.mod", delayed)
    cache = world.directory / "cache"
    if is_in_module_cache:  # The node could store these files without a download, and would then look them up.
        fill_module_cache(world, cache, SECRET)
    node = await cluster.start("ann", replicate="own", module_cache=str(cache))
    lists = dict.fromkeys(("private", "no_proxy", "no_sumdb"), "corp.example")
    await add_project(world, node, first, SECRET, WIDGET, private=[lists])
    await wait_until(lambda: world.request_count(f"{first.path}/@v/v1.0.0.mod"))
    session = await node.control("POST", "sessions", {"private": []})
    assert (await node.get(f"/{session['token']}/{SECRET.path}/@v/list")).status_code == 200
    await node.control("DELETE", f"sessions/{session['token']}")
    release.set()
    await wait_kept(node, WIDGET)
    assert [path for path in world.upstream.requests if SECRET.path in path] == [f"/{SECRET.path}/@v/list"]
    assert not has(node, SECRET, "mod")


async def add_with_unused(world, node, used, go_sum):
    files = project_files(world, used)
    files["go.sum"] += go_sum
    shop = write_files(world.directory / "shop", files)
    described = {"project": str(shop), "go_sum": files["go.sum"], "selected": [str(used)]}
    await node.control("POST", "projects", {"action": "add", **described})


@pytest.mark.limits(upstream=NO_HEDGING)
async def test_required_files_never_wait_for_optional_ones(world, cluster):
    world.limits = replace(world.limits, projects=replace(QUICK_RETRIES, max_own_in_flight=1))
    later = world.publish(ModuleVersion(WIDGET.path, "v1.9.0"))
    world.publish(), world.publish(GADGET)

    async def hang(_exchange):
        await trio.sleep_forever()

    async def fail_until_the_optional_zip_hangs(exchange):
        respond = send if world.request_count("gadget/@v/v1.0.0.zip") else upstream_faults.status(404)
        await respond(exchange)

    world.upstream.fault("gadget/@v/v1.0.0.zip", hang)
    world.upstream.fault(".zip", fail_until_the_optional_zip_hangs)
    node = await cluster.start("ann", replicate="own")
    await add_with_unused(world, node, WIDGET, project_files(world, GADGET)["go.sum"])
    await wait_until(lambda: has(node, WIDGET))
    await add_project(world, node, later, name="other")
    await wait_until(lambda: has(node, later))
    assert world.request_count("gadget/@v/v1.0.0.zip") == 1


@pytest.mark.parametrize(
    ("reader", "count", "lookups"), [("", 4, 0), ("", 3, 3), ("", 2, 2), ("peer", 4, 4), ("bucket", 4, 4)]
)
async def test_only_others_need_the_records_of_a_large_graph(world, cluster, monkeypatch, reader, count, lookups):
    monkeypatch.setattr(large_graphs, "MAX_SMALL_GRAPH", 2)
    monkeypatch.setattr(large_graphs, "MAX_VERIFIED_GRAPH", 3)
    monkeypatch.setattr(Pacer, "has_room", False)  # as after the first hundred files
    graph = [world.publish(ModuleVersion(GADGET.path, f"v1.{number}.0")) for number in range(count)]
    lines = project_files(world, *graph)["go.sum"].splitlines(keepends=True)
    settings = {"bucket": (world.directory / "bucket").as_uri(), "bucket_write": True} if reader == "bucket" else {}
    node = await cluster.start("ann", replicate="own", mesh=reader == "peer", **settings)
    await add_with_unused(world, node, world.publish(), "".join(line for line in lines if "/go.mod" in line))
    await wait_kept(node, WIDGET)
    await wait_until(lambda: all(has(node, module, "mod") for module in graph))
    await wait_until(lambda: count > 2 or has(node, graph[-1], "info"))
    await node.wait_proven()
    looked_up = [path for path in world.upstream.requests if "/lookup/" in path]
    assert (len(looked_up), world.request_count(".info")) == (1 + lookups, 1 + (count == 2))


async def test_required_file_overtakes_those_that_wait_for_a_build_to_end(world, cluster, monkeypatch):
    world.publish(), world.publish(GADGET)
    node = await cluster.start("ann", replicate="own")
    shop = await add_project(world, node, WIDGET)
    await wait_kept(node, WIDGET)
    is_waiting, wait_turn = trio.Event(), CopyGate.wait_turn

    async def hold_the_first_turn(gate, *, for_others):
        if not is_waiting.is_set():
            is_waiting.set()
            async with gate._turn:
                await trio.sleep_forever()
        return await wait_turn(gate, for_others=for_others)

    monkeypatch.setattr(CopyGate, "wait_turn", hold_the_first_turn)
    write_files(shop, {"go.sum": project_files(world, WIDGET, GADGET)["go.sum"]})
    await is_waiting.wait()
    later = world.publish(ModuleVersion(WIDGET.path, "v1.9.0"))
    await add_project(world, node, later, name="other")
    await wait_kept(node, later)
    await wait_kept(node, GADGET)


@pytest.mark.slow
async def test_lost_contents_of_a_moved_tag_do_not_hide_the_one_that_a_teammate_has(world, cluster):
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann", replicate="off")
    await ann.file(LIB, "zip")
    files, h1 = project_files(world, LIB), zip_h1(LIB, world.zips[LIB])
    world.upstream.remove(LIB)
    hashes = f"h1:{'+' * 42}A=", h1, f"h1:{'z' * 42}A="
    bob = await start(cluster, "bob", ann, replicate="own")
    for number, listed in enumerate(hashes):
        changed = files | {"go.sum": files["go.sum"].replace(h1, listed)}
        shop = write_files(world.directory / f"shop{number}", changed)
        await bob.control("POST", "projects", {"action": "add", "project": str(shop)})
    await wait_until(lambda: has_copy(bob, LIB))
