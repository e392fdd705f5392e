"""The per-host circuit breaker: it detects outages, makes requests fail fast, and recovers by itself."""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING

import pytest
import trio
import trio.testing

from p2pmods.base.concurrency.request_context import fail_fast
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.sources.upstream.errors import UpstreamUnavailable
from p2pmods.sources.upstream.net.circuit_breaker import (
    CAPTIVE_PORTAL_TTL,
    PROBE_DURATION,
    RETRY_HOLDOFF,
    ROUTE_PREFIX,
    SHARED_OUTAGE_TIMEOUT,
    TRIAL_TIMEOUT,
    HostReachability,
)
from p2pmods.sources.upstream.net.connect_watchdog import ConnectTimeout, ConnectWatchdog
from p2pmods.sources.upstream.sumdb import SumdbAccess

if TYPE_CHECKING:
    from p2pmods.go.gomod.goproxy import ProxyStep
    from p2pmods.sources.upstream.limits import ResourceKind

HOST, OTHER = "proxy.example.com:443", "git.example.com:443"
ROUTE = ROUTE_PREFIX + OTHER


def fail_request(state: HostReachability, host: str = HOST, *, now: float) -> None:
    """Start one request and make it fail at once."""
    assert state.begin_attempt(host, now=now) == 0
    state.failed(host, started=now, now=now)


def test_failed_host_is_blocked_and_a_failed_probe_extends_the_block() -> None:
    state = HostReachability()
    fail_request(state, now=0)
    assert state.begin_attempt(HOST, now=1) == RETRY_HOLDOFF - 1
    state.failed(HOST, started=2, now=4)
    assert state.begin_attempt(HOST, now=RETRY_HOLDOFF) == 4


def test_during_a_trial_fail_fast_requests_fail_and_others_wait() -> None:
    state = HostReachability()
    fail_request(state, now=0)
    assert state.begin_attempt(HOST, now=RETRY_HOLDOFF) == 0
    with fail_fast():
        assert state.begin_attempt(HOST, now=RETRY_HOLDOFF) > 0
    assert state.begin_attempt(HOST, now=RETRY_HOLDOFF + 1) == 0
    assert state.waiting_since(HOST, now=RETRY_HOLDOFF + 1) == RETRY_HOLDOFF
    state.succeeded(HOST, now=RETRY_HOLDOFF + 2)
    with fail_fast():
        assert state.begin_attempt(HOST, now=RETRY_HOLDOFF + 2) == 0


def test_trial_that_never_reports_does_not_block_forever() -> None:
    state = HostReachability()
    state.mark_unresponsive(HOST, started=0)
    with fail_fast():
        assert state.begin_attempt(HOST, now=1) == TRIAL_TIMEOUT - 1
        assert state.begin_attempt(HOST, now=TRIAL_TIMEOUT) == 0


def test_concurrent_failures_count_once() -> None:
    state = HostReachability()
    fail_request(state, now=0)
    for _ in range(100):
        state.failed(HOST, started=-1, now=3)
    assert state.begin_attempt(HOST, now=3) == RETRY_HOLDOFF - 3


def test_unresponsive_host_that_accepts_a_connection_recovers_and_raises_the_timeout() -> None:
    state = HostReachability()
    state.mark_unresponsive(HOST, started=0)
    assert state.is_network_down
    state.connected(HOST, elapsed=3, now=3)
    assert not state.is_network_down
    assert state.unresponsive_timeout(1.5) > 3
    state.network_changed()
    assert state.unresponsive_timeout(1.5) == 1.5


def test_attempts_that_waited_for_a_gap_to_end_do_not_raise_the_timeout() -> None:
    state = HostReachability()
    state.mark_unresponsive(HOST, started=0)
    for elapsed in (20, 12, 4):
        state.connected(HOST, elapsed=elapsed, now=20)
    assert state.unresponsive_timeout(1.5) == 1.5


def test_later_success_overrides_failure_of_an_earlier_request() -> None:
    state = HostReachability()
    state.succeeded(HOST, now=5)
    state.failed(HOST, started=4, now=6)
    assert state.begin_attempt(HOST, now=6) == 0


def test_node_is_offline_when_all_hosts_fail_and_one_response_resets_them_all() -> None:
    state = HostReachability()
    fail_request(state, HOST, now=0)
    fail_request(state, OTHER, now=1)
    assert state.is_network_down
    state.succeeded(HOST, now=2)
    assert state.begin_attempt(OTHER, now=2) == 0
    assert [state.is_network_down] == [False]


