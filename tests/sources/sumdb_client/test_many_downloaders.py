"""While many peers are downloading, a node asks them for a record before it asks the upstream."""

from __future__ import annotations

import pytest

from p2pmods.protocol.wire.codec import evolve
from p2pmods.sources.sumdb_client.limits import SumdbLimits
from tests.polling import TIMEOUT
from tests.sources.sumdb_client.cluster import Cluster
from tests.sources.sumdb_client.tampering import OTHER, in_bundles
from tests.sources.sumdb_client.world import TOML, LogSource


@pytest.fixture
def cluster():
    return Cluster(has_many_downloaders=True, limits=SumdbLimits(peers_head_start=TIMEOUT))


@pytest.fixture
def looks_up(cluster, log, tmp_path):
    """Returns whether a node whose second peer has the record of TOML requests `module` from the upstream."""

    async def run(module=TOML, private=""):
        source, is_crowd = LogSource(log), cluster.has_many_downloaders
        async with (
            cluster.open("first", tmp_path / "first", LogSource(log)),
            cluster.open("second", tmp_path / "second", LogSource(log)) as provider,
            cluster.open("node", tmp_path / "node", source, private=private) as node,
        ):
            cluster.has_many_downloaders = False
            await provider.prove(TOML)
            cluster.has_many_downloaders = is_crowd
            await node.prove(module)
        return any("lookup/" in request for request in source.requests)

    return run


async def test_a_peer_that_has_the_record_saves_the_lookup(looks_up):
    assert not await looks_up()


async def test_a_sleeping_peer_does_not_hold_up_the_next(cluster, looks_up):
    cluster.asleep.add("first")
    assert not await looks_up()


async def test_the_upstream_has_what_no_peer_has(looks_up):
    assert await looks_up(OTHER)


async def test_the_upstream_follows_sleeping_peers(cluster, looks_up):
    cluster.limits, cluster.asleep = SumdbLimits(), {"first", "second"}
    assert await looks_up()


async def test_a_tampered_record_is_replaced(cluster, looks_up):
    cluster.tampering["second"] = in_bundles(lambda bundle: evolve(bundle, id=bundle.id + 1))
    assert await looks_up()
    assert [error.node_id for error in cluster.banned] == ["second"]


async def test_peers_are_not_asked_on_an_ordinary_day(cluster, looks_up):
    cluster.has_many_downloaders = False
    assert await looks_up()
    assert cluster.requests == []


async def test_peers_are_not_asked_about_a_private_path(cluster, looks_up):
    assert await looks_up(private=TOML.path)
    assert cluster.requests == []
