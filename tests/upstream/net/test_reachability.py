"""The per-host circuit breaker: it detects outages, makes requests fail fast, and recovers by itself."""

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
    """Start one request and make it fail at once."""
    assert state.wait(host, now=now) == 0
    state.failed(host, started=now, now=now)


def test_failed_host_is_blocked_and_a_failed_probe_extends_the_block() -> None:
    state = OfflineState()
    lost(state, now=0)
    assert state.wait(HOST, now=1) == LEFT_ALONE - 1
    state.failed(HOST, started=2, now=4)
    assert state.wait(HOST, now=LEFT_ALONE) == 4


def test_during_a_trial_fail_fast_requests_fail_and_others_wait() -> None:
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


def test_trial_that_never_reports_does_not_block_forever() -> None:
    state = OfflineState()
    state.silent(HOST, started=0)
    with in_haste():
        assert state.wait(HOST, now=1) == TRIAL - 1
        assert state.wait(HOST, now=TRIAL) == 0


def test_concurrent_failures_count_once() -> None:
    state = OfflineState()
    lost(state, now=0)
    for _ in range(100):
        state.failed(HOST, started=-1, now=3)
    assert state.wait(HOST, now=3) == LEFT_ALONE - 3


def test_unresponsive_host_that_accepts_a_connection_recovers_and_raises_the_timeout() -> None:
    state = OfflineState()
    state.silent(HOST, started=0)
    assert state.offline
    state.heard(HOST, after=3, now=3)
    assert not state.offline
    assert state.patience(1.5) > 3
    state.network_changed()
    assert state.patience(1.5) == 1.5


def test_later_success_overrides_failure_of_an_earlier_request() -> None:
    state = OfflineState()
    state.succeeded(HOST, now=5)
    state.failed(HOST, started=4, now=6)
    assert state.wait(HOST, now=6) == 0


def test_node_is_offline_when_all_hosts_fail_and_one_response_resets_them_all() -> None:
    state = OfflineState()
    lost(state, HOST, now=0)
    lost(state, OTHER, now=1)
    assert state.offline
    state.succeeded(HOST, now=2)
    assert state.wait(OTHER, now=2) == 0
    assert [state.offline] == [False]


def test_outage_of_one_host_persists_without_making_the_node_offline() -> None:
    state = OfflineState()
    state.succeeded(OTHER, now=0)
    lost(state, HOST, now=0)
    state.succeeded(OTHER, now=1)
    assert not state.offline
    assert state.wait(HOST, now=1) > 0


def test_node_stays_online_if_the_proxy_responds_but_a_vcs_host_does_not() -> None:
    state = OfflineState()
    state.succeeded(HOST, now=10)
    state.silent(OTHER, started=11)
    assert not state.offline
    state.silent(HOST, started=12)
    assert state.offline


def test_previously_healthy_host_is_probed_to_tell_a_network_outage_from_a_host_outage() -> None:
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


def test_offline_and_online_callbacks_are_each_called_once() -> None:
    state, events = OfflineState(), []
    state.on_lost = lambda: events.append("lost")
    state.on_back = lambda: events.append("back")
    state.succeeded(HOST, now=0)
    state.silent(HOST, started=1)
    lost(state, HOST, now=1)
    lost(state, OTHER, now=1)
    state.succeeded(HOST, now=2)
    state.succeeded(OTHER, now=3)
    assert events == ["lost", "back"]


def test_recovery_of_one_host_does_not_call_the_online_callback() -> None:
    state, events = OfflineState(), []
    state.on_back = lambda: events.append("back")
    state.succeeded(OTHER, now=0)
    lost(state, HOST, now=1)
    state.succeeded(OTHER, now=2)
    state.succeeded(HOST, now=3)
    assert events == []


def test_unreachable_hosts_are_probed_in_turn_while_recently_requested() -> None:
    state = OfflineState()
    known = [HOST, OTHER, "never.example.com:443"]
    lost(state, HOST, now=0)
    lost(state, OTHER, now=0)
    assert [state.next_to_probe(known, now=at) for at in (1, 2, 3)] == [HOST, OTHER, HOST]
    assert state.next_to_probe([OTHER], now=4) == OTHER
    assert state.wait(HOST, now=100) == 0  # a new request extends the probing
    assert state.next_to_probe(known, now=WANTED_FOR + 1) == HOST
    assert state.next_to_probe(known, now=WANTED_FOR + 2) == HOST
    assert state.next_to_probe(known, now=100 + WANTED_FOR) is None


def test_no_probes_behind_a_captive_portal_or_in_offline_mode() -> None:
    for state in (OfflineState(forced=True), OfflineState()):
        lost(state, now=0)
        state.met_portal(now=0)
        assert state.next_to_probe([HOST], now=1) is None
    assert OfflineState(forced=True).next_to_probe([HOST], now=PORTAL_FOR + 1) is None


def test_network_change_ends_all_outages() -> None:
    state = OfflineState()
    lost(state, now=0)
    state.network_changed()
    assert state.wait(HOST, now=0) == 0
    assert not state.offline


def test_offline_mode_overrides_a_successful_request() -> None:
    state = OfflineState(forced=True)
    state.succeeded(HOST, now=0)
    assert state.offline


def test_captive_portal_is_forgotten_after_its_ttl_or_a_network_change() -> None:
    state = OfflineState()
    assert not state.is_captive(now=0)
    state.met_portal(now=0)
    assert state.is_captive(now=PORTAL_FOR - 1)
    assert not state.is_captive(now=PORTAL_FOR)
    state.met_portal(now=1000)
    state.network_changed()
    assert not state.is_captive(now=1000)


async def test_sumdb_request_does_not_wait_for_the_trial_request(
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