def test_outage_of_one_host_persists_without_making_the_node_offline() -> None:
    state = HostReachability()
    state.succeeded(OTHER, now=0)
    fail_request(state, HOST, now=0)
    state.succeeded(OTHER, now=1)
    assert not state.is_network_down
    assert state.begin_attempt(HOST, now=1) > 0


def test_node_stays_online_if_the_proxy_responds_but_a_vcs_host_does_not() -> None:
    state = HostReachability()
    state.succeeded(HOST, now=10)
    state.mark_unresponsive(OTHER, started=11)
    assert not state.is_network_down
    state.mark_unresponsive(HOST, started=12)
    assert state.is_network_down


def test_previously_healthy_host_is_probed_to_tell_a_network_outage_from_a_host_outage() -> None:
    state = HostReachability()
    state.succeeded(OTHER, now=0)
    later = 10 * PROBE_DURATION
    assert state.begin_attempt(HOST, now=later) == 0
    fail_request(state, HOST, now=later)
    assert state.is_network_down
    assert [state.next_to_probe([HOST, OTHER], now=later + 1 + at) for at in range(3)] == [HOST, OTHER, HOST]
    state.succeeded(OTHER, now=later + 4)
    assert not state.is_network_down
    assert state.is_in_outage(HOST)


def test_offline_and_online_callbacks_are_each_called_once() -> None:
    state, events = HostReachability(), []
    state.on_offline.append(lambda: events.append("lost"))
    state.on_online.append(lambda: events.append("back"))
    state.succeeded(HOST, now=0)
    state.mark_unresponsive(HOST, started=1)
    fail_request(state, HOST, now=1)
    fail_request(state, OTHER, now=1)
    state.succeeded(HOST, now=2)
    state.succeeded(OTHER, now=3)
    assert events == ["lost", "back"]


def test_outage_is_suspected_once_for_each_host_and_route() -> None:
    state, events = HostReachability(), []
    state.on_suspicion.append(lambda: events.append("outage"))
    for now in (0, 100):
        fail_request(state, HOST, now=now)
        state.mark_unresponsive(ROUTE, started=now)
    assert len(events) == 2


@pytest.mark.parametrize(("delay", "expected"), [(0.1, []), (1, ["suspected"])])
async def test_late_connection_raises_a_suspicion_before_any_outage(
    delay: float, expected: list[str], autojump_clock: trio.testing.MockClock
) -> None:
    state, events = HostReachability(), []
    state.on_suspicion.append(lambda: events.append("suspected"))
    await ConnectWatchdog(state, HOST, unresponsive_timeout=1.5, connect_timeout=10).watch(partial(trio.sleep, delay))
    assert events == expected
    assert not state.has_outage


@pytest.mark.parametrize(("dead", "other"), [(HOST, ROUTE), (ROUTE, HOST), (HOST, OTHER)])
@pytest.mark.parametrize("now", [2, 6 * TRIAL_TIMEOUT])
def test_host_gets_little_time_during_another_outage_until_it_has_responded(
    dead: str, other: str, now: float
) -> None:
    state = HostReachability()
    state.succeeded(other, now=0)
    state.mark_unresponsive(dead, started=1)
    assert state.max_fail_fast_wait(other, now=now) == SHARED_OUTAGE_TIMEOUT
    state.succeeded(other, now=now)
    assert state.max_fail_fast_wait(other, now=now) == math.inf


@pytest.mark.parametrize(("dead", "expected"), [(HOST, SHARED_OUTAGE_TIMEOUT), (ROUTE, math.inf)])
def test_old_outage_shortens_other_waits_only_if_the_node_is_offline(dead: str, expected: float) -> None:
    state = HostReachability()
    state.mark_unresponsive(dead, started=0)
    assert state.max_fail_fast_wait(OTHER, now=2 * PROBE_DURATION) == expected


def test_slow_network_gets_more_time_during_another_outage() -> None:
    state = HostReachability()
    state.connected(HOST, elapsed=1, now=0)
    state.mark_unresponsive(HOST, started=1)
    assert state.max_fail_fast_wait(ROUTE, now=2) == 2


