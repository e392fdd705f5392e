"""What a node keeps for others as a home and as a seed, and how long it waits for them. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass

from p2pmods.protocol.directory.messages import MAX_HOLDERS


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectoryLimits:
    """The times of a lease are not here: all nodes must agree on them. See `lease.py`."""

    keys: int = 32_768  # with known providers; the least recently used goes first, and costs a copy from upstream
    keys_of_peer: int = 8_192  # it takes keys / keys_of_peer floods to displace all others; a node advertises no more
    holders: int = MAX_HOLDERS  # of one key: the most recent quarter, and a random choice
    nodes: int = 16_384  # whose records (10 MB at worst) and adverts are kept; the longest silent has to begin again
    keys_of_leaves: int = 65_536  # that a director knows its leaves to hold; with `leaves` 60 MB at worst
    keys_of_leaf: int = 16_384  # a leaf in a crowd advertises no more
    leaves: int = 4  # of one key, that a director can name in turn; a key with more has many other directors
    dead_for: float = 60.0  # that a dead provider's keys are kept, in case it comes back
    leases: int = 4096  # keys that have or just had one; who claims one more fetches alone
    claims: int = 4096  # that wait for an answer, a task each; more are refused
    complaints: int = 1024  # about one fetcher that wait together; more are answered at once
    first_retry: float = 1.0  # of an advert without an answer; it doubles …
    last_retry: float = 60.0  # … up to how long a home that is back may know nothing
    quiet: float = 0.5  # without a new member, after which a starting node fetches: each cold build waits so long
    settling: float = 2.0  # since its start, after which it does in any case


@dataclass(frozen=True, slots=True, kw_only=True)
class SeedLimits:
    """Of a seed, and of who names files to one."""

    waiting: int = 16_384  # module versions that are to be copied; more are refused for now
    waiting_of_peer: int = 4_096  # it takes waiting / waiting_of_peer nodes to fill the queue
    first_try: float = 1.0  # running builds go first, and related files arrive together
    first_retry: float = 5.0  # of a copy that nobody provides; it doubles …
    last_retry: float = 900.0  # … up to how long a provider that is back goes unnoticed
    kept: float = 7 * 86400.0  # until such a copy is dropped: its owner may be on leave
    copies: int = 2  # module versions under way
    copy: float = 600.0  # for one
    busy: int = 4  # uploads under way at which no copy begins, …
    busy_for: float = 20.0  # … but only for so long
    look: float = 60.0  # between two looks at whether a seed that may not copy now may
    save: float = 1.0  # between two writes of the queue: peers do not repeat a request, so a kill loses this much
    free: int = 10 * 10**9  # bytes that stay free on the disk, or a tenth of it if that is less
    named: int = 8_192  # files that a node remembers for seeds that join later
    recent: float = 86400.0  # before its start: what it fetched since then is named too
