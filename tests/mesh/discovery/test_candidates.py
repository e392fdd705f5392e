"""Tests for the order, pacing and limits of dials to candidate addresses."""

from __future__ import annotations

import itertools
import math
import random

import pytest

from p2pmods.mesh.discovery.candidates import (
    HEAD_START,
    MAX_DIALING,
    MAX_PER_HOST,
    MAX_PER_NODE,
    MAX_RETRY_DELAY,
    MAX_TRIES,
    RECHECK_DELAY,
    AddressSource,
    Candidates,
    DialAttempt,
)
from p2pmods.protocol.roles.discovery_effort import FAST_DIAL_INTERVAL, SLOW_DIAL_INTERVAL, DiscoveryEffort
from tests.mesh.samples import ANN, BOB, EVE, at, node

NEAR, FAR, PEER = at("10.0.0.2:4000"), at("172.16.0.2:4000"), at("peer.example.com:4000")


class Table(Candidates):
    """A `Candidates` table with helpers that add hints and simulate a driver that dials as early as it may."""

    def __init__(self) -> None:
        self.members: set[str] = set()
        self.subnet = "10."
        super().__init__(
            ANN,
            needs_no_dial=self.members.__contains__,
            is_on_local_subnet=lambda host: host.startswith(self.subnet),
            entropy=random.Random(1),
        )
        self.on_network_changed(frozenset({at("10.0.0.1:4000")}), now=0.0)

    def hint(
        self, text: str, node_id: str | None = BOB, origin: AddressSource = AddressSource.MDNS, *, now: float = 0.0
    ) -> None:
        self.add(at(text), origin, node_id, now=now)

    def starts(self, *, until: float = 60.0, since: float = 0.0) -> list[tuple[float, str]]:
        """Return the time and host of each dial, assuming that none of them finishes."""
        now, found = since, []
        while now <= until:
            attempt = self.next_attempt(now=now)
            if attempt:
                found.append((round(now, 6), attempt.address.host))
            else:
                now = max(self.next_time(), now + 0.001) if self.next_time() < math.inf else math.inf
        return found


def test_dial_order_is_configured_near_far_remembered() -> None:
    table = Table()
    table.hint("172.16.0.9:1", node("old"), AddressSource.REMEMBERED)
    table.hint("172.16.0.2:1", node("far"))
    table.hint("10.0.0.9:1", node("old, near"), AddressSource.REMEMBERED)
    table.hint("10.0.0.3:1", node("by DNS"), AddressSource.DNS)
    table.hint("10.0.0.2:1", node("near"))
    table.hint("peer.example.com:1", None, AddressSource.CONFIGURED)
    assert [host for _, host in table.starts()] == [
        "peer.example.com",
        "10.0.0.2",
        "10.0.0.3",
        "10.0.0.9",
        "172.16.0.2",
        "172.16.0.9",
    ]


def test_remembered_members_are_dialed_newest_first() -> None:
    table = Table()
    for n in range(5):
        table.hint(f"10.0.0.{n + 2}:1", node(str(n)), AddressSource.REMEMBERED)
    assert [host for _, host in table.starts()] == [f"10.0.0.{n + 2}" for n in range(5)]


def test_dials_are_staggered_and_only_a_few_run_at_once() -> None:
    table = Table()
    for n in range(20):
        table.hint(f"10.0.1.{n}:1", node(str(n)))
    starts = [now for now, _ in table.starts()]
    assert len(starts) == MAX_DIALING == table.dialing
    assert all(later - earlier >= FAST_DIAL_INTERVAL - 1e-6 for earlier, later in itertools.pairwise(starts))
    assert table.next_time() == math.inf


def test_second_address_of_a_node_waits_for_the_first() -> None:
    table = Table()
    table.hint("10.0.0.2:1")
    table.hint("10.0.0.3:1")
    (first, _), (second, _) = table.starts()
    assert second - first >= HEAD_START


def test_retries_back_off_exponentially_with_jitter() -> None:
    table, now, waits = Table(), 0.0, []
    table.add(PEER, AddressSource.CONFIGURED, None, now=0)
    for _ in range(12):
        attempt = table.next_attempt(now=now)
        assert attempt == DialAttempt(PEER, None)
        table.failed(attempt, now=now)
        waits.append(table.next_time() - now)
        assert table.next_attempt(now=table.next_time() - 0.001) is None
        now = table.next_time()
    for wait, middle in zip(waits, (1, 2, 4, 8, 16, 32, *[MAX_RETRY_DELAY] * 6), strict=True):
        assert 0.75 * middle <= wait <= 1.25 * middle
    assert len(set(waits[6:])) > 1


