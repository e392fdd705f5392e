"""A complete node on the virtual network: it discovers peers, takes its role and maintains its links.

The state machines and their coordinator are the product's own. `zip_node.py` has the part that downloads zips.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from p2pmods.config.values.values import Address
from p2pmods.mesh.coordinator import Coordinator
from p2pmods.mesh.discovery.candidates import AddressSource, Candidates
from p2pmods.protocol.directory.actions import Ask
from p2pmods.protocol.directory.home_selection import LINK_SETUP_TIMEOUT
from p2pmods.protocol.directory.leaf_index import LeafIndex
from p2pmods.protocol.directory.messages import (
    Claim,
    Grant,
    LeafAdvert,
    Release,
)
from p2pmods.protocol.membership.actions import AskByLink, DialEndpoint, ProbeByLink, TellByLink
from p2pmods.protocol.membership.machine import Membership
from p2pmods.protocol.membership.messages import Ack, BucketContents, Missing, Ping, TableDigests
from p2pmods.protocol.roles.discovery_effort import DiscoveryEffort
from p2pmods.protocol.roles.machine import Roles
from p2pmods.protocol.roles.messages import DialBack, DialBackReply, ListDirectors
from p2pmods.protocol.wire.codec import decode
from simulations.virtual.directory_links import PULL
from simulations.virtual.program import SendDatagram
from simulations.virtual.zip_node import Machine, MeshClusterView, ZipNode

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from p2pmods.mesh.discovery.candidates import DialAttempt
    from p2pmods.protocol.membership import actions
    from simulations.virtual import program

DATAGRAM_KEY: Final = bytes(32)
SWIM_TIMEOUT: Final = 1.0  # Seconds that the product's driver allows for a membership request.


class MeshNode(ZipNode):
    """The Program of one machine, started at `now`."""

    def __init__(self, cluster: MeshClusterView, machine: Machine, now: float, rng: Random) -> None:
        super().__init__(cluster, machine, now, rng)
        limits = cluster.mesh_limits
        self.membership = Membership(
            machine.key, DATAGRAM_KEY, rng, now=now, distrust_accusations=cluster.is_public, seats=limits.seats
        )
        book = self.providers.book
        self.roles = Roles(
            machine.id, machine.endpoint.port, self.membership, rng, self.links.linked, book.add_relayed
        )
        self.leaves = LeafIndex(self.advertiser, book, rng, limits.directory)
        self._coordinator = Coordinator(
            self.roles, self.links, self.context, self.home, self.providers, self.advertiser, self.leaves
        )
        self.candidates = Candidates(
            machine.id,
            needs_no_dial=self._coordinator.needs_no_dial,
            is_on_local_subnet=lambda _host: True,
            entropy=rng,
        )
        self._attempts: dict[str, list[DialAttempt]] = {}
        self._dial_at = now
        self._dial_backs: dict[str, int] = {}  # The call number of each peer's pending DialBack request.
        self._is_dirty = True  # Whether the role or the links may have changed.
        for key in machine.store:
            self.advertiser.advertise(cluster.zips.holding(key))
        self._on_network_change(now)

    def hint(self, node: str, *, now: float) -> None:
        """Handle a multicast DNS announcement of `node`."""
        endpoint = self._mesh_cluster.member(node).endpoint
        self.candidates.add(Address(endpoint.host, endpoint.port), AddressSource.MDNS, node, now=now)
        self._coordinator.on_mdns_hint(node)
        self._dial_at, self._is_dirty = now, True

    def leave(self, *, now: float) -> None:
        super().leave(now=now)
        self.membership.leave(now=now)
        for link in self.links:
            link.end("this node stops")

    # The Program interface.

    def receive_datagram(self, data: bytes, sender: program.Address, *, now: float) -> None:
        self.membership.receive_datagram(data, sender, now=now)

    def receive_request(self, peer: str, data: bytes, call: int, *, now: float) -> None:
        if not self.connections.handle_request(peer, data, call, now):
            return
        if self.pieces.streams.handle_request(peer, data, call, now):
            return
        if data.startswith(PULL):
            self._links.reply_bytes(call, self._available_to(peer, data[1:], now))
        else:
            self._handle_request(peer, decode(data), call, now)

    def receive_answer(self, call: int, data: bytes | None, *, now: float) -> None:
        if self.connections.handle_answer(call, data, now):
            super().receive_answer(call, data, now=now)

    def receive_notice(self, peer: str, data: bytes, *, now: float) -> None:
        if self.connections.handle_notice(peer, data, now) and not self.pieces.streams.handle_notice(peer, data, now):
            super().receive_notice(peer, data, now=now)

    def handle_timer(self, *, now: float) -> None:
        super().handle_timer(now=now)
        self.membership.handle_timer(now=now)
        self.providers.table.handle_timer(now=now)
        if now >= self.roles.next_timer():
            self.roles.handle_timer(now=now)
            self._is_dirty = True
        if now >= self.connections.next_tick:
            self.connections.tick(now)
        if now >= self._dial_at:
            self._dial(now)

    def next_timer(self) -> float:
        machines = self.membership, self.roles, self.providers.table, self.pieces
        return min(
            super().next_timer(), self.connections.next_tick, self._dial_at, *(m.next_timer() for m in machines)
        )

    def outbox(self, *, now: float) -> list[program.Action]:
        while self._propagate(now):
            pass
        self._mesh_cluster.invariants.check(self, now)
        datagrams = self.membership.datagrams_to_send(now=now)
        return [*self.connections.outbox(), *(SendDatagram(datagram.data, datagram.to) for datagram in datagrams)]

    def wake(self, *, now: float) -> None:
        """Resume after sleep.

        The requests that claimants produce on waking are dropped, because the product's driver also sends requests
        only after the claims have restarted.
        """
        self._run_home_actions(self.home.wake(), now)
        self.membership.wake(now=now)
        self.cold_start.network_changed(now=now, was_alone=False)
        for key, download in self.downloads.items():
            actions = [*download.claimant.wake(now=now), *download.claimant.network_changed(now=now)]
            self._run_claim_actions(key, [action for action in actions if not isinstance(action, Ask)], now)
        for link in self.links:
            link.end("the network changed")
        for bans in (self.bans, self.context.provider_bans):
            bans.unban_all(now=now)
        self._on_network_change(now)

    # The equivalent of the product's drivers.

    def _on_network_change(self, now: float) -> None:
        machine = self.member
        self._coordinator.on_network_changed((machine.endpoint,), machine.flags, now=now)
        self.candidates.on_network_changed(frozenset(), now=now)
        for peer in machine.peers:
            self.candidates.add(Address(peer.host, peer.port), AddressSource.CONFIGURED, None, now=now)
        self.discovery_effort, self._is_dirty = DiscoveryEffort(announces=False, listens=False), True

    def _propagate(self, now: float) -> bool:
        """Pass each state machine's output to the others. Return whether there may be more to do."""
        connections, has_pieces = self.connections, self.pieces.process(now)
        connections.send(self._links.outbox(), now)
        changes, failed = connections.changes, connections.failed
        connections.changes, connections.failed = [], []
        for peer, is_linked in changes:
            (self._linked if is_linked else self._unlinked)(peer, now)
        for call in failed:
            self._links.arrived(call, None, now)
        if events := self.membership.events():
            self._coordinator.on_membership_events(events, now=now)
        for action in (actions := self.membership.actions()):
            self._act(action, now)
        if is_dirty := bool(self._is_dirty or changes or events):
            self._follow_role(now)
        return bool(is_dirty or failed or actions or has_pieces)

    def _follow_role(self, now: float) -> None:
        self._coordinator.reconcile(now=now)
        roles, discovery_effort, self._is_dirty = self.roles, self._coordinator.discovery_effort, False
        self.member.record = roles.record.raw
        if discovery_effort != self.discovery_effort:
            self._mesh_cluster.multicast(self.member, self.discovery_effort, discovery_effort)
            self.discovery_effort, self.candidates.effort, self._dial_at = discovery_effort, discovery_effort, now
        for ask in roles.asks():
            self._links.ask(ask, self._role_callback(ask.ask_id), now)

    def _role_callback(self, ask: int) -> Callable[[Any, float], None]:
        def on_answer(answer: Any, now: float) -> None:
            self.roles.answered(ask, answer, now=now)
            self._is_dirty = True

        return on_answer

    def _act(self, action: actions.Action, now: float) -> None:
        def on_answer(answer: Any, now: float) -> None:
            match action, answer:
                case ProbeByLink(node), Ack():
                    self.membership.link_probe_succeeded(node, answer, now=now)
                case AskByLink(node), BucketContents():
                    self.membership.link_answered(node, answer, now=now)
                case AskByLink(node), _:
                    self.membership.link_failed(node, now=now)

        match action:
            case ProbeByLink(node, message) | AskByLink(node, message):
                self._links.ask(Ask(0, node, message, SWIM_TIMEOUT), on_answer, now)
            case TellByLink(node, missing):
                self._links.tell(node, missing, now)
            case DialEndpoint(endpoint) if (endpoint.host, endpoint.port) in self._mesh_cluster.at_endpoint:
                self.connections.dial(self._mesh_cluster.at_endpoint[endpoint.host, endpoint.port])

    def _knows_address(self, node: str) -> bool:
        return node in self.roles.directors or super()._knows_address(node)

    def _dial(self, now: float) -> None:
        while (attempt := self.candidates.next_attempt(now=now)) is not None:
            node = self._mesh_cluster.at_endpoint[attempt.address.host, attempt.address.port]
            self._attempts.setdefault(node, []).append(attempt)
            self.connections.dial(node)
        self._dial_at = self.candidates.next_time()

    def _linked(self, peer: str, now: float) -> None:
        for attempt in self._attempts.pop(peer, ()):
            self.candidates.succeeded(attempt, peer, now=now)
            self.roles.on_connected(peer, now=now, always_ask=True)
            self._dial_at = now
        if peer in self._dial_backs:
            self._links.reply(
                self._dial_backs.pop(peer), DialBackReply(self._mesh_cluster.member(peer).endpoint), now
            )
        for bans in (self.bans, self.context.provider_bans):
            bans.unban(peer, now=now)
        self._coordinator.on_linked(peer, now=now)

    def _unlinked(self, peer: str, now: float) -> None:
        for attempt in self._attempts.pop(peer, ()):
            self.candidates.failed(attempt, now=now)
            self._dial_at = now
        if peer in self._dial_backs:
            self._links.reply(self._dial_backs.pop(peer), DialBackReply(None), now)
        self.pieces.streams.unlinked(peer, now)
        self._coordinator.on_unlinked(peer, now=now)

    def _handle_request(self, peer: str, message: object, call: int, now: float) -> None:
        match message:
            case Ping() | TableDigests():
                self._links.reply(call, self.membership.receive_request(peer, message, now=now), now)
            case ListDirectors():
                self._links.reply(call, self.roles.answer(peer, message, now=now), now)
                self._is_dirty |= message.record is not None
            case DialBack():
                self._dial_backs[peer] = call
                self.connections.dial(peer)
            case LeafAdvert():
                answer = self.leaves.receive(peer, message, now=now) if self.roles.is_director else None
                self._links.reply(call, answer, now)
            case _:
                if isinstance(message, Claim) and message.stalled is not None:
                    self._mesh_cluster.invariants.lease_ends(self.member.id, self._cluster.key_of(message.module))
                super()._handle_request(peer, message, call, now)

    def _handle_notice(self, peer: str, message: object, now: float) -> None:
        if isinstance(message, Release):
            self._mesh_cluster.invariants.lease_ends(self.member.id, message.key)
        if isinstance(message, Missing):
            self.membership.receive_notice(peer, message, now=now)
        else:
            super()._handle_notice(peer, message, now)

    def _tell(self, node: str, message: object, now: float) -> None:
        self._is_dirty |= self._coordinator.on_notice(message, now=now)
        super()._tell(node, message, now)

    def _ask(self, ask: Ask, on_answer: Callable[[Any, float], None], now: float) -> None:
        """Send a request, through a director where necessary, like `mesh/directory/forwarding.py`."""
        via = self.rendezvous.next_hop(ask.node, ask.ask_id) if isinstance(ask.message, Claim) else ask.node

        def answered(answer: Any, now: float) -> None:
            if isinstance(answer, Grant) and ask.message.claimant is None and self.member.misbehavior is None:
                self._mesh_cluster.invariants.granted(self._cluster.key_of(ask.message.module), answer.terms)
            on_answer(answer, now)

        super()._ask(Ask(ask.ask_id, via, ask.message, ask.timeout + LINK_SETUP_TIMEOUT), answered, now)
