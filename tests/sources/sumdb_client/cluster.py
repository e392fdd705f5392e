"""An in-memory cluster of checksum database clients. Messages are encoded and decoded, and can be tampered with."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.base.errors import PeerError
from p2pmods.protocol.wire.codec import decode, encode
from p2pmods.sources.sumdb_client.client import CachingSumdbClient, SumdbPeering, SumdbStorage
from p2pmods.sources.sumdb_client.limits import SumdbLimits
from tests.privacy import FixedPrivacy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.protocol.wire.sumdb_messages import SumdbRequest
    from p2pmods.sources.sumdb_client.interface import DatabaseAlarm
    from tests.sources.sumdb_client.world import LogSource

    Tamper = Callable[[object, object], object]


@dataclass
class Cluster:
    """Checksum database clients that use each other as peers.

    `nodes` has the clients by node ID. `tampering` maps a node to a function that alters its replies. Nodes in
    `disconnected` are unreachable. `requests` and `banned` record what happened.
    """

    nodes: dict[str, CachingSumdbClient] = field(default_factory=dict)
    tampering: dict[str, Tamper] = field(default_factory=dict)
    disconnected: set[str] = field(default_factory=set)
    requests: list[object] = field(default_factory=list)
    banned: list[PeerError] = field(default_factory=list)
    alarms: list[DatabaseAlarm] = field(default_factory=list)
    limits: SumdbLimits = field(default_factory=SumdbLimits)
    has_many_downloaders: bool = False
    asleep: set[str] = field(default_factory=set)  # nodes that never reply

    @asynccontextmanager
    async def open(
        self,
        node_id: str,
        data: Path,
        source: LogSource,
        *,
        key: str | None = None,
        gopath: Path | None = None,
        private: str = "",
    ) -> AsyncIterator[CachingSumdbClient]:
        """Run a node of the cluster for the duration of the block, with its state in `data`."""
        data.mkdir(parents=True, exist_ok=True)
        async with trio.open_nursery() as nursery:
            self.nodes[node_id] = CachingSumdbClient(
                key or source.log.verifier_key,
                storage=SumdbStorage(data=data, gopath=gopath),
                source=source,
                nursery=nursery,
                on_alarm=self.alarms.append,
                peering=SumdbPeering(
                    peers=partial(ClusterPeers, self, node_id),
                    privacy=FixedPrivacy(private or ""),
                    has_many_downloaders=lambda: self.has_many_downloaders,
                ),
                limits=self.limits,
            )
            yield self.nodes[node_id]
            del self.nodes[node_id]
            nursery.cancel_scope.cancel()


@dataclass
class ClusterPeers:
    """One node's view of the cluster, as a PeerSumdbSource."""

    cluster: Cluster
    node_id: str

    async def candidates(self, module: ModuleVersion | None) -> Sequence[str]:
        if self.node_id in self.cluster.disconnected:
            return ()
        return [
            other for other in self.cluster.nodes if other != self.node_id and other not in self.cluster.disconnected
        ]

    async def ask(self, node_id: str, request: SumdbRequest) -> object:
        await trio.lowlevel.checkpoint()
        decoded = decode(encode(request))
        self.cluster.requests.append(decoded)
        if node_id in self.cluster.asleep:
            await trio.sleep_forever()
        if node_id not in self.cluster.nodes:
            raise PeerError(node_id, "is gone")
        reply: object = self.cluster.nodes[node_id].reply(decoded)
        tamper = self.cluster.tampering.get(node_id)
        return decode(encode(reply if tamper is None else tamper(decoded, reply)))

    def ban(self, error: PeerError) -> None:
        self.cluster.banned.append(error)
