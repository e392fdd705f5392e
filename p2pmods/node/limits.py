"""The limits of all of a node's components, collected in one value."""

from __future__ import annotations

from dataclasses import dataclass, field

from p2pmods.api.limits import ApiLimits
from p2pmods.buildcache.limits import CompiledLimits
from p2pmods.fetch.limits import PolicyLimits, SearchLimits
from p2pmods.ingest.limits import CommitLimits, ForPeersLimits, ProofLimits
from p2pmods.maintenance.limits import UpkeepLimits
from p2pmods.mesh.limits import MeshLimits
from p2pmods.store.limits import StoreLimits
from p2pmods.sumdb_client.limits import ChecksumLimits
from p2pmods.upstream.limits import UpstreamLimits
from p2pmods.upstream.vcs.client import VcsLimits


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeLimits:
    """The timeouts and size limits of every component. The defaults are for production; tests pass smaller ones."""

    api: ApiLimits = field(default_factory=ApiLimits)
    store: StoreLimits = field(default_factory=StoreLimits)
    search: SearchLimits = field(default_factory=SearchLimits)
    policy: PolicyLimits = field(default_factory=PolicyLimits)
    proofs: ProofLimits = field(default_factory=ProofLimits)
    checksums: ChecksumLimits = field(default_factory=ChecksumLimits)
    for_peers: ForPeersLimits = field(default_factory=ForPeersLimits)
    upstream: UpstreamLimits = field(default_factory=UpstreamLimits)
    vcs: VcsLimits = field(default_factory=VcsLimits)
    compiled: CompiledLimits = field(default_factory=CompiledLimits)
    commits: CommitLimits = field(default_factory=CommitLimits)
    upkeep: UpkeepLimits = field(default_factory=UpkeepLimits)
    mesh: MeshLimits = field(default_factory=MeshLimits)
