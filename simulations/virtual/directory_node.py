"""A node that runs the directory's state machines on the virtual network, with a minimal model of downloads.

A download from the upstream grows as fast as the upstream and the channels allow. A node that downloads from a peer
asks it on each tick how much it has, and gets as much of that as the channels carry. A `Misbehavior` makes a node
malicious.

Each node is both a home, which grants leases, and a claimant, which asks for them. See
`p2pmods/protocol/directory/home.py`.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from p2pmods.protocol.directory.actions import Ask, Refuse, Reply, Tell
from p2pmods.protocol.directory.advertiser import Advertiser
from p2pmods.protocol.directory.bans import SHORT_BAN_DURATION, BanList
from p2pmods.protocol.directory.claimant import (
    CancelTransfers,
    Claimant,
    ClaimState,
    FetchFrom,
    GoUpstream,
    StreamFromFetcher,
)
from p2pmods.protocol.directory.home import LeaseHome
from p2pmods.protocol.directory.home_selection import ClaimContext, ColdStart, WantedZip
from p2pmods.protocol.directory.lease import PROGRESS_TTL
from p2pmods.protocol.directory.messages import (
    PIECE_THRESHOLD,
    ActiveDownload,
    Advert,
    AdvertAck,
    Claim,
    Holding,
    Release,
    Renew,
    Stop,
    Wait,
)
from p2pmods.protocol.directory.providers import ProviderRecords
from p2pmods.protocol.directory.rendezvous import Rendezvous, View
from p2pmods.protocol.directory.slow_peer import ReceiveRate, SlowPeerLimits
from p2pmods.protocol.transfer.messages import PIECE_SIZE
from p2pmods.protocol.wire.codec import decode
from simulations.virtual.bandwidth import TICK, Channel, UpstreamFetch, next_tick
from simulations.virtual.directory_links import PULL, STALL_TIMEOUT, DirectoryLinks

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from random import Random

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.protocol.directory.claimant import ClaimAction
    from p2pmods.protocol.directory.limits import DirectoryLimits
    from p2pmods.protocol.directory.messages import Capabilities
    from simulations.virtual.network import Network
    from simulations.virtual.program import Action, Address

_ROUNDING: Final = 1e-6  # Seconds by which a timer may fire early on a clock with an offset.


class Misbehavior(Enum):
    """How a node misbehaves."""

    ALWAYS_WAIT = auto()  # As a home: always names a random node as the fetcher.
    DEAF = auto()  # As a home: never responds.
    SENDS_NOTHING = auto()  # As a fetcher: renews its lease but sends no data.
    FAKES_PROGRESS = auto()  # As a fetcher: reports progress regardless of what it has or sends.
    FORGES = auto()  # As a provider: sends tampered data.


@dataclass(slots=True)
class ClusterMember:
    """The state of a node that survives a restart."""

    key: Ed25519PrivateKey
    id: str
    record: bytes
    ability: Capabilities
    misbehavior: Misbehavior | None = None
    answers: Callable[[], object] | None = None  # If set, produces its response to every claim as a home.
    download: Channel = field(default_factory=Channel)  # From the upstream.
    upload: Channel = field(default_factory=Channel)  # To peers.


class ClusterView(Protocol):
    """What a node needs to know about its cluster. See `DirectoryCluster`."""

    network: Network
    limits: DirectoryLimits
    slow_peer_limits: SlowPeerLimits
    cold: bool
    size: int
    first_byte: float
    only_whole: bool
    upstream_duration: float
    link_breaks_after: float
    uplink: Channel
    lan: Channel
    silent_until: float
    refuses_until: float

    def key_of(self, module: str) -> bytes: ...
    def seen_by(self, node: str) -> frozenset[str]: ...
    def random_id(self) -> str: ...
    def is_up(self, name: str) -> bool: ...
    def member(self, name: str) -> ClusterMember: ...


@dataclass(slots=True)
class SimulatedDownload:
    """One node's attempt to get a zip.

    `source` is the fetcher's active download, a list of providers, or None if the node is not downloading from a
    peer.
    """

    claimant: Claimant
    started_at: float
    got: int = 0  # Bytes of the zip that have arrived.
    carried: float = 0.0  # Bytes that the current source has sent.
    seen: int = 0  # The part of `carried` that counts: only whole pieces of a large zip.
    received: int = 0  # Bytes that all sources have sent.
    last_data_at: float = -math.inf  # When data last arrived.
    source: ActiveDownload | list[str] | None = None
    pull_at: float = math.inf
    fetch: UpstreamFetch | None = None
    copies: int = 0  # Upstream downloads that were started.
    sent: float = 0.0  # What the upstream sent for those downloads, in zips.
    ended_at: float = math.inf


class DirectoryNode:
    """The Program of one member, started at `now`."""

    def __init__(self, cluster: ClusterView, member: ClusterMember, now: float, rng: Random) -> None:
        self.member = member
        self.downloads: dict[bytes, SimulatedDownload] = {}
        self.rendezvous = Rendezvous(cluster.seen_by(member.id))
        self.providers = ProviderRecords(rng, cluster.limits)
        receive_rate = ReceiveRate(cluster.slow_peer_limits)
        self.home = LeaseHome(
            member.id,
            member.key,
            self.rendezvous,
            self.providers,
            rng,
            cluster.key_of,
            receive_rate.is_uplink_slow,
            BanList(duration=SHORT_BAN_DURATION),
            cluster.limits,
        )
        self.advertiser = Advertiser(rng.randbytes(8), member.record, self.rendezvous, cluster.limits)
        self.bans = BanList(member.id)
        self.cold_start = ColdStart(started=now, expects_peers=cluster.cold, limits=cluster.limits)
        self.context = ClaimContext(
            member.id, self.rendezvous, self.bans, BanList(member.id), receive_rate, self.cold_start, lambda _: 0.0
        )
        self._cluster = cluster
        self._rng = rng
        self._links = DirectoryLinks(member.id, self._handle_request, self._handle_notice)

    # Methods for tests.

    def want(self, module: str, *, now: float) -> None:
        """Claim the zip of `module`."""
        key = self._cluster.key_of(module)
        wanted = WantedZip(key, module, self.member.ability, self.member.record)
        download = self.downloads[key] = SimulatedDownload(Claimant(wanted, self.context, now=now), now)
        self._run_claim_actions(key, download.claimant.handle_timer(now=now), now)

    def see(self, directors: Iterable[str], *, now: float) -> None:
        """Update the node's view of the directors, as the membership would."""
        for _ in frozenset(directors) - self.rendezvous.directors:
            self.cold_start.member_found(now=now)
        self.rendezvous.set_view(View(frozenset(directors)))
        self.advertiser.directors_changed()
        self._advertise(now)

    def leave(self, *, now: float) -> None:
        """Shut the node down gracefully."""
        for key, download in self.downloads.items():
            self._run_claim_actions(key, download.claimant.leave(), now)

    def send(self, node: str, message: object, *, now: float) -> None:
        """Send a claim, an advert or a notice that none of this node's state machines produced."""
        if isinstance(message, Claim | Advert):
            self._links.ask(Ask(0, node, message, 1.0), lambda _answer, _now: None, now)
        else:
            self._links.tell(node, message, now)

    def link_broke(self, peer: str, *, now: float) -> None:
        """Fail the downloads from `peer`, whose link has broken."""
        self._links.on_link_broken(peer, now)

    def end_upstream(self, download: SimulatedDownload, now: float) -> None:
        """End the upstream download, if there is one, and count what was sent."""
        download.sent += self._fetched(download.fetch, now) / self._cluster.size
        download.fetch = None

    # The Program interface.

    def receive_datagram(self, data: bytes, sender: Address, *, now: float) -> None:
        raise NotImplementedError("the directory uses only links")

    def receive_request(self, peer: str, data: bytes, call: int, *, now: float) -> None:
        if data.startswith(PULL):
            self._links.reply_bytes(call, self._available_bytes(data[1:], now))
        else:
            self._handle_request(peer, decode(data), call, now)

    def receive_answer(self, call: int, data: bytes | None, *, now: float) -> None:
        self._links.arrived(call, data, now)

    def receive_notice(self, peer: str, data: bytes, *, now: float) -> None:
        self._handle_notice(peer, decode(data), now)

    def handle_timer(self, *, now: float) -> None:
        now += _ROUNDING
        self._links.handle_timer(now)
        self._run_home_actions(self.home.handle_timer(now=now), now)
        for key, download in self.downloads.items():
            if download.fetch is not None and now >= download.fetch.next_tick:
                self._tick_upstream(key, download.fetch, now)
            self._run_claim_actions(key, download.claimant.handle_timer(now=now), now)
            if now >= download.pull_at:
                self._pull(key, download, now)
        self._advertise(now)

    def next_timer(self) -> float:
        now = self._cluster.network.clock(self.member.id)
        times = [self.home.next_timer(), self.advertiser.next_timer(), self._links.next_timer()]
        for download in self.downloads.values():
            times += download.pull_at, download.claimant.next_timer(now=now)
            if download.fetch is not None:
                times.append(download.fetch.next_tick)
        return min(times)

    def outbox(self, *, now: float) -> list[Action]:
        return self._links.outbox()

    def wake(self, *, now: float) -> None:
        self._run_home_actions(self.home.wake(), now)
        for key, download in self.downloads.items():
            self._run_claim_actions(key, download.claimant.wake(now=now), now)

    # The node as a home.

    def _handle_request(self, peer: str, message: object, call: int, now: float) -> None:
        if self.member.misbehavior is Misbehavior.DEAF:
            return
        match message:
            case Claim() if self.member.misbehavior is Misbehavior.ALWAYS_WAIT:
                active_download = ActiveDownload(self._cluster.random_id(), self._rng.randbytes(16), 0)
                self._links.reply(call, Wait(active_download, False, None), now)
            case Claim() if self.member.answers is not None:
                self._links.reply(call, self.member.answers(), now)
            case Claim():
                self._run_home_actions(self.home.claim(call, peer, message, now=now), now)
            case Advert():
                self._links.reply(call, self.providers.receiver.receive(peer, message, now=now), now)

    def _handle_notice(self, peer: str, message: object, now: float) -> None:
        match message:
            case Renew():
                self._run_home_actions(self.home.renew(peer, message, now=now), now)
            case Release():
                self._run_home_actions(self.home.release(peer, message, now=now), now)
            case Stop(key) if key in self.downloads:
                actions = self.downloads[key].claimant.stopped(peer, message, now=now)
                self._run_claim_actions(key, actions, now)

    def _run_home_actions(self, actions: Iterable[Ask | Tell | Reply | Refuse], now: float) -> None:
        for action in actions:
            match action:
                case Reply(call, message):
                    self._links.reply(call, message, now)
                case Refuse(call, _):
                    self._links.reply(call, None, now)
                case Tell(node, message):
                    self._links.tell(node, message, now)
                case Ask():
                    self._ask(action, self._home_callback(action.ask_id), now)

    def _home_callback(self, ask: int) -> Callable[[Any, float], None]:
        return lambda answer, now: self._run_home_actions(self.home.answered(ask, answer, now=now), now)

    # The node as a claimant.

    def _run_claim_actions(self, key: bytes, actions: Iterable[ClaimAction], now: float) -> None:
        download = self.downloads[key]
        for action in actions:
            match action:
                case Ask():
                    self._ask(action, self._claimant_callback(key, action.ask_id), now)
                case Tell(node, message):
                    self._tell(node, message, now)
                case StreamFromFetcher(active_download):
                    self.end_upstream(download, now)
                    download.source, download.pull_at = active_download, now
                    download.carried = download.seen = 0
                case FetchFrom(holders):
                    download.source, download.pull_at = (
                        self._select_providers([holder.node for holder in holders], now),
                        now,
                    )
                    download.carried = download.seen = 0
                case CancelTransfers():
                    download.source, download.pull_at = None, math.inf
                case GoUpstream():
                    self.end_upstream(download, now)
                    download.source, download.pull_at = None, math.inf
                    download.fetch = UpstreamFetch(self._cluster.size, now, now)
                    download.copies += 1
                    self._tick_upstream(key, download.fetch, now)

    def _claimant_callback(self, key: bytes, ask: int) -> Callable[[Any, float], None]:
        def on_answer(answer: Any, now: float) -> None:
            claimant = self.downloads[key].claimant
            actions = claimant.answered(ask, answer, now=now) if answer else claimant.unanswered(ask, now=now)
            self._run_claim_actions(key, actions, now)

        return on_answer

    def _pull(self, key: bytes, download: SimulatedDownload, now: float) -> None:
        download.pull_at = math.inf
        source = download.source
        if source is None:
            return
        peer = source.fetcher if isinstance(source, ActiveDownload) else source[0]

        timeout = STALL_TIMEOUT if self._cluster.is_up(peer) else self._cluster.link_breaks_after
        self._links.pull(peer, key, partial(self._pulled, key, source, peer), timeout)

    def _pulled(self, key: bytes, source: object, peer: str, data: bytes | None, now: float) -> None:
        download = self.downloads[key]
        if download.source != source or download.ended_at < math.inf:
            return
        if data is None:
            self._source_failed(key, now)
            return
        size = self._carry(key, peer, int.from_bytes(data, "big"))
        if size > download.seen:  # Bytes that the node already had count like new ones.
            download.received, download.last_data_at = download.received + size - download.seen, now
            download.claimant.received(size - download.seen, now=now)
            download.seen, download.got = size, max(download.got, size)
        if download.got >= self._cluster.size:
            self._arrived(key, download, now)
        else:
            download.pull_at = next_tick(now)

    def _select_providers(self, holders: list[str], now: float) -> list[str]:
        """Return the providers to ask."""
        return holders

    def _source_failed(self, key: bytes, now: float) -> None:
        self._run_claim_actions(key, self.downloads[key].claimant.lost(now=now), now)

    def _channels_from(self, peer: str | None) -> Iterable[Channel]:
        """Return the channels from `peer`, or from the upstream if None, to this node, without the peer's upload."""
        return (self._cluster.uplink, self.member.download) if peer is None else (self._cluster.lan,)

    def _carry(self, key: bytes, peer: str, offered: int) -> int:
        """Advance the transfer by one tick, and return how many of the `offered` bytes have arrived."""
        cluster, download = self._cluster, self.downloads[key]
        is_in_pieces = offered >= PIECE_THRESHOLD
        if offered > download.carried:
            transfer, now = (key, self.member.id), cluster.network.now
            # Receivers forward pieces, so they share one upload.
            upload = cluster.member(peer).upload.share(key if is_in_pieces else transfer, now)
            rate = min(upload, *(channel.share(transfer, now) for channel in self._channels_from(peer)))
            download.carried = min(download.carried + TICK * rate, offered)
        size = int(download.carried)
        return size - size % PIECE_SIZE if is_in_pieces and size < cluster.size else size

    def _available_bytes(self, key: bytes, now: float) -> bytes | None:
        """Return how many bytes of `key` this node can send, as 8 bytes, or None if it has no such download."""
        if (download := self.downloads.get(key)) is None:
            return None
        size = download.got if download.fetch is None else self._fetched(download.fetch, now)
        if self.member.misbehavior is Misbehavior.SENDS_NOTHING or (
            self._cluster.only_whole and size < self._cluster.size
        ):
            size = 0
        return size.to_bytes(8, "big")

    def _tick_upstream(self, key: bytes, fetch: UpstreamFetch, now: float) -> None:
        """Advance the upstream download by one tick, and report progress to the claimant as `IncomingFile` does."""
        cluster, download, size = self._cluster, self.downloads[key], self._fetched(fetch, now)
        if size >= cluster.size:
            self._arrived(key, download, now)
            return
        time, transfer = cluster.network.now, (key, self.member.id)
        if time < max(cluster.silent_until, cluster.refuses_until):
            fetch.tick(0.0, now)
        else:
            shares = [channel.share(transfer, time) for channel in self._channels_from(None)]
            fetch.tick(min(cluster.size / cluster.upstream_duration, *shares), now)
        shown = 0 if cluster.only_whole else size
        if time < cluster.refuses_until or self.member.misbehavior is Misbehavior.FAKES_PROGRESS:
            download.claimant.progress(size, shown, math.inf, now=now)
        elif size > fetch.reported:
            download.claimant.progress(size, shown, PROGRESS_TTL * cluster.only_whole, now=now)
        fetch.reported = size

    def _fetched(self, fetch: UpstreamFetch | None, now: float) -> int:
        return 0 if fetch is None or now < fetch.started_at + self._cluster.first_byte else fetch.received(now)

    def _arrived(self, key: bytes, download: SimulatedDownload, now: float) -> None:
        self.end_upstream(download, now)
        download.ended_at, download.got, download.pull_at = now, self._cluster.size, math.inf
        holding = Holding(key, key * 2, self._cluster.size)
        self._run_claim_actions(key, download.claimant.finished(holding), now)
        self.advertiser.advertise(holding)

    # Sending messages.

    def _ask(self, ask: Ask, on_answer: Callable[[Any, float], None], now: float) -> None:
        self._links.ask(ask, on_answer, now)

    def _tell(self, node: str, message: object, now: float) -> None:
        self._links.tell(node, message, now)

    def _advertise(self, now: float) -> None:
        for ask in self.advertiser.due(now=now):
            self._ask(ask, self._advertiser_callback(ask.ask_id), now)

    def _advertiser_callback(self, ask: int) -> Callable[[Any, float], None]:
        def on_answer(answer: Any, now: float) -> None:
            if isinstance(answer, AdvertAck):
                self.advertiser.answered(ask, answer, now=now)
            else:
                self.advertiser.unanswered(ask, now=now)

        return on_answer

    @property
    def fetching(self) -> set[bytes]:
        """The keys that the node is fetching under a lease."""
        return {key for key, d in self.downloads.items() if d.claimant.state is ClaimState.FETCHING}

    @property
    def is_asking_again(self) -> bool:
        """Whether the node is querying a home again although it has a source."""
        claims = [download.claimant for download in self.downloads.values()]
        return any(claim.state is ClaimState.RECEIVING and claim.is_asking for claim in claims)
