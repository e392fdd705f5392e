"""Finds other nodes by collecting addresses from all sources and dialing them.

A configured host name may stand for many nodes that come and go, as the name of a Kubernetes headless Service does.
Stopping at the first node that responds would leave separate groups, or reach only this node itself. So a name is
resolved regularly, and each of its addresses is a candidate of its own.
"""

from __future__ import annotations

import math
import socket
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

import structlog
import trio

from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.errors import P2pmodsError, PeerError
from p2pmods.base.util.addresses import parse_ip
from p2pmods.config.values.values import PEER_PORT, TEAM_PORT, Address
from p2pmods.mesh.discovery.candidates import AddressSource, Candidates, DialAttempt
from p2pmods.mesh.discovery.known_peers import KnownAddress, KnownPeer, KnownPeers, MemberAddresses
from p2pmods.mesh.discovery.redial import Redialer, RedialRules
from p2pmods.mesh.links.unwelcome import OtherSecret
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.sources.upstream.net.dial import interleaved

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from p2pmods.mesh.discovery.interfaces import LocalAddresses
    from p2pmods.mesh.discovery.mdns import Hint
    from p2pmods.protocol.roles.discovery_effort import DiscoveryEffort
    from p2pmods.protocol.wire.entropy import Entropy

DIAL_TIMEOUT: Final = 5.0  # seconds for a connection and its handshake
RESOLVE_TIMEOUT: Final = 10.0  # seconds
MIN_RESOLVE_INTERVAL: Final = 1.0  # seconds between the first two queries for a host name; doubles after each query
MAX_RESOLVE_INTERVAL: Final = 30.0  # seconds
# IP addresses of one host name that are dialed. Every node picks the same ones, and meets the other nodes there.
MAX_RESOLVED: Final = 16
MAX_ADDED_ADDRESSES: Final = 64  # addresses that a team's document can add while the node runs
MAX_RECALLED: Final = 16  # remembered addresses that are dialed at the start and after a network change
WARNING_DELAY: Final = 2.0  # seconds after the start; machines that are switched on together need a moment
MIN_SAVE_INTERVAL: Final = 1.0  # seconds between the first two saves of known peers; doubles after each save
# seconds
MAX_SAVE_INTERVAL: Final = 30.0

log = structlog.get_logger()


class Dial(Protocol):
    """A callback that connects to an IP address. An IPv6 address may have a scope."""

    async def __call__(self, address: Address, expect: str | None) -> str:
        """Return the ID of the node at `address`.

        Raise OSError or P2pmodsError on failure, or if `expect` is given and another node responds.
        """
        ...


@dataclass(frozen=True, slots=True)
class AddressSources:
    """The sources of addresses to dial. `peers` are the configured addresses. A disabled source is None."""

    peers: tuple[Address, ...] = ()
    remembered: KnownPeers | None = None
    hints: trio.MemoryReceiveChannel[Hint] | None = None
    dns_lookup: Callable[[LocalAddresses], Awaitable[tuple[Address, ...]]] | None = None
    may_resolve: Callable[[], bool] = lambda: True  # whether to go on looking up the names among `peers`


@dataclass(frozen=True, slots=True)
class DiscoveryStatistics:
    """A snapshot of discovery.

    `candidates` counts the known addresses, `met` the members whose addresses are remembered, and `failures` the
    failed dials. `unreachable` lists the configured addresses whose last dial failed, with the reason.
    `unresponsive_count` is described in `Candidates`. Only tests read the first three fields.
    """

    candidates: int
    met: int
    failures: int
    unreachable: tuple[tuple[Address, str], ...]
    unresponsive_count: int


