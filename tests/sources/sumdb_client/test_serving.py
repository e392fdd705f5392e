"""The client serves only verified data, requests nothing twice, and keeps serving offline."""

from __future__ import annotations

import math
from contextlib import nullcontext
from typing import TYPE_CHECKING

import pytest
import trio
import trio.testing

from p2pmods.base.concurrency.request_context import FetchPurpose, current_context, working_for
from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.base.errors import NotFound, Unavailable
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.sumdb.records import lookup_path, parse_lookup
from p2pmods.sources.sumdb_client import log as checked_log
from p2pmods.sources.sumdb_client.client import CachingSumdbClient, SumdbStorage
from p2pmods.sources.sumdb_client.interface import NoSumdb
from p2pmods.sources.sumdb_client.limits import SumdbLimits
from tests.sources.sumdb_client.world import LogSource, go_client, open_node

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.sources.sumdb_client.interface import SumdbClient

from tests.sources.sumdb_client.world import H1, TOML


async def test_proof_has_the_records_hashes(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        assert node.cached_proof(TOML) is None
        proof = await node.prove(TOML)
        assert (proof.database, proof.record_id, proof.tree) == (source.log.name, 300, 601)
        assert (proof.mod_h1, proof.zip_h1) == (H1, H1)
        assert node.cached_proof(TOML) == proof
        assert node.statistics().state == "ok"


async def test_cached_record_is_served_with_the_current_head(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        await node.prove(TOML)
        newer = source.log.grow(200)[-1]
        await node.prove(newer)
        record, note = parse_lookup(await node.lookup(TOML))
        assert record.id == 300
        assert note == await node.latest() == source.log.head()


async def test_many_new_records_cost_one_advance(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        await node.prove(TOML)
        source.requests.clear()
        async with trio.open_nursery() as nursery:
            for module in source.log.grow(50):
                nursery.start_soon(node.prove, module)
        assert source.requests.count("latest") == 1
        assert node.statistics().heads == 2


async def test_identical_requests_share_one_fetch(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        async with trio.open_nursery() as nursery:
            for _ in range(64):
                nursery.start_soon(node.lookup, TOML)
        assert len(source.requests) == len(set(source.requests))


async def test_background_work_in_different_contexts_fetches_a_record_once(data: Path, source: LogSource) -> None:
    async with open_node(data, source, limits=SumdbLimits(upstream_head_start=math.inf)) as node:
        async with trio.open_nursery() as nursery:
            for purpose in FetchPurpose:
                with working_for(purpose):
                    nursery.start_soon(node.prove, TOML)
        assert len(source.requests) == len(set(source.requests))


class HangsInBackground(LogSource):
    async def fetch_sumdb(self, name: str, endpoint: str, *, url: str | None = None) -> bytes:
        if current_context().purpose is FetchPurpose.BACKGROUND:
            await trio.sleep_forever()
        return await super().fetch_sumdb(name, endpoint, url=url)


@pytest.mark.parametrize(("has_client", "head_start"), [(True, math.inf), (False, 0.01)])
async def test_hanging_background_lookup_does_not_block_another(
    data: Path, source: LogSource, has_client: bool, head_start: float
) -> None:
    limits = SumdbLimits(upstream_head_start=head_start)
    async with open_node(data, HangsInBackground(source.log), limits=limits) as node, trio.open_nursery() as nursery:
        with working_for(FetchPurpose.BACKGROUND):
            nursery.start_soon(node.prove, TOML)
        await trio.testing.wait_all_tasks_blocked()
        with client_waits() if has_client else nullcontext():
            assert (await node.prove(TOML)).record_id == 300
        nursery.cancel_scope.cancel()


async def test_canceled_lookup_does_not_stop_the_fetch_for_another(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        with trio.CancelScope() as first:
            first.cancel()
            await node.lookup(TOML)
        assert await node.lookup(TOML)


async def test_cached_records_are_served_offline_after_a_restart(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        before = await node.lookup(TOML)
    source.online = False
    async with open_node(data, source) as node:
        assert node.cached_proof(TOML)
        await node.supported()
        assert await node.lookup(TOML) == before
        assert await go_client(node, source.log.verifier_key).lookup(lookup_path(TOML))


async def test_supported_succeeds_only_once_there_is_a_head(data: Path, source: LogSource) -> None:
    source.online = False
    async with open_node(data, source) as node:
        with pytest.raises(Unavailable, match="offline"):
            await node.supported()
        assert node.statistics().state == "unreached"
        source.online = True
        await node.supported()
        source.online = False
        await node.supported()
        with pytest.raises(Unavailable, match="offline"):
            await node.lookup(TOML)


async def test_requests_fail_when_gosumdb_is_off() -> None:
    node: SumdbClient = NoSumdb()
    assert node.cached_proof(TOML) is None
    assert node.statistics().state == "off"
    for call in (node.supported, node.latest, lambda: node.prove(TOML), lambda: node.lookup(TOML)):
        with pytest.raises(Unavailable, match="GOSUMDB"):
            await call()
    with pytest.raises(Unavailable, match="GOSUMDB"):
        await node.tile("8/0/000")


async def test_unknown_module_is_not_found_with_the_databases_reason(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        with pytest.raises(NotFound, match="no such module version"):
            await node.lookup(ModuleVersion("example.com/unknown", "v1.0.0"))


async def test_the_url_of_gosumdb_reaches_the_source(data: Path, source: LogSource, nursery: trio.Nursery) -> None:
    node = CachingSumdbClient(
        source.log.verifier_key,
        storage=SumdbStorage(data=data),
        source=source,
        nursery=nursery,
        url="https://db.example.org",
        limits=SumdbLimits(),
    )
    await node.supported()
    assert source.urls == {"https://db.example.org"}


async def test_old_heads_that_arrive_with_records_are_stored_up_to_a_limit(
    data: Path, source: LogSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, newest = source.log, source.log.head()
    sizes = iter((500, 550, 400, 300))
    log.change("lookup/", lambda response: (response[0], response[1].replace(newest, log.head(next(sizes)))))
    async with open_node(data, source, limits=SumdbLimits(max_stored_heads=3)) as node:
        await node.supported()
        for number, heads in enumerate((2, 2, 3, 3)):
            await node.prove(ModuleVersion("example.com/filler", f"v0.{number}.0"))
            assert node.statistics().heads == heads
        assert node.oldest_head(3) == log.head(400)
        assert node.oldest_head(400) == log.head(500)
        assert node.oldest_head(500) == newest
        monkeypatch.setattr(checked_log, "has_all_signatures", lambda note, _: note != log.head(400))
        assert node.oldest_head(3) == log.head(500)
