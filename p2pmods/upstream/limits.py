"""Bounds, deadlines and the minimum transfer rate for everything that comes from an upstream."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final

from p2pmods.gomod.info import MAX_INFO
from p2pmods.gomod.listing import MAX_LIST
from p2pmods.gomod.module import FileKind

MAX_ZIP: Final = 500 << 20  # x/mod/zip.MaxZipFile
MAX_MOD: Final = 16 << 20  # x/mod/zip.MaxGoMod
MAX_SUMDB: Final = 2 << 20  # a data tile has 256 records of some hundred bytes; a hash tile has 8 KiB


class Want(Enum):
    """The kind of file requested; the value is (name, largest size in bytes)."""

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
    """Times are seconds, rates bytes a second. Tests make them small."""

    # While a connection is made, until the next answer: of a resolver, of TCP, of TLS. Go gives 10 s, and TCP 30 s.
    connect: float = 10.0
    # After that the host is silent, and others are asked at once: TCP and many resolvers have tried twice by then.
    unanswered: float = 1.5
    # The next two hold only while no client waits (see `demand`): like go, clients wait as long as the host is alive.
    answer: float = 60.0  # from the request to the head of an answer
    silence: float = 15.0  # between two reads of a body
    floor: int = 4 << 10  # minimum rate over `window`, of all bodies together, so that a slow line is no failure
    window: float = 15.0
    # Between two reads of a body that a client waits for. After that the rest is requested on another connection, if
    # little would be lost; the next stall may last twice as long. Otherwise all who want the file would hang.
    stall: float = 60.0
    # For so long after a lost connection the rest of a body is retried. go's connections survive an outage of that
    # length, by the keepalives of net/http (after 30 s, then 9 times every 15 s).
    outage: float = 165.0
    small_total: float = 120.0
    zip_total: float = 3600.0
    attempts: int = 4  # of one request at one upstream
    backoff: float = 0.25  # before the second attempt; doubles, with jitter
    backoff_longest: float = 5.0
    retry_after: float = 10.0  # a longer Retry-After is not waited for
    redirects: int = 10  # as net/http
    small: int = 32  # requests under way at one host
    for_peers: int = 16  # of these for other nodes, so that the user's own builds always get a slot
    zips: int = 8
    zip_probes: int = 32  # policy probes have their own slots, so that slow ones delay no download
    probe_detection_wait: float = 0.5  # for the first probe of a proxy to find out which HTTP method suits it
    malware_control_timeout: float = 0.5  # for the control request after a malware notice, which stands without it
    idle: float = 50.0  # after which a connection is closed; most servers do so after 60 or more
    race_after: float = 1.0  # without an answer on an idle connection, after which a new one is tried beside it
    races: int = 4  # under way at one host, which may only be slow, and should not get every request twice
    probe_every: float = 2.0  # in an outage, and up to a quarter more: its end is noticed so much later
    probe: float = 15.0  # for the answer, on the slowest line
    just_now: float = 2.0  # for which a file that has come still counts as being fetched, so that a page shows it

    def total(self, want: Want) -> float:
        """Seconds for one whole request, all attempts included."""
        return self.zip_total if want is Want.ZIP else self.small_total


class RateFloor:
    """Checks once per window whether a body arrives fast enough.

    Concurrent bodies share the line, so each of `sharers` needs only its part of the minimum rate.
    """

    def __init__(self, limits: UpstreamLimits, *, now: float) -> None:
        self._floor = limits.floor
        self._window = limits.window
        self._since = now
        self._received = 0

    def receive(self, size: int, *, sharers: int, now: float) -> bool:
        """Count `size` bytes; False when a window ends now and was below the minimum rate."""
        self._received += size
        elapsed = now - self._since
        if elapsed < self._window:
            return True
        fast_enough = self._received * max(sharers, 1) >= self._floor * elapsed
        self._since = now
        self._received = 0
        return fast_enough
