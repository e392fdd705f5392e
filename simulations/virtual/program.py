"""The interface between the virtual network and its nodes: the calls into a program, and the actions it returns."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Iterable

Address = tuple[str, int]  # Host and port, as in the socket API.


@dataclass(frozen=True, slots=True)
class SendDatagram:
    """Send `data` to the node that has this address."""

    data: bytes
    to: Address


@dataclass(frozen=True, slots=True)
class LinkRequest:
    """Send a request to the node named `to` over a link. `call` is the program's own number for it.

    `receive_answer` is called exactly once: with the response, or with None if the request was refused, the node is
    unreachable, or `deadline` seconds have passed.
    """

    to: str
    data: bytes
    call: int
    deadline: float = 2.0


@dataclass(frozen=True, slots=True)
class LinkAnswer:
    """Respond to the request that arrived as `call`. None refuses it."""

    call: int
    data: bytes | None


@dataclass(frozen=True, slots=True)
class Notice:
    """Send a message that has no response to the node named `to`, over a link. It is lost if `to` is unreachable."""

    to: str
    data: bytes


Action = SendDatagram | LinkRequest | LinkAnswer | Notice


class Program(Protocol):
    """Drives one or more state machines on one node.

    It does no I/O, and its only clock is `now`, the node's own monotonic time in seconds. After every call, the
    network collects the `outbox` and asks for the `next_timer`. A program that does not use links or datagrams may
    raise when it receives them.
    """

    def receive_datagram(self, data: bytes, sender: Address, *, now: float) -> None:
        """Handle a datagram from `sender`."""

    def receive_request(self, peer: str, data: bytes, call: int, *, now: float) -> None:
        """Handle a request from the node named `peer`. Respond now or later with a LinkAnswer for `call`."""

    def receive_answer(self, call: int, data: bytes | None, *, now: float) -> None:
        """Handle the result of the LinkRequest that this program made as `call`."""

    def receive_notice(self, peer: str, data: bytes, *, now: float) -> None:
        """Handle a notice from the node named `peer`."""

    def handle_timer(self, *, now: float) -> None:
        """Handle the timer from `next_timer`, which may be late if the node was stalled."""

    def next_timer(self) -> float:
        """Return when to call `handle_timer`, on the node's clock, or math.inf for never."""

    def outbox(self, *, now: float) -> Iterable[Action]:
        """Return the actions to carry out, in order. Each is returned only once."""

    def wake(self, *, now: float) -> None:
        """Resume after a suspension, during which the node's clock was stopped."""
