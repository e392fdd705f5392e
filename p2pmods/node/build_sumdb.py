"""Builds a node's clients of the checksum database from its settings."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.ingest.peer_prover import AnonymousUpstream, ChecksumsForPeers, FetchedFiles
from p2pmods.store.files.sumdb import ChecksumFiles
from p2pmods.sumdb_client.client import DatabaseChecksums
from p2pmods.sumdb_client.interface import NoChecksums

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.alarms.raising import Alarms
    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.config import Config
    from p2pmods.node.limits import NodeLimits
    from p2pmods.sumdb_client.interface import Checksums, DatabaseAlarm
    from p2pmods.sumdb_client.peer_source import PeerChecksumSource
    from p2pmods.upstream.goproxy_list import Upstream


def build_checksums(
    config: Config,
    upstream: Upstream,
    alarms: Alarms,
    *,
    is_private: Callable[[str], bool],
    peers: Callable[[], PeerChecksumSource],
    clock: Callable[[], float],
    nursery: Tasks,
    limits: NodeLimits,
) -> tuple[Checksums, ChecksumsForPeers | None]:
    """The node's own client, and the one that looks up records for other nodes; None for GOSUMDB=off."""
    setting = config.sumdb
    if setting is None:
        return NoChecksums(), None

    def on_alarm(alarm: DatabaseAlarm) -> None:
        alarms.database_contradicted_itself(setting.name, alarm)

    def may_name(path: str) -> bool:
        return not is_private(path)

    files = ChecksumFiles(config.data, setting.name, clock=clock)
    fetched = FetchedFiles(files.root, limits.for_peers.memory)
    checksums = DatabaseChecksums(
        setting.verifier_key,
        data=config.data,
        source=upstream,
        url=setting.url,
        nursery=nursery,
        gopath=config.gopath,
        module_cache=config.module_cache,
        on_alarm=on_alarm,
        peers=peers,
        may_name=may_name,
        files=files,
        fetched=fetched,
        source_for_heads=AnonymousUpstream(upstream) if config.swarm.secret is None else None,
        is_dating=config.cooldown > 0,
        limits=limits.checksums,
    )
    checksums_for_peers = ChecksumsForPeers(
        checksums,
        setting.verifier_key,
        fetched,
        data=config.data,
        upstream=upstream,
        url=setting.url,
        nursery=nursery,
        on_alarm=on_alarm,
        peers=peers,
        may_name=may_name,
        limits=limits.for_peers,
    )
    return checksums, checksums_for_peers
