"""The limits and timeouts of the directory and of seeds. Times are in seconds. `home.py` explains the terms."""

from __future__ import annotations

from dataclasses import dataclass

from p2pmods.protocol.directory.messages import MAX_HOLDERS


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectoryLimits:
    """Limits on the state that a home keeps for other nodes, and the timing of adverts and of the warm-up.

    The timing of leases is not configurable, because all nodes must agree on it. See `lease.py`.
    """

    # Keys with known providers. The least recently used key is evicted first, which costs an upstream download.
    max_keys: int = 32_768
    # Keys that a home accepts from one node, and that a node advertises to one home. To displace all other entries, a
    # flood needs `max_keys / max_keys_per_peer` nodes.
    max_keys_per_peer: int = 8_192
    # Providers per key. The most recent quarter are always kept; of the others, a random one is evicted.
    max_holders_per_key: int = MAX_HOLDERS
    # Nodes whose records (10 MB at worst) and log positions are kept. The node that has been inactive the longest is
    # evicted, and must start a new log.
    max_nodes: int = 16_384
    # Keys that a director tracks for all its leaves. With `max_leaves_per_key`, this is 60 MB at worst.
    max_leaf_keys: int = 65_536
    max_keys_per_leaf: int = 16_384  # keys that a leaf advertises in crowd mode
    # Leaves that a director remembers for one key. A key with more is also advertised by many other directors.
    max_leaves_per_key: int = 4
    dead_provider_ttl: float = 60.0  # how long a dead provider's keys are kept, in case it comes back
    # Keys that have a lease or recently had one. A claim for any further key gets FetchYourself.
    max_leases: int = 4096
    max_pending_claims: int = 4096  # claims that await a response, each in its own task; more are refused
    # Complaints about one fetcher that wait together; more are answered immediately.
    max_pending_complaints: int = 1024
    first_retry_delay: float = 1.0  # delay before an unanswered advert is resent; doubles with each failure
    max_retry_delay: float = 60.0  # also bounds how long a home that has recovered stays uninformed
    # The warm-up (see `ColdStart`) ends once no new member has been discovered for this long. A build on a node that
    # has just started waits at least this long.
    warmup_quiet_period: float = 0.5
    max_warmup_duration: float = 2.0  # the warm-up ends this long after startup in any case


@dataclass(frozen=True, slots=True, kw_only=True)
class SeedLimits:
    """Limits for a seed, and for the nodes that ask seeds to replicate files."""

    max_queued: int = 16_384  # module versions in the copy queue; more are refused until there is space
    # Entries from one peer. It takes `max_queued / max_queued_per_peer` nodes to fill the queue.
    max_queued_per_peer: int = 4_096
    # Delay before the first attempt, so that running builds go first and related files arrive together.
    first_try_delay: float = 1.0
    first_retry_delay: float = 5.0  # delay after a copy found no provider; doubles with each failure
    max_retry_delay: float = 900.0  # also bounds how long a provider that has returned goes unnoticed
    queue_ttl: float = 7 * 86400.0  # when a failing copy is dropped; its provider's owner may be on vacation
    max_concurrent_copies: int = 2  # module versions that are copied at once
    copy_timeout: float = 600.0  # for copying one module version
    busy_uploads: int = 4  # with this many uploads in flight, new copies are postponed
    max_busy_delay: float = 20.0  # how long uploads can postpone a copy
    poll_interval: float = 60.0  # how often a seed that may not copy checks whether that has changed
    # Minimum time between writes of the queue. Peers do not repeat their requests, so a crash loses this much.
    save_interval: float = 1.0
    min_free_bytes: int = 10 * 10**9  # disk space to leave free, or a tenth of the disk if that is less
    max_remembered_files: int = 8_192  # files that a node remembers for seeds that join later
    max_backlog_age: float = 86400.0  # files downloaded up to this long before startup are also offered to seeds
