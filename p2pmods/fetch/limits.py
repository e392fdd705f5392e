"""The limits of fetching and keeping files. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchLimits:
    """How long the search for a file waits for whom. Longer spares the uplink, shorter the build."""

    home: float = 0.05  # for a home's first response: the upstream's usual time, but at least this …
    home_at_most: float = 0.3  # … and at most this; a dead home adds it to each small file until it is struck
    home_unhurried: float = 2.0  # the same for what no client waits for, so that a busy line carries it once
    upstream: float = 10.0  # its head start for a small file, before providers are asked too
    another: float = 5.0  # for another node to begin a zip that our upstream lacks; a build fails so much later
    outage: float = 30.0  # for which what one search learnt in an outage counts for the next ones
    lease_proof: float = 20.0  # for the proof of a zip fetched under a lease; without it the zip is not advertised
    listing: float = 5.0  # for the proofs or manifests of a list that peers gave
    listed: int = 32  # the highest versions of such a list, each of which costs a look-up
    age: float = 10.0  # for the age of one version under a cooldown: the database may have to fetch it first


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyLimits:
    """How long a zip waits for the upstream's verdict, and how many reports from peers cause a probe."""

    wait: float = 2.0  # from the start of a probe until the zip is served without a verdict
    probe_timeout: float = 15.0  # for the probe itself, so that a late refusal still takes effect
    # An upstream that answers no probe at all must not delay every zip. After so many consecutive waits …
    max_timeouts: int = 3
    short_wait: float = 0.1  # … a zip waits only this long …
    unresponsive: float = 30.0  # … for this time, or until any probe is answered
    reports_of_peer: tuple[float, float] = (1 / 10, 20)  # reports a second, and at once
    reports: tuple[float, float] = (1.0, 200)  # the same for all peers together
