"""A report shares its lookups between projects, and never calls an unread project ready."""

from __future__ import annotations

import pytest

from p2pmods.builds.projects import reports
from p2pmods.builds.projects.go_cache.direct_files import GoRoute
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.module_cache import ModuleCache
from tests.builds.projects.samples import session_request, write_files
from tests.world import WIDGET

pytestmark = pytest.mark.slow


async def use(node, directories, *modules, **mode):
    for directory in directories:
        await node.control(
            "POST", "projects", {"action": "use", "mode": mode, **session_request(directory, *modules)}
        )


async def test_changed_projects_that_there_is_no_time_to_read_are_not_ready(world, monkeypatch):
    directories = [world.directory / f"m{index}" for index in range(12)]
    async with world.node(replicate="off") as node:
        await use(node, directories)
        monkeypatch.setattr(reports, "CHECK_TIMEOUT", 3600)
        assert (await node.status())["projects"]["ready"] == 12
        for directory in directories:
            session_request(directory, WIDGET)
        monkeypatch.setattr(reports, "CHECK_TIMEOUT", 0)
        assert {row["state"] for row in (await node.status())["projects"]["repositories"]} == {"unknown"}


async def test_a_file_is_looked_up_once_for_each_module_cache(world, monkeypatch):
    lookups = []
    lacks = GoRoute.lacks
    monkeypatch.setattr(GoRoute, "lacks", lambda route, need: lookups.append(need) or lacks(route, need))
    async with world.node(replicate="off") as node:
        for kind in (FileKind.MOD, FileKind.INFO):
            cache = write_files(world.directory / kind, {f"cache/download/{FileKey(WIDGET, kind).url_path}": ""})
            directories = [world.directory / f"{kind}{index}" for index in range(3)]
            await use(node, directories, WIDGET, module_cache=str(cache), gonoproxy=WIDGET.path)
        assert len((await node.control("GET", "projects"))["projects"]) == 6
        assert len(lookups) == 4


@pytest.mark.posix("symbolic links")
def test_a_bulk_lookup_in_the_module_cache_agrees_with_single_ones(tmp_path):
    cache = ModuleCache(tmp_path)
    keys = [FileKey(ModuleVersion(f"a.org/{name}", "v1.0.0"), kind) for name in "Abc" for kind in FileKind]
    write_files(cache.download, {"a.org/!a/@v/v1.0.0.mod": "", "a.org/!a/@v/v1.0.0.info/file": ""})
    (cache.download / "a.org/!a/@v/v1.0.0.zip").symlink_to("v1.0.0.mod")
    (cache.download / "a.org/b").symlink_to("!a")
    assert cache.filter_found(keys) == set(filter(cache.find, keys)) != set()
