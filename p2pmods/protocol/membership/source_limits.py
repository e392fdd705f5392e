"""Rate limits for incoming datagrams, and the set of addresses that have been validated by answering a ping."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from p2pmods.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from p2pmods.protocol.membership.actions import Address

RATE: Final = 100.0  # datagrams per second from one host
BURST: Final = 200.0
CROWD_RATE: Final = 400.0  # datagrams per second from all unvalidated hosts together
CROWD_BURST: Final = 800.0
MAX_SOURCES: Final = 1024
MAX_PROVED: Final = 2048
PROVED_FOR: Final = 3600.0  # seconds; after that, the address may belong to another machine


class SourceLimits:
    """A token bucket for each host, and the validated addresses. A full table evicts its least recently used
    entry.
    """

    def __init__(self, now: float) -> None:
        self._buckets: OrderedDict[str, TokenBucket] = OrderedDict()
        self._crowd = TokenBucket(CROWD_RATE, CROWD_BURST)
        self._proved: OrderedDict[Address, float] = OrderedDict()
        self._proved_hosts: dict[str, int] = {}

    def admit(self, sender: Address, now: float) -> bool:
        """Return whether a datagram from `sender` is within the rate limits."""
        host = sender[0]
        bucket = self._buckets.get(host)
        if bucket is None:
            if len(self._buckets) >= MAX_SOURCES:
                self._buckets.popitem(last=False)
            bucket = self._buckets[host] = TokenBucket(RATE, BURST)
        self._buckets.move_to_end(host)
        # A flood from spoofed addresses can exhaust the quota of unknown hosts, but not that of members.
        return bucket.take(now=now) and (host in self._proved_hosts or self._crowd.take(now=now))

    def prove(self, address: Address, now: float) -> None:
        """Mark `address` as validated, because a node there has echoed one of this node's nonces."""
        if address not in self._proved:
            if len(self._proved) >= MAX_PROVED:
                self._forget(next(iter(self._proved)))
            self._proved_hosts[address[0]] = self._proved_hosts.get(address[0], 0) + 1
        self._proved[address] = now + PROVED_FOR
        self._proved.move_to_end(address)

    def has_proved(self, address: Address, now: float) -> bool:
        until = self._proved.get(address)
        if until is not None and until < now:
            self._forget(address)
            return False
        return until is not None

    def forget_proved(self) -> None:
        self._proved.clear()
        self._proved_hosts.clear()

    def sizes(self) -> tuple[int, int]:
        """Return the number of token buckets and the number of validated addresses."""
        return len(self._buckets), len(self._proved)

    def _forget(self, address: Address) -> None:
        del self._proved[address]
        remaining = self._proved_hosts[address[0]] - 1
        if remaining:
            self._proved_hosts[address[0]] = remaining
        else:
            del self._proved_hosts[address[0]]
