"""Links that must be dialed, are limited in number and can close, managed by the product's own LinkTable.

`Connections` sits between a program and the network, whose own links always exist.
"""

from __future__ import annotations

import itertools
import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.mesh.links.admission import LinkTable
from p2pmods.protocol.wire.mux import PONG_TIMEOUT
from simulations.virtual.program import LinkAnswer, LinkRequest, Notice

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.mesh.links.limits import LinkLimits
    from simulations.virtual.network import Network
    from simulations.virtual.program import Action

# Control messages. Their first byte cannot start a msgpack value. DIAL has the size of a TLS handshake.
DIAL: Final = b"\xc1dial".ljust(1400)
CLOSE: Final = b"\xc1close"
PING_SIZE: Final = 17  # Bytes of a ping frame, and of its reply.


@dataclass(slots=True, eq=False)
class VirtualLink:
    """One end of a link. `busy` counts the requests in flight in both directions."""

    peer: str
    is_dialer: bool
    created_at: float
    on_end: Callable[[VirtualLink], None]
    used: float = 0.0
    last_received: float = 0.0
    busy: int = 0
    is_usable: bool = True

    @property
    def idle_since(self) -> float:
        return math.inf if self.busy else self.used

    def end(self, reason: str) -> None:
        self.on_end(self)

    retire = end


@dataclass(slots=True)
class _Dial:
    """A dial in progress, with the messages that are waiting for its link."""

    peer: str
    waiting: list[LinkRequest | Notice] = field(default_factory=list)


