"""Size limits, timeouts, concurrency limits and the minimum transfer rate for upstream requests."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final

from p2pmods.gomod.info import MAX_INFO
from p2pmods.gomod.listing import MAX_LIST
from p2pmods.gomod.module import FileKind

MAX_ZIP: Final = 500 << 20  # x/mod/zip.MaxZipFile
MAX_MOD: Final = 16 << 20  # x/mod/zip.MaxGoMod
MAX_SUMDB: Final = 2 << 20  # a data tile has 256 records of a few hundred bytes each; a hash tile has 8 KiB


class Want(Enum):
    """The kind of file being requested. Each value is its name and its maximum size in bytes."""

    ZIP = ("zip", MAX_ZIP)
    MOD = ("mod", MAX_MOD)
    INFO = ("info", MAX_INFO)
    LIST = ("list", MAX_LIST)
    SUMDB = ("sumdb", MAX_SUMDB)

    @property
    def cap(self) -> int:
        return self.value[1]


WANTS: Final = {FileKind.INFO: Want.INFO, FileKind.MOD: Want.MOD, FileKind.ZIP: Want.ZIP}


@dataclass(frozen=True, slots=True)
class UpstreamLimits:
    """The limits for upstream requests. Times are in seconds, and rates in bytes per second."""

    # The timeout for each step of connecting: DNS, TCP and TLS. Go allows 10 s, and 30 s for TCP.
    connect: float = 10.0
    # The time without a reply after which a host counts as unresponsive and other sources are tried. TCP and many
    # resolvers have tried twice by then.
    unanswered: float = 1.5
    # `response_timeout` and `read_timeout` apply only while no client is waiting (see `concurrency/waiters.py`). Like
    # the `go` command, clients wait for as long as the host is alive.
    answer: float = 60.0  # from sending the request to receiving the response headers
    silence: float = 15.0  # between two reads of a response body
    floor: int = 4 << 10  # for all bodies together, so that a slow connection does not cause failures
    # `min_rate` is measured over windows of this length.
    window: float = 15.0
    # The timeout between two reads of a body that a client is waiting for. The rest is then requested on another
    # connection, if little would be lost, and the timeout doubles. Without it, every client that needs the file would
    # hang.
    stall: float = 60.0
    # How long after a lost connection the rest of a body is still retried. The `go` command's connections survive an
    # outage of this length, given the keepalive settings of net/http (after 30 s, then 9 times every 15 s).
    outage: float = 165.0
    small_total: float = 120.0
    zip_total: float = 3600.0
    attempts: int = 4  # for one request to one upstream
    backoff: float = 0.25  # before the second attempt; it then doubles, with jitter
    backoff_longest: float = 5.0
    retry_after: float = 10.0  # a request fails instead of waiting for a longer Retry-After
    redirects: int = 10  # the same as in net/http
    small: int = 32  # per host, for everything except zips
    # The share of `max_concurrent_requests` that peers may use, so that the user's own builds always get a slot.
    for_peers: int = 16
    zips: int = 8
    zip_probes: int = 32  # Policy probes have their own slots, so that slow ones do not delay downloads.
    # How long other probes wait while the first one finds out which HTTP method the proxy supports.
    probe_detection_wait: float = 0.5
    # The timeout for the control request after a malware notice. If it expires, the notice is trusted.
    malware_control_timeout: float = 0.5
    idle: float = 50.0  # for pooled connections; most servers close them after 60 s or more
    # The time without a response on a reused connection after which the request is repeated on a new one.
    race_after: float = 1.0
    races: int = 4  # per host; a host that is only slow should not get every request twice
    # The interval between background probes during an outage, plus up to 25% jitter. It determines how soon the end
    # of the outage is noticed.
    probe_every: float = 2.0
    probe: float = 15.0  # long enough for the slowest connection
    # How long a finished download is still listed as in progress, so that the dashboard shows it.
    just_now: float = 2.0

    def total(self, want: Want) -> float:
        """Return the timeout in seconds for a whole request, including all attempts."""
        return self.zip_total if want is Want.ZIP else self.small_total


class RateFloor:
    """Checks once per window whether a response body is arriving fast enough.

    Concurrent downloads share the bandwidth, so each needs only its share of the minimum rate.
    """

    def __init__(self, limits: UpstreamLimits, *, now: float) -> None:
        self._floor = limits.floor
        self._window = limits.window
        self._since = now
        self._received = 0

    def receive(self, size: int, *, sharers: int, now: float) -> bool:
        """Count `size` bytes. Return False if a window has just ended and its rate was below the minimum."""
        self._received += size
        elapsed = now - self._since
        if elapsed < self._window:
            return True
        fast_enough = self._received * max(sharers, 1) >= self._floor * elapsed
        self._since = now
        self._received = 0
        return fast_enough