class Discovery:
    """Dials candidate addresses, and saves the members that it meets for the next start.

    Nodes for which `needs_no_dial` is true are skipped. `on_hint` is called with each node that mDNS announces.
    With `redial`, which is for teams, it never stops looking for the members that it has met.
    """

    def __init__(
        self,
        node_id: str,
        dial: Dial,
        sources: AddressSources,
        *,
        needs_no_dial: Callable[[str], bool],
        entropy: Entropy,
        on_hint: Callable[[str], None] = lambda _node: None,
        redial: RedialRules | None = None,
    ) -> None:
        self._on_hint = on_hint
        self._node_id = node_id
        self._dial = dial
        self._needs_no_dial = needs_no_dial
        self._sources = sources
        self._local_addresses: LocalAddresses | None = None
        self._candidates = Candidates(
            node_id,
            needs_no_dial=needs_no_dial,
            is_on_local_subnet=self._is_on_local_subnet,
            entropy=entropy,
            has_redialer=redial is not None,
        )
        self._wake = trio.Event()
        self._network_changed = trio.Event()
        self._known = MemberAddresses(())
        self._file_thread = trio.CapacityLimiter(1)  # The first dial and the last save wait for no other thread.
        self._is_member: Callable[[str], bool] = redial.is_member if redial else lambda _node: True
        self._has_departed: Callable[[str], bool] = redial.has_departed if redial else lambda _node: False
        self._link_host: Callable[[str], str | None] = redial.link_host if redial else lambda _node: None
        self._redialer = Redialer(redial, self._worth_probing, self._recall) if redial else None
        self._is_saved = True
        self._unsaved = trio.Event()
        self._failures = 0
        self._unreachable: dict[Address, str] = {}  # configured addresses whose last dial failed, with the reason
        # The IP addresses of each configured address.
        self._resolved: dict[Address, tuple[Address, ...]] = {
            peer: (peer,) if parse_ip(peer.host) else () for peer in sources.peers
        }
        self._warned: set[Address] = set()
        self._started_at = trio.current_time()

    def statistics(self) -> DiscoveryStatistics:
        candidates = self._candidates
        unreachable = tuple(item for item in self._unreachable.items() if not self._is_connected(item[0]))
        return DiscoveryStatistics(
            len(candidates), len(self._known), self._failures, unreachable, candidates.unresponsive_count
        )

    def _is_connected(self, address: Address) -> bool:
        """Return whether a node at a configured address is connected, whichever side dialed.

        A teammate whose port is unknown is dialed on both of the usual ones, and listens on only one.
        """
        usual_ports = (PEER_PORT, TEAM_PORT)
        ports = usual_ports if address.port in usual_ports else (address.port,)
        resolved = [item for port in ports for item in self._resolved.get(Address(address.host, port), ())]
        addresses = {(item.host, item.port) for item in resolved}
        is_occupied = not addresses.isdisjoint(self._known.occupied(lambda node, _host: self._needs_no_dial(node)))
        return is_occupied or any(map(self._candidates.leads_to_member, resolved))

    def _is_on_local_subnet(self, host: str) -> bool:
        return self._local_addresses is not None and self._local_addresses.is_on_local_subnet(host)

    def on_network_changed(self, local_addresses: LocalAddresses) -> None:
        """Adopt this node's new addresses, and start over. Call this after a resume from sleep too."""
        self._candidates.forget_hints()
        self.retry_all(local_addresses)

    def retry_all(self, local_addresses: LocalAddresses) -> None:
        """Dial every candidate and the likeliest remembered addresses, without waiting for their backoff."""
        self._local_addresses = local_addresses
        own = frozenset(Address(host, local_addresses.port) for host in local_addresses.announced)
        now = trio.current_time()
        self._candidates.on_network_changed(own, now=now)
        for address in self._configured_addresses():
            self._candidates.add(address, AddressSource.CONFIGURED, None, now=now)
        for known in self._absent()[:MAX_RECALLED]:
            self._recall(known)
        if self._redialer is not None:
            self._redialer.on_network_changed(local_addresses)
        self._wake.set()
        self._network_changed.set()
        self._network_changed = trio.Event()

    def add_addresses(self, addresses: Iterable[Address]) -> None:
        """Dial `addresses` like the configured ones from now on, but without reporting those that fail."""
        for peer in addresses:
            if peer not in self._resolved and len(self._resolved) < len(self._sources.peers) + MAX_ADDED_ADDRESSES:
                self._resolved[peer] = ()
                self._set_resolved(peer, (peer,) if parse_ip(peer.host) else ())

    def note_goodbye(self, node_id: str) -> None:
        """Record that a node has ended its mDNS announcement."""
        self._candidates.note_goodbye(node_id)

    def set_effort(self, effort: DiscoveryEffort) -> None:
        self._candidates.effort = effort
        self._wake.set()

    def _absent(self) -> list[KnownAddress]:
        """Return the addresses of the members to look for, except those that another node is known to have now."""
        own = self._local_addresses
        assert own is not None
        occupied = self._known.occupied(self._is_at)
        occupied.update((endpoint.host, endpoint.port) for endpoint in own.team_endpoints)
        addresses = self._known.likeliest(lambda node: not (self._needs_no_dial(node) or self._has_departed(node)))
        return [known for known in addresses if (known.endpoint.host, known.endpoint.port) not in occupied]

    def _is_at(self, node_id: str, host: str) -> bool:
        """Return whether a member is online, unless its link shows that it has moved away from `host`."""
        return self._needs_no_dial(node_id) and self._link_host(node_id) in (host, None)

    def _worth_probing(self) -> list[KnownAddress]:
        """Return no addresses in a large cluster in which this node would not dial them."""
        return [] if self._candidates.effort.dial_interval == math.inf else self._absent()

    def _recall(self, known: KnownAddress) -> None:
        address = Address(known.endpoint.host, known.endpoint.port)
        self._candidates.add(address, AddressSource.REMEMBERED, known.node_id, now=trio.current_time())
        self._wake.set()

    def known_peers(self) -> list[KnownPeer]:
        """Return the remembered members, newest first."""
        return self._known.members()

    def _configured_addresses(self) -> list[Address]:
        return [address for resolved in self._resolved.values() for address in resolved]

    def met(self, node_id: str, endpoints: Iterable[Endpoint] = ()) -> None:
        """Record that `node_id` is alive, as a link or the membership shows. `endpoints` come from its record."""
        if node_id == self._node_id:
            return
        self._candidates.note_reachable(node_id)
        self._is_saved = False  # A mere change of order waits for the next save, so an idle node writes nothing.
        if self._is_member(node_id) and self._known.met(node_id, endpoints):
            self._unsaved.set()

    def on_unlinked(self, node_id: str) -> None:
        """Record that the last link to `node_id` has ended."""
        self._known.met(node_id)
        if self._redialer is not None:
            self._redialer.on_unlinked(node_id)

    async def run(self, local_addresses: LocalAddresses) -> None:
        """Discover and dial peers until canceled, then save the known peers."""
        self.on_network_changed(local_addresses)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._save_regularly)
                if self._sources.hints is not None:
                    nursery.start_soon(self._receive_hints, self._sources.hints)
                if self._sources.dns_lookup is not None:
                    nursery.start_soon(self._query_dns, self._sources.dns_lookup)
                if self._redialer is not None:
                    nursery.start_soon(self._redialer.run)
                await self._dial_all(nursery)
        finally:
            await self._save()

    async def _receive_hints(self, hints: trio.MemoryReceiveChannel[Hint]) -> None:
        async for hint in hints:
            with error_boundary("mDNS announcement handler"):
                for address in hint.addresses:
                    self._candidates.add(address, AddressSource.MDNS, hint.node_id, now=trio.current_time())
                self._on_hint(hint.node_id)
            self._wake.set()

    async def _query_dns(self, lookup: Callable[[LocalAddresses], Awaitable[tuple[Address, ...]]]) -> None:
        """Query DNS once after each network change."""
        while True:
            network_changed = self._network_changed
            assert self._local_addresses is not None
            for address in await lookup(self._local_addresses):
                self._candidates.add(address, AddressSource.DNS, None, now=trio.current_time())
            self._wake.set()
            await network_changed.wait()

    async def _resolve_regularly(self, peer: Address) -> None:
        """Keep the candidates for a configured host name up to date. They outlast a failure of the DNS server."""
        pause = MIN_RESOLVE_INTERVAL
        while self._sources.may_resolve():
            network_changed = self._network_changed
            with error_boundary("peer discovery", address=str(peer)):
                try:
                    self._set_resolved(peer, await _resolve(peer))
                except OSError as error:
                    self._failures += 1
                    if not self._resolved[peer]:
                        self._note_unreachable(peer, str(error))
            with trio.move_on_after(pause):
                await network_changed.wait()
            pause = MIN_RESOLVE_INTERVAL if network_changed.is_set() else min(pause * 2, MAX_RESOLVE_INTERVAL)

    def _set_resolved(self, peer: Address, addresses: tuple[Address, ...]) -> None:
        previous, self._resolved[peer] = self._resolved[peer], addresses
        if addresses != previous:
            self._unreachable.pop(peer, None)
        for address in set(previous).difference(self._configured_addresses()):
            self._candidates.remove(address)
        for address in addresses:
            self._candidates.add(address, AddressSource.CONFIGURED, None, now=trio.current_time())
        self._wake.set()

    async def _dial_all(self, nursery: trio.Nursery) -> None:
        seen: set[Address] = set()
        while True:
            for peer in self._resolved.keys() - seen:
                seen.add(peer)
                if not parse_ip(peer.host):
                    nursery.start_soon(self._resolve_regularly, peer)
            attempt = self._candidates.next_attempt(now=trio.current_time())
            if attempt is not None:
                if attempt.expect is not None and self._has_departed(attempt.expect):
                    self._candidates.remove(attempt.address, attempt.expect)
                else:
                    nursery.start_soon(self._try, attempt)
                continue
            self._wake = trio.Event()
            with trio.move_on_at(self._candidates.next_time()):
                await self._wake.wait()

    async def _try(self, attempt: DialAttempt) -> None:
        with error_boundary("peer discovery", address=str(attempt.address)) as boundary:
            try:
                node_id, address = await self._resolve_and_dial(attempt)
            except (OSError, P2pmodsError, trio.TooSlowError) as error:
                self._failures += 1
                if attempt.expect is not None and _is_refusal(error):
                    self._candidates.note_reachable(attempt.expect)
                self._candidates.failed(attempt, now=trio.current_time())
                reason = _describe_dial_error(error)
                log.debug("dial failed", address=str(attempt.address), reason=reason)
                for peer in self._peers_at(attempt.address):
                    self._note_unreachable(peer, reason)
            else:
                self._candidates.succeeded(attempt, node_id, now=trio.current_time())
                for peer in self._peers_at(attempt.address):
                    self._unreachable.pop(peer, None)
                    self._warned.discard(peer)
                self.met(node_id, as_endpoints(address))
        if boundary.internal_error is not None:
            self._candidates.failed(attempt, now=trio.current_time())
        self._wake.set()

    def _peers_at(self, address: Address) -> list[Address]:
        """Return the configured addresses that stand for an IP address."""
        return [peer for peer, resolved in self._resolved.items() if address in resolved]

    def _note_unreachable(self, address: Address, reason: str) -> None:
        """Record that a configured address failed, and warn once."""
        if address not in self._sources.peers:
            return
        self._unreachable[address] = reason
        is_due = address not in self._warned and trio.current_time() >= self._started_at + WARNING_DELAY
        if is_due and not self._is_connected(address):
            self._warned.add(address)
            log.warning(
                "failed to connect to a peer address from the peers setting or an invite",
                address=str(address),
                reason=reason,
            )

    async def _resolve_and_dial(self, attempt: DialAttempt) -> tuple[str, Address]:
        """Dial a candidate, and return the node's ID and resolved address. Raise the dial's error or TooSlowError."""
        failure: Exception = OSError("no such host")
        for address in await _resolve(attempt.address):
            try:
                with trio.fail_after(DIAL_TIMEOUT):
                    return await self._dial(address, attempt.expect), address
            except (OSError, P2pmodsError, trio.TooSlowError) as error:
                failure = error
        raise failure

    async def _save_regularly(self) -> None:
        """Save new peers. The first is saved immediately, so that a node that is killed early can find it again."""
        await self._load()
        pause = MIN_SAVE_INTERVAL
        while True:
            await self._unsaved.wait()
            await self._save()
            await trio.sleep(pause)
            pause = min(pause * 2, MAX_SAVE_INTERVAL)

    async def _load(self) -> None:
        """Add the saved peers, as older than those met so far, and dial the likeliest."""
        if (file := self._sources.remembered) is None:
            return
        with trio.CancelScope(shield=True):  # Otherwise the last save could drop the saved peers.
            saved = await trio.to_thread.run_sync(file.read, limiter=self._file_thread)
        self._known = MemberAddresses((*self._known.members(), *saved))
        for known in self._absent()[:MAX_RECALLED]:
            self._recall(known)
        self._wake.set()

    async def _save(self) -> None:
        file = self._sources.remembered
        if self._is_saved or file is None:
            return
        self._is_saved = True  # A peer that is met during the write resets both.
        self._unsaved = trio.Event()
        with trio.CancelScope(shield=True):
            if not await trio.to_thread.run_sync(file.write, self.known_peers(), limiter=self._file_thread):
                self._is_saved = False


