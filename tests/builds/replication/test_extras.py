"""A team also keeps what its members' commands used and the rest of their repositories, after all projects."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from p2pmods.config.values.values import DiskLimit
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.builds.projects.samples import QUICK, add_project, project_files, wait_summary, write_files
from tests.builds.replication.releases import NEW_LIB, WITH_GIT, release
from tests.builds.replication.replicas import (
    AGREED,
    GADGET,
    announced,
    catalogs_of,
    evict_quickly,
    has,
    has_copy,
    start,
    wait_copies,
    wait_private_copy,
)
from tests.go_commands import go
from tests.mesh.private_modules import LIB
from tests.mesh.team.rotation import team_mesh
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.world import WIDGET, noise

pytestmark = pytest.mark.slow


def publish_many(world, count, size):
    modules = [ModuleVersion(f"example.org/m{number}", "v1.0.0") for number in range(count)]
    return [world.publish(module, noise(size)) for module in modules]


@pytest.mark.go
@pytest.mark.parametrize("is_warm", [False, True])
async def test_tool_runs_for_a_teammate_after_its_user_and_the_upstream_are_gone(world, cluster, is_warm):
    world.publish()
    main = f'package main\nimport _ "{WIDGET.path}"\nfunc main() {{}}\n'.encode()
    mod = f"module {GADGET.path}\ngo 1.21\nrequire {WIDGET.path} {WIDGET.version}\n".encode()
    for version in (GADGET.version, "v1.1.0"):
        world.publish(ModuleVersion(GADGET.path, version), main, mod=mod)
    home = write_files(world.directory / "home", {"notes": ""})
    if is_warm:  # The tool was first used before the team existed, so `go` no longer requests its files.
        await go(earlier := await cluster.start("earlier"), home, f"install -n {GADGET}")
        await cluster.stop(earlier)
    ann = await start(cluster, "ann", module_cache=f"{home}-cache")
    bob = await start(cluster, "bob", ann, offline=True)
    await go(ann, home, f"install -n {GADGET}")
    await wait_until(lambda: has(bob, GADGET) and has(bob, WIDGET))
    await wait_until(lambda: has(bob, ModuleVersion(GADGET.path, "v1.1.0"), "mod"))
    await cluster.stop(ann)
    await go(bob, home, f"install -n {GADGET}", GOMODCACHE=str(world.directory / "empty"))


@pytest.mark.go
async def test_metadata_outside_go_sum_is_copied_but_nothing_from_a_local_project(world, cluster):
    unused, secret = publish_many(world, 2, 10)
    world.publish(LIB, recorded=False)
    requires = "".join(f"require {module.path} {module.version}\n" for module in (unused, LIB))
    world.publish(WIDGET, mod=f"module {WIDGET.path}\ngo 1.21\n{requires}".encode())
    ann = await start(cluster, "ann")
    prototype = await add_project(world, ann, name="prototype", local=True)
    await go(ann, prototype, f"mod download {secret}")
    shop = write_files(world.directory / "shop", {"go.mod": "module shop\ngo 1.21\n"})
    await go(ann, shop, f"get {WIDGET}")
    await go(ann, shop, "list -m all")
    await ann.wait_proven()
    bob = await start(cluster, "bob", ann, offline=True)
    await wait_until(lambda: has(bob, unused, "mod") and bob.node.store.pinned.files_for(LIB))
    assert not any(secret.path in name for name in announced(bob))
    await go(bob, shop, "list -m all", GOMODCACHE=str(world.directory / "empty"))
    await ann.control("POST", "projects", {"action": "remove", "project": str(shop)})
    await wait_until(lambda: not catalogs_of(bob).members[ann.node_id].announcement.sets)


async def test_a_teammate_gets_an_info_file_before_any_periodic_work_has_run(world, cluster):
    world.limits = replace(world.limits, projects=replace(QUICK, poll_interval=3600))
    world.publish()
    ann = await start(cluster, "ann")
    info = await ann.file(WIDGET, "info")  # as in `go list -m all`, which does not request the go.mod
    await wait_until(lambda: has(ann, WIDGET, "mod"))
    await ann.wait_proven()
    bob = await start(cluster, "bob", ann, offline=True)
    await wait_until(lambda: team_mesh(bob, AGREED.name).lookups.locate(FileKey(WIDGET, FileKind.MOD)), interval=0.05)
    assert (await bob.file(WIDGET, "info")).json()["Time"] == info.json()["Time"]


async def test_info_file_is_served_whether_its_go_mod_is_cached_or_missing(world, cluster):
    world.publish()
    world.publish(GADGET)
    del world.upstream.files[f"/{GADGET.path}/@v/{GADGET.version}.mod"]
    ann = await start(cluster, "ann")
    await ann.file(WIDGET, "mod")
    for module in (WIDGET, GADGET):
        assert (await ann.file(module, "info")).status_code == 200
    await wait_until(
        lambda: any(path.endswith(f"gadget/@v/{GADGET.version}.mod") for path in world.upstream.requests)
    )


async def test_clean_frees_a_used_file_and_forgets_its_use(world, cluster):
    world.limits = replace(world.limits, projects=replace(QUICK, poll_interval=3600))
    world.publish()
    ann = await start(cluster, "ann")
    await ann.file(WIDGET, "zip")
    await ann.wait_proven()
    assert (await ann.control("POST", "clean", {}))["freed"]["files"] == 1
    assert ann.node.commands.projects.used_files.recent() == []


async def test_clean_keeps_a_teammates_tool_and_frees_this_machines_own(world, cluster):
    world.publish(), world.publish(GADGET)
    ann = await start(cluster, "ann")
    bob = await start(cluster, "bob", ann)
    await ann.file(WIDGET, "zip")
    await bob.file(GADGET, "zip")
    await wait_until(lambda: has_copy(bob, WIDGET) and has_copy(ann, GADGET))
    await bob.wait_proven()
    report = await bob.control("POST", "clean", {})
    assert (report["freed"]["files"], report["team"]["files"]) == (1, 1)
    assert (has_copy(bob, WIDGET), has_copy(bob, GADGET)) == (True, False)


@pytest.mark.parametrize("is_local", [False, True])
async def test_older_release_is_kept_and_is_copied_unless_the_project_is_local(world, cluster, is_local):
    world.publish(), world.publish(GADGET), world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann", environ=WITH_GIT)
    await add_project(world, ann, WIDGET, name=release(world, GADGET, WIDGET), local=is_local)
    await wait_until(lambda: has(ann, GADGET))
    await ann.wait_proven()
    await add_project(world, ann, LIB, name="later")
    bob = await start(cluster, "bob", ann, offline=True)
    await wait_private_copy(bob)
    if is_local:
        assert announced(bob) == {f"{LIB}.mod", f"{LIB}.zip"}
    else:
        await wait_until(lambda: has(bob, GADGET))
        assert (await bob.why(GADGET))["team"]["need"] == []


@pytest.mark.parametrize("limit", ["daily", "disk"])
async def test_downloads_for_a_repository_stop_at_the_limit_even_after_a_restart(world, cluster, limit):
    daily = 150_000 if limit == "daily" else 1 << 30
    world.limits = replace(
        world.limits, projects=replace(QUICK, max_own_in_flight=1, max_daily_repository_bytes=daily)
    )
    modules = publish_many(world, 4, 200_000)
    world.publish(), world.publish(GADGET)
    size = len(world.zips[modules[0]])
    settings = {"replicate": "own", "environ": WITH_GIT}
    settings["disk_limit"] = DiskLimit(3 * size if limit == "disk" else 1 << 30, None)
    expected = -(-daily // size) if limit == "daily" else 2
    node = await cluster.start("ann", **settings)
    await add_project(world, node, WIDGET, name=release(world, *modules, WIDGET))
    await wait_until(lambda: has(node, modules[-expected]))
    await cluster.stop(node)
    node = await cluster.start("ann", **settings)
    for number, module in enumerate((GADGET, world.publish(ModuleVersion(GADGET.path, "v1.1.0")))):
        await add_project(world, node, module, name=f"later{number}")  # The keeper makes a round for each.
        await wait_until(lambda: has(node, module))  # noqa: B023
    assert [module for module in modules if has(node, module)] == modules[-expected:]


async def test_an_evicted_extra_is_fetched_again_only_if_it_fits(world, cluster):
    world.limits = replace(world.limits, projects=replace(QUICK, max_own_in_flight=1))
    world.publish(GADGET, noise(200_000))
    world.publish()
    ann = await start(cluster, "ann", disk_limit=DiskLimit(3 * len(world.zips[GADGET]) // 2, None))
    store = ann.node.store

    def evict(module):
        store.traffic.flush()
        entry = store.evictable_zip(FileKey(module, FileKind.ZIP))
        return entry is not None and store.evict(entry, "test") > 0

    for module in (WIDGET, GADGET):
        await ann.file(module, "zip")
    await wait_until(lambda: {f"{WIDGET}.zip", f"{GADGET}.zip"} <= announced(ann))
    [dependency] = publish_many(world, 1, 10)
    await add_project(world, ann, dependency)  # The keeper sees both zips when it plans this download.
    await wait_until(lambda: has(ann, dependency))
    await wait_until(partial(evict, GADGET))
    for _ in range(2):
        await wait_until(partial(evict, WIDGET))
        await wait_until(lambda: has(ann, WIDGET) or has(ann, GADGET))
        assert not has(ann, GADGET)


async def test_projects_come_first_and_used_files_fill_the_rest_in_part(world, cluster):
    project, *tools = publish_many(world, 7, 200_000)
    size = len(world.zips[project])
    ann = await start(cluster, "ann")
    for tool in tools:
        await ann.file(tool, "zip")
    await add_project(world, ann, project)
    await wait_until(lambda: len(announced(ann)) == 2 + len(tools))
    bob = await start(cluster, "bob", ann, disk_limit=DiskLimit(7 * size + size // 2, None))
    await wait_copies(ann, 2)
    await wait_until(lambda: sum(has(bob, tool) for tool in tools) == 2)
    replicator = bob.node.commands.projects.team
    await wait_until(lambda: not replicator.plan.jobs)
    assert (sum(has(bob, tool) for tool in tools), replicator.plan.skipped) == (2, 0)


@pytest.mark.parametrize("has_room", [True, False])
async def test_superseded_private_copy_stays_while_there_is_room(world, cluster, has_room):
    world.publish(LIB, noise(200_000), recorded=False), world.publish(NEW_LIB, noise(200_002), recorded=False)
    size = len(world.zips[LIB])
    ann = await start(cluster, "ann")
    shop = await add_project(world, ann, LIB)
    evict_quickly(world)
    disk_limit = DiskLimit(1 << 30 if has_room else int(2.4 * size), None)
    bob = await start(cluster, "bob", ann, offline=True, disk_limit=disk_limit)
    await wait_private_copy(bob)
    write_files(shop, project_files(world, NEW_LIB))
    await wait_until(lambda: len(bob.node.store.pinned.files_for(NEW_LIB)) == 2)
    await wait_copies(ann, 2)
    await cluster.stop(ann)
    await wait_until(lambda: has_copy(bob, LIB) == has_room)
    response = await (await command(bob, go_sum(world, LIB)))(LIB, "zip")
    assert (response.status_code == 200) == has_room


async def test_machine_that_lacks_a_module_is_no_copy(world, cluster):
    world.publish(), world.publish(GADGET)
    ann = await start(cluster, "ann")
    shop = await add_project(world, ann, WIDGET)
    await start(cluster, "bob", ann)
    await wait_copies(ann, 2)
    files = project_files(world, WIDGET, GADGET)
    world.upstream.remove(GADGET)
    write_files(shop, files)
    summary = await wait_summary(ann, lambda summary: not summary["ready"])
    assert summary["min_copies"] == 0
    await wait_summary(ann, lambda summary: summary["partial"] and summary["min_copies"] == 0)
