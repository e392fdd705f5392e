"""Fixtures for the shared build cache tests."""

from __future__ import annotations

import pytest

from p2pmods.api.build_processes import BuildScanner
from p2pmods.buildcache.service import BuildCache
from tests.buildcache.team import NodeActivity, Office
from tests.world import open_room


@pytest.fixture
async def office(world, monkeypatch):
    activity, scan, follow = NodeActivity(), BuildScanner.scan, BuildCache.follow

    def counted_scan(scanner, **options):
        activity.scans += 1
        return scan(scanner, **options)

    async def recorded_follow(cache, build, running):
        activity.followed.add(build.cache)
        await follow(cache, build, running)

    monkeypatch.setattr(BuildScanner, "scan", counted_scan)
    monkeypatch.setattr(BuildCache, "follow", recorded_follow)
    async with open_room(world) as cluster:
        yield Office(cluster, activity=activity)


@pytest.fixture
async def ann(office):
    """A machine that has compiled the project and offers its packages."""
    machine = await office.machine("ann")
    await machine.compile_for_all()
    return machine
