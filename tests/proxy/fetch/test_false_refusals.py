"""A 403 that is not about the version neither blocks it nor raises an alarm."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from p2pmods.proxy.fetch.limits import PolicyLimits
from p2pmods.proxy.fetch.upstream_block_check import UpstreamBlockCheck
from simulations import upstream_faults as faults
from tests.proxy.fetch.malware import MALWARE, OTHERS, download, let_a_day_pass, open_alarms, two_nodes
from tests.proxy.limits import QUICK_RETRIES
from tests.world import WIDGET, open_cluster

pytestmark = pytest.mark.limits(policy=PolicyLimits(verdict_wait=60), upstream=QUICK_RETRIES)
ACCESS_DENIED = faults.status(403, "AccessDenied")


def without_ranges(status):
    return faults.only_if(lambda request: "range" not in request.headers, faults.status(status))


@pytest.mark.parametrize("status", [403, 451])
async def test_a_firewall_that_refuses_ranges_blocks_no_zip(world, status):
    modules = [world.publish(module) for module in OTHERS[:2]]
    async with world.node() as node:
        await download(node, *modules)
        let_a_day_pass(node)
        world.upstream.fault("/example.org/", without_ranges(status))
        assert (await node.file(modules[0], "zip")).status_code == 200
        requests = world.request_count(".zip")
        assert (await node.file(modules[1], "zip")).status_code == 200
        assert world.request_count(".zip") == requests + 1  # The node has learned to send no range.
        assert not open_alarms(node)


@pytest.mark.parametrize("status", [400, 403, 416])
async def test_a_firewall_that_rejects_ranges_hides_no_malware(world, status):
    async def respond(exchange):
        await (faults.status(status) if "range" in exchange.request.headers else MALWARE)(exchange)

    world.publish()
    async with world.node() as node:
        await download(node)
        let_a_day_pass(node)
        world.upstream.fault("/example.org/", respond)
        assert "as malware" in (await node.file(WIDGET, "zip")).text


@pytest.mark.parametrize("has_bucket", [False, True])
async def test_a_version_that_never_existed_raises_no_alarm(world, tmp_path, has_bucket):
    (tmp_path / "bucket").mkdir()
    world.upstream.fault(f"{WIDGET.path}/@v/", ACCESS_DENIED)
    async with world.node(**{"bucket": (tmp_path / "bucket").as_uri()} if has_bucket else {}) as node:
        assert (await node.file(WIDGET, "zip")).status_code == 403
        assert not node.node.store.all_marks()
        world.upstream.clear_faults()
        world.publish()
        assert [(await node.file(WIDGET, "zip")).status_code for _ in range(2)] == [200, 200]
        assert not node.node.store.alarms.all()


@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.parametrize("evidence", ["record", "go.mod"])
async def test_a_blocked_version_that_exists_raises_an_alarm(world, evidence):
    world.publish(recorded=evidence == "record")
    world.upstream.fault(f"{WIDGET.path}/@v/v1.0.0.zip", ACCESS_DENIED)
    async with world.node(**{} if evidence == "record" else {"sumdb": "off"}) as node:
        if evidence == "go.mod":
            assert (await node.file(WIDGET, "mod")).status_code == 200
        assert (await node.file(WIDGET, "zip")).status_code == 403
        assert [alarm.id for alarm in open_alarms(node)] == [f"blocked:{WIDGET}"]


@pytest.mark.slow
async def test_a_refusal_counts_once_a_peer_has_delivered_the_unknown_version(world, monkeypatch):
    monkeypatch.setattr(UpstreamBlockCheck, "_exists", AsyncMock(return_value=False))
    world.publish()
    async with open_cluster(world) as cluster:
        _, bob = await two_nodes(cluster)
        world.upstream.fault(f"{WIDGET.path}/@v/v1.0.0.zip", ACCESS_DENIED)
        assert "has blocked" in (await bob.file(WIDGET, "zip")).text
