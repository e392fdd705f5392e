"""On a metered connection, a node sends only the requests of its commands, and catches up afterward."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from p2pmods.base.concurrency.request_context import FetchPurpose
from p2pmods.base.errors import FailureVerdict
from p2pmods.config.settings import network_policy
from p2pmods.config.values.values import DiskLimit
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.store.deletion_rule import Interest, Worth
from tests.builds.projects.samples import add_project, wait_summary
from tests.builds.replication.replicas import GADGET, evict_quickly, has, wait_kept
from tests.config.conditions import set_conditions
from tests.polling import wait_until
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, noise


@pytest.fixture
def start_metered(cluster, monkeypatch):
    monkeypatch.setattr(network_policy, "is_metered", AsyncMock(return_value=True))

    async def start(**settings):
        ann = await cluster.start("ann", metered="auto", **settings)
        await ann.node.network.wait_known()
        return ann

    return start


@pytest.mark.parametrize("is_requested", [False, True])
async def test_verification_waits_for_another_connection_or_a_command(world, start_metered, is_requested):
    world.publish()
    ann = await start_metered()
    keys = [FileKey(WIDGET, kind) for kind in (FileKind.MOD, FileKind.ZIP)]
    for key in keys:
        assert (await ann.get(key)).status_code == 200
    await ann.node.fetcher.wait_committed()
    assert len(world.upstream.requests) == len(keys)
    assert set(ann.node.store.filter_unproven([WIDGET])) == set(keys)
    if is_requested:
        assert await ann.node.prover.prove_all([WIDGET], timeout=60) == 0
    else:
        await set_conditions(ann.node.network, metered=False)
        await ann.wait_proven()


async def test_cached_files_are_linked_and_the_rest_is_downloaded_later(world, start_metered):
    world.publish()
    cache = fill_module_cache(world, world.directory / "cache")
    world.publish(GADGET)
    ann = await start_metered(replicate="own", module_cache=str(cache))
    await add_project(world, ann, GADGET, WIDGET)
    await wait_kept(ann, WIDGET)
    await wait_summary(ann, lambda summary: summary["replication"]["problem"])
    assert not world.upstream.requests
    await set_conditions(ann.node.network, metered=False)
    await wait_kept(ann, GADGET)
    await ann.wait_proven()


async def test_a_zip_that_nobody_needs_is_evicted_without_a_probe(world, start_metered):
    world.publish(WIDGET, noise(100_000))
    evict_quickly(world)
    ann = await start_metered(disk_limit=DiskLimit(40_000, None))
    assert (await ann.file(WIDGET, "zip")).status_code == 200
    await ann.node.fetcher.wait_committed()
    await wait_until(lambda: not has(ann, WIDGET, "zip"))
    assert len(world.upstream.requests) == 1


async def test_the_disk_limit_holds_although_formerly_needed_zips_stay_unverified(world, start_metered, monkeypatch):
    monkeypatch.setattr(Interest, "worth", lambda *_: Worth.MOVED_ON)
    world.publish(WIDGET, noise(100_000))
    evict_quickly(world)
    ann = await start_metered(disk_limit=DiskLimit(40_000, None))
    assert (await ann.file(WIDGET, "zip")).status_code == 200
    await ann.node.fetcher.wait_committed()
    await wait_until(lambda: not has(ann, WIDGET, "zip"))
    assert world.upstream.probes
    assert len(world.upstream.requests) == 1


async def test_a_postponed_download_is_neither_missing_nor_an_outage(world, start_metered):
    key = FileKey(world.publish(), FileKind.ZIP)
    ann = await start_metered()
    with pytest.raises(FetchFailed) as failure:
        await ann.node.fetcher.get(FetchRequest(key, purpose=FetchPurpose.BACKGROUND))
    assert (failure.value.verdict, len(world.upstream.requests)) == (FailureVerdict.UNAVAILABLE, 0)
    assert not ann.node.upstream.may_be_failing(WIDGET.path)
    assert (await ann.get(key)).status_code == 200
