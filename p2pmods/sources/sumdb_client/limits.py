"""Limits for the checksum database client. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class SumdbLimits:
    """Limits for the checksum database client.

    Each rate limit is a TokenBucket's rate per second and burst size. Every head that it admits costs a few tiles of
    8 KiB.
    """

    # Wait for the upstream before peers are asked too, or a record's head check is deferred.
    upstream_head_start: float = 1.0
    # While many peers are downloading: the wait for their copy of a record, and for each before the next is asked.
    peers_head_start: float = 0.5
    peer_head_start: float = 0.1
    upstream_timeout: float = 60.0  # For a record and its proof from the upstream, if no client is waiting.
    peer_timeout: float = 15.0  # For a record and its proof from one peer.
    max_peers: int = 4  # Peers tried in turn. A lookup that none can answer fails within max_peers * peer_timeout.
    head_ttl: float = 5.0  # How long the newest head is assumed current when a client requests a tile beyond it.
    # Before a head is retried: the `go` command's, a peer's, or one that lacks a signature.
    retry_interval: float = 60.0
    growth_interval: float = 3600.0  # Between requests for the daily tree head.
    record_head_rate_limit: tuple[float, int] = (1 / 15, 32)  # For heads that arrive with records.
    older_head_rate_limit: tuple[float, int] = (1 / 900, 64)  # For peers' heads that are older than ours.
    newer_head_rate_limit: tuple[float, int] = (1 / 600, 16)  # For peers' heads that are newer than ours.
    max_queued_heads: int = 8  # Peers' heads that may queue for a check.
    max_tracked_peers: int = 1024  # Peers whose last check time is remembered.
    max_unchecked_heads: int = 256  # Heads remembered until they can be checked, at most one per peer.
    max_stored_heads: int = 32  # Heads on disk, beyond which heads that arrive with records are not stored.
    max_cached_records: int = 4096  # Records kept in memory. Others are read and verified again.
    max_cached_tiles: int = 512  # Tiles of 8 KiB kept in memory. Others are read and verified again.
    max_consistent_trees: int = 1024  # Older trees remembered as consistent with the current head.
