"""Observes what peers are doing right now: how many are downloading, and whether one is still responding."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import PeerError
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.protocol.directory.messages import Claim, Lookup, Renew
from p2pmods.protocol.transfer.messages import Follow, GetFile, GetMetadata, GetPieces

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh

DOWNLOAD_MESSAGES: Final = (Claim, Renew, GetMetadata, GetFile, Follow, GetPieces)
ACTIVITY_TTL: Final = 5.0  # seconds after such a message for which its sender counts as downloading
COUNT_TTL: Final = 0.005  # seconds for which the set of those peers is cached
MANY_DOWNLOADERS: Final = 3  # the number of downloading peers that counts as many
MANY_DOWNLOADERS_TTL: Final = 30.0  # seconds for which they still count; their messages pause while `go` unpacks
PROBE_INTERVAL: Final = 0.1  # seconds between a response and the next probe
MAX_PROBE_LATENCY: Final = 0.1  # seconds; a peer that takes longer is gone, or its connection is full
MIN_SILENCE: Final = 0.03  # seconds without a response after which a teammate may be asleep
SILENT_ROUND_TRIPS: Final = 2  # that are added to it
PROBE_TIMEOUT: Final = 5.0  # seconds
MAX_PROBED_PEERS: Final = 256


@dataclass(slots=True)
class _Probe:
    """The latest empty request to one peer."""

    sent_at: float = -math.inf
    ended_at: float = -math.inf  # infinite while the probe is in flight
    was_prompt: bool = True  # the result of the last probe that has ended


class PeerActivity:
    """The activity of the peers in all `meshes`."""

    def __init__(self, meshes: Callable[[], Sequence[Mesh]], nursery: Tasks) -> None:
        self._meshes = meshes
        self._nursery = nursery
        self._probes: BoundedDict[str, _Probe] = BoundedDict(MAX_PROBED_PEERS)
        self._peers: set[str] = set()
        self._counted_at = -math.inf
        self._many_until = -math.inf

    def is_sole_downloader(self) -> bool:
        """Return whether no peer seems to be downloading public modules."""
        return not self._downloading_peers() and not self._is_crowded()

    def has_many_downloaders(self) -> bool:
        """Return whether so many peers are downloading that each would get only a small share of the uplink."""
        if len(self._downloading_peers()) >= MANY_DOWNLOADERS or self._is_crowded():
            self._many_until = trio.current_time() + MANY_DOWNLOADERS_TTL
        return trio.current_time() < self._many_until

    def has_other_followers(self, fetcher: str) -> bool:
        """Return whether other peers may be waiting for `fetcher` too. If it fails, only one should take over."""
        return self.has_many_downloaders() or any(peer != fetcher for peer in self._downloading_peers())

    def _is_crowded(self) -> bool:
        """Return whether this node sees few of the others' requests, as in crowd mode or behind a hub."""
        return any(mesh.lookups.is_crowded or _is_on_guest_wifi(mesh) for mesh in self._meshes())

    def _downloading_peers(self) -> set[str]:
        now = trio.current_time()
        if now >= self._counted_at + COUNT_TTL:
            meshes, since = self._meshes(), now - ACTIVITY_TTL
            self._peers = {peer for mesh in meshes for peer in mesh.links.senders_of(DOWNLOAD_MESSAGES, since=since)}
            self._counted_at = now
        return self._peers

    def is_responsive(self, mesh: Mesh, node: str) -> bool:
        """Return whether `node` answers promptly. It is probed for as long as the caller keeps asking.

        Many nodes would flood it with probes, and a node that needs a relay gets none. Both have other timeouts.
        """
        if self.has_many_downloaders() or mesh.bans.homes.needs_relay(node):
            return True
        probe = self._probe(mesh, node)
        return probe.was_prompt and min(trio.current_time(), probe.ended_at) - probe.sent_at <= MAX_PROBE_LATENCY

    def is_team_silent(self, mesh: Mesh, module: ModuleVersion) -> bool:
        """Return whether a search for `module` waits for a teammate that does not even answer a probe.

        That does not matter if a likely holder answers.
        """
        holders, likely = mesh.holders, mesh.holders.likely(module)
        linked = mesh.links.linked().intersection([*likely, *holders.neighbors()])
        silent = {node for node in linked if self._is_silent(mesh, node)}
        return bool(silent) and silent.issuperset(likely)

    def _is_silent(self, mesh: Mesh, node: str) -> bool:
        probe = self._probe(mesh, node)
        patience = MIN_SILENCE + SILENT_ROUND_TRIPS * mesh.links.round_trip(node)
        return probe.ended_at == math.inf and trio.current_time() > probe.sent_at + patience

    def _probe(self, mesh: Mesh, node: str) -> _Probe:
        """Return the latest probe, after sending a new one if that is due."""
        now = trio.current_time()
        probe = self._probes[node] = self._probes.get(node, _Probe())
        if now >= probe.ended_at + PROBE_INTERVAL:
            probe.sent_at, probe.ended_at = now, math.inf
            self._nursery.start_soon(_send_probe, mesh, node, probe)
        return probe


async def _send_probe(mesh: Mesh, node: str, probe: _Probe) -> None:
    try:
        response = await mesh.links.request(node, Lookup(()), deadline=probe.sent_at + PROBE_TIMEOUT)
        response.discard_nowait()
        probe.was_prompt = trio.current_time() - probe.sent_at <= MAX_PROBE_LATENCY
    except PeerError:
        probe.was_prompt = False
    finally:
        probe.ended_at = trio.current_time()


def _is_on_guest_wifi(mesh: Mesh) -> bool:
    """Return whether the network seems to isolate its clients. In an office, a firewall is the likelier cause."""
    may_be_firewall = mesh.roles.machine.is_firewalled and mesh.confinement is None
    return bool(mesh.isolation.hubs()) and not may_be_firewall
