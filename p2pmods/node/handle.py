"""The handle that `run_node` gives to its caller."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.config import Config
    from p2pmods.config.settings.network_policy import NetworkPolicy
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.node.control.running_node_commands import NodeCommands
    from p2pmods.node.http_servers import HttpServers
    from p2pmods.node.mesh_parts import NodeKey
    from p2pmods.node.swarms import Swarms
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.store import Store


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A running node. `url` is the value for GOPROXY."""

    config: Config
    url: str
    store: Store
    upstream: Upstream
    sumdb: SumdbClient
    prover: Prover
    fetcher: Fetcher
    commands: NodeCommands
    swarms: Swarms
    key: NodeKey
    server: HttpServers
    foreground: Foreground
    network: NetworkPolicy

    @property
    def can_restart(self) -> bool:
        """Whether a restart would neither interrupt a command's downloads nor undo `p2pmods pause`."""
        return not self.foreground.is_busy and not self.network.is_paused

    @property
    def node_id(self) -> str:
        """The current node ID. It changes if another running node turns out to have the same key."""
        return self.key.node_id

    @property
    def mesh(self) -> Mesh | None:
        """See `Swarms.first`."""
        return self.swarms.first
