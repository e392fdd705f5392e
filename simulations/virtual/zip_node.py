"""How a node of a MeshCluster downloads and uploads zips: over its channels, verified, and large ones in pieces."""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from p2pmods.base.errors import HashMismatch
from p2pmods.protocol.directory.claimant import CancelTransfers, ClaimAction, FetchFrom, GoUpstream, StreamFromFetcher
from p2pmods.protocol.directory.messages import (
    PIECE_THRESHOLD,
    ActiveDownload,
)
from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.transfer.messages import PIECE_SIZE, ZipName
from simulations.virtual.connections import Connections
from simulations.virtual.directory_node import (
    ClusterMember,
    ClusterView,
    DirectoryNode,
    Misbehavior,
    SimulatedDownload,
)
from simulations.virtual.pieces import Buffer, Pieces, Transfer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from random import Random

    from p2pmods.mesh.limits import MeshLimits
    from p2pmods.protocol.identity.records import Endpoint, SignedRecord
    from p2pmods.protocol.roles.discovery_effort import DiscoveryEffort
    from simulations.virtual.bandwidth import Channel, UpstreamFetch
    from simulations.virtual.invariants import InvariantChecker
    from simulations.virtual.topology import Location
    from simulations.virtual.zips import Zips


@dataclass(slots=True, kw_only=True)
class Machine(ClusterMember):
    """A member of a MeshCluster. `peers` is its setting of that name, and `store` has its cached zips by key."""

    endpoint: Endpoint
    flags: int
    location: Location
    peers: tuple[Endpoint, ...]
    store: dict[bytes, bytes]


class MeshClusterView(ClusterView, Protocol):
    """What a node needs to know about its cluster. See `MeshCluster`."""

    mesh_limits: MeshLimits
    is_public: bool
    zips: Zips
    invariants: InvariantChecker
    at_endpoint: dict[tuple[str, int], str]

    def member(self, name: str) -> Machine: ...
    def multicast(self, machine: Machine, before: DiscoveryEffort, effort: DiscoveryEffort) -> None: ...
    def node(self, name: str) -> ZipNode: ...


