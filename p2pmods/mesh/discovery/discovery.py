"""Finds other nodes by collecting addresses from all sources and dialing them."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

import structlog
import trio

from p2pmods.concurrency.supervision import border
from p2pmods.config.values import Address
from p2pmods.errors import P2pmodsError, PeerError
from p2pmods.mesh.discovery.candidates import AddressSource, Candidates, DialAttempt
from p2pmods.mesh.discovery.known_peers import MAX_MEMBERS, KnownPeer, KnownPeers, keep
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.upstream.net.dial import NameResolver
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from p2pmods.mesh.discovery.interfaces import Presence
    from p2pmods.mesh.discovery.mdns import Hint
    from p2pmods.protocol.roles.discovery_effort import Looking
    from p2pmods.protocol.wire.entropy import Entropy

DIAL_TIME: Final = 5.0  # seconds for a connection and its handshake
RESOLVE_TIME: Final = 10.0  # seconds
MAX_RESOLVED: Final = 4  # IP addresses of one host name that are tried in turn
WARN_AFTER: Final = 2.0  # seconds after the start; machines that are switched on together need a moment
SAVE_SOON: Final = 1.0  # seconds between the first two saves of known peers; doubles after each save
# seconds
SAVE_EVERY: Final = 30.0

log = structlog.get_logger()


class Dial(Protocol):
    """A callback that connects to an IP address. An IPv6 address may have a scope."""

    async def __call__(self, address: Address, expect: str | None) -> str:
        """Return the ID of the node at `address`.

        Raise OSError or P2pmodsError on failure or if it is not `expect`.
        """
        ...


@dataclass(frozen=True, slots=True)
class AddressSources:
    """The sources of addresses other than fellow members. A disabled source is None."""

    peers: tuple[Address, ...] = ()
    remembered: KnownPeers | None = None
    hints: trio.MemoryReceiveChannel[Hint] | None = None
    service: Callable[[Presence], Awaitable[tuple[Address, ...]]] | None = None


@dataclass(frozen=True, slots=True)
class DiscoveryStatistics:
    """A snapshot of discovery.

    `candidates` counts the known addresses, `met` the members seen since the start (at most 128), and `failures` the
    failed dials. `unreachable` lists the configured addresses whose last dial failed, with the reason.
    `unresponsive_count` is described in `Candidates`.
    """

    candidates: int
    met: int
    failures: int
    unreached: tuple[tuple[Address, str], ...]
    silent: int


class Discovery:
    """Dials candidate addresses, and saves the members that it meets for the next start.

    `is_member` says whether a node needs no dial. `on_hint` is called with each node that mDNS announces.
    """

    def __init__(
        self,
        node_id: str,
        dial: Dial,
        sources: AddressSources,
        *,
        is_member: Callable[[str], bool],
        entropy: Entropy,
        on_hint: Callable[[str], None] = lambda _node: None,
    ) -> None:
        self._on_hint = on_hint
        self._node_id = node_id
        self._dial = dial
        self._is_member = is_member
        self._sources = sources
        self._candidates = Candidates(node_id, is_member=is_member, entropy=entropy)
        self._names = NameResolver()
        self._wake = trio.Event()
        self._moved = trio.Event()
        self._presence: Presence | None = None
        remembered = sources.remembered.read() if sources.remembered else ()
        self._remembered = {member.node_id: member for member in remembered}
        self._met: BoundedDict[str, tuple[Endpoint, ...]] = BoundedDict(MAX_MEMBERS)  # oldest first
        self._is_saved = True
        self._unsaved = trio.Event()
        self._failures = 0
        self._unreached: dict[Address, str] = {}  # configured addresses whose last dial failed, with the reason
        self._resolved: dict[Address, tuple[str, ...]] = {}  # the IP addresses of each configured address
        self._warned: set[Address] = set()
        self._began = trio.current_time()

    def statistics(self) -> DiscoveryStatistics:
        candidates = self._candidates
        unreachable = tuple(item for item in self._unreached.items() if not self._is_connected(item[0]))
        return DiscoveryStatistics(len(candidates), len(self._met), self._failures, unreachable, candidates.silent)

    def _is_connected(self, address: Address) -> bool:
        """Return whether the node at a configured address is connected, whichever side dialed."""
        addresses = {(host, address.port) for host in self._resolved.get(address, ())}
        nodes = (
            node
            for node, endpoints in self._met.items()
            if any((endpoint.host, endpoint.port) in addresses for endpoint in endpoints)
        )
        return self._candidates.leads_to_member(address) or any(map(self._is_member, nodes))

    def move(self, presence: Presence) -> None:
        """Adopt this node's new addresses, and retry every candidate. Call this after a resume from sleep too."""
        own = frozenset(Address(host, presence.port) for host in presence.announced)
        now = trio.current_time()
        self._candidates.move(own, presence.is_near, now=now)
        self._add_permanent(now)
        self._wake.set()
        self._presence = presence
        self._moved.set()

    def withdrawn(self, node_id: str) -> None:
        """Record that a node has withdrawn its mDNS announcement."""
        self._candidates.withdraw(node_id)

    def look(self, looking: Looking) -> None:
        self._candidates.looking = looking
        self._wake.set()

    def _add_permanent(self, now: float) -> None:
        """Add the configured and remembered addresses again, because failures may have dropped them."""
        for address in self._sources.peers:
            self._candidates.add(address, AddressSource.CONFIGURED, None, now=now)
        for member in self._remembered.values():
            for endpoint in member.endpoints:
                address = Address(endpoint.host, endpoint.port)
                self._candidates.add(address, AddressSource.REMEMBERED, member.node_id, now=now)

    def met(self, node_id: str, endpoints: Iterable[Endpoint] = ()) -> None:
        """Record that `node_id` is alive, as a link or the membership shows. `endpoints` come from its record."""
        if node_id == self._node_id:
            return
        self._candidates.note_reachable(node_id)
        before = self._met.get(node_id, ())
        self._met[node_id] = tuple(endpoints) or before
        if self._met[node_id] != before:
            self._is_saved = False
            self._unsaved.set()

    async def run(self, presence: Presence) -> None:
        """Discover and dial peers until canceled, then save the known peers."""
        self.move(presence)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._save_regularly)
                if self._sources.hints is not None:
                    nursery.start_soon(self._take_hints, self._sources.hints)
                if self._sources.service is not None:
                    nursery.start_soon(self._ask_service, self._sources.service)
                await self._dial_all(nursery)
        finally:
            self._save()

    async def _take_hints(self, hints: trio.MemoryReceiveChannel[Hint]) -> None:
        async for hint in hints:
            with border("mDNS announcement handler"):
                for address in hint.addresses:
                    self._candidates.add(address, AddressSource.MDNS, hint.node_id, now=trio.current_time())
                self._on_hint(hint.node_id)
            self._wake.set()

    async def _ask_service(self, ask: Callable[[Presence], Awaitable[tuple[Address, ...]]]) -> None:
        """Query DNS once after each network change."""
        while True:
            await self._moved.wait()
            self._moved = trio.Event()
            assert self._presence is not None
            for address in await ask(self._presence):
                self._candidates.add(address, AddressSource.DNS, None, now=trio.current_time())
            self._wake.set()

    async def _dial_all(self, nursery: trio.Nursery) -> None:
        while True:
            attempt = self._candidates.next_attempt(now=trio.current_time())
            if attempt is not None:
                nursery.start_soon(self._try, attempt)
                continue
            self._wake = trio.Event()
            with trio.move_on_at(self._candidates.next_time()):
                await self._wake.wait()

    async def _try(self, attempt: DialAttempt) -> None:
        with border("peer discovery", address=str(attempt.address)) as boundary:
            try:
                node_id, address = await self._reach(attempt)
            except (OSError, P2pmodsError, trio.TooSlowError) as error:
                self._failures += 1
                if attempt.expect is not None and _is_refusal(error):
                    self._candidates.note_reachable(attempt.expect)
                self._candidates.failed(attempt, now=trio.current_time())
                self._note_unreached(attempt.address, _reason_of(error))
            else:
                self._candidates.succeeded(attempt, node_id, now=trio.current_time())
                self._unreached.pop(attempt.address, None)
                self._warned.discard(attempt.address)
                self.met(node_id, _as_endpoints(address))
        if boundary.fault is not None:
            self._candidates.failed(attempt, now=trio.current_time())
        self._wake.set()

    def _note_unreached(self, address: Address, reason: str) -> None:
        """Log a failed dial, and warn once if the address was configured."""
        log.debug("dial failed", address=str(address), reason=reason)
        if address not in self._sources.peers:
            return
        self._unreached[address] = reason
        is_due = address not in self._warned and trio.current_time() >= self._began + WARN_AFTER
        if is_due and not self._is_connected(address):
            self._warned.add(address)
            log.warning(
                "failed to connect to a peer address from the peers setting or an invite",
                address=str(address),
                reason=reason,
            )

    async def _reach(self, attempt: DialAttempt) -> tuple[str, Address]:
        """Dial a candidate, and return the node's ID and resolved address. Raise the dial's error or TooSlowError."""
        hosts = await self._resolve(attempt.address.host)
        if attempt.address in self._sources.peers:
            self._resolved[attempt.address] = hosts
        failure: Exception = OSError("no such host")
        for host in hosts[:MAX_RESOLVED]:
            address = Address(host, attempt.address.port)
            try:
                with trio.fail_after(DIAL_TIME):
                    return await self._dial(address, attempt.expect), address
            except (OSError, P2pmodsError, trio.TooSlowError) as error:
                failure = error
        raise failure

    async def _resolve(self, host: str) -> tuple[str, ...]:
        try:
            return (str(ipaddress.ip_address(host)),)
        except ValueError:
            with trio.fail_after(RESOLVE_TIME):
                return await self._names.resolve(host)

    async def _save_regularly(self) -> None:
        """Save new peers. The first is saved immediately, so that a node that is killed early can find it again."""
        pause = SAVE_SOON
        while True:
            await self._unsaved.wait()
            self._save()
            await trio.sleep(pause)
            pause = min(pause * 2, SAVE_EVERY)

    def _save(self) -> None:
        """Save the peers met in this run, newest first, followed by those from earlier runs."""
        if self._is_saved or self._sources.remembered is None:
            return
        met = [KnownPeer(node_id, endpoints) for node_id, endpoints in reversed(self._met.items()) if endpoints]
        others = [member for node_id, member in self._remembered.items() if node_id not in self._met]
        keep(self._sources.remembered, [*met, *others])
        self._is_saved = True
        self._unsaved = trio.Event()


def _is_refusal(error: Exception) -> bool:
    """Return whether the host answered that nothing listens on the port, which proves that it is reachable."""
    return isinstance(error.__cause__ or error, ConnectionRefusedError)


def _reason_of(error: Exception) -> str:
    if isinstance(error, PeerError):
        return error.reason
    return str(error) or f"timed out after {DIAL_TIME:.0f} s"


def _as_endpoints(address: Address) -> tuple[Endpoint, ...]:
    """Convert the address to an endpoint for other nodes, unless it has a scope, which is only valid locally."""
    try:
        return (Endpoint(address.host, address.port),)
    except ValueError:
        return ()
