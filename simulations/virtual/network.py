"""A simulated lossy network with a virtual clock, on which sans-I/O state machines run far faster than real time.

It is a discrete-event simulation: there is one heap of events, and time passes only between them. The same seed and
calls give the same history, which `trace.digest()` confirms. Nothing here sleeps, opens a socket or knows the
programs' messages, so membership, leases and transfers can all run on it, alone or together.

A node runs a `program.Program`, which returns `program.Action`s. It is added with a function that creates its
program, and that function is called again after a crash:

    network = Network(seed=7)
    network.add("ann", lambda now, rng: Adapter(Machine(rng), now))
    network.partition({"ann"}, {"bob", "eve"})
    network.run(10)

Nodes send datagrams and use links. Datagrams go to an address, and are subject to `Conditions`. There is one link per
pair of nodes. It is reliable, ordered in each direction and always open. Loss delays its messages, and a partition or
a crash makes a request fail. The peer of a link is authenticated, as by TLS; the sender of a datagram is not.
"""

from __future__ import annotations

import heapq
import itertools
import math
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from simulations.virtual.conditions import IP_AND_UDP, LAN
from simulations.virtual.program import LinkAnswer, LinkRequest, Notice, SendDatagram
from simulations.virtual.reachability import Reachability
from simulations.virtual.trace import Trace
from simulations.virtual.virtual_node import SOCKET_BUFFER, VirtualNode

if TYPE_CHECKING:
    from collections.abc import Callable

    from simulations.virtual.conditions import Conditions
    from simulations.virtual.program import Action, Address, Program
    from simulations.virtual.virtual_node import Start

    Invariant = Callable[["Network"], None]


