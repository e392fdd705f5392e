"""No `.info` file without a time stays in Go's module cache or replaces the real one."""

from __future__ import annotations

import json

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.module_cache import ModuleCache
from p2pmods.store.trust.evidence import Source, SourceKind
from p2pmods.store.trust.file_verification import admit, check_info
from tests.builds.projects.samples import add_project
from tests.go_commands import go, project
from tests.polling import wait_until
from tests.store.module_caches import add_file, fill_module_cache
from tests.world import WIDGET

pytestmark = pytest.mark.slow

INFO = FileKey(WIDGET, FileKind.INFO)
AS_SERVED = f'{{"Version":"{WIDGET.version}"}}'.encode()
AS_SAVED = f'{{"Version":"{WIDGET.version}","Time":"0001-01-01T00:00:00Z"}}'.encode()


@pytest.fixture
def cache(world):
    return ModuleCache(world.directory / "mod")


def store_info(node, key, data, kind):
    node.node.store.commit(admit(check_info(key, data), Source(kind, "earlier", 0), []), data)


@pytest.mark.parametrize(("data", "kind"), [(AS_SERVED, SourceKind.PEER), (AS_SAVED, SourceKind.MODULE_CACHE)])
async def test_the_placeholders_of_an_earlier_release_are_removed(world, cache, data, kind):
    world.publish()
    dated, from_proxy = (FileKey(ModuleVersion(f"example.org/{name}", WIDGET.version), INFO.kind) for name in "ab")
    async with world.node() as node:
        store_info(node, INFO, data, kind)
        store_info(node, from_proxy, AS_SERVED, SourceKind.UPSTREAM)
    add_file(cache, INFO, data)
    add_file(cache, from_proxy, data)
    add_file(cache, dated, AS_SAVED.replace(b"0001", b"2001"))
    async with world.node(module_cache=str(cache.directory)) as node:
        await wait_until(lambda: not cache.has(INFO))
        assert (await node.file(WIDGET, "info")).json()["Time"] > "2000"
    assert {key for key, _ in cache.scan()} == {dated, from_proxy}


async def test_placeholders_are_removed_from_the_cache_of_a_project_too(world, cache):
    async with world.node() as node:
        await add_project(world, node, mode={"module_cache": str(cache.directory)})
    add_file(cache, INFO, AS_SAVED)
    async with world.node(module_cache=str(world.directory / "usual")):
        await wait_until(lambda: not cache.has(INFO))


async def test_a_placeholder_in_the_module_cache_is_no_source(world, cache):
    world.publish()
    async with world.node(module_cache=str(cache.directory), environ={"CI": "true"}) as node:
        add_file(cache, INFO, AS_SAVED)
        assert (await node.file(WIDGET, "info")).json()["Time"] > "2000"


@pytest.mark.go
@pytest.mark.parametrize("stops_at_once", [False, True])
async def test_a_placeholder_that_go_saves_during_an_outage_is_removed(world, cache, stops_at_once):
    fill_module_cache(world, cache.directory, world.publish())
    cache.find(INFO).unlink()
    async with world.node(module_cache=str(cache.directory), offline=True) as node:
        line = f"list -m -json {WIDGET.path}"
        result = await go(node, project(world, [WIDGET]), line, GOMODCACHE=str(cache.directory))
        assert json.loads(result.stdout)["Time"].startswith("0001")
        await wait_until(lambda: stops_at_once or not cache.has(INFO))
    assert not cache.has(INFO)
