"""Fakes for testing the parts of the mesh without links."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import trio

from p2pmods.base.errors import PeerError
from p2pmods.mesh.links.adaptive_timeout import AdaptiveTimeout
from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.mesh.membership.isolation import Isolation
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.mesh.transfer.streaming_gate import StreamingGate
from p2pmods.protocol.directory.rendezvous import View
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.store.trust.evidence import SumdbProof
from p2pmods.store.trust.file_verification import ExpectedHash
from tests.privacy import FixedPrivacy

if TYPE_CHECKING:
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.protocol.membership.actions import Datagram

LOCAL_HOST = "10.9.0.1"
PEER_HOST = "10.9.0.2"
SILENCE = object()  # the response of a node that lets the request time out


def no_isolation() -> Isolation:
    """Return the `Isolation` of a node that never counts as isolated, or as a hub."""
    return Isolation(frozenset, View, is_on_local_subnet=bool, may_be_hub=bool, on_change=lambda: None)


@dataclass
class FakeCall:
    """A request from `peer` at the address `host`, which records what its handler does.

    `answer` is the response message or the refusal code, and `reason` the text of a refusal. `steps` has the steps
    of a response with a body, in order.
    """

    peer: str
    message: object
    host: str = PEER_HOST
    local_host: str = LOCAL_HOST
    answer: Any = None
    reason: str = ""
    body: bytes = b""
    steps: list[object] = field(default_factory=list)

    async def reply(self, message: object) -> None:
        await trio.lowlevel.checkpoint()
        self.answer = message

    async def refuse(self, code: int, text: str) -> None:
        await trio.lowlevel.checkpoint()
        assert text
        self.answer = code
        self.reason = text

    async def reply_stream(self, message: object, length: int | None = None) -> None:
        await self.reply(message)
        self.steps.append((message, length))

    async def send(self, data: bytes) -> None:
        await trio.lowlevel.checkpoint()
        self.steps.append("send")
        self.body += data

    async def end(self) -> None:
        await trio.lowlevel.checkpoint()
        self.steps.append("end")


@dataclass
class FakeResponse:
    """A response from `node_id`, whose body arrives in `chunks`.

    Each chunk takes `delay` seconds. The body ends `linger` seconds after the last one.
    """

    node_id: str
    message: object
    chunks: list[bytes] = field(default_factory=list)
    delay: float = 0.0
    linger: float = 0.0
    discards: int = 0

    def __aiter__(self) -> FakeResponse:
        return self

    async def __anext__(self) -> bytes:
        if not self.chunks:
            await trio.sleep(self.linger)
            raise StopAsyncIteration
        await trio.sleep(self.delay)
        return self.chunks.pop(0)

    async def discard(self) -> None:
        await trio.lowlevel.checkpoint()
        self.discards += 1


@dataclass
class FakeLinks:
    """The links of `node_id`, which record what it sends. `hosts` has the addresses of the linked nodes.

    A request gets the entry of `responses` for its node and class, or else for its node, or else `response`. That is
    a message, a FakeResponse, an error to raise, SILENCE, or None if the node is unreachable. It can also be an async
    function that takes the node and the request, and returns one of those.

    Dialing succeeds if `is_reachable` is set. The code under test must use `dial` if `trusts_addresses` is set, and
    `dial_untrusted` otherwise.
    """

    node_id: str = ""
    response: Any = None
    responses: dict[str | tuple[str, type], Any] = field(default_factory=dict)
    hosts: dict[str, str] = field(default_factory=dict)
    endpoints: dict[str, list[Endpoint]] = field(default_factory=dict)
    is_reachable: bool = True
    trusts_addresses: bool = False
    limits: LinkLimits = field(default_factory=LinkLimits)
    adaptive_timeout: AdaptiveTimeout = field(default_factory=AdaptiveTimeout)
    handlers: dict[type, Any] = field(default_factory=dict)
    requests: list[tuple[str, Any]] = field(default_factory=list)
    deadlines: list[float] = field(default_factory=list)
    notices: list[tuple[str, object]] = field(default_factory=list)
    dialed: list[tuple[Endpoint, str | None]] = field(default_factory=list)

    def link(self, *nodes: str) -> None:
        self.hosts.update(dict.fromkeys(nodes, PEER_HOST))

    async def receive(self, peer: str, message: object, host: str = PEER_HOST) -> FakeCall:
        """Pass a request or a notice from `peer` to its handler, and return the finished call."""
        call = FakeCall(peer, message, host)
        await self.handlers[type(message)](call)
        return call

    # The methods of `Links`.

    def on(self, message_class: type, handler: object) -> None:
        self.handlers[message_class] = handler

    def linked(self) -> frozenset[str]:
        return frozenset(self.hosts)

    def is_linked(self, node: str) -> bool:
        return node in self.hosts

    def host(self, node: str) -> str | None:
        return self.hosts.get(node)

    def local_host(self, node: str) -> str:
        return LOCAL_HOST if node in self.hosts else ""

    def addresses(self, node: str) -> list[Endpoint]:
        return self.endpoints.get(node, [])

    async def request(
        self, node: str, message: object, *, deadline: float, not_over: frozenset[str] = frozenset()
    ) -> FakeResponse:
        await trio.lowlevel.checkpoint()
        self.requests.append((node, message))
        self.deadlines.append(deadline)
        response = self.responses.get((node, type(message)), self.responses.get(node, self.response))
        if callable(response):
            response = await response(node, message)
        if response is SILENCE:
            await trio.sleep_until(deadline)
            raise PeerError(node, "timed out")
        if response is None:
            raise PeerError(node, "unreachable")
        if isinstance(response, Exception):
            raise response
        return response if isinstance(response, FakeResponse) else FakeResponse(node, response)

    async def ask(self, node: str, message: object, seconds: float, *, not_over: frozenset[str] = frozenset()) -> Any:
        return (await self.request(node, message, deadline=trio.current_time() + seconds)).message

    async def notify(self, node: str, message: object) -> None:
        await trio.lowlevel.checkpoint()
        self.notices.append((node, message))

    async def dial(self, endpoint: Endpoint, *, expect: str | None = None, deadline: float) -> str:
        assert self.trusts_addresses
        return await self._dial(endpoint, expect)

    async def dial_untrusted(self, endpoint: Endpoint, *, expect: str | None = None, deadline: float) -> str:
        assert not self.trusts_addresses
        return await self._dial(endpoint, expect)

    async def _dial(self, endpoint: Endpoint, expect: str | None) -> str:
        await trio.lowlevel.checkpoint()
        self.dialed.append((endpoint, expect))
        if not self.is_reachable:
            raise PeerError(expect or str(endpoint), "connection refused")
        return expect or next(node for node, known in self.endpoints.items() if endpoint in known)


class FakeMembership:
    """A membership machine that returns what a test has queued, and records the driver's other calls in `calls`.

    Its timer fires every `interval` seconds.
    """

    def __init__(self, interval: float = math.inf) -> None:
        self.calls: list[Any] = []
        self.pending_actions: list[Any] = []
        self.pending_events: list[Any] = []
        self.datagrams: list[Datagram] = []
        self.answer: Any = None
        self.timer_calls = 0
        self._interval = interval
        self._timer = interval

    def next_timer(self) -> float:
        return self._timer

    def handle_timer(self, *, now: float) -> None:
        self.timer_calls += 1
        if now >= self._timer:
            self._timer = now + self._interval

    def events(self) -> list[Any]:
        pending_events, self.pending_events = self.pending_events, []
        return pending_events

    def actions(self) -> list[Any]:
        pending_actions, self.pending_actions = self.pending_actions, []
        return pending_actions

    def datagrams_to_send(self, *, now: float) -> list[Datagram]:
        sent, self.datagrams = self.datagrams, []
        return sent

    def receive_request(self, peer: str, message: object, *, now: float) -> object:
        self.calls.append(("receive_request", peer, message))
        return self.answer

    def __getattr__(self, name: str) -> Any:
        def record_call(*args: object, now: float, **more: object) -> None:
            self.calls.append((name, *args))

        return record_call


def open_gate(path: str = "example.org/acme/widget") -> StreamingGate:
    """Return an open gate, as for a zip that the checksum database lists and that comes from a public source."""
    policy = SharingPolicy("sum.example.org", FixedPrivacy(), OPEN_ACCESS, is_public=True)
    gate = StreamingGate(path, policy, lambda _server: True)
    gate.comes_from_peer()
    gate.set_expected_hash(ExpectedHash("h1:x", SumdbProof("sum.example.org", 0, 1)))
    return gate


class InMemory(BytesSink):
    """Storage for an incoming zip that is still in memory."""

    def open(self) -> None:
        return None

    def read_memory(self, offset: int, length: int) -> bytes:
        return self.getvalue()[offset : offset + length]

    read = read_memory
