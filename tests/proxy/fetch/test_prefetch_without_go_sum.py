"""Without a go.sum, the node prefetches what `go` always requests next, and stops after a wrong guess."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import pytest

from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.proxy.fetch.prefetch_plan import BUDGET_PER_REQUEST
from simulations import upstream_faults as faults
from tests.polling import wait_until
from tests.world import WIDGET, Client, World

if TYPE_CHECKING:
    from collections.abc import Iterable

pytestmark = pytest.mark.slow

MODULES = [ModuleVersion(f"example.org/m{number:03}", "v1.0.0") for number in range(20)]


async def wait_requested(world: World, names: Iterable[str]) -> None:
    for name in names:
        await wait_until(partial(world.request_count, name))


async def get(node: Client, module: ModuleVersion, *kinds: str) -> None:
    for kind in kinds:
        assert (await node.file(module, kind)).status_code == 200


async def test_zip_request_prefetches_the_mod_and_info_files(world: World) -> None:
    world.publish()
    async with world.node() as node:
        await get(node, WIDGET, "zip")
        await wait_requested(world, ["widget/@v/v1.0.0.mod", "widget/@v/v1.0.0.info"])
        await node.status()
        world.upstream.fault("", faults.status(404))
        await get(node, WIDGET, "mod", "info")
        assert (await node.status())["traffic"]["upstream"]["files"] == 3


async def test_mod_download_prefetches_only_the_newest_version_of_each_path(world: World) -> None:
    older = world.publish(ModuleVersion(MODULES[1].path, "v0.9.0"))
    modules = [world.publish(module) for module in MODULES[:4]]
    async with world.node() as node:
        for module in (*modules, older):
            await get(node, module, "mod")
        for kind in ("info", "zip"):
            await get(node, modules[0], kind)
            await wait_requested(world, [f"{module.path}/@v/v1.0.0.{kind}" for module in modules])
            for module in modules:
                await get(node, module, kind)
    assert world.request_count("/v0.9.0.") == 1


async def test_go_list_prefetches_no_zips(world: World) -> None:
    """`go list -m -json all`, which VS Code runs, requests the `.mod` and `.info` files of all modules."""
    modules = [world.publish(module) for module in MODULES]
    async with world.node() as node:
        for module in modules:
            await get(node, module, "mod", "info")
        await get(node, world.publish(), "zip")  # from another command
        await node.wait_proven()
    assert world.request_count(".zip") == 1


async def test_requirements_of_an_unpruned_module_are_prefetched(world: World) -> None:
    """`go` reads the go.mod files of requirements only for modules older than Go 1.17."""
    old, new, below, far, other = MODULES[:5]
    for module, text in (
        (old, f"require {below.path} v1.0.0\n"),
        (below, f"go 1.21\nrequire {far.path} v1.0.0\n"),
        (far, ""),
        (new, f"go 1.21\nrequire {other.path} v1.0.0\n"),
        (other, ""),
    ):
        world.publish(module, mod=f"module {module.path}\n{text}".encode())
    async with world.node() as node:
        await get(node, new, "mod")
        await get(node, old, "mod")
        await wait_requested(world, [f"{below.path}/@v/v1.0.0.mod", f"{far.path}/@v/v1.0.0.mod"])
        await node.wait_proven()
    assert world.request_count(other.path) == 0


async def test_go_mod_with_a_huge_number_of_requirements_causes_few_prefetches(world: World) -> None:
    """The go.mod files require up to 100,000 modules that do not exist, and their own module."""
    huge, wide = MODULES[:2]
    for module, count in ((huge, 100_000), (wide, 1500)):
        lines = "".join(f"\te.org/{number} v1.0.0\n" for number in range(count))
        text = f"module {module.path}\n\nrequire (\n\t{module.path} v1.0.0\n{lines})\n"
        world.publish(module, mod=text.encode())
    async with world.node() as node:
        await get(node, huge, "mod")
        await get(node, wide, "mod")
        await wait_requested(world, [f"/e.org/{BUDGET_PER_REQUEST[FileKind.MOD] - 1}/"])
        assert (await node.file(ModuleVersion("e.org/7", "v1.0.0"), "mod")).status_code == 404
        await node.wait_proven()
    assert (
        len([path for path in world.upstream.requests if path.startswith("/e.org/")])
        <= 3 * BUDGET_PER_REQUEST[FileKind.MOD] + 1
    )
    assert world.request_count(f"{huge.path}/") == world.request_count(f"{wide.path}/") == 1
