"""Runs a membership state machine on the virtual network, in place of the product's socket driver."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.protocol.membership.actions import AskByLink, DialEndpoint, ProbeByLink, TellByLink
from p2pmods.protocol.membership.messages import Ack, BucketContents
from p2pmods.protocol.wire.codec import decode, encode
from simulations.virtual.program import LinkAnswer, LinkRequest, Notice, SendDatagram

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.protocol.membership import actions
    from p2pmods.protocol.membership.machine import Membership
    from simulations.virtual.program import Action, Address


class NodeNames:
    """The names, node IDs and endpoints of the nodes. If two share a node ID, links lead to the first."""

    def __init__(self) -> None:
        self.by_id: dict[str, str] = {}
        self.ids: dict[str, str] = {}
        self.id_at: dict[Endpoint, str] = {}

    def add(self, name: str, node_id: str, endpoint: Endpoint) -> None:
        self.by_id.setdefault(node_id, name)
        self.ids[name] = self.id_at[endpoint] = node_id


class MemberProgram:
    """The `Program` that drives one `Membership`. `events` collects its events."""

    def __init__(self, machine: Membership, names: NodeNames) -> None:
        self.machine = machine
        self.events: list[actions.Event] = []
        self._names = names
        self._calls: list[ProbeByLink | AskByLink] = []
        self._answers: list[LinkAnswer] = []

    def receive_datagram(self, data: bytes, sender: Address, *, now: float) -> None:
        self.machine.receive_datagram(data, sender, now=now)

    def receive_request(self, peer: str, data: bytes, call: int, *, now: float) -> None:
        answer = self.machine.receive_request(self._names.ids[peer], decode(data), now=now)
        self._answers.append(LinkAnswer(call, None if answer is None else encode(answer)))

    def receive_answer(self, call: int, data: bytes | None, *, now: float) -> None:
        request = self._calls[call]
        match request, None if data is None else decode(data):
            case ProbeByLink(), Ack() as ack:
                self.machine.link_probe_succeeded(request.node_id, ack, now=now)
            case AskByLink(), BucketContents() as contents:
                self.machine.link_answered(request.node_id, contents, now=now)
            case ProbeByLink(), _:
                self.machine.link_probe_failed(request.node_id, now=now)
            case _:
                self.machine.link_failed(request.node_id, now=now)

    def receive_notice(self, peer: str, data: bytes, *, now: float) -> None:
        self.machine.receive_notice(self._names.ids[peer], decode(data), now=now)

    def handle_timer(self, *, now: float) -> None:
        self.machine.handle_timer(now=now)

    def next_timer(self) -> float:
        return self.machine.next_timer()

    def wake(self, *, now: float) -> None:
        self.machine.wake(now=now)

    def outbox(self, *, now: float) -> Iterable[Action]:
        out: list[Action] = [*self._answers]
        self._answers.clear()
        while pending := self.machine.actions():  # Calling `met` may add more.
            for action in pending:
                out.extend(self._link_actions(action, now))
        out.extend(SendDatagram(datagram.data, datagram.to) for datagram in self.machine.datagrams_to_send(now=now))
        self.events.extend(self.machine.events())
        return out

    def _link_actions(self, action: actions.Action, now: float) -> Iterable[Action]:
        match action:
            case ProbeByLink(node, message) | AskByLink(node, message):
                self._calls.append(action)
                yield LinkRequest(self._names.by_id.get(node, ""), encode(message), len(self._calls) - 1)
            case TellByLink(node, missing):
                yield Notice(self._names.by_id.get(node, ""), encode(missing))
            case DialEndpoint(endpoint):
                # Dialing always succeeds here. The ping over the link fails if the node is unreachable.
                if endpoint in self._names.id_at:
                    self.machine.on_connected(self._names.id_at[endpoint], now=now)
