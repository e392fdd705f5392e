"""Builds a node's clients of the checksum database from its settings."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.fetch.checksums.database import DatabaseChecksums
from p2pmods.fetch.checksums.for_peers import AnonymousUpstream, ChecksumsForPeers, FetchedFiles
from p2pmods.fetch.checksums.interface import NoChecksums
from p2pmods.store.checksum_files import ChecksumFiles

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.config import Config
    from p2pmods.fetch.alarms import Alarms
    from p2pmods.fetch.checksums.interface import Checksums, DatabaseAlarm
    from p2pmods.fetch.checksums.peer_source import PeerChecksumSource
    from p2pmods.node.limits import NodeLimits
    from p2pmods.supervision import Tasks
    from p2pmods.upstream.route import Upstream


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
