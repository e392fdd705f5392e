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


@dataclass(frozen=True, slots=True, kw_only=True)
class ProofLimits:
    """The queue of proofs. More at once has files offered to peers sooner, and takes the line from builds."""

    answer: float = 0.25  # that an answer to go waits at most for the proof of its bytes
    home: float = 1.0  # for a record from a near node
    under_way: int = 16  # proofs; a build's take about its modules / this round trips
    batch: int = 256  # module versions taken from the queue at once
    pause: float = 30.0  # between two looks at the queue when nothing wakes it
    no_record: float = 24 * 3600.0  # until the next try when the database has no record
    unreached: float = 60.0  # the same after the first failed lookup; the delay doubles with each further one
    max_failures: int = 8  # consecutive failed lookups after which the whole queue backs off


@dataclass(frozen=True, slots=True, kw_only=True)
class ForPeersLimits:
    """What other nodes can have this one fetch. They choose it, so it stays in memory."""

    memory: int = 16 << 20  # bytes of small files, and as many of records and tiles: those of 1,500 versions
    under_way: int = 512  # fetches, and as many look-ups; most of them wait for their turn, any more fail at once
    heads: int = 64  # tree heads, after which the checksum client for peers is begun anew
    proof: float = 15.0  # that a peer's request waits for the proof of a file
    not_found: float = 60.0  # until the upstream is asked again, as the public mirror and go expect of a 404
    not_found_files: int = 4096
    relayed: tuple[float, int] = (1 / 10, 2000)  # zips a second, and at once: a large build


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitLimits:
    """What is served and not yet stored, and so lost by a kill.

    At half of a bound commits no longer wait for a burst to end; at the whole, answers wait.
    """

    files: int = 2048  # some 700 modules, three files each
    in_memory: int = 32 << 20  # bytes
    temporary: int = 96  # files, each with two descriptors; fewer where the system allows few
    writers: int = 4  # threads that wait for the disk


@dataclass(frozen=True, slots=True, kw_only=True)
class UpkeepLimits:
    """Work on the disk beside the builds. More often notices sooner, and costs them processor and disk."""

    share: float = 0.1  # of the time for go's module cache: work of t seconds is followed by a rest of t / share - t
    unrested: float = 0.5  # at the start without rests: `up` waits so long for the number of modules
    rescan: float = 300.0  # between two scans of the module cache
    first_scrub: float = 60.0  # until the store is first read through: the build that started the node goes first
    rescrub: float = 3600.0  # until the next time
    first_look: float = 10.0  # at the store's size: soon, as many nodes live for one build only
    look: float = 60.0  # between two looks at its size, and at whether the disk takes writes
    look_unwritable: float = 10.0  # the same while it takes none
    look_stuck: float = 600.0  # the same when the store stayed too large, as all of it is in use
    located: int = 512  # zips that the directory is asked about at once
    locating: float = 30.0  # for all its answers; a zip not located by then counts as the last copy
    evicted: int = 16  # zips, before a build gets its turn
    for_peers: int = 512 << 20  # bytes of zips that only other nodes wanted, or …
    for_peers_part: int = 20  # … the disk limit / this, if that is less