class ZipNode(DirectoryNode):
    """A node that transfers small zips as in `directory_node.py`, and large ones as in `pieces.py`."""

    member: Machine

    def __init__(self, cluster: MeshClusterView, machine: Machine, now: float, rng: Random) -> None:
        super().__init__(cluster, machine, now, rng)
        self._mesh_cluster = cluster
        self._limits = limits = cluster.mesh_limits
        self.connections = Connections(machine.id, cluster.network, limits.links, self._knows_address)
        self.links = self.connections.table
        self.pieces = Pieces(self, self._links, cluster.size, limits.upload, limits.download)
        self._transfers: dict[bytes, Transfer] = {}
        self._buffers = defaultdict[bytes, Buffer](Buffer)

    def _knows_address(self, node: str) -> bool:
        return self.providers.book.get(node) is not None

    # The Host interface, for piece transfers.

    def available_bytes(self, name: ZipName, now: float) -> int | None:
        key = self._cluster.key_of(str(name.module))
        if key in self.member.store:
            return self._cluster.size
        download = self.downloads.get(key)
        lease = None if download is None or download.fetch is None else download.claimant.owned_lease
        if download is None or lease is None or lease.terms.token != name.token:
            return None
        return min(self._fetched(download.fetch, now), self._cluster.size - 1)

    def carry(self, peer: str, size: int, then: Callable[[float], None]) -> None:
        network, member = self._mesh_cluster.network, self.member
        channels = [member.upload, *self._mesh_cluster.member(peer).location.channels_from(member.location)]
        sent_at = max(channel.queue((member.id, peer), size, network.now) for channel in channels)
        network.at(sent_at, lambda: network.touch(member.id, lambda node, now: then(now) if node is self else None))

    def add_record(self, record: SignedRecord) -> None:
        self.providers.book.add_relayed(record)

    def ban(self, node: str, now: float) -> None:
        for bans in (self.bans, self.context.provider_bans):
            bans.ban(node, now=now, sent_bad_data=True)

    # Zip transfers.

    def _channels_from(self, peer: str | None) -> Iterable[Channel]:
        return self.member.location.channels_from(None if peer is None else self._mesh_cluster.member(peer).location)

    def _run_claim_actions(self, key: bytes, actions: Iterable[ClaimAction], now: float) -> None:
        for action in actions:
            if (
                isinstance(action, StreamFromFetcher | FetchFrom | CancelTransfers | GoUpstream)
                and key in self._transfers
            ):
                self._transfers.pop(key).give_up(now)
            if isinstance(action, FetchFrom | StreamFromFetcher):
                for raw in filter(None, action.records if isinstance(action, FetchFrom) else [action.record]):
                    self.add_record(open_record(raw))
            super()._run_claim_actions(key, [action], now)

    def end_upstream(self, download: SimulatedDownload, now: float) -> None:
        super().end_upstream(download, now)
        self.pieces.fetched(now)

    def _tick_upstream(self, key: bytes, fetch: UpstreamFetch, now: float) -> None:
        super()._tick_upstream(key, fetch, now)
        self.pieces.fetched(now)

    def _download_pieces(self, key: bytes, source: ActiveDownload | list[str], now: float) -> None:
        download, buffer, module = self.downloads[key], self._buffers[key], self._mesh_cluster.zips.module(key)
        if isinstance(source, list):
            name, providers = ZipName(module.path, module.version, key * 2, None), source
        else:
            name, providers = ZipName(module.path, module.version, None, source.token), [source.fetcher]

        def received(count: int) -> None:
            download.last_data_at = self._mesh_cluster.network.clock(self.member.id)
            download.claimant.received(max(count, PIECE_SIZE), now=download.last_data_at)

        def on_end(responsible: str | None, now: float) -> None:
            if responsible is None:
                self._run_claim_actions(key, download.claimant.lost(now=now), now)
            else:
                self._check(key, responsible, now, is_forged=buffer.is_forged)

        download.pull_at = math.inf
        self._transfers[key] = Transfer(self.pieces, name, providers, buffer, received, on_end, self._rng, now)

    def _pull(self, key: bytes, download: SimulatedDownload, now: float) -> None:
        """Pull more data. Once bytes are flowing, no further message requests them, as on a real link."""
        source = download.source
        if source is not None and self._cluster.size >= PIECE_THRESHOLD:
            self._download_pieces(key, source, now)
            return
        peer = "" if source is None else source[0] if isinstance(source, list) else source.fetcher
        link = self.links.find(peer)
        if link is None or not download.carried or not self.connections.reaches(peer):
            super()._pull(key, download, now)
            return
        provider, peer_time = self._mesh_cluster.node(peer), self._mesh_cluster.network.clock(peer)
        link.used = link.last_received = now
        if (other := provider.links.find(self.member.id)) is not None:
            other.used = other.last_received = peer_time
        download.pull_at = math.inf
        self._pulled(key, source, peer, provider._available_to(self.member.id, key, peer_time), now)

    def _carry(self, key: bytes, peer: str, offered: int) -> int:
        """Advance a whole-zip transfer by one tick, and return how many bytes have arrived.

        Between two stations of one access point, each byte uses its channel twice.
        """
        download, now = self.downloads[key], self._mesh_cluster.network.now
        if offered > download.carried:
            channels = [self._mesh_cluster.member(peer).upload, *self._channels_from(peer)]
            users = [(key, self.member.id, number) for number in range(len(channels))]
            size = min(
                offered - download.carried,
                *(channel.available(user, now) for channel, user in zip(channels, users, strict=True)),
            )
            for channel in channels:
                channel.spend(size)
            download.carried += size
        return round(download.carried)

    def _available_to(self, peer: str, key: bytes, now: float) -> bytes | None:
        """Return how many bytes this node can send to `peer`, like `_available_bytes`.

        That is 0 at the upload limit, where a real node replies BUSY.
        """
        upload, store = self.member.upload, self.member.store
        if upload.users(self._mesh_cluster.network.now) >= self._limits.upload.max_files and not upload.is_used_by(
            (key, peer, 0)
        ):
            return bytes(8)
        if key in store and self.member.misbehavior is not Misbehavior.SENDS_NOTHING:
            return self._cluster.size.to_bytes(8, "big")
        return self._available_bytes(key, now)

    def _source_failed(self, key: bytes, now: float) -> None:
        """Try the next of the first few providers, as `mesh/transfer/receiver.py` does."""
        download = self.downloads[key]
        if isinstance(download.source, list) and len(download.source) > 1:
            download.source, download.pull_at = download.source[1:], now
        else:
            super()._source_failed(key, now)

    def _select_providers(self, holders: list[str], now: float) -> list[str]:
        trusted = [node for node in holders if not self.context.provider_bans.is_banned(node, now=now)]
        trusted.sort(key=lambda node: self._mesh_cluster.member(node).location.site is not self.member.location.site)
        return (
            trusted
            if self._cluster.size >= PIECE_THRESHOLD
            else (trusted or holders)[: self._limits.download.max_providers]
        )

    def _arrived(self, key: bytes, download: SimulatedDownload, now: float) -> None:
        source = download.source
        provider = None if source is None else source[0] if isinstance(source, list) else source.fetcher
        self._check(
            key,
            provider,
            now,
            is_forged=provider is not None and self._mesh_cluster.member(provider).misbehavior is Misbehavior.FORGES,
        )

    def _check(self, key: bytes, provider: str | None, now: float, *, is_forged: bool) -> None:
        """Verify the download with the product's own checks, using a small real zip in place of its bytes."""
        zips, download = self._mesh_cluster.zips, self.downloads[key]
        try:
            self.member.store[key] = zips.admitted(key, zips.content(key, is_forged=is_forged), provider)
        except HashMismatch:
            assert provider is not None
            self.ban(provider, now)
            download.got = 0
            self._run_claim_actions(key, download.claimant.lost(now=now), now)
        else:
            self._mesh_cluster.invariants.served(self.member.id, key, self.member.store[key])
            super()._arrived(key, download, now)
