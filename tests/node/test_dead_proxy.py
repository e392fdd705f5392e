"""A node whose requests end at a dead proxy tells its peers so, even though other upstream hosts respond."""

from __future__ import annotations

import socket
from contextlib import suppress

import pytest

from p2pmods.protocol.directory.home import LeaseHome
from p2pmods.protocol.directory.messages import FAILING
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.sources.upstream.errors import UpstreamFailed
from p2pmods.sources.upstream.limits import UpstreamLimits
from tests.world import WIDGET, open_cluster, wait_until_connected

pytestmark = pytest.mark.slow


@pytest.fixture
def dead_proxy():
    """The URL of a reserved port that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.limits(upstream=UpstreamLimits(max_attempts=1), search=SearchLimits(peer_download_wait=0))
@pytest.mark.parametrize(("goproxy", "is_failing"), [("DEAD,LIVE", True), ("DEAD|LIVE", False)])
async def test_claims_report_a_failing_upstream_if_no_request_gets_past_the_dead_proxy(
    world, dead_proxy, monkeypatch, goproxy, is_failing
):
    claims = []
    claim = LeaseHome.claim

    def record(home, call_id, peer, message, *, now):
        claims.append(message)
        return claim(home, call_id, peer, message, now=now)

    monkeypatch.setattr(LeaseHome, "claim", record)
    world.publish()
    upstream = goproxy.replace("DEAD", dead_proxy).replace("LIVE", world.upstream.url)
    sumdb = f"{world.log.verifier_key} {world.upstream.url}/sumdb/{world.log.name}"
    async with open_cluster(world) as cluster:
        ann = await cluster.start("ann", upstream=upstream, sumdb=sumdb)
        await wait_until_connected(ann, await cluster.start("bob", ann, upstream="off"))
        with suppress(UpstreamFailed):
            await ann.node.upstream.fetch_list("example.org/missing")
        await ann.node.sumdb.prove(WIDGET)
        assert ann.node.upstream.state.is_down is is_failing, "whether or not the checksum database responds"
        await ann.file(WIDGET, "zip")
    assert {bool(message.capabilities.flags & FAILING) for message in claims} == {is_failing}