def test_failing_addresses_are_dropped_unless_configured() -> None:
    table = Table()
    table.add(NEAR, AddressSource.MDNS, BOB, now=0)
    for _ in range(MAX_TRIES):
        attempt = table.next_attempt(now=table.next_time())
        assert attempt is not None
        table.failed(attempt, now=table.next_time())
    assert len(table) == 0
    assert table.next_time() == math.inf


def test_untried_addresses_go_before_failed_ones() -> None:
    table = Table()
    table.add(NEAR, AddressSource.MDNS, BOB, now=0)
    attempt = table.next_attempt(now=0)
    assert attempt is not None
    table.failed(attempt, now=0)
    table.add(FAR, AddressSource.REMEMBERED, EVE, now=5)
    assert [host for _, host in table.starts(since=5)] == [FAR.host, NEAR.host]


def test_members_are_dialed_only_after_disconnecting() -> None:
    table = Table()
    table.members.add(BOB)
    table.add(NEAR, AddressSource.MDNS, BOB, now=0)
    assert table.next_attempt(now=0) is None
    assert table.next_time() == RECHECK_DELAY
    table.members.clear()
    assert table.next_attempt(now=RECHECK_DELAY) == DialAttempt(NEAR, BOB)


def test_disconnected_configured_peer_is_dialed_again() -> None:
    table = Table()
    table.add(PEER, AddressSource.CONFIGURED, None, now=0)
    attempt = table.next_attempt(now=0)
    assert attempt == DialAttempt(PEER, None)
    table.succeeded(attempt, BOB, now=1)
    table.members.add(BOB)
    assert table.starts(since=1) == []
    table.members.clear()
    # Any node is accepted there, because the machine may have been reinstalled.
    assert table.next_attempt(now=100) == DialAttempt(PEER, None)


def test_configured_peer_also_found_by_mdns_is_dialed_once() -> None:
    table = Table()
    table.add(NEAR, AddressSource.CONFIGURED, None, now=0)
    table.add(NEAR, AddressSource.MDNS, BOB, now=0)
    assert table.next_attempt(now=0) == DialAttempt(NEAR, None)
    assert table.next_attempt(now=FAST_DIAL_INTERVAL) is None


def test_own_addresses_are_never_dialed() -> None:
    table = Table()
    table.hint("10.0.0.1:4000", BOB)
    table.hint("10.0.0.2:4000", ANN)
    table.hint("10.0.0.1:4000", None, AddressSource.CONFIGURED)
    assert len(table) == 0
    table.on_network_changed(frozenset({NEAR}), now=0)
    table.hint("10.0.0.2:4000", BOB)
    assert table.starts() == []


def test_address_that_leads_to_this_node_is_not_dialed_again() -> None:
    table = Table()
    table.add(PEER, AddressSource.CONFIGURED, None, now=0)
    attempt = table.next_attempt(now=0)
    assert attempt is not None
    table.succeeded(attempt, ANN, now=0)
    assert table.starts(until=3600) == []


def test_network_change_resets_failures() -> None:
    table = Table()
    table.add(FAR, AddressSource.MDNS, BOB, now=0)
    attempt = table.next_attempt(now=0)
    assert attempt is not None
    table.failed(attempt, now=0)
    table.hint("10.0.0.2:1", EVE, now=0.5)
    table.subnet = FAR.host
    table.on_network_changed(frozenset(), now=0.5)
    assert [host for _, host in table.starts(since=0.5)] == [FAR.host, "10.0.0.2"]


def test_false_hint_does_not_replace_a_true_one() -> None:
    table = Table()
    table.add(NEAR, AddressSource.REMEMBERED, BOB, now=0)
    table.add(NEAR, AddressSource.MDNS, EVE, now=0)
    attempt = table.next_attempt(now=0)
    assert attempt == DialAttempt(NEAR, EVE)
    table.failed(attempt, now=0.2)
    assert table.next_attempt(now=1) == DialAttempt(NEAR, BOB)


def test_remembered_peer_found_by_mdns_gets_higher_priority() -> None:
    table = Table()
    table.hint("10.0.0.2:1", BOB, AddressSource.REMEMBERED)
    table.hint("10.0.0.3:1", EVE, AddressSource.DNS)
    table.hint("10.0.0.2:1", BOB, AddressSource.MDNS)
    assert [host for _, host in table.starts()] == ["10.0.0.2", "10.0.0.3"]


