"""What a lone developer runs besides a build also works during an outage, with the real `go` as the judge."""

from __future__ import annotations

import random
import shutil

import pytest

from p2pmods.go.gomod.module import ModuleVersion
from simulations import upstream_faults
from tests.builds.projects.samples import write_files
from tests.builds.replication.releases import publish_tool
from tests.builds.replication.replicas import GADGET, has
from tests.go_commands import go
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.go]


def publish_graph(world, chance):
    """Publish modules that require random later ones without importing them."""
    modules = []
    for number in range(8):
        below = list(modules)
        for minor in range(3):
            module = ModuleVersion(f"example.org/graph/m{number}", f"v1.{minor}.0")
            required = {other.path: other.version for other in chance.sample(below, min(len(below), 3))}
            lines = "".join(f"require {path} {version}\n" for path, version in required.items())
            release = chance.choice(["1.16", "1.21", "1.21", "1.21"])
            modules.append(world.publish(module, mod=f"module {module.path}\ngo {release}\n{lines}".encode()))
    return modules


async def write_module(node, directory, modules, world):
    requires = "".join(f"require {module.path} {module.version}\n" for module in modules)
    imports = "".join(f'import _ "{module.path}"\n' for module in modules)
    files = {"go.mod": f"module example.com/{directory.name}\ngo 1.21\n{requires}", "a.go": f"package a\n{imports}"}
    await elsewhere(world, node, write_files(directory, files), "mod tidy")


async def elsewhere(world, node, directory, line):
    """Run `go` as a colleague would, without the node."""
    return await go(node, directory, line, GOPROXY=world.upstream.url, GOMODCACHE=str(world.directory / "colleague"))


async def keep(node, directory):
    """Add the project, and wait until the node has all that it wants."""
    await node.control("POST", "projects", {"action": "add", "project": str(directory)})
    reports = node.node.commands.projects
    await reports.follower.check()
    needs = reports.projects.find(str(directory)).needs()
    await wait_until(lambda: len(reports.inventory.find(needs)) == len(needs))


@pytest.mark.parametrize("is_workspace", [False, True])
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 12))])
async def test_random_project_works_without_the_zips_that_nothing_imports(world, cluster, seed, is_workspace):
    chance = random.Random(seed)
    modules = publish_graph(world, chance)
    node = await cluster.start("ann", replicate="own", mesh=False)
    shop = world.directory / "shop"
    imported = [chance.choice(modules[-3:]), chance.choice(modules[:-3])]
    await write_module(node, shop, imported[:1], world)
    if is_workspace:
        await write_module(node, shop / "tools", imported[1:], world)
        await elsewhere(world, node, shop, "work init . tools")
        await elsewhere(world, node, shop, "mod download all")
    lines = ["list -m all", "list -deps -test all", "mod graph", "mod tidy -diff"]
    expected = [(await elsewhere(world, node, shop, line)).stdout for line in lines]
    await keep(node, shop)
    required = "".join(path.read_text() for path in shop.rglob("go.mod"))
    assert [module for module in modules if has(node, module) and module.path not in required] == []
    world.upstream.fault("/", upstream_faults.status(503))
    assert [(await go(node, shop, line)).stdout for line in lines] == expected


async def test_workspace_keeps_the_zip_that_rules_out_an_ambiguous_import(world, cluster):
    nested = world.publish(ModuleVersion(f"{world.publish(GADGET).path}/v2", "v2.0.0"))
    world.publish(mod=f"module {WIDGET.path}\ngo 1.21\nrequire {GADGET.path} {GADGET.version}\n".encode())
    node = await cluster.start("ann", replicate="own", mesh=False)
    shop = world.directory / "shop"
    await write_module(node, shop, [nested], world)
    await write_module(node, shop / "tools", [WIDGET], world)
    await elsewhere(world, node, shop, "work init . tools")
    await elsewhere(world, node, shop, "list -deps .")
    await keep(node, shop)
    world.upstream.fault("/", upstream_faults.status(503))
    assert f"downloading {GADGET.path} {GADGET.version}" in (await go(node, shop, "list -deps .")).stderr.decode()


@pytest.mark.parametrize(("status", "line"), [(404, "list -m all"), (503, f"list -m {GADGET}")])
async def test_version_is_not_made_up_if_the_proxy_denies_it_or_the_user_asks(world, cluster, status, line):
    world.publish(mod=f"module {WIDGET.path}\ngo 1.21\nrequire {GADGET.path} {GADGET.version}\n".encode())
    world.upstream.fault("gadget/@v/", upstream_faults.status(status))
    node = await cluster.start("ann", mesh=False)
    shop = world.directory / "shop"
    await write_module(node, shop, [WIDGET], world)
    assert str(GADGET) in (await go(node, shop, line, check=False)).stderr.decode()


async def test_tool_survives_the_cleaning_of_gos_cache(world):
    install = f"install -n {GADGET.path}/cmd/tool@{publish_tool(world, GADGET).version}"
    home = write_files(world.directory / "home", {"notes": ""})
    async with world.node(replicate="own") as node:
        await go(node, home, install)
        await node.wait_proven()
        shutil.rmtree(f"{home}-cache")
        world.upstream.fault("/", upstream_faults.status(503))
        await go(node, home, install)
