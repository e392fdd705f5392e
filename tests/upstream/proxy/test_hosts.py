"""An upstream host gets a bounded number of requests at once, and what a client waits for goes first."""

from __future__ import annotations

import trio
import trio.testing

from p2pmods.concurrency.waiters import Demand, client_waits
from p2pmods.upstream.proxy.hosts import RequestSlots


async def test_what_a_client_waits_for_goes_before_what_looks_ahead() -> None:
    slots, order = RequestSlots(1), []
    demands = {name: Demand() for name in ("ahead 1", "ahead 2", "joined")}

    async def work(name: str) -> None:
        demands[name].begin()
        async with slots:
            order.append(name)

    async def ask() -> None:
        with client_waits():
            async with slots:
                order.append("asked")

    async with slots, trio.open_nursery() as nursery:
        for name in demands:
            nursery.start_soon(work, name)
            await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(ask)
        nursery.start_soon(_wait_for, demands["joined"])
        await trio.testing.wait_all_tasks_blocked()
        await slots.__aexit__()
        await trio.testing.wait_all_tasks_blocked()
        assert order == ["joined", "asked", "ahead 1", "ahead 2"]
        nursery.cancel_scope.cancel()
        await slots.__aenter__()


async def _wait_for(demand: Demand) -> None:
    with client_waits(), demand.shared():
        await trio.sleep_forever()


async def test_a_slot_is_never_lost_to_a_request_given_up() -> None:
    outer = RequestSlots(2)
    slots = RequestSlots(1, outer)
    async with trio.open_nursery() as nursery, slots:
        nursery.start_soon(_hold, slots)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()  # at the moment when the slot is passed on
    with trio.fail_after(1):
        async with slots, outer:
            pass


async def _hold(slots: RequestSlots) -> None:
    async with slots:
        await trio.sleep_forever()
