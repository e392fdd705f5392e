"""The invariants of a MeshCluster. Each event changes one node, and that node is checked afterward."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Protocol

from p2pmods.protocol.directory.claimant import UNDECIDED
from p2pmods.protocol.directory.lease import UNCONFIRMED_LEASE_TTL
from p2pmods.protocol.membership.table import MAX_MEMBERS

if TYPE_CHECKING:
    from collections.abc import Mapping, Sized

    from p2pmods.mesh.limits import MeshLimits
    from p2pmods.protocol.directory.messages import SignedLease
    from p2pmods.protocol.directory.providers import ProviderRecords
    from p2pmods.protocol.roles.machine import Roles
    from simulations.virtual.directory_node import ClusterMember, SimulatedDownload
    from simulations.virtual.network import Network
    from simulations.virtual.zips import Zips


class InvariantViolation(Exception):
    """An invariant does not hold."""


class CheckedNode(Protocol):
    """The parts of a `MeshNode` that are checked."""

    @property
    def member(self) -> ClusterMember: ...
    @property
    def links(self) -> Sized: ...
    @property
    def leaves(self) -> Sized: ...
    @property
    def roles(self) -> Roles: ...
    @property
    def providers(self) -> ProviderRecords: ...
    @property
    def downloads(self) -> Mapping[bytes, SimulatedDownload]: ...


class InvariantChecker:
    """Checks the invariants. Its methods raise InvariantViolation.

    `peak_links` is the largest number of links that any node has had.
    """

    def __init__(self, network: Network, zips: Zips, limits: MeshLimits) -> None:
        self.peak_links = 0
        self._network = network
        self._zips = zips
        self._limits = limits
        # The last lease that each home granted, and when.
        self._leases: dict[tuple[str, bytes], tuple[SignedLease, float]] = {}

    def check(self, node: CheckedNode, now: float) -> None:
        """Check that no table exceeds its limit and that no claim has outlived its deadline."""
        limits = self._limits
        self.peak_links = max(self.peak_links, len(node.links))
        for table, size, cap in (
            ("links", len(node.links), limits.links.max_links),
            ("directors", len(node.roles.directors), MAX_MEMBERS + 1),
            ("keys", len(node.providers.table), limits.directory.max_keys),
            ("keys of leaves", len(node.leaves), limits.directory.max_leaf_keys),
            ("records", len(node.providers.book), limits.directory.max_nodes),
        ):
            if size > cap:
                self.fail(node.member.id, f"has {size} {table}, more than {cap}")
        for download in node.downloads.values():
            waited, slow_peer = now - max(download.started_at, download.last_data_at), limits.slow_peer
            is_overdue = (
                now > download.claimant.deadline + 1 or waited > slow_peer.claim_budget + slow_peer.limited_timeout
            )
            if is_overdue and download.claimant.state in UNDECIDED:
                self.fail(node.member.id, f"has waited {waited:.0f} s for a byte, and does not go upstream")

    def served(self, node: str, key: bytes, content: bytes) -> None:
        """Check that a zip that is served is the genuine one."""
        if content != self._zips.content(key):
            self.fail(node, "serves a forged zip")

    def granted(self, key: bytes, terms: SignedLease) -> None:
        """Check that a home grants no second lease while the first is recent, and neither released nor stalled."""
        last, at = self._leases.get((terms.home, key), (terms, -math.inf))
        if last.token != terms.token and self._network.now < at + UNCONFIRMED_LEASE_TTL / 2:
            self.fail(terms.home, f"has granted one lease to both {last.fetcher[:8]} and {terms.fetcher[:8]}")
        self._leases[terms.home, key] = terms, self._network.now

    def lease_ends(self, home: str, key: bytes) -> None:
        """Record that the home has received a release, or a report that the fetcher has stalled."""
        self._leases.pop((home, key), None)

    def fail(self, node: str, what: str) -> None:
        raise InvariantViolation(f"at {self._network.now:.3f} s the node {node[:8]} {what}")