async def _resolve(address: Address) -> tuple[Address, ...]:
    """Return up to MAX_RESOLVED IP addresses, which do not depend on the order of the answer. Raises OSError."""
    if ip := parse_ip(address.host):
        return (Address(str(ip), address.port),)
    with trio.move_on_after(RESOLVE_TIMEOUT):
        found = await trio.socket.getaddrinfo(address.host, None, type=socket.SOCK_STREAM)
        hosts = interleaved(sorted(str(entry[4][0]) for entry in found))
        return tuple(Address(host, address.port) for host in hosts[:MAX_RESOLVED])
    raise OSError(f"DNS lookup timed out after {RESOLVE_TIMEOUT:.0f} s")


def _is_refusal(error: Exception) -> bool:
    """Return whether the host answered with a closed port or another secret, which proves that it is reachable."""
    has_other_secret = isinstance(error, PeerError) and isinstance(error.reason, OtherSecret)
    return has_other_secret or isinstance(error.__cause__ or error, ConnectionRefusedError)


def _describe_dial_error(error: Exception) -> str:
    if isinstance(error, PeerError):
        return error.reason
    return str(error) or f"timed out after {DIAL_TIMEOUT:.0f} s"


def as_endpoints(address: Address) -> tuple[Endpoint, ...]:
    """Convert the address to an endpoint for other nodes, unless it has a scope, which is only valid locally."""
    try:
        return (Endpoint(address.host, address.port),)
    except ValueError:
        return ()