def test_recovery_of_one_host_does_not_call_the_online_callback() -> None:
    state, events = HostReachability(), []
    state.on_online.append(lambda: events.append("back"))
    state.succeeded(OTHER, now=0)
    fail_request(state, HOST, now=1)
    state.succeeded(OTHER, now=2)
    state.succeeded(HOST, now=3)
    assert events == []


def test_unreachable_hosts_are_probed_in_turn_while_recently_requested() -> None:
    state = HostReachability()
    known = [HOST, OTHER, "never.example.com:443"]
    fail_request(state, HOST, now=0)
    fail_request(state, OTHER, now=0)
    assert [state.next_to_probe(known, now=at) for at in (1, 2, 3)] == [HOST, OTHER, HOST]
    assert state.next_to_probe([OTHER], now=4) == OTHER
    assert state.begin_attempt(HOST, now=100) == 0  # a new request extends the probing
    assert state.next_to_probe(known, now=PROBE_DURATION + 1) == HOST
    assert state.next_to_probe(known, now=PROBE_DURATION + 2) == HOST
    assert state.next_to_probe(known, now=100 + PROBE_DURATION) is None


def test_no_probes_behind_a_captive_portal_or_in_offline_mode() -> None:
    for state in (HostReachability(forced=True), HostReachability()):
        fail_request(state, now=0)
        state.saw_captive_portal(now=0)
        assert state.next_to_probe([HOST], now=1) is None
    assert HostReachability(forced=True).next_to_probe([HOST], now=CAPTIVE_PORTAL_TTL + 1) is None


def test_network_change_ends_all_outages() -> None:
    state = HostReachability()
    fail_request(state, now=0)
    state.network_changed()
    assert state.begin_attempt(HOST, now=0) == 0
    assert not state.is_network_down


def test_offline_mode_overrides_a_successful_request() -> None:
    state = HostReachability(forced=True)
    state.succeeded(HOST, now=0)
    assert state.is_forced_offline


def test_captive_portal_is_forgotten_after_its_ttl_or_a_network_change() -> None:
    state = HostReachability()
    assert not state.is_captive(now=0)
    state.saw_captive_portal(now=0)
    assert state.is_captive(now=CAPTIVE_PORTAL_TTL - 1)
    assert not state.is_captive(now=CAPTIVE_PORTAL_TTL)
    state.saw_captive_portal(now=1000)
    state.network_changed()
    assert not state.is_captive(now=1000)


async def test_sumdb_request_does_not_wait_for_the_trial_request(
    autojump_clock: trio.testing.MockClock,
) -> None:
    state = HostReachability()
    fail_request(state, now=trio.current_time())

    async def get(step: ProxyStep, endpoint: str, want: ResourceKind) -> bytes:
        if state.begin_attempt(HOST, now=trio.current_time()):
            raise UpstreamUnavailable(HOST, "unreachable")
        await trio.sleep_forever()
        raise AssertionError

    route = SumdbAccess(parse_goproxy(f"https://{HOST}"), get, state)
    await trio.sleep(RETRY_HOLDOFF)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(route.fetch, "sum.example.org", "latest", None)
        await trio.testing.wait_all_tasks_blocked()
        started = trio.current_time()
        with pytest.raises(UpstreamUnavailable), trio.fail_after(1), fail_fast():
            await route.fetch("sum.example.org", "lookup/x", None)
        assert trio.current_time() == started
        nursery.cancel_scope.cancel()


def test_only_the_first_command_of_an_outage_waits_and_only_once_in_full() -> None:
    trio.run(run_commands_during_an_outage, clock=trio.testing.MockClock(autojump_threshold=0))


async def run_commands_during_an_outage() -> None:
    state = HostReachability()

    async def waited(host: str, timeout: float = 3) -> float:
        started = trio.current_time()
        watchdog = ConnectWatchdog(state, host, unresponsive_timeout=1.5, connect_timeout=10)
        with fail_fast(timeout):
            if not state.begin_attempt(host, now=started):
                with pytest.raises(ConnectTimeout):
                    await watchdog.watch(trio.sleep_forever)
        return trio.current_time() - started

    assert await waited(HOST) >= 3
    assert await waited(OTHER) < 1.5
    for pause in (0, TRIAL_TIMEOUT, PROBE_DURATION, 3600):
        await trio.sleep(pause)
        assert await waited(HOST) + await waited(OTHER) < 1
    await trio.sleep(TRIAL_TIMEOUT)
    assert await waited(HOST, math.inf) >= 10, "a caller without another source is as patient as before"
