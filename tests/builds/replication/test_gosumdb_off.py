"""With GOSUMDB=off, the checksum database learns no path that `go` alone would keep from it."""

from __future__ import annotations

import random
from unittest.mock import Mock

import pytest

from p2pmods.builds.projects.git.location import Location
from p2pmods.builds.projects.known.registry import BuildSettings
from p2pmods.builds.replication.extras import Extras
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.settings.load import load_config, load_private
from p2pmods.config.values.private_lists import command_lists
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import ModuleVersion
from tests.builds.projects.samples import add_project
from tests.builds.replication.replicas import start, wait_copies
from tests.go_commands import go, project
from tests.polling import wait_until
from tests.seeds import seeds
from tests.sessions import sums
from tests.world import WIDGET, wait_until_connected

pytestmark = pytest.mark.slow

PAYROLL = ModuleVersion("hidden.example/payroll", "v1.0.0")
LEDGER = ModuleVersion("hidden.example/ledger", "v1.0.0")


async def download(node, module, environ, go_sum=None):
    """Download a module as `p2pmods get` does in this environment."""
    private = load_private({"data": str(node.node.config.data)}, {"GOENV": "off", **environ})
    request = {"private": [lists.to_json() for lists in private], "go_sum": go_sum}
    token = (await node.control("POST", "sessions", request))["token"]
    for kind in ("info", "mod", "zip"):
        assert (await node.get(f"/{token}/{module.path}/@v/{module.version}.{kind}")).status_code == 200
    await node.control("DELETE", f"sessions/{token}")


async def looked_up(world, node, *modules):
    """Make the node verify whatever it may, and return the modules that the database has heard of."""
    await node.control("POST", "prove", {"modules": list(map(str, modules))})
    return {module for module in modules if world.request_count(f"lookup/{module.path}@")}


@pytest.mark.parametrize("seed", seeds(3))
async def test_the_database_learns_exactly_the_paths_that_go_would_send(world, cluster, seed):
    chance = random.Random(seed)
    modules = [world.publish(ModuleVersion(f"example.org/m{number}", "v1.0.0")) for number in range(6)]
    file = world.directory / "goenv"
    node = await cluster.start("ann")
    used, sent = set(), set()
    for _ in range(16):
        if chance.random() < 0.15:
            await cluster.stop(node)
            node = await cluster.start("ann")
        module = chance.choice(modules)
        saved, variable = chance.choices(["off", "", world.log.verifier_key], k=2)
        file.write_text(f"GOSUMDB={saved}\n")
        go_sum = sums(world, [module]) if module in used and chance.random() < 0.6 else None
        await download(node, module, {"GOENV": str(file), "GOSUMDB": variable}, go_sum)
        used.add(module)
        if (variable or saved) != "off" and go_sum is None:
            sent.add(module)
        assert await looked_up(world, node, *modules) == sent


@pytest.mark.go
async def test_neither_prefetching_nor_a_peer_nor_a_later_build_sends_the_path(world, cluster):
    world.publish(LEDGER)
    world.publish(PAYROLL, mod=f"module {PAYROLL.path}\nrequire {LEDGER.path} {LEDGER.version}\n".encode())
    ann = await cluster.start("ann")
    bob = await cluster.start("bob", ann)
    await wait_until_connected(ann, bob)
    directory = project(world, [])
    await go(ann, directory, f"get {PAYROLL}", GOSUMDB="off")
    await go(ann, directory, "mod download", GOMODCACHE=f"{directory}-empty")
    await go(ann, directory, f"get {world.publish()}")
    assert await looked_up(world, ann, PAYROLL, LEDGER, WIDGET) == {WIDGET}
    assert not ann.node.mesh.policy.may_ask(f"{PAYROLL.path}/package")
    await go(ann, project(world, [], "other"), f"get {PAYROLL}")
    assert ann.node.mesh.policy.may_ask(PAYROLL.path)


@pytest.mark.go
async def test_the_rest_of_the_commands_go_sum_is_kept_but_not_looked_up(world, cluster):
    ann = await start(cluster, "ann")
    directory = project(world, [world.publish(PAYROLL)], go_sum=sums(world, [PAYROLL, world.publish(LEDGER)]))
    await go(ann, directory, f"mod download {PAYROLL.path}", GOSUMDB="off")
    await add_project(world, ann, LEDGER)
    await wait_until(lambda: ann.node.store.has_rows(LEDGER))
    assert await looked_up(world, ann, PAYROLL, LEDGER) == set()


async def test_a_saved_setting_applies_at_once_and_its_paths_outlast_it(world, tmp_path):
    file = tmp_path / "goenv"
    for module, at_start, later in ((PAYROLL, "on", "off"), (LEDGER, "off", "off"), (WIDGET, "on", "on")):
        lines = {"on": f"GOSUMDB={world.log.verifier_key}\n", "off": "GOSUMDB=off\n"}
        file.write_text(lines[at_start])
        async with world.node(sumdb=None, environ={"GOENV": str(file)}) as node:
            file.write_text(lines[later])
            await node.status()  # Any command takes at least this long.
            assert (await node.file(world.publish(module), "zip")).status_code == 200
            assert await looked_up(world, node, PAYROLL, LEDGER, WIDGET) == {module} & {WIDGET}


async def test_a_path_that_a_verified_module_requires_is_verified_too(world):
    world.publish(mod=f"module {WIDGET.path}\nrequire {LEDGER.path} {LEDGER.version}\n".encode())
    async with world.node() as node:
        await download(node, world.publish(LEDGER), {"GOSUMDB": "off"})
        await download(node, WIDGET, {})
        await wait_until(lambda: world.request_count(f"lookup/{LEDGER}"))


async def test_a_module_that_a_teammate_has_verified_is_still_kept_for_the_team(world, cluster):
    ann = await start(cluster, "ann")
    await download(ann, world.publish(), {"GOSUMDB": "off"})
    bob = await start(cluster, "bob", ann)
    await add_project(world, bob, WIDGET)
    await wait_copies(bob, 2)


def test_a_projects_setting_covers_the_branches_of_its_own_repository_only(tmp_path):
    def known(repository, module, gosumdb):
        location = Location(repository)
        settings = BuildSettings(command_lists({"GOSUMDB": gosumdb}), "")
        return Mock(location=location, settings=settings, rest=[Mock(path=module.path)])

    environ = {"GOENV": "off", "PATH": "", "P2PMODS_DATA": str(tmp_path)}
    privacy = Privacy(load_config({}, environ, lambda: None), GoSettings(environ))
    projects = [known("/hr", PAYROLL, "off"), known("/hr", LEDGER, ""), known("/shop", WIDGET, "")]
    extras = Extras(projects=Mock(all=lambda: projects, known=lambda: projects), used_files=Mock(), privacy=privacy)
    assert [need.path for need in extras.of_repositories()] == [WIDGET.path]
