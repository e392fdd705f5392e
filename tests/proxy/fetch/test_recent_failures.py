"""`status` lists only the failed requests whose files are really still missing."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from simulations import upstream_faults as faults
from tests.go_commands import go, project
from tests.node.api.nested_modules import PARENT, publish
from tests.proxy.limits import QUICK_RETRIES
from tests.world import WIDGET, Client, World

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.slow, pytest.mark.limits(upstream=QUICK_RETRIES)]

REQUEST_PATHS = [
    *(FileKey(WIDGET, kind).url_path for kind in FileKind),
    f"{WIDGET.path}/@v/list",
    f"{WIDGET.path}/@latest",
    f"{WIDGET.path}/@v/main.info",
    f"sumdb/sum.example.org/lookup/{WIDGET}",
    "sumdb/sum.example.org/supported",
]
GONE = ModuleVersion("example.org/acme/gone", "v1.0.0")


async def failed(node: Client) -> list[str]:
    return [failure["name"] for failure in (await node.status())["failures"]]


async def test_failure_is_forgotten_when_the_request_succeeds(world: World) -> None:
    world.publish()
    world.upstream.fault("", faults.status(500))
    async with world.node() as node:
        for path in REQUEST_PATHS:
            assert (await node.get(f"/{path}")).status_code in (404, 503)
        assert len(await failed(node)) == len(REQUEST_PATHS)
        await node.get(FileKey(GONE, FileKind.MOD))
        world.upstream.clear_faults()
        world.upstream.files[f"/{WIDGET.path}/@v/main.info"] = world.upstream.files[f"/{WIDGET.path}/@latest"]
        for path in REQUEST_PATHS:
            response = await node.get(f"/{path}")
            assert response.status_code == 200, (path, response.text)
        assert await failed(node) == [f"{GONE}.mod"]


async def test_failure_is_forgotten_when_go_gets_the_file_elsewhere(world: World, tmp_path: Path) -> None:
    world.publish()
    world.upstream.fault("", faults.status(500))
    cache = tmp_path / "modcache"
    async with world.node(module_cache=str(cache)) as node:
        for kind in (FileKind.INFO, FileKind.ZIP):
            await node.file(WIDGET, kind.value)
        assert len(await failed(node)) == 2
        zip_path = FileKey(WIDGET, FileKind.ZIP).url_path
        (cache / "cache" / "download" / zip_path).parent.mkdir(parents=True)
        (cache / "cache" / "download" / zip_path).write_bytes(world.zips[WIDGET])
        assert await failed(node) == []


async def test_prefix_probes_are_not_listed(world: World) -> None:
    world.publish()
    async with world.node() as node:
        below, above = f"{WIDGET.path}/package", WIDGET.path.rpartition("/")[0]
        for path, status in ((below, 404), (WIDGET.path, 200), (above, 404), ("example.org/other", 404)):
            for wanted in ("@v/list", "@latest"):
                assert (await node.get(f"/{path}/{wanted}")).status_code == status
        assert await failed(node) == ["example.org/other/@v/list", "example.org/other@latest"]


@pytest.mark.go
@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.parametrize("status", [404, 403, 500])
@pytest.mark.parametrize(
    ("target", "listed"),
    [
        ("example.org/x/y@v9.9.9", "example.org/x/y@v9.9.9"),
        ("example.org/x/y/inner/pkg@v1.9.9", "example.org/x/y/inner/pkg@v1.9.9.info"),
        ("example.org/x/y/v2@v2.0.0", "example.org/x/y/v2@v2.0.0.info"),
        ("example.org/x/y@latest", "example.org/x/y/@v/list"),
    ],
)
async def test_a_failed_go_get_lists_only_its_target(world: World, status: int, target: str, listed: str) -> None:
    world.upstream.fault("", faults.status(status))
    async with world.node(sumdb="off") as node:
        done = await go(node, project(world, []), f"get {target}", check=False)
        assert done.returncode == 1
        assert world.request_count("example.org/@v/"), "go did not probe the prefixes"
        assert await failed(node) == [listed]


@pytest.mark.go
@pytest.mark.usefixtures("no_prefetch")
async def test_a_failed_go_get_lists_the_module_that_caused_it(world: World) -> None:
    world.upstream.fault("/x/y/@v/", faults.status(500))
    async with world.node(sumdb="off") as node:
        await go(node, project(world, []), "get example.org/x/y/pkg@v1.0.0", check=False)
        assert set(await failed(node)) == {"example.org/x/y@v1.0.0.info", "example.org/x/y/pkg@v1.0.0.info"}


async def test_nested_modules_of_one_version_are_both_listed(world: World) -> None:
    world.upstream.fault("", faults.status(500))
    keys = [FileKey(ModuleVersion(path, "v1.0.0"), FileKind.INFO) for path in ("example.org/x", "example.org/x/y")]
    async with world.node() as node:
        for key in keys:
            await node.get(key)
        assert await failed(node) == list(map(str, keys))


@pytest.mark.go
@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.parametrize("package", ["", "/inner"])
async def test_probes_are_not_listed_when_go_finds_the_module_in_its_own_cache(world: World, package: str) -> None:
    publish(world.upstream, PARENT)
    directory = project(world, [])
    async with world.node(sumdb="off", module_cache=f"{directory}-cache") as node:
        await go(node, directory, f"mod download {PARENT}", GOPROXY=world.upstream.url)
        await go(node, directory, f"get {PARENT.path}{package}@{PARENT.version}")
        assert world.request_count("example.org/@v/"), "go did not probe the prefixes"
        assert await failed(node) == []


@pytest.mark.go
@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.parametrize("query", ["v1.0.0", "latest"])
async def test_a_go_get_that_succeeds_in_an_outage_lists_nothing(world: World, query: str) -> None:
    publish(world.upstream, PARENT)
    async with world.node(sumdb="off") as node:
        await go(node, project(world, [], "online"), f"get {PARENT.path}@{query}")
        await node.status()  # This waits until the files are written.
        world.upstream.fault("", faults.status(500))
        await go(node, project(world, [], "offline"), f"get {PARENT.path}/inner@{query}")
        assert await failed(node) == []
