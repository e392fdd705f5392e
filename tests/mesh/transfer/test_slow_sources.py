"""In an outage, a slow peer sends its zip once, and holds up no other source."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import pytest
import trio

from p2pmods.base.errors import PeerError
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.transfer import receiver, slow_sources
from p2pmods.mesh.transfer.slow_sources import RIVAL_INTERVAL, SlowSources
from p2pmods.mesh.transfer.slow_transfer import receive_or_keep
from p2pmods.protocol.directory.slow_peer import ReceiveRate, SlowPeerLimits
from tests.polling import wait_until
from tests.world import WIDGET, wait_until_connected

KEY = FileKey(WIDGET, FileKind.ZIP)
SIZE = 2_000_000


async def download(rates, outage_end):
    """Search peers with these rates in order, and then the upstream. Return the source, and each peer's bytes."""
    sent, rate = dict.fromkeys(rates, 0), ReceiveRate(SlowPeerLimits())

    async def send(node, received):
        for _ in range(SIZE // rates[node]):
            await trio.sleep(1)
            sent[node] += rates[node]
            received(rates[node])

    def is_failing():
        return trio.current_time() < outage_end

    async def tables():
        slow = SlowSources.of(KEY)
        for node in [node for node in rates if node not in slow.avoided][:1]:
            with suppress(PeerError):
                await receive_or_keep(rate, node, slow, partial(send, node))
                return node
        return None if is_failing() else "upstream"

    async def search(rival_of=None):
        slow = SlowSources(KEY, is_failing, rival_of)
        return await slow.run(tables, partial(search, slow))

    return await search(), sent


@pytest.mark.parametrize(
    ("rates", "outage_end", "source", "seconds"),
    [
        ({"ann": 20_000}, 9999, "ann", 100),
        ({"ann": 10_000, "bob": 10_000}, 9999, "ann", 200),
        ({"eve": 2000, "ann": 20_000}, 9999, "ann", 120),
        ({"eve": 2000, "mal": 2000, "ann": SIZE}, 9999, "ann", 35),
        ({"eve": 2000}, 0, "upstream", 16),
        ({"eve": 2000}, 50, "upstream", 50 + RIVAL_INTERVAL),
        ({"eve": 10}, 9999, None, 16),
    ],
)
async def test_the_best_source_delivers_and_sends_one_copy(autojump_clock, rates, outage_end, source, seconds):
    with trio.fail_after(seconds + 0.5):
        found, sent = await download(rates, outage_end)
    assert (found, sent.get(source, SIZE)) == (source, SIZE)
    assert sum(sent.values()) < 1.2 * SIZE


@pytest.mark.slow
@pytest.mark.limits(mesh=MeshLimits(slow_peer=SlowPeerLimits(budget=0.3, max_stall=600)))
@pytest.mark.parametrize("has_other", [False, True])
async def test_a_claim_keeps_its_only_provider_until_another_appears(world, cluster, monkeypatch, has_other):
    world.publish()
    ann = await cluster.start("ann")
    await ann.file(WIDGET, "zip")
    bob = await cluster.start("bob", ann, offline=True)
    await wait_until_connected(ann, bob)
    await wait_until(lambda: bob.node.mesh.lookups.locate(KEY))
    read_file, keep, senders = receiver.read_file, SlowSources.keep, []
    is_kept, may_send = trio.Event(), trio.Event()

    async def read_slowly(response, *arguments):
        senders.append(response.node_id)
        if len(senders) == 1:
            await may_send.wait()
        return await read_file(response, *arguments)

    def record_keep(*arguments):
        is_kept.set()
        return keep(*arguments)

    async def go_on():
        await is_kept.wait()
        await wait_until(lambda: senders)
        if has_other:
            await (await cluster.start("cat", ann, bob)).file(WIDGET, "zip")
        else:
            may_send.set()

    monkeypatch.setattr(receiver, "read_file", read_slowly)
    monkeypatch.setattr(SlowSources, "keep", record_keep)
    monkeypatch.setattr(slow_sources, "RIVAL_INTERVAL", 0.2)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(go_on)
        assert (await bob.file(WIDGET, "zip")).content == world.zips[WIDGET]
    assert has_other or senders == [ann.node_id]