def test_running_dial_is_not_evicted() -> None:
    table = Table()
    table.add(NEAR, AddressSource.MDNS, BOB, now=0)
    attempt = table.next_attempt(now=0)
    assert attempt is not None
    table.failed(attempt, now=0)
    assert table.next_attempt(now=5) == attempt
    for n in range(600):
        table.hint(f"10.1.{n % 200}.{n // 200}:1", node(str(n)), now=5)
    assert len(table) == 512
    assert table.dialing == 1


def test_ports_per_host_are_limited() -> None:
    table = Table()
    for port in range(1, 1000):
        table.hint(f"10.0.0.7:{port}", node(str(port)))
    assert len(table) == MAX_PER_HOST


def test_addresses_per_node_are_limited() -> None:
    table = Table()
    for n in range(100):
        table.hint(f"10.0.2.{n}:1", BOB)
    assert len(table) == MAX_PER_NODE


def test_each_source_has_its_own_quota() -> None:
    table = Table()
    for n in range(600):
        table.hint(f"10.1.{n % 200}.{n // 200}:1", node(str(n)))
    assert len(table) == 512
    table.add(NEAR, AddressSource.DNS, BOB, now=0)
    table.add(PEER, AddressSource.CONFIGURED, None, now=0)
    assert len(table) == 514
    assert table.next_attempt(now=0) == DialAttempt(PEER, None)


@pytest.mark.slow
def test_failing_addresses_make_room_for_new_ones() -> None:
    table = Table()
    for n in range(512):
        table.hint(f"10.1.{n % 200}.{n // 200}:1", node(str(n)))
    attempt = table.next_attempt(now=0)
    assert attempt is not None
    table.failed(attempt, now=0)
    table.hint("10.9.9.9:1", node("new"))
    table.hint("10.9.9.8:1", node("too many"))
    assert len(table) == 512
    table.failed(attempt, now=0)  # The dial finishes after its entry was dropped.
    hosts = set()
    for n in range(600):
        attempt = table.next_attempt(now=n * FAST_DIAL_INTERVAL + 0.01 * n)
        if attempt:
            hosts.add(attempt.address.host)
            table.succeeded(attempt, attempt.expect or "", now=n)
    assert "10.9.9.9" in hosts
    assert "10.9.9.8" not in hosts


@pytest.mark.parametrize("count", [1001])
def test_configured_peers_are_limited(count: int) -> None:
    table = Table()
    for n in range(count):
        table.hint(f"h{n}:1", None, AddressSource.CONFIGURED)
    assert len(table) == 1000


def test_announced_node_is_unresponsive_only_if_all_its_addresses_fail() -> None:
    table = Table()
    table.hint("10.0.0.2:1", BOB)
    table.hint("10.0.0.3:1", EVE)
    table.hint("172.16.0.3:1", EVE)
    table.hint("10.0.0.4:1", node("remembered"), AddressSource.REMEMBERED)
    now = 0.0
    while now < 60:
        attempt = table.next_attempt(now=now)
        if attempt is None:
            now = max(table.next_time(), now + 0.001)
        elif attempt.address.host == "172.16.0.3":
            table.succeeded(attempt, EVE, now=now)
        else:
            table.failed(attempt, now=now)
    assert table.unresponsive_count == 1
    table.members.add(BOB)  # Bob has dialed this node.
    assert table.unresponsive_count == 0


def test_node_with_enough_links_dials_slowly_and_drops_stale_hints() -> None:
    table = Table()
    table.effort = DiscoveryEffort(dial_interval=SLOW_DIAL_INTERVAL)
    for number in range(2, 8):
        table.hint(f"10.0.0.{number}:1", node(str(number)))
    assert [when for when, _ in table.starts(until=1000)] == [0, SLOW_DIAL_INTERVAL, 2 * SLOW_DIAL_INTERVAL]


def test_leaf_in_a_large_cluster_dials_only_configured_peers() -> None:
    table = Table()
    table.hint("10.0.0.2:1")
    table.effort = DiscoveryEffort(dial_interval=math.inf)
    table.hint("peer.example.com:1", None, AddressSource.CONFIGURED)
    assert table.starts() == [(0, "peer.example.com")]


def test_limit_on_concurrent_mdns_dials_does_not_block_configured_peers() -> None:
    table = Table()
    table.effort = DiscoveryEffort(max_concurrent_dials=2)
    for number in range(2, 8):
        table.hint(f"10.0.0.{number}:1", node(str(number)))
    assert len(table.starts()) == 2
    table.hint("peer.example.com:1", None, AddressSource.CONFIGURED)
    assert [host for _, host in table.starts(until=20)] == ["peer.example.com"]
