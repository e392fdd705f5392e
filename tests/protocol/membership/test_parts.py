"""Unit tests of membership's building blocks: timing, local health, probe order, timers and rate limits."""

from __future__ import annotations

import math
from collections import Counter
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.protocol.membership import timing
from p2pmods.protocol.membership.datagram_limits import (
    HOST_BURST,
    HOST_RATE,
    MAX_SOURCES,
    MAX_VALIDATED,
    UNVALIDATED_BURST,
    VALIDATION_TTL,
    SourceLimits,
)
from p2pmods.protocol.membership.probing import Awareness, ProbeOrder, RoundTrips
from p2pmods.protocol.membership.shared_state import Timers
from p2pmods.protocol.wire.entropy import jitter, sample


@pytest.mark.parametrize(("members", "seconds"), [(1, 4), (10, 4), (100, 8), (1000, 12)])
def test_minimum_suspicion_timeout_grows_logarithmically(members: int, seconds: float) -> None:
    assert timing.min_suspicion_timeout(members) == pytest.approx(seconds)


def test_suspicion_timeout_shrinks_with_each_confirmation() -> None:
    times = [timing.suspicion_timeout(100, confirmations) for confirmations in range(5)]
    assert times[0] == pytest.approx(6 * timing.min_suspicion_timeout(100))
    assert times[:4] == sorted(times, reverse=True)[:4]
    assert len(set(times[:4])) == 4
    assert times[3] == times[4] == timing.min_suspicion_timeout(100)


def test_suspicion_timeout_is_minimal_if_nobody_can_confirm() -> None:
    assert timing.suspicion_timeout(2, 0) == timing.min_suspicion_timeout(2)
    assert timing.suspicion_timeout(3, 0) == 6 * timing.min_suspicion_timeout(3)
    assert timing.suspicion_timeout(3, 1) == timing.min_suspicion_timeout(3)


@pytest.mark.parametrize(("members", "times"), [(1, 4), (9, 4), (12, 8), (99, 8), (100, 12), (200, 12)])
def test_retransmissions_grow_logarithmically(members: int, times: int) -> None:
    assert timing.transmissions(members) == times


@pytest.mark.parametrize(("slowest", "timeout"), [(0, 0.5), (0.3, 0.5), (0.8, 0.8), (60, 2)])
def test_a_probe_waits_half_a_second_or_the_slowest_round_trip(slowest: float, timeout: float) -> None:
    assert timing.probe_timeout(slowest) == timeout


@pytest.mark.parametrize(("timeout", "deadline"), [(0.5, 1), (0.8, 1.6)])
def test_indirect_probes_get_as_long_as_the_direct_one(timeout: float, deadline: float) -> None:
    assert timing.probe_deadline(timeout) == deadline


def test_local_health_stays_within_one_and_eight() -> None:
    health = Awareness()
    health.improve()
    assert health.multiplier == 1
    health.degrade(3)
    assert health.multiplier == 4
    health.degrade(9)
    assert health.multiplier == 8
    health.improve()
    assert health.multiplier == 7


def test_p99_is_the_slowest_of_few_and_the_second_slowest_of_a_hundred() -> None:
    trips = RoundTrips()
    assert trips.p99() == 0
    trips.add(-1)
    assert trips.p99() == 0
    for milliseconds in range(1, 50):
        trips.add(milliseconds / 1000)
    assert trips.p99() == 0.049
    for milliseconds in range(50, 201):
        trips.add(milliseconds / 1000)
    assert trips.p99() == 0.199


@given(st.lists(st.integers(), unique=True), st.integers(0, 20), st.integers())
def test_a_sample_has_no_duplicates(items: list[int], count: int, seed: int) -> None:
    chosen = sample(Random(seed), items, count)
    assert len(chosen) == len(set(chosen)) == min(count, len(items))
    assert set(chosen) <= set(items)


def test_jitter_is_within_ten_percent() -> None:
    spread = [jitter(Random(seed), 10) for seed in range(200)]
    assert 9 <= min(spread) < 9.2
    assert 10.8 < max(spread) <= 11


@given(st.integers(1, 30), st.integers())
def test_every_member_is_probed_once_per_round(members: int, seed: int) -> None:
    nodes = [bytes([i]) for i in range(members)]
    order = ProbeOrder(Random(seed))
    for _ in range(3):
        assert sorted([order.next(nodes) or b"" for _ in nodes]) == nodes


