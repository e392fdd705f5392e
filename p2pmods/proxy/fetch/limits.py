"""The timeouts and limits for finding files and for the policy check. Times are in seconds.

`p2pmods.proxy.fetch.attempts.swarm` explains homes, leases and providers, and
`p2pmods.proxy.fetch.upstream_block_check` verdicts and probes.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchLimits:
    """How long a search waits for each source. Longer waits save upstream traffic; shorter ones speed up builds."""

    # How long a client waits for a peer's first response about metadata, before the upstream is asked too.
    max_home_timeout: float = 0.3
    # The timeout for that response. It is long, so that a busy uplink carries each prefetched file only once.
    home_response_timeout: float = 2.0
    # The upstream's head start for a metadata file, before providers are asked too.
    upstream_head_start: float = 10.0
    # How long a prefix probe waits for peers after the upstream has failed, if another module has the package.
    redundant_probe_timeout: float = 0.5
    # How long the check for moved tags waits for a repository's tags. A host that accepts no connection fails sooner,
    # so this is mostly the time for a slow login.
    tag_list_timeout: float = 10.0
    tag_download_timeout: float = 120.0  # How long it waits for a file of a tag that may have moved.
    tag_check_interval: float = 30.0  # The pause between two checks for unidentified clients, as on a server.
    # How long to wait for a peer to start downloading a zip that this node's upstream failed to deliver. A failing
    # build fails this much later.
    peer_download_wait: float = 5.0
    # How long a zip waits for the go.mod and the lookup that let its path go to the public swarm.
    early_lookup_timeout: float = 2.0
    outage_duration: float = 30.0  # How long later searches skip one of these two waits after it has failed.
    # The timeout for verifying a zip that was downloaded under a lease. An unverified zip is not advertised.
    lease_proof_timeout: float = 20.0
    # The timeout for checking a version list from peers against checksum records or manifests.
    version_list_timeout: float = 5.0
    # How many of the highest versions in a list from peers are checked. Each costs a lookup.
    max_listed_versions: int = 32
    # The timeout for finding the age of one version for the cooldown. The checksum database may have to fetch it
    # first.
    age_timeout: float = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class HeadStartLimits:
    """The parameters of the peers' head start over the upstream. `peers/head_start.py` explains the terms."""

    duration: float = 0.3  # The delay at which peers are behind.
    delay_ttl: float = 10.0  # The delay is forgotten when no peer has been late for this long.
    min_trial: float = 0.3  # The time over which hedges are compared with peers, from the upstream's first byte.
    trial_round_trips: int = 8  # The same in round trips, if that is longer, because TCP starts slowly.
    # How much faster hedges must be to continue. If this node's own connection is the limit, both get half of it.
    min_speedup: float = 1.2
    trial_ttl: float = 30.0  # How long the upstream counts as slow after it has lost a trial.


@dataclass(frozen=True, slots=True, kw_only=True)
class DeltaLimits:
    """The limits of delta downloads, and the constants with which the node estimates whether one pays."""

    max_ranges: int = 64  # Range requests for the changed files of one zip.
    # The bounds of the wait for the checksum database if go.sum lacks the hash. Between them, it is the time to gain.
    hash_timeout: tuple[float, float] = (0.25, 3.0)
    expected_reuse: float = 0.6  # The share of a zip that is assumed to be unchanged before its directory is known.
    request_cost: float = 0.003  # The time that a request costs besides its round trip: processing and headers.
    # Bytes per second. If nobody waits, bytes matter more than time, so the link is assumed to be at most this fast.
    max_background_rate: float = 5e6
    copy_rate: float = 400e6  # Bytes per second at which a zip is assembled.
    inflate_rate: float = 250e6  # The stricter inflater takes a second longer if a zip expands by this many bytes.


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyLimits:
    """How long a zip waits for the upstream's verdict, and how often the node probes without a build."""

    verdict_wait: float = 2.0  # The time from the start of a probe until the zip is served without a verdict.
    # The timeout of the probe itself. It is longer than the wait, so that a late refusal still takes effect.
    probe_timeout: float = 15.0
    # The number of consecutive waits that must time out before the upstream counts as unresponsive. An upstream that
    # answers no probes must not delay every zip.
    max_timeouts: int = 3
    short_wait: float = 0.1  # How long a zip waits for a verdict while the upstream is unresponsive.
    # How long the upstream counts as unresponsive, unless it answers a probe sooner.
    unresponsive_duration: float = 30.0
    # The rate limit for withdrawal reports from one peer: reports per second, and burst size.
    report_rate_per_peer: tuple[float, float] = (1 / 10, 20)
    # The rate limit for withdrawal reports from all peers together: reports per second, and burst size.
    report_rate: tuple[float, float] = (1.0, 200)

    # These apply to the probes that no build waits for; see `vanished_check.py`.
    schedule_poll_interval: float = 10.0  # The time between two readings of the wall clock.
    scheduled_probe_interval: float = 0.2  # The pause before each probe.
    confirmation_delay: float = 15.0  # How long a zip must be missing before it can count as vanished.
    confirmation_timeout: float = 90.0  # Includes the control requests. A mirror may try the origin for a minute.
