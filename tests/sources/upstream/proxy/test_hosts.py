"""Each upstream host has a limited number of request slots, and requests with a waiting client get them first."""

from __future__ import annotations

import trio
import trio.testing

from p2pmods.base.concurrency.waiting_clients import Waiters, client_waits
from p2pmods.sources.upstream.proxy.hosts import RequestSlots


async def test_request_with_a_waiting_client_goes_before_prefetches() -> None:
    slots, order = RequestSlots(1), []
    waiters = {name: Waiters() for name in ("prefetch 1", "prefetch 2", "joined")}

    async def work(name: str) -> None:
        waiters[name].attach_current_task()
        async with slots:
            order.append(name)

    async def client_request() -> None:
        with client_waits():
            async with slots:
                order.append("requested")

    async with slots, trio.open_nursery() as nursery:
        for name in waiters:
            nursery.start_soon(work, name)
            await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(client_request)
        nursery.start_soon(_wait_for, waiters["joined"])
        await trio.testing.wait_all_tasks_blocked()
        await slots.__aexit__()
        await trio.testing.wait_all_tasks_blocked()
        assert order == ["joined", "requested", "prefetch 1", "prefetch 2"]
        nursery.cancel_scope.cancel()
        await slots.__aenter__()


async def _wait_for(waiters: Waiters) -> None:
    with client_waits(), waiters.waiting():
        await trio.sleep_forever()


async def test_canceled_request_does_not_leak_its_slot() -> None:
    outer = RequestSlots(2)
    slots = RequestSlots(1, outer)
    async with trio.open_nursery() as nursery, slots:
        nursery.start_soon(_hold, slots)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()  # at the same moment as the slot is handed over
    with trio.fail_after(1):
        async with slots, outer:
            pass


async def _hold(slots: RequestSlots) -> None:
    async with slots:
        await trio.sleep_forever()