def test_new_member_is_probed_in_the_current_round() -> None:
    nodes = [bytes([i]) for i in range(10)]
    order = ProbeOrder(Random(1))
    first = order.next(nodes)
    order.add(b"new")
    rest = [order.next([*nodes, b"new"]) for _ in range(10)]
    assert set(rest) | {first} == {*nodes, b"new"}


def test_urgent_members_take_every_other_turn_at_most() -> None:
    nodes = [bytes([i]) for i in range(10)]
    order = ProbeOrder(Random(1))
    order.next(nodes)
    turns = []
    for _ in range(20):
        order.prioritize(b"\x03")
        turns.append(order.next(nodes))
    assert turns[::2].count(b"\x03") + turns[1::2].count(b"\x03") <= 12
    assert max(Counter(turns).values()) >= 10
    assert len(set(turns)) >= 9


def test_urgent_members_are_bounded() -> None:
    order = ProbeOrder(Random(1))
    urgent = [bytes([1, i]) for i in range(100)]
    for node in urgent:
        order.prioritize(node)
    turns = [order.next([b"a", *urgent[:20]]) for _ in range(60)]
    first = [node for node in turns if node in urgent[16:20]]
    assert len(first) <= 3 * 4  # they are probed only in their regular turns
    reference = ProbeOrder(Random(1))
    for node in urgent[:16]:
        reference.prioritize(node)
    reference_turns = [reference.next([b"a", *urgent[:20]]) for _ in range(60)]
    assert turns == reference_turns


def test_a_member_that_is_gone_is_not_probed() -> None:
    order = ProbeOrder(Random(1))
    order.prioritize(b"gone")
    assert order.next([b"a", b"b"]) in (b"a", b"b")
    assert [order.next([b"a"]) for _ in range(4)] == [b"a"] * 4
    assert order.next([]) is None


def test_timers_fire_once_in_the_order_of_their_times() -> None:
    timers = Timers()
    timers.set("late", 3)
    timers.set("early", 1)
    timers.set_no_later("late", 2)
    timers.set_no_later("late", 9)
    assert timers.next() == 1
    assert [timers.pop_due(2), timers.pop_due(2), timers.pop_due(2)] == ["early", "late", None]
    assert timers.next() == math.inf


def test_a_shift_moves_every_timer() -> None:
    timers = Timers()
    timers.set("a", 1)
    timers.shift(5)
    assert timers.next() == 6
    timers.cancel("a")
    assert timers.next() == math.inf


def test_rate_limit_is_per_host_not_per_port() -> None:
    sources = SourceLimits(0)
    assert sum(sources.admit(("10.0.0.1", port), 0) for port in range(1000)) == HOST_BURST
    assert sum(sources.admit(("10.0.0.1", port), 1) for port in range(1000)) == HOST_RATE
    assert sources.admit(("10.0.0.2", 1), 0)


def test_unvalidated_hosts_do_not_use_the_quota_of_validated_ones() -> None:
    sources = SourceLimits(0)
    sources.mark_validated(("10.0.0.1", 1), 0)
    crowd = sum(sources.admit((f"10.{i >> 8}.{i & 255}.9", 1), 0) for i in range(5000))
    assert crowd == UNVALIDATED_BURST
    assert sources.admit(("10.0.0.1", 1), 0)


def test_validation_applies_to_one_port_for_one_hour() -> None:
    sources = SourceLimits(0)
    sources.mark_validated(("10.0.0.1", 1), 0)
    assert sources.is_validated(("10.0.0.1", 1), VALIDATION_TTL)
    assert not sources.is_validated(("10.0.0.1", 2), 1)
    assert not sources.is_validated(("10.0.0.1", 1), VALIDATION_TTL + 1)
    assert sources.sizes() == (0, 0)


def test_the_tables_of_sources_are_bounded() -> None:
    sources = SourceLimits(0)
    for i in range(3000):
        sources.admit((str(i), 1), 0)
        sources.mark_validated((str(i % 7), i), 0)
    assert sources.sizes() == (MAX_SOURCES, MAX_VALIDATED)
    assert not sources.is_validated(("0", 0), 1)
    assert sources.is_validated((str(2999 % 7), 2999), 1)
