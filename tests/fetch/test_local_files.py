"""What is held of one version is the same whether one file is asked about or all of the module."""

import pytest

from p2pmods.fetch.local_files import LocalFiles
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.store.module_cache import ModuleCache
from p2pmods.store.store import Store
from tests.world import WIDGET


@pytest.mark.usefixtures("only_asked")
async def test_one_file_and_the_whole_module_tell_the_same(world, tmp_path):
    world.publish()
    other = world.publish(type(WIDGET)(WIDGET.path, "v1.1.0"))
    async with world.node("ann") as ann:
        for kind in ("mod", "zip"):  # and an .info is made up
            assert (await ann.file(WIDGET, kind)).status_code == 200
        assert (await ann.file(other, "info")).status_code == 200
        data = ann.node.config.data
    cache = ModuleCache(tmp_path / "cache")
    place = cache.download / FileKey(other, FileKind.ZIP).url_path
    place.parent.mkdir(parents=True)
    place.write_bytes(world.zips[other])
    store = Store.open(data)
    try:
        holdings = LocalFiles(store, cache)
        assert holdings.kinds(WIDGET.path) == {
            "v1.0.0": {FileKind.MOD, FileKind.ZIP},
            "v1.1.0": {FileKind.INFO, FileKind.ZIP},
        }
        for module in (WIDGET, other):
            assert holdings.version_kinds(module) == holdings.kinds(WIDGET.path)[module.version]
        store.remove(WIDGET)
        assert holdings.version_kinds(WIDGET) == set()
    finally:
        store.close()
