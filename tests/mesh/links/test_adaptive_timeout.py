"""Tests that timeouts grow when all responses are late, but not because of a dead node."""

from __future__ import annotations

import pytest
import trio

from p2pmods.base.errors import PeerRefused, PeerTimeout
from p2pmods.mesh.links.adaptive_timeout import BASE_LATENCY, MAX_LATENCY, SAMPLE_TTL, AdaptiveTimeout
from p2pmods.mesh.links.dialer import HEAD_START
from p2pmods.protocol.wire import mux
from tests.mesh.link_pools import Echo, Unhandled, ask, open_link_pools
from tests.polling import wait_until


@pytest.mark.parametrize(
    ("latencies", "factor"),
    [
        ([], 1),
        ([0.001, 0.002], 1),
        ([0.001, 0.002, 9], 1),
        ([0.001] * 100 + [1, 1], 1 / BASE_LATENCY),
        ([1] * 100 + [0.001, 0.001], 1),
        ([900] * 3, MAX_LATENCY / BASE_LATENCY),
    ],
)
def test_median_of_last_three_responses_scales_timeouts_until_it_expires(latencies, factor):
    timeout = AdaptiveTimeout()
    for seconds in latencies:
        timeout.record_response(sent_at=-seconds, now=0)
    assert timeout.factor(now=SAMPLE_TTL) == factor
    assert timeout.factor(now=SAMPLE_TTL + 1) == 1


def respond_when(links, event):
    async def respond(call):
        await event.wait()
        await call.reply(call.message)

    links.on(Unhandled, respond)


async def test_late_response_to_an_abandoned_request_extends_later_timeouts(tmp_path):
    async with open_link_pools(tmp_path) as pools:
        ann, bob, may_respond = await pools.start(), await pools.start(), trio.Event()
        respond_when(bob, may_respond)
        await ask(ann, bob)
        with pytest.raises(PeerTimeout):
            await ann.ask(bob.node_id, Unhandled(), 2 * BASE_LATENCY)
        assert ann.adaptive_timeout.factor(now=trio.current_time()) == 1  # Bob might be dead.
        may_respond.set()
        await wait_until(lambda: ann.adaptive_timeout.median_latency(now=trio.current_time()))
        assert ann.adaptive_timeout.factor(now=trio.current_time()) >= 2


async def test_request_in_flight_waits_longer_when_other_responses_are_late(tmp_path, nursery):
    async with open_link_pools(tmp_path) as pools:
        ann, bob, may_respond = await pools.start(), await pools.start(), trio.Event()
        respond_when(bob, may_respond)

        async def congest():
            ann.adaptive_timeout.record_response(sent_at=trio.current_time() - MAX_LATENCY, now=trio.current_time())
            await trio.sleep(0.7)
            may_respond.set()

        nursery.start_soon(congest)
        assert await ann.ask(bob.node_id, Unhandled(), 0.5) == Unhandled()


async def test_ask_returns_the_response_or_raises_the_refusal(tmp_path):
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(), await pools.start()
        assert await ann.ask(bob.node_id, Echo("hello"), 30) == Echo("hello")
        with pytest.raises(PeerRefused):
            await ann.ask(bob.node_id, Unhandled(), 30)


@pytest.mark.parametrize("is_congested", [False, True])
async def test_slow_dial_on_a_congested_network_needs_no_introduction(tmp_path, is_congested):
    async with open_link_pools(tmp_path) as pools:
        introduced = trio.Event()

        async def check_slowly(_endpoint):
            with trio.move_on_after(2 * HEAD_START if is_congested else 20):
                await introduced.wait()
            return True

        async def introduce(_node):
            introduced.set()

        ann, bob = await pools.start(may_dial=check_slowly, introduce=introduce), await pools.start()
        ann.adaptive_timeout.record_response(
            sent_at=trio.current_time() - MAX_LATENCY * is_congested, now=trio.current_time()
        )
        await ask(ann, bob)
        assert introduced.is_set() != is_congested


async def test_slow_ping_on_a_congested_network_does_not_close_the_link(tmp_path, monkeypatch):
    async with open_link_pools(tmp_path) as pools:
        ann, bob = await pools.start(), await pools.start()
        await ask(ann, bob)
        monkeypatch.setattr(mux, "ACTIVE_PING_INTERVAL", 0.0)
        monkeypatch.setattr(mux, "ACTIVE_PONG_TIMEOUT", 1.0)
        ann.adaptive_timeout.record_response(sent_at=trio.current_time() - MAX_LATENCY, now=trio.current_time())
        bobs_link = bob.table.find(ann.node_id)
        bobs_link._is_blocked = True
        pools.nursery.start_soon(ask, ann, bob)
        await trio.sleep(1.3)
        assert ann.is_linked(bob.node_id)
