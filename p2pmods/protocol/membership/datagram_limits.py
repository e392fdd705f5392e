"""Rate limits for incoming datagrams, and the set of addresses that have been validated by answering a ping."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.base.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from p2pmods.protocol.membership.actions import Address

HOST_RATE: Final = 100.0  # datagrams per second from one host
HOST_BURST: Final = 200.0
UNVALIDATED_RATE: Final = 400.0  # datagrams per second from all unvalidated hosts together
UNVALIDATED_BURST: Final = 800.0
MAX_SOURCES: Final = 1024
MAX_VALIDATED: Final = 2048
VALIDATION_TTL: Final = 3600.0  # seconds; after that, the address may belong to another machine


class SourceLimits:
    """A token bucket for each host, and the validated addresses.

    When either table is full, the host that was seen, or the address that was validated, longest ago is evicted.
    """

    def __init__(self, now: float) -> None:
        self._buckets: BoundedDict[str, TokenBucket] = BoundedDict(MAX_SOURCES)
        self._unvalidated_bucket = TokenBucket(UNVALIDATED_RATE, UNVALIDATED_BURST)
        self._validated: OrderedDict[Address, float] = OrderedDict()
        self._validated_hosts: dict[str, int] = {}

    def admit(self, sender: Address, now: float) -> bool:
        """Return whether a datagram from `sender` is within the rate limits."""
        host = sender[0]
        bucket = self._buckets.get(host)
        if bucket is None:
            bucket = self._buckets[host] = TokenBucket(HOST_RATE, HOST_BURST)
        self._buckets.move_to_end(host)
        # A flood from spoofed addresses can exhaust the quota of unknown hosts, but not that of members.
        return bucket.take(now=now) and (host in self._validated_hosts or self._unvalidated_bucket.take(now=now))

    def mark_validated(self, address: Address, now: float) -> None:
        """Mark `address` as validated, because a node there has echoed one of this node's nonces."""
        if address not in self._validated:
            if len(self._validated) >= MAX_VALIDATED:
                self._forget(next(iter(self._validated)))
            self._validated_hosts[address[0]] = self._validated_hosts.get(address[0], 0) + 1
        self._validated[address] = now + VALIDATION_TTL
        self._validated.move_to_end(address)

    def is_validated(self, address: Address, now: float) -> bool:
        until = self._validated.get(address)
        if until is not None and until < now:
            self._forget(address)
            return False
        return until is not None

    def forget_validated(self) -> None:
        self._validated.clear()
        self._validated_hosts.clear()

    def sizes(self) -> tuple[int, int]:
        """Return the number of token buckets and the number of validated addresses."""
        return len(self._buckets), len(self._validated)

    def _forget(self, address: Address) -> None:
        del self._validated[address]
        remaining = self._validated_hosts[address[0]] - 1
        if remaining:
            self._validated_hosts[address[0]] = remaining
        else:
            del self._validated_hosts[address[0]]