class Connections:
    """The links of the node `node_id`. `can_dial` says whether it knows an address for a peer.

    `changes` collects the peers whose link has opened (True) or closed (False), and `failed` the calls that will get
    no response.
    """

    def __init__(self, node_id: str, network: Network, limits: LinkLimits, can_dial: Callable[[str], bool]) -> None:
        self.table = LinkTable[VirtualLink](node_id, limits)
        self.changes: list[tuple[str, bool]] = []
        self.failed: list[int] = []
        self.next_tick = network.clock(node_id) + limits.idle_check_interval
        self._node_id = node_id
        self._network = network
        self._limits = limits
        self._can_dial = can_dial
        self._out: list[Action] = []
        self._numbers = itertools.count(-1, -1)
        self._dials: dict[str, _Dial] = {}
        self._dials_by_call: dict[int, _Dial] = {}
        self._outgoing: dict[int, tuple[VirtualLink, LinkRequest]] = {}
        self._incoming: dict[int, VirtualLink] = {}

    def send(self, actions: Iterable[Action], now: float) -> None:
        """Send each action over its link, dialing first if necessary."""
        for action in actions:
            if isinstance(action, LinkRequest | Notice):
                self._send(action, now)
                continue
            if isinstance(action, LinkAnswer) and (link := self._incoming.pop(action.call, None)) is not None:
                link.busy, link.used = link.busy - 1, now
            self._out.append(action)

    def dial(self, peer: str) -> None:
        """Start dialing `peer`. The result appears in `changes`."""
        if peer not in self._dials:
            call = next(self._numbers)
            self._dials[peer] = self._dials_by_call[call] = _Dial(peer)
            self._out.append(LinkRequest(peer, DIAL, call, self._limits.dial_timeout))

    def outbox(self) -> list[Action]:
        out, self._out = self._out, []
        return out

    def handle_request(self, peer: str, data: bytes, call: int, now: float) -> bool:
        """Handle an incoming request, and return whether it is meant for the program."""
        link = self.table.find(peer)
        if data == DIAL:
            is_accepted = link is not None or self.table.has_capacity()
            self._out.append(LinkAnswer(call, DIAL if is_accepted else None))
            if is_accepted:
                self._open(peer, now, is_dialer=False)
        elif link is None:
            self._out.append(LinkAnswer(call, CLOSE))
        else:
            link.busy, link.last_received = link.busy + 1, now
            self._incoming[call] = link
            return True
        return False

    def handle_notice(self, peer: str, data: bytes, now: float) -> bool:
        """Handle an incoming notice, and return whether it is meant for the program."""
        if (link := self.table.find(peer)) is not None:
            link.used = link.last_received = now
            if data == CLOSE:
                self._close(link)
        return data != CLOSE

    def handle_answer(self, call: int, data: bytes | None, now: float) -> bool:
        """Handle a response or its absence, and return whether it is meant for the program."""
        if (dial := self._dials_by_call.pop(call, None)) is not None:
            self._on_dial_finished(dial, now, is_open=data is not None)
        if call not in self._outgoing:
            return False
        link, request = self._outgoing.pop(call)
        link.busy, link.used, link.last_received = link.busy - 1, now, now
        if data == CLOSE or (data is None and not self.reaches(link.peer)):
            self._close(link)
        if data == CLOSE:
            self._send(request, now)
        return data != CLOSE

    def reaches(self, peer: str) -> bool:
        """Return whether a ping to `peer` would succeed."""
        node = self._network.nodes.get(peer)
        is_awake = node is not None and node.is_up and node.frozen_until < math.inf
        return is_awake and self._network.reach.by_link(self._node_id, peer)

    def tick(self, now: float) -> None:
        """Close idle links and ping quiet ones. Only the dialer's ping is counted, because it serves both ends."""
        self.next_tick = now + self._limits.idle_check_interval
        self.table.close_idle(now=now)
        for link in self.table:
            if link.last_received + self.table.ping_interval > now:
                continue
            if not self.reaches(link.peer):
                if link.last_received + self.table.ping_interval + PONG_TIMEOUT <= now:
                    self._close(link)
                continue
            link.last_received += self.table.ping_interval
            for node in (self._node_id, link.peer) if link.is_dialer else ():
                traffic = self._network.nodes[node].traffic
                traffic.link_messages_out += 1
                traffic.link_bytes_out += PING_SIZE

    def _send(self, action: LinkRequest | Notice, now: float) -> None:
        link = self.table.find(action.to)
        if link is not None:
            link.used = now
            if isinstance(action, LinkRequest):
                link.busy += 1
                self._outgoing[action.call] = link, action
            self._out.append(action)
        elif action.to in self._dials or self._can_dial(action.to):
            self.dial(action.to)
            self._dials[action.to].waiting.append(action)
            if isinstance(action, LinkRequest) and action.deadline < self._limits.dial_timeout:
                self._network.at(self._network.now + action.deadline, lambda: self._give_up(action))
        elif isinstance(action, LinkRequest):
            self.failed.append(action.call)

    def _give_up(self, request: LinkRequest) -> None:
        """Fail a request whose deadline has passed while it was waiting for a link."""
        dial = self._dials.get(request.to)
        if dial is not None and request in dial.waiting:
            dial.waiting.remove(request)
            self.failed.append(request.call)
            self._network.touch(self._node_id, lambda _program, _now: None)

    def _on_dial_finished(self, dial: _Dial, now: float, *, is_open: bool) -> None:
        del self._dials[dial.peer]
        if is_open and (self.table.find(dial.peer) is not None or self.table.has_capacity()):
            self._open(dial.peer, now, is_dialer=True)
            self.send(dial.waiting, now)
        else:
            self.changes.append((dial.peer, False))
            self.failed += [action.call for action in dial.waiting if isinstance(action, LinkRequest)]

    def _open(self, peer: str, now: float, *, is_dialer: bool) -> None:
        """Open a link to `peer`. If there already is one, it stands in for the new one."""
        if self.table.find(peer) is None:
            link = VirtualLink(peer, is_dialer, now, self._end, now, now)
            self.table.add(link)
            self.table.admit(link)
        self.changes.append((peer, True))
        if (dial := self._dials.get(peer)) is not None:  # Both nodes have dialed.
            waiting, dial.waiting = dial.waiting, []
            self.send(waiting, now)

    def _end(self, link: VirtualLink) -> None:
        self._out.append(Notice(link.peer, CLOSE))
        self._close(link)

    def _close(self, link: VirtualLink) -> None:
        if link.is_usable:
            link.is_usable = False
            self.table.remove(link)
            self.changes.append((link.peer, False))
