"""The guarantees that the virtual network gives to everything that is tested on it."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import pytest

from simulations.virtual.conditions import IP_AND_UDP, Conditions
from simulations.virtual.network import Network
from simulations.virtual.program import Action, LinkAnswer, LinkRequest, Notice, SendDatagram
from simulations.virtual.virtual_node import SOCKET_BUFFER

if TYPE_CHECKING:
    from collections.abc import Iterable
    from random import Random

    from simulations.virtual.program import Address


class Recorder:
    """A Program that records what it receives, and performs the actions that the test puts into `todo`."""

    def __init__(self, now: float, rng: Random, *, interval: float = math.inf) -> None:
        self.received: list[tuple[float, str, object]] = []
        self.todo: list[Action] = []
        self.interval = interval
        self.timer = now + interval
        self.rng = rng

    def receive_datagram(self, data: bytes, sender: Address, *, now: float) -> None:
        self.received.append((now, "datagram", data))

    def receive_request(self, peer: str, data: bytes, call: int, *, now: float) -> None:
        self.received.append((now, "request", (peer, data)))
        if data != b"silence":
            self.todo.append(LinkAnswer(call, None if data == b"no" else data + b"!"))

    def receive_answer(self, call: int, data: bytes | None, *, now: float) -> None:
        self.received.append((now, "answer", (call, data)))

    def receive_notice(self, peer: str, data: bytes, *, now: float) -> None:
        self.received.append((now, "notice", (peer, data)))

    def handle_timer(self, *, now: float) -> None:
        self.received.append((now, "timer", None))
        self.timer = now + self.interval

    def next_timer(self) -> float:
        return self.timer

    def outbox(self, *, now: float) -> Iterable[Action]:
        out, self.todo = self.todo, []
        return out

    def wake(self, *, now: float) -> None:
        self.received.append((now, "wake", None))

    def payloads(self, kind: str) -> list[object]:
        return [what for _, k, what in self.received if k == kind]


class Pair:
    """A network with two nodes, ann and bob, that each run a Recorder."""

    def __init__(self, conditions: Conditions, seed: int = 1, interval: float = math.inf) -> None:
        self.network = Network(seed, conditions)
        self.recorders: dict[str, Recorder] = {}
        for name in ("ann", "bob"):
            self.network.add(name, lambda now, rng, name=name: self._start(name, now, rng, interval))  # type: ignore[misc]

    def _start(self, name: str, now: float, rng: Random, interval: float) -> Recorder:
        self.recorders[name] = Recorder(now, rng, interval=interval)
        return self.recorders[name]

    def do(self, name: str, *actions: Action) -> None:
        self.network.touch(name, lambda program, now: self.recorders[name].todo.extend(actions))

    def send(self, *payloads: bytes) -> None:
        """Send datagrams from ann to bob."""
        self.do("ann", *[SendDatagram(data, self.network.nodes["bob"].address) for data in payloads])

    def bob_received(self, kind: str = "datagram") -> list[object]:
        return self.recorders["bob"].payloads(kind)


LOSSLESS = Conditions()
NUMBERED = [i.to_bytes(2) for i in range(1000)]


def test_datagram_arrives_after_its_delay_and_is_counted_with_its_headers() -> None:
    pair = Pair(Conditions(min_delay=0.5, max_delay=0.5))
    pair.send(b"hello")
    pair.network.run(0.4)
    assert pair.bob_received() == []
    pair.network.run(0.2)
    assert pair.bob_received() == [b"hello"]
    assert pair.network.nodes["ann"].traffic.datagram_bytes_out == 5 + IP_AND_UDP
    assert pair.network.nodes["bob"].traffic.datagram_bytes_in == 5 + IP_AND_UDP


def test_datagrams_are_lost_duplicated_corrupted_and_reordered_at_the_configured_rates() -> None:
    lossy, doubled = Pair(Conditions(loss=0.3)), Pair(Conditions(duplicate=0.2))
    damaged = Pair(Conditions(corrupt=0.1, max_delay=0.0002))
    shuffled = Pair(Conditions(reorder=0.5, max_delay=0.0002))
    for pair in (lossy, doubled, damaged, shuffled):
        for data in NUMBERED:
            pair.send(data)
            pair.network.run(0.001)
        pair.network.run(1)
    assert 650 < len(lossy.bob_received()) < 750
    assert 1150 < len(doubled.bob_received()) < 1250
    wrong = [(a, b) for a, b in zip(NUMBERED, sorted(damaged.recorders["bob"].received), strict=True) if a != b[2]]
    assert 60 < len(wrong) < 150
    assert sorted(map(bytes, shuffled.bob_received())) == NUMBERED != shuffled.bob_received()  # type: ignore[arg-type]


def test_link_is_reliable_and_ordered_under_any_conditions() -> None:
    pair = Pair(Conditions(loss=0.3, duplicate=0.3, corrupt=0.3, reorder=0.3))
    for data in NUMBERED[:200]:
        pair.do("ann", Notice("bob", data))
    pair.network.run(60)
    assert pair.bob_received("notice") == [("ann", data) for data in NUMBERED[:200]]


def test_request_gets_exactly_one_response_refusal_or_timeout() -> None:
    pair = Pair(LOSSLESS)
    pair.do(
        "ann",
        LinkRequest("bob", b"hi", 1),
        LinkRequest("bob", b"no", 2),
        LinkRequest("bob", b"silence", 3, deadline=5),
    )
    pair.do("ann", LinkRequest("nobody", b"hi", 4, deadline=1))
    pair.network.run(2)
    assert pair.recorders["ann"].payloads("answer") == [(1, b"hi!"), (2, None), (4, None)]
    pair.network.run(4)
    assert pair.recorders["ann"].payloads("answer")[3:] == [(3, None)]


def test_a_partition_stops_datagrams_and_links_until_it_heals() -> None:
    pair = Pair(LOSSLESS)
    pair.network.partition({"ann"}, {"bob"})
    pair.send(b"lost")
    pair.do("ann", LinkRequest("bob", b"hi", 1), Notice("bob", b"lost"))
    pair.network.run(3)
    assert pair.recorders["bob"].received == []
    assert pair.recorders["ann"].payloads("answer") == [(1, None)]
    pair.network.heal()
    pair.send(b"delivered")
    pair.network.run(1)
    assert pair.bob_received() == [b"delivered"]


def test_one_direction_or_one_kind_alone_can_be_blocked() -> None:
    pair = Pair(LOSSLESS)
    pair.network.reach.block("bob", "ann")
    pair.send(b"one way")
    pair.do("ann", Notice("bob", b"a link needs both directions"))
    pair.network.run(1)
    pair.network.heal()
    pair.network.reach.block_datagrams("bob")
    pair.send(b"no UDP")
    pair.do("ann", Notice("bob", b"by link"))
    pair.network.run(1)
    pair.network.heal()
    pair.network.reach.block_links("ann")
    pair.send(b"by UDP")
    pair.do("ann", Notice("bob", b"no TCP"))
    pair.network.run(1)
    assert pair.bob_received() == [b"one way", b"by UDP"]
    assert pair.bob_received("notice") == [("ann", b"by link")]


def test_crashed_node_receives_nothing_and_restarts_fresh() -> None:
    pair = Pair(LOSSLESS, interval=1)
    former = pair.recorders["bob"]
    pair.do("bob", LinkRequest("ann", b"silence", 1))
    pair.network.run(0.5)
    pair.network.crash("bob")
    pair.send(b"lost")
    pair.network.run(5)
    pair.network.restart("bob")
    pair.send(b"hello")
    pair.network.run(0.5)
    assert former.received == []
    assert pair.bob_received() == [b"hello"]
    assert pair.bob_received("answer") == []


def test_stalled_node_handles_queued_events_when_it_resumes() -> None:
    pair = Pair(LOSSLESS, interval=1)
    pair.network.stall("bob", 10)
    pair.send(*NUMBERED[:300])
    pair.do("ann", Notice("bob", b"notice"))
    pair.network.run(9.9)
    assert pair.recorders["bob"].received == []
    pair.network.run(0.2)
    assert {at for at, _, _ in pair.recorders["bob"].received} == {10}
    assert len(pair.bob_received()) + len(pair.bob_received("notice")) == SOCKET_BUFFER + len(
        pair.bob_received("notice")
    )
    assert pair.bob_received("timer") == [None]


def test_sleeping_nodes_clock_stops_until_it_is_woken() -> None:
    pair = Pair(LOSSLESS, interval=math.inf)
    pair.network.run(5)
    pair.network.sleep("bob", 100)
    pair.send(b"lost")
    pair.network.run(101)
    pair.send(b"received")
    pair.network.run(1)
    assert [(kind, what) for _, kind, what in pair.recorders["bob"].received] == [
        ("wake", None),
        ("datagram", b"received"),
    ]
    assert pair.network.clock("bob") == pytest.approx(7)
    assert pair.recorders["bob"].received[0][0] == pytest.approx(5)


def test_clock_jump_makes_timers_fire_early_or_late() -> None:
    pair = Pair(LOSSLESS, interval=10)
    pair.network.jump_clock("ann", 9)
    pair.network.jump_clock("bob", -10)
    pair.network.run(1.5)
    assert len(pair.recorders["ann"].payloads("timer")) == 1
    pair.network.run(10)
    assert pair.bob_received("timer") == []
    pair.network.run(10)
    assert len(pair.bob_received("timer")) == 1


def test_invariants_are_checked_after_every_event() -> None:
    pair = Pair(LOSSLESS)

    def nothing_is_received(network: Network) -> None:
        assert not pair.bob_received(), "something was received"

    pair.network.invariant(nothing_is_received)
    pair.network.run(5)
    pair.send(b"hello")
    with pytest.raises(AssertionError, match="something was received"):
        pair.network.run(5)


def test_trace_depends_only_on_the_seed() -> None:
    def history(seed: int) -> str:
        pair = Pair(Conditions(loss=0.2, duplicate=0.2, corrupt=0.2, reorder=0.2), seed, interval=0.3)
        for data in NUMBERED[:50]:
            pair.send(data, bytes([int(pair.recorders["ann"].rng.random() * 256)]))
            pair.do("bob", LinkRequest("ann", data, 7))
            pair.network.run(0.1)
        return pair.network.trace.digest()

    assert history(1) == history(1) != history(2)


def test_run_until_returns_the_elapsed_time() -> None:
    pair = Pair(Conditions(min_delay=0.5, max_delay=0.5))
    pair.send(b"hello")
    assert pair.network.run_until(lambda: bool(pair.bob_received()), within=5) == 0.5
    assert pair.network.run_until(lambda: False, within=5) is None
    assert pair.network.now == 5.5


@pytest.mark.parametrize("wrong", [{"loss": 1.1}, {"corrupt": -0.1}, {"min_delay": 0.0}, {"max_delay": 0.0001}])
def test_invalid_conditions_are_rejected(wrong: dict[str, float]) -> None:
    with pytest.raises(ValueError, match=r"probability|delays"):
        Conditions(**wrong)


def test_duplicate_address_is_rejected() -> None:
    network = Network(1)
    network.add("ann", Recorder, ("10.0.0.1", 7000))
    with pytest.raises(ValueError, match="already exists"):
        network.add("bob", Recorder, ("10.0.0.1", 7000))