class Network:
    """The simulation: its nodes by name, the time in seconds, and the reachability and conditions between nodes."""

    def __init__(self, seed: int, conditions: Conditions = LAN) -> None:
        self.now = 0.0
        self.conditions = conditions
        self.between: Callable[[str, str], Conditions] = lambda _sender, _receiver: self.conditions
        self.nodes: dict[str, VirtualNode] = {}
        self.reach = Reachability()
        self.trace = Trace()
        self.rng = Random(seed)
        self._seed = seed
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._event_count = 0
        self._by_address: dict[Address, str] = {}
        self._invariants: list[Invariant] = []
        self._links = LinkModel(self)

    def add(self, name: str, start: Start, address: Address | None = None, *, at_once: bool = True) -> VirtualNode:
        """Add a node called `name`, and start it if `at_once`. By default it gets a new address in 10/8."""
        if address is None:
            number = len(self.nodes) + 1
            address = (f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}", 7000)
        if name in self.nodes or address in self._by_address:
            raise ValueError(f"{name} or {address} already exists")
        node = self.nodes[name] = VirtualNode(name, address, start)
        self._by_address[address] = name
        if at_once:
            self.restart(name)
        return node

    def invariant(self, check: Invariant) -> None:
        """Call `check` after every event from now on. It must raise if the invariant is broken."""
        self._invariants.append(check)

    # Faults.

    def partition(self, *groups: set[str]) -> None:
        """Separate the groups from each other. A node that is in no group can reach all."""
        self.reach.partition(*groups)

    def heal(self) -> None:
        """End the partition, and unblock everything."""
        self.reach.heal()

    def crash(self, name: str) -> None:
        """Stop the node as kill -9 does, without notifying the others."""
        node = self.nodes[name]
        node.program, node.waiting, node.timer_at = None, [], math.inf
        self.trace.record(self.now, "crash", name)

    def restart(self, name: str) -> None:
        """Start the node with a new program, which knows only what its start function remembers."""
        node = self.nodes[name]
        node.starts += 1
        node.waiting, node.frozen_until, node.timer_at = [], 0.0, math.inf
        self.trace.record(self.now, "start", name)
        node.program = node.start(self.clock(name), Random(f"{self._seed} {name} {node.starts}"))
        self._flush(node)

    def stall(self, name: str, seconds: float) -> None:
        """Pause the node as SIGSTOP does: its clock keeps running, and messages are handled when it resumes."""
        node = self.nodes[name]
        node.frozen_until = max(node.frozen_until, self.now + seconds)
        self.at(node.frozen_until, lambda: self._thaw(node))

    def sleep(self, name: str, seconds: float) -> None:
        """Suspend the node: its clock stops and nothing arrives. Afterward its program's `wake` is called."""
        node, generation = self.nodes[name], self.nodes[name].starts
        node.frozen_until, node.offset = math.inf, node.offset - seconds

        def awake() -> None:
            if node.starts == generation and node.program is not None:
                node.frozen_until, node.waiting = 0.0, []
                self.touch(name, lambda program, now: program.wake(now=now))

        self.at(self.now + seconds, awake)

    def jump_clock(self, name: str, seconds: float) -> None:
        """Move the node's clock forward or backward."""
        self.nodes[name].offset += seconds
        self._flush(self.nodes[name])

    # Time.

    def clock(self, name: str) -> float:
        """Return the time on the node's clock."""
        return self.now + self.nodes[name].offset

    def at(self, when: float, action: Callable[[], None]) -> None:
        """Call `action` at `when`, or now if that is past. Simultaneous events run in the order of these calls."""
        self._event_count += 1
        heapq.heappush(self._events, (max(when, self.now), self._event_count, action))

    def run(self, seconds: float) -> None:
        """Simulate the next `seconds`."""
        self.run_until(lambda: False, within=seconds)

    def run_until(self, reached: Callable[[], bool], *, within: float) -> float | None:
        """Run until `reached()` is true after an event. Return the seconds that it took, or None after `within`."""
        started_at, end = self.now, self.now + within
        while not reached():
            if not self._events or self._events[0][0] > end:
                self.now = end
                return None
            self.now, _, action = heapq.heappop(self._events)
            action()
            for check in self._invariants:
                check(self)
        return self.now - started_at

    # Running the nodes' programs.

    def touch(self, name: str, act: Callable[[Program, float], None]) -> None:
        """Call `act` with the program of a running node, and carry out the resulting actions."""
        node = self.nodes[name]
        if node.program is None:
            return
        if node.frozen_until > self.now:
            if node.frozen_until < math.inf:
                node.waiting.append(lambda: self.touch(name, act))
            return
        act(node.program, self.clock(name))
        self._flush(node)

    def inject(self, data: bytes, to: Address, *, sender: Address) -> None:
        """Deliver a forged datagram with any sender address, at once and undamaged."""
        self._arrive(data, to, sender)

    def _flush(self, node: VirtualNode) -> None:
        """Carry out the actions of `node`, then set its timer."""
        if node.program is None or node.frozen_until > self.now:
            return
        for action in node.program.outbox(now=self.clock(node.name)):
            self._perform(node, action)
        due = node.program.next_timer()
        timer = max(due - node.offset, self.now)
        while timer + node.offset < due < math.inf:  # Rounding down would make the timer fire early, forever.
            timer = math.nextafter(timer, math.inf)
        if timer != node.timer_at:
            node.timer_at = timer
            if timer < math.inf:
                self.at(timer, lambda: self._fire_timer(node, timer))

    def _fire_timer(self, node: VirtualNode, timer: float) -> None:
        if node.timer_at != timer or node.program is None or node.frozen_until > self.now:
            return  # Another timer has replaced this one, or the node is not running.
        node.timer_at = math.inf
        self.trace.record(self.now, "timer", node.name)
        self.touch(node.name, lambda program, now: program.handle_timer(now=now))

    def _thaw(self, node: VirtualNode) -> None:
        if node.frozen_until > self.now:
            return
        waiting, node.waiting = node.waiting, []
        node.timer_at = math.inf
        self.touch(node.name, lambda program, now: program.handle_timer(now=now))
        for action in waiting:
            action()

    def _perform(self, node: VirtualNode, action: Action) -> None:
        match action:
            case SendDatagram():
                self._send(node, action.data, action.to)
            case LinkRequest():
                self._links.request(node, action)
            case LinkAnswer():
                self._links.answer(node, action)
            case Notice():
                self._links.notice(node, action)

    def _send(self, node: VirtualNode, data: bytes, to: Address) -> None:
        node.traffic.datagrams_out += 1
        node.traffic.datagram_bytes_out += len(data) + IP_AND_UDP
        target = self._by_address.get(to)
        if target is None or not self.reach.by_datagram(node.name, target):
            return
        conditions = self.between(node.name, target)
        for _ in range(conditions.copies(self.rng)):
            arriving = conditions.corrupted(data, self.rng)
            when = self.now + conditions.delay(self.rng)
            self.at(when, lambda data=arriving: self._arrive(data, to, node.address))  # type: ignore[misc]

    def _arrive(self, data: bytes, to: Address, sender: Address) -> None:
        node = self.nodes[self._by_address[to]]
        if node.program is None or len(node.waiting) >= SOCKET_BUFFER:
            return
        node.traffic.datagrams_in += 1
        node.traffic.datagram_bytes_in += len(data) + IP_AND_UDP
        self.trace.record(self.now, "datagram", node.name, data)
        self.touch(node.name, lambda program, now: program.receive_datagram(data, sender, now=now))


