"""Being offline is noticed, costs little, and is forgotten by itself."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio
import trio.testing

from p2pmods.concurrency.request_context import in_haste
from p2pmods.gomod.goproxy import parse_goproxy
from p2pmods.upstream.errors import UpstreamUnavailable
from p2pmods.upstream.net.reachability import LEFT_ALONE, PORTAL_FOR, TRIAL, WANTED_FOR, OfflineState
from p2pmods.upstream.sumdb import SumdbAccess

if TYPE_CHECKING:
    from p2pmods.gomod.goproxy import ProxyStep
    from p2pmods.upstream.limits import Want

HOST, OTHER = "proxy.example.com:443", "git.example.com:443"


def lost(state: OfflineState, host: str = HOST, *, now: float) -> None:
    """One request that begins, and fails at once."""
    assert state.wait(host, now=now) == 0
    state.failed(host, started=now, now=now)


def test_a_host_that_fails_is_left_alone_for_a_while_and_longer_if_a_probe_fails_too() -> None:
    state = OfflineState()
    lost(state, now=0)
    assert state.wait(HOST, now=1) == LEFT_ALONE - 1
    state.failed(HOST, started=2, now=4)
    assert state.wait(HOST, now=LEFT_ALONE) == 4


def test_while_one_request_tries_again_those_in_haste_fail_and_the_others_wait_with_it() -> None:
    state = OfflineState()
    lost(state, now=0)
    assert state.wait(HOST, now=LEFT_ALONE) == 0
    with in_haste():
        assert state.wait(HOST, now=LEFT_ALONE) > 0
    assert state.wait(HOST, now=LEFT_ALONE + 1) == 0
    assert state.unanswered_since(HOST, now=LEFT_ALONE + 1) == LEFT_ALONE
    state.succeeded(HOST, now=LEFT_ALONE + 2)
    with in_haste():
        assert state.wait(HOST, now=LEFT_ALONE + 2) == 0


def test_an_attempt_that_never_returns_does_not_block_for_ever() -> None:
    state = OfflineState()
    state.silent(HOST, started=0)
    with in_haste():
        assert state.wait(HOST, now=1) == TRIAL - 1
        assert state.wait(HOST, now=TRIAL) == 0


def test_many_that_fail_together_count_once() -> None:
    state = OfflineState()
    lost(state, now=0)
    for _ in range(100):
        state.failed(HOST, started=-1, now=3)
    assert state.wait(HOST, now=3) == LEFT_ALONE - 3


def test_a_silent_host_that_accepts_a_connection_is_in_reach_and_the_line_is_known_to_be_slow() -> None:
    state = OfflineState()
    state.silent(HOST, started=0)
    assert state.offline
    state.heard(HOST, after=3, now=3)
    assert not state.offline
    assert state.patience(1.5) > 3
    state.network_changed()
    assert state.patience(1.5) == 1.5


def test_one_that_got_through_later_outweighs_one_that_began_before() -> None:
    state = OfflineState()
    state.succeeded(HOST, now=5)
    state.failed(HOST, started=4, now=6)
    assert state.wait(HOST, now=6) == 0


def test_the_node_is_offline_when_nothing_is_in_reach_and_online_for_all_when_one_is_again() -> None:
    state = OfflineState()
    lost(state, HOST, now=0)
    lost(state, OTHER, now=1)
    assert state.offline
    state.succeeded(HOST, now=2)
    assert state.wait(OTHER, now=2) == 0
    assert [state.offline] == [False]


def test_one_host_down_is_not_offline_and_does_not_get_forgotten() -> None:
    state = OfflineState()
    state.succeeded(OTHER, now=0)
    lost(state, HOST, now=0)
    state.succeeded(OTHER, now=1)
    assert not state.offline
    assert state.wait(HOST, now=1) > 0


def test_where_only_a_proxy_is_in_reach_there_is_a_network_though_a_code_host_is_silent() -> None:
    state = OfflineState()
    state.succeeded(HOST, now=10)
    state.silent(OTHER, started=11)
    assert not state.offline
    state.silent(HOST, started=12)
    assert state.offline


def test_a_host_that_answered_long_ago_tells_whether_the_network_is_gone_or_only_one_host() -> None:
    state = OfflineState()
    state.succeeded(OTHER, now=0)
    later = 10 * WANTED_FOR
    assert state.wait(HOST, now=later) == 0
    lost(state, HOST, now=later)
    assert state.offline
    assert [state.next_to_probe([HOST, OTHER], now=later + 1 + at) for at in range(3)] == [HOST, OTHER, HOST]
    state.succeeded(OTHER, now=later + 4)
    assert not state.offline
    assert state.is_out(HOST)


def test_that_nothing_is_in_reach_and_that_something_is_again_is_told_once_each() -> None:
    state, told = OfflineState(), []
    state.on_lost = lambda: told.append("lost")
    state.on_back = lambda: told.append("back")
    state.succeeded(HOST, now=0)
    state.silent(HOST, started=1)
    lost(state, HOST, now=1)
    lost(state, OTHER, now=1)
    state.succeeded(HOST, now=2)
    state.succeeded(OTHER, now=3)
    assert told == ["lost", "back"]


def test_that_one_host_of_several_is_in_reach_again_is_not_told() -> None:
    state, told = OfflineState(), []
    state.on_back = lambda: told.append("back")
    state.succeeded(OTHER, now=0)
    lost(state, HOST, now=1)
    state.succeeded(OTHER, now=2)
    state.succeeded(HOST, now=3)
    assert told == []


def test_hosts_out_of_reach_are_looked_after_in_turn_while_they_are_wanted() -> None:
    state = OfflineState()
    known = [HOST, OTHER, "never.example.com:443"]
    lost(state, HOST, now=0)
    lost(state, OTHER, now=0)
    assert [state.next_to_probe(known, now=at) for at in (1, 2, 3)] == [HOST, OTHER, HOST]
    assert state.next_to_probe([OTHER], now=4) == OTHER
    assert state.wait(HOST, now=100) == 0  # somebody wants something of it once more
    assert state.next_to_probe(known, now=WANTED_FOR + 1) == HOST
    assert state.next_to_probe(known, now=WANTED_FOR + 2) == HOST
    assert state.next_to_probe(known, now=100 + WANTED_FOR) is None


def test_nothing_is_looked_after_behind_a_portal_or_against_the_setting() -> None:
    for state in (OfflineState(forced=True), OfflineState()):
        lost(state, now=0)
        state.met_portal(now=0)
        assert state.next_to_probe([HOST], now=1) is None
    assert OfflineState(forced=True).next_to_probe([HOST], now=PORTAL_FOR + 1) is None


def test_another_network_begins_anew() -> None:
    state = OfflineState()
    lost(state, now=0)
    state.network_changed()
    assert state.wait(HOST, now=0) == 0
    assert not state.offline


def test_the_setting_wins() -> None:
    state = OfflineState(forced=True)
    state.succeeded(HOST, now=0)
    assert state.offline


def test_a_portal_is_forgotten_after_a_while_and_on_another_network() -> None:
    state = OfflineState()
    assert not state.is_captive(now=0)
    state.met_portal(now=0)
    assert state.is_captive(now=PORTAL_FOR - 1)
    assert not state.is_captive(now=PORTAL_FOR)
    state.met_portal(now=1000)
    state.network_changed()
    assert not state.is_captive(now=1000)


async def test_who_wants_the_database_does_not_wait_for_the_one_that_looks_whether_it_is_back(
    autojump_clock: trio.testing.MockClock,
) -> None:
    state = OfflineState()
    lost(state, now=trio.current_time())

    async def get(step: ProxyStep, endpoint: str, want: Want) -> bytes:
        if state.wait(HOST, now=trio.current_time()):
            raise UpstreamUnavailable(HOST, "out of reach")
        await trio.sleep_forever()
        raise AssertionError

    route = SumdbAccess(parse_goproxy(f"https://{HOST}"), get, state)
    await trio.sleep(LEFT_ALONE)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(route.fetch, "sum.example.org", "latest", None)
        await trio.testing.wait_all_tasks_blocked()
        started = trio.current_time()
        with pytest.raises(UpstreamUnavailable), trio.fail_after(1), in_haste():
            await route.fetch("sum.example.org", "lookup/x", None)
        assert trio.current_time() == started
        nursery.cancel_scope.cancel()
