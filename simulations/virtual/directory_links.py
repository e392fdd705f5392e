"""The links of a `DirectoryNode`. They number its requests, and deliver its messages to itself directly."""

from __future__ import annotations

import itertools
import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from p2pmods.mesh.links.adaptive_timeout import LATE_RESPONSE_TIMEOUT, AdaptiveTimeout
from p2pmods.protocol.wire.codec import decode, encode
from simulations.virtual.program import LinkAnswer, LinkRequest, Notice

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.protocol.directory.actions import Ask
    from simulations.virtual.program import Action

    OnAnswer = Callable[[Any, float], None]  # Receives the response or None, and the time.

PULL: Final = b"\xc1"  # The prefix of a `pull` request. This byte cannot start a msgpack value.
STALL_TIMEOUT: Final = 600.0  # Seconds. Very long, because an idle link is not broken.


@dataclass(slots=True)
class _PendingRequest:
    """A request that is waiting for its response."""

    sent_at: float
    timeout: float
    on_answer: OnAnswer
    deadline: float


class DirectoryLinks:
    """Sends one node's requests and notices.

    `on_request(peer, message, call, now)` and `on_notice(peer, message, now)` receive the messages that the node
    sends to itself.
    """

    def __init__(
        self, node_id: str, on_request: Callable[[str, Any, int, float], None], on_notice: Callable[..., None]
    ) -> None:
        self._node_id = node_id
        self._on_request = on_request
        self._on_notice = on_notice
        self._numbers = itertools.count(1)
        self._calls: dict[int, OnAnswer] = {}
        self._local: dict[int, OnAnswer] = {}
        self._pulling: dict[int, str] = {}  # The peer of each pull in flight.
        self._out: list[Action] = []
        self._pending: dict[int, _PendingRequest] = {}
        self.adaptive_timeout = AdaptiveTimeout()

    def ask(self, ask: Ask, on_answer: OnAnswer, now: float) -> None:
        """Send a request, as `Links.ask` does. `on_answer` receives the response, or None."""
        if ask.node == self._node_id:
            call = -next(self._numbers)
            self._local[call] = on_answer
            self._on_request(self._node_id, ask.message, call, now)
            return

        def answered(data: bytes | None, then: float) -> None:
            if data:
                self.adaptive_timeout.record_response(sent_at=now, now=then)
            if self._pending.pop(call, None) is not None:
                on_answer(decode(data) if data else None, then)

        call = self.request(ask.node, encode(ask.message), answered, ask.timeout + LATE_RESPONSE_TIMEOUT)
        self._pending[call] = _PendingRequest(now, ask.timeout, on_answer, now + ask.timeout)

    def next_timer(self) -> float:
        return min(pending.deadline for pending in self._pending.values()) if self._pending else math.inf

    def handle_timer(self, now: float) -> None:
        """Fail the requests that have timed out."""
        for call, pending in list(self._pending.items()):
            if pending.deadline <= now:
                pending.deadline = pending.sent_at + pending.timeout * self.adaptive_timeout.factor(now=now)
            if pending.deadline <= now and self._pending.pop(call, None) is not None:
                pending.on_answer(None, now)

    def pull(self, peer: str, key: bytes, on_answer: OnAnswer, timeout: float) -> None:
        """Ask `peer` how many bytes of `key` it can send."""
        self._pulling[self.request(peer, PULL + key, on_answer, timeout)] = peer

    def request(self, peer: str, data: bytes, on_answer: OnAnswer, timeout: float) -> int:
        """Send a request like `ask`, but with raw bytes in both directions. Return its call number."""
        call = next(self._numbers)
        self._calls[call] = on_answer
        self._out.append(LinkRequest(peer, data, call, timeout))
        return call

    def notice(self, peer: str, data: bytes) -> None:
        """Send a notice like `tell`, but with raw bytes."""
        self._out.append(Notice(peer, data))

    def tell(self, node: str, message: object, now: float) -> None:
        """Send a message that has no response."""
        if node == self._node_id:
            self._on_notice(node, message, now)
        else:
            self.notice(node, encode(message))

    def reply(self, call: int, message: object, now: float) -> None:
        """Respond to a request. None refuses it."""
        if call < 0:
            self._local.pop(call)(message, now)
        else:
            self._out.append(LinkAnswer(call, None if message is None else encode(message)))

    def reply_bytes(self, call: int, data: bytes | None) -> None:
        """Respond like `reply`, but with raw bytes."""
        self._out.append(LinkAnswer(call, data))

    def arrived(self, call: int, data: bytes | None, now: float) -> None:
        """Deliver the result of a request."""
        self._pulling.pop(call, None)
        if (on_answer := self._calls.pop(call, None)) is not None:
            on_answer(data, now)

    def on_link_broken(self, peer: str, now: float) -> None:
        """Fail the pulls from `peer`, whose link has broken."""
        for call in [call for call, other in self._pulling.items() if other == peer]:
            self.arrived(call, None, now)

    def outbox(self) -> list[Action]:
        """Return and clear the pending actions."""
        out, self._out = self._out, []
        return out