@dataclass(slots=True)
class _OpenRequest:
    """A request that has not ended. `generation` is the number of times that the requester had started."""

    requester: VirtualNode
    generation: int
    request: LinkRequest


class LinkModel:
    """Carries requests, responses and notices between nodes by name, over reliable and ordered links."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._last: dict[tuple[str, str], float] = {}  # When the last message in each direction arrives.
        self._numbers = itertools.count(1)
        self._pending: dict[int, _OpenRequest] = {}

    def request(self, requester: VirtualNode, request: LinkRequest) -> None:
        """Carry a request. The requester gets the response, or None after a refusal or the deadline."""
        network = self._network
        number = next(self._numbers)

        def arrived() -> None:
            peer, name = requester.name, request.to
            network.trace.record(network.now, "request", name, request.data)
            network.touch(name, lambda program, now: program.receive_request(peer, request.data, number, now=now))

        self._pending[number] = _OpenRequest(requester, requester.starts, request)
        # This event outlives the request, so it refers to it only by number. Otherwise garbage collection is slow.
        network.at(network.now + request.deadline, partial(self._finish, number, None))
        self._carry(requester.name, request.to, request.data, arrived)

    def answer(self, node: VirtualNode, answer: LinkAnswer) -> None:
        """Carry a response to the requester, unless its request has already ended."""
        if (pending := self._pending.get(answer.call)) is not None:
            finish = partial(self._finish, answer.call, answer.data)
            self._carry(pending.request.to, pending.requester.name, answer.data or b"", finish)

    def notice(self, node: VirtualNode, notice: Notice) -> None:
        """Carry a message that has no response."""
        network, peer = self._network, node.name

        def arrived() -> None:
            network.trace.record(network.now, "notice", notice.to, notice.data)
            network.touch(notice.to, lambda program, now: program.receive_notice(peer, notice.data, now=now))

        self._carry(peer, notice.to, notice.data, arrived)

    def _finish(self, number: int, data: bytes | None) -> None:
        pending = self._pending.pop(number, None)
        if pending is None or pending.requester.starts != pending.generation:
            return
        network = self._network
        name = pending.requester.name
        network.trace.record(network.now, "answer", name, data or b"")
        network.touch(name, lambda program, now: program.receive_answer(pending.request.call, data, now=now))

    def _carry(self, sender: str, receiver: str, data: bytes, arrived: Callable[[], None]) -> None:
        network = self._network
        conditions = network.between(sender, receiver)
        delay = conditions.link_delay(network.rng)
        source, target = network.nodes[sender].traffic, network.nodes.get(receiver)
        source.link_messages_out += 1
        source.link_bytes_out += len(data)
        if delay is None or target is None:
            return
        when = self._last[sender, receiver] = max(network.now + delay, self._last.get((sender, receiver), 0.0))

        def deliver() -> None:
            # This is checked on arrival, so a partition also drops what was in flight when it began.
            if target.is_up and network.reach.by_link(sender, receiver):
                target.traffic.link_messages_in += 1
                target.traffic.link_bytes_in += len(data)
                arrived()

        network.at(when + network.rng.uniform(0, conditions.jumble), deliver)
