"""A node's own scheduling lag does not count toward its timeouts."""

from __future__ import annotations

import pytest
import trio

from p2pmods.base.concurrency.lag_timeout import LAG_THRESHOLD, MAX_EXTENSION_FACTOR, lag_tolerant_timeout
from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.request_context import fail_fast
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.net.connect_watchdog import ConnectTimeout, ConnectWatchdog


async def lagging_work(clock, rounds):
    """Run for `rounds` iterations of the event loop, each of which takes a second."""
    for _ in range(rounds):
        await trio.lowlevel.checkpoint()
        clock.jump(1)
    return "answered"


@pytest.mark.parametrize(("rounds", "expected_duration"), [(0, 2), (3, 5 - 3 * LAG_THRESHOLD)])
async def test_timeout_is_extended_by_the_lag(autojump_clock, rounds, expected_duration):
    with lag_tolerant_timeout(2):
        await lagging_work(autojump_clock, rounds)
        await trio.sleep_forever()
    assert trio.current_time() == pytest.approx(expected_duration)


async def test_timeout_expires_eventually_under_constant_lag(autojump_clock):
    with lag_tolerant_timeout(2) as scope:
        await lagging_work(autojump_clock, 1000)
    assert scope.cancelled_caught
    assert trio.current_time() <= 2 * MAX_EXTENSION_FACTOR + 1


async def test_timeouts_may_end_in_any_order_and_leave_no_state(autojump_clock):
    async def wait(seconds):
        with lag_tolerant_timeout(seconds):
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for seconds in (1, 3, 2):
            nursery.start_soon(wait, seconds)
    await lagging_work(autojump_clock, 2)
    await wait(1)
    assert trio.current_time() == 6


async def test_lag_does_not_start_the_next_attempt_of_a_race(autojump_clock):
    async def second():
        return "second"

    assert await race([Attempt(lambda: lagging_work(autojump_clock, 5), 1), Attempt(second)]) == "answered"


async def test_lag_does_not_mark_the_network_as_down(autojump_clock):
    reachability = HostReachability()
    with fail_fast():
        await ConnectWatchdog(reachability, "host:443", unresponsive_timeout=1.5, connect_timeout=10).watch(
            lambda: lagging_work(autojump_clock, 5)
        )
        assert not reachability.is_network_down
        with pytest.raises(ConnectTimeout):
            await ConnectWatchdog(reachability, "host:443", unresponsive_timeout=1.5, connect_timeout=10).watch(
                trio.sleep_forever
            )
    assert reachability.is_network_down
