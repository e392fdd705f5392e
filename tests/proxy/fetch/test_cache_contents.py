"""LocalFiles gives the same answer for one version as for the whole module."""

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.proxy.fetch.cache_contents import LocalFiles
from p2pmods.store.module_cache import ModuleCache
from tests.store.opening import open_store
from tests.world import WIDGET


@pytest.mark.usefixtures("no_prefetch")
async def test_lookups_by_version_and_by_module_agree(world, tmp_path):
    world.publish()
    other = world.publish(type(WIDGET)(WIDGET.path, "v1.1.0"))
    async with world.node("ann") as ann:
        for kind in ("mod", "zip"):  # the .info file is only synthesized, not stored
            assert (await ann.file(WIDGET, kind)).status_code == 200
        assert (await ann.file(other, "info")).status_code == 200
        data = ann.node.config.data
    cache = ModuleCache(tmp_path / "cache")
    zip_path = cache.download / FileKey(other, FileKind.ZIP).url_path
    zip_path.parent.mkdir(parents=True)
    zip_path.write_bytes(world.zips[other])
    store = open_store(data)
    try:
        local_files = LocalFiles(store, cache)
        assert local_files.kinds_by_version(WIDGET.path) == {
            "v1.0.0": {FileKind.MOD, FileKind.ZIP},
            "v1.1.0": {FileKind.INFO, FileKind.ZIP},
        }
        for module in (WIDGET, other):
            held = local_files.filter_held([FileKey(module, kind) for kind in FileKind])
            assert {key.kind for key in held} == local_files.kinds_by_version(WIDGET.path)[module.version]
        store.remove(WIDGET)
        assert not local_files.has_version(WIDGET)
    finally:
        store.close()
