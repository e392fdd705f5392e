"""A running node shares the space of a zip soon after `go` has saved it."""

from __future__ import annotations

import shutil
from unittest.mock import Mock

import pytest
import trio

from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.proxy.maintenance import deduplication
from p2pmods.proxy.maintenance.deduplication import Deduplicator
from p2pmods.proxy.maintenance.limits import MaintenanceLimits
from p2pmods.store.limits import StoreLimits
from p2pmods.store.module_cache import ModuleCache
from tests.polling import wait_until
from tests.store.module_caches import add_file, fill_module_cache
from tests.store.opening import open_store
from tests.store.samples import key, put
from tests.world import WIDGET, noise

QUICK = MaintenanceLimits(link_interval=0.01, link_checks=1)


@pytest.mark.slow
@pytest.mark.limits(maintenance=QUICK)
async def test_served_zip_is_shared_again_after_each_clean(world):
    world.publish(WIDGET, noise(100_000))
    cache = world.directory / "cache"
    async with world.node(module_cache=str(cache)) as client:
        store = client.node.store
        await client.file(WIDGET, "zip")
        await client.wait_proven()
        for _ in range(2):
            [saved] = fill_module_cache(world, cache).rglob("*.zip")
            assert (await client.file(WIDGET, "zip")).content == world.zips[WIDGET]
            await wait_until(lambda: store.linked.includes(store.file_rows.get(key("zip", WIDGET))))
            assert (await client.status())["held"]["linked"] == saved.stat().st_size
            cleaned = await client.control("POST", "clean", {})
            assert (cleaned["freed"]["bytes"], cleaned["linked"]["bytes"]) == (0, saved.stat().st_size)
            shutil.rmtree(cache)
            assert (await client.status())["held"]["linked"] == 0
    assert world.request_count(".zip") == 1


async def test_old_duplicates_are_linked_once_builds_are_over(tmp_path):
    store, cache = open_store(tmp_path / "data"), ModuleCache(tmp_path / "cache")
    stored, saved = put(store, key("zip")), add_file(cache, key("zip"))
    idle = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Deduplicator(store, lambda: [cache], idle.wait, QUICK).run)
        await wait_until(lambda: idle.statistics().tasks_waiting)
        assert not saved.samefile(stored.path)
        idle.set()
        await wait_until(lambda: saved.samefile(stored.path))
        nursery.cancel_scope.cancel()
    store.close()


async def test_sweep_links_the_zips_of_every_page(tmp_path):
    store = open_store(tmp_path / "data", limits=StoreLimits(page_size=3))
    cache = ModuleCache(tmp_path / "cache")
    files = [key("zip", ModuleVersion(WIDGET.path, f"v1.0.{number}")) for number in range(8)]
    copies = {put(store, file).path: add_file(cache, file) for file in files}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Deduplicator(store, lambda: [cache], trio.lowlevel.checkpoint, QUICK).run)
        await wait_until(lambda: all(stored.samefile(saved) for stored, saved in copies.items()))
        nursery.cancel_scope.cancel()
    store.close()


@pytest.mark.limits(maintenance=QUICK)
async def test_zip_is_shared_with_the_cache_of_a_command_that_has_no_project(world):
    world.publish()
    other = world.directory / "other"
    async with world.node(module_cache=str(world.directory / "default")) as client:
        session = await client.control("POST", "sessions", {"environ": {"GOMODCACHE": str(other)}})
        await client.file(WIDGET, "zip")
        [saved] = fill_module_cache(world, other).rglob("*.zip")
        await client.control("DELETE", f"sessions/{session['token']}")
        await wait_until(lambda: saved.stat().st_nlink == 2)


@pytest.mark.slow
@pytest.mark.limits(maintenance=QUICK, projects=ProjectLimits(quiet_duration=0))
@pytest.mark.parametrize("event", ["a command with another cache", "a download from Git"])
async def test_zip_that_go_got_elsewhere_is_shared_between_builds_until_it_vanishes(world, monkeypatch, event):
    monkeypatch.setattr(deduplication, "next_tick", ticks := Mock(wraps=deduplication.next_tick))

    async def wait_checked():
        ticks.reset_mock()
        await wait_until(lambda: ticks.call_count > 2)

    default = world.directory / "default"
    cache = default if event == "a download from Git" else world.directory / "other"
    async with world.node(module_cache=str(default)) as client:
        await client.file(world.publish(), "zip")
        await client.wait_proven()
        await wait_checked()
        [saved] = fill_module_cache(world, cache).rglob("*.zip")
        foreground = client.node.foreground
        with foreground:
            if cache == default:
                client.node.commands.projects.projects.on_git_download.notify(GoCommand(cache, ["get"], {}))
            else:
                session = await client.control("POST", "sessions", {"environ": {"GOMODCACHE": str(cache)}})
                await client.control("DELETE", f"sessions/{session['token']}")
            monkeypatch.setattr(foreground, "_is_overdue", polls := Mock(return_value=False))
            await wait_until(lambda: polls.call_count > 2)
            assert saved.stat().st_nlink == 1
        await wait_until(lambda: saved.stat().st_nlink == 2)
        await wait_checked()
        client.node.store.vanished.add([f"{WIDGET}.zip"])
        await wait_until(lambda: saved.stat().st_nlink == 1)
