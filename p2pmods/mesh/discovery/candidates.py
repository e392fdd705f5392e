"""Decides which address to dial next. This module uses no clock and no socket.

Every address is an unverified hint, and a wrong one costs a failed connection. So each source has its own quota, each
host and node has only a few entries, and an address that keeps failing is dropped.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass
from enum import IntEnum
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.protocol.roles.discovery_effort import FAST_DIAL_INTERVAL, DiscoveryEffort

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.config.values.values import Address
    from p2pmods.protocol.wire.entropy import Entropy

# concurrent dials
MAX_DIALING: Final = 8
HEAD_START: Final = 0.25  # seconds until a node's next address is tried in parallel (RFC 8305)
FIRST_RETRY_DELAY: Final = 1.0  # seconds; doubles after each failure
# seconds
MAX_RETRY_DELAY: Final = 60.0
UNRESPONSIVE_THRESHOLD: Final = 3  # consecutive failures after which an address counts as unresponsive
# Failures after which an address is dropped, unless it was configured. The retry delay has reached its maximum by
# then.
MAX_TRIES: Final = 8
MAX_REMEMBERED_TRIES: Final = 2  # the same for a remembered address that `redial.py` keeps probing
RECHECK_DELAY: Final = 10.0  # seconds until an address that needs no dial now is considered again
# Seconds for which an mDNS hint stays valid once the node has enough links. Nodes that are still running are
# announced more often than that.
HINT_TTL: Final = 60.0
MAX_PER_HOST: Final = 32  # ports on one host, so that hints cannot turn this node into a port scanner
# addresses of one node from one source
MAX_PER_NODE: Final = 8


class AddressSource(IntEnum):
    """Where an address came from, in order of decreasing trust."""

    CONFIGURED = 0
    MDNS = 1
    DNS = 2
    REMEMBERED = 3


_QUOTAS: Final = {
    AddressSource.CONFIGURED: 1000,
    AddressSource.MDNS: 512,
    AddressSource.DNS: 16,
    AddressSource.REMEMBERED: 1024,
}


@dataclass(frozen=True, slots=True)
class DialAttempt:
    """An address to dial. `expect` is the node that must respond there, or None for any node."""

    address: Address
    expect: str | None


@dataclass(slots=True)
class _Entry:
    """A candidate address and its dial history.

    `node_id` is None until the node at the address is known. The address is not dialed before `due`. `order` breaks
    ties in the ranking. `dialing_since` is None unless a dial is in flight.
    """

    address: Address
    source: AddressSource
    node_id: str | None
    is_on_local_subnet: bool
    order: float
    due: float
    announced_at: float
    failures: int = 0
    dialing_since: float | None = None

    def is_same_node_as(self, other: _Entry) -> bool:
        """Return whether both entries are known to lead to the same node."""
        return self.address == other.address or (self.node_id is not None and self.node_id == other.node_id)

    @property
    def rank(self) -> tuple[bool, bool, bool, AddressSource, float]:
        fresh = self.failures == 0
        return (
            self.source is not AddressSource.CONFIGURED,
            not fresh,
            not self.is_on_local_subnet,
            self.source,
            self.order,
        )


class Candidates:
    """The addresses that discovery may dial, with their priorities and retry times.

    `node_id` is this node's ID. Nodes for which `needs_no_dial` is true are not dialed. `now` is in seconds on any
    monotonic clock. `has_redialer` says whether a remembered address is still probed after it is dropped here.
    """

    def __init__(
        self,
        node_id: str,
        *,
        needs_no_dial: Callable[[str], bool],
        is_on_local_subnet: Callable[[str], bool],
        entropy: Entropy,
        has_redialer: bool = False,
    ) -> None:
        self._remembered_tries = MAX_REMEMBERED_TRIES if has_redialer else MAX_TRIES
        self._own_id = node_id
        self._needs_no_dial = needs_no_dial
        self._entropy = entropy
        self._entries: dict[DialAttempt, _Entry] = {}
        self._own_addresses: set[Address] = set()
        self._is_on_local_subnet = is_on_local_subnet
        self._last_start = -math.inf
        self._recheck_at = -math.inf  # All addresses that need no dial share this time, to wake the node only once.
        self.effort = DiscoveryEffort()
        self._count = 0
        self._network_changed_at = 0.0
        self._reachable: BoundedDict[str, None] = BoundedDict(_QUOTAS[AddressSource.MDNS])

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def dialing(self) -> int:
        return sum(entry.dialing_since is not None for entry in self._entries.values())

    @property
    def unresponsive_count(self) -> int:
        """The number of nodes that announce themselves on this network but have never been reachable on it.

        A node that was reachable, or that no longer announces itself, has stopped. That is not a network problem.
        """
        found = [
            e
            for e in self._entries.values()
            if e.source is AddressSource.MDNS and e.announced_at >= self._network_changed_at
        ]
        answering = {entry.node_id for entry in found if entry.failures < UNRESPONSIVE_THRESHOLD}
        failing = {entry.node_id for entry in found if entry.node_id} - answering
        return sum(node not in self._reachable and not self._needs_no_dial(node) for node in failing)

    def note_reachable(self, node_id: str) -> None:
        """Record that packets pass between this machine and that of `node_id` on the current network."""
        self._reachable[node_id] = None

    def note_goodbye(self, node_id: str) -> None:
        """Record that a node no longer announces itself. Its addresses stay, because anyone can forge a goodbye."""
        for entry in self._entries.values():
            if entry.node_id == node_id:
                entry.announced_at = -math.inf

    def leads_to_member(self, address: Address) -> bool:
        """Return whether the node that last answered at this configured address needs no dial, as when it is
        linked.
        """
        entry = self._entries.get(DialAttempt(address, None))
        return entry is not None and entry.node_id is not None and self._needs_no_dial(entry.node_id)

    def add(self, address: Address, source: AddressSource, node_id: str | None, *, now: float) -> None:
        """Add a hint that a node listens at `address`, whose port is 1 to 65535.

        `node_id` is None if it is unknown.
        """
        if (
            node_id == self._own_id
            or address in self._own_addresses
            or (source is AddressSource.MDNS and self.effort.dial_interval == math.inf)
        ):
            return
        # Each node at an address has its own entry, so that a false hint cannot replace a true one.
        key = DialAttempt(address, None if source is AddressSource.CONFIGURED else node_id)
        if (entry := self._entries.get(key)) is not None:
            entry.source = min(entry.source, source)
            entry.announced_at = now
            if source is not AddressSource.CONFIGURED:  # The node may have returned during a long backoff.
                entry.due = min(entry.due, now + RECHECK_DELAY)
        elif self._evict_to_fit(address.host, source, node_id):
            self._count += 1
            # Remembered addresses arrive newest first. The others are shuffled, so that nodes do not all dial the
            # same peer.
            order = float(self._count) if source is AddressSource.REMEMBERED else self._entropy.random()
            self._entries[key] = _Entry(
                address, source, node_id, self._is_on_local_subnet(address.host), order, now, now
            )

    def remove(self, address: Address, expect: str | None = None) -> None:
        """Forget an address of the node `expect`, or else a configured address."""
        self._entries.pop(DialAttempt(address, expect), None)

    def forget_hints(self) -> None:
        """Keep only the configured addresses. On another network, the others would lead to unrelated hosts."""
        self._entries = {key: e for key, e in self._entries.items() if e.source is AddressSource.CONFIGURED}

    def _evict_to_fit(self, host: str, source: AddressSource, node_id: str | None) -> bool:
        """Return whether the quotas allow another address, dropping a failing one of the same source if necessary."""
        if source is AddressSource.CONFIGURED:
            return self._count_from(source) < _QUOTAS[source]
        others = [entry for entry in self._entries.values() if entry.source is not AddressSource.CONFIGURED]
        if Counter(entry.address.host for entry in others)[host] >= MAX_PER_HOST:
            return False
        if sum(entry.node_id == node_id and entry.source is source for entry in others) >= MAX_PER_NODE:
            return False
        if self._count_from(source) < _QUOTAS[source]:
            return True
        failing = [e for e in others if e.source is source and e.failures and e.dialing_since is None]
        if failing:
            worst = max(failing, key=lambda entry: entry.failures)
            del self._entries[DialAttempt(worst.address, worst.node_id)]
        return bool(failing)

    def _count_from(self, source: AddressSource) -> int:
        return sum(entry.source is source for entry in self._entries.values())

    def on_network_changed(self, own: frozenset[Address], *, now: float) -> None:
        """Reset all failures after a network change or a resume from sleep.

        `own` has this machine's new addresses.
        """
        self._own_addresses = set(own)
        self._network_changed_at = now
        self._reachable.clear()
        for entry in self._entries.values():
            entry.is_on_local_subnet = self._is_on_local_subnet(entry.address.host)
            entry.failures = 0
            entry.due = min(entry.due, now)

    def next_attempt(self, *, now: float) -> DialAttempt | None:
        """Return the address to dial now, or None if none is due. Report the result with `failed` or `succeeded`."""
        if now < self._last_start + FAST_DIAL_INTERVAL or self.dialing >= MAX_DIALING:
            return None
        due = [(key, entry) for key, entry in self._waiting() if self._due(entry) <= now]
        for key, entry in sorted(due, key=lambda item: item[1].rank):
            if (
                self.effort.dial_interval > FAST_DIAL_INTERVAL
                and entry.source is AddressSource.MDNS
                and now > entry.announced_at + HINT_TTL
            ):
                del self._entries[key]
                continue
            later = self._not_before(entry, now)
            if later > now:
                entry.due = later
                continue
            entry.dialing_since = now
            self._last_start = now
            return key
        return None

    def _not_before(self, entry: _Entry, now: float) -> float:
        if entry.address in self._own_addresses or (entry.node_id is not None and self._needs_no_dial(entry.node_id)):
            if now >= self._recheck_at:
                self._recheck_at = now + RECHECK_DELAY
            return self._recheck_at
        dialing_since = [
            e.dialing_since
            for e in self._entries.values()
            if e.dialing_since is not None and e.is_same_node_as(entry)
        ]
        return max(dialing_since, default=-math.inf) + HEAD_START

    def next_time(self) -> float:
        """Return when to call `next_attempt` again, or infinity if that takes a finished dial or a new hint."""
        if self.dialing >= MAX_DIALING:
            return math.inf
        return min((self._due(entry) for _, entry in self._waiting()), default=math.inf)

    def _waiting(self) -> list[tuple[DialAttempt, _Entry]]:
        """Return the entries that can be dialed as soon as they are due."""
        announced = sum(e.source is AddressSource.MDNS for e in self._entries.values() if e.dialing_since is not None)
        skipped = AddressSource.MDNS if announced >= self.effort.max_concurrent_dials else None
        return [(key, e) for key, e in self._entries.items() if e.dialing_since is None and e.source is not skipped]

    def _due(self, entry: _Entry) -> float:
        pause = FAST_DIAL_INTERVAL if entry.source is AddressSource.CONFIGURED else self.effort.dial_interval
        return math.inf if pause == math.inf else max(entry.due, self._last_start + pause)

    def failed(self, attempt: DialAttempt, *, now: float) -> None:
        """Record that no node responded at the address, or that the wrong one did."""
        entry = self._entries.get(attempt)
        if entry is None:
            return
        entry.dialing_since = None
        entry.failures += 1
        max_tries = self._remembered_tries if entry.source is AddressSource.REMEMBERED else MAX_TRIES
        if entry.source is not AddressSource.CONFIGURED and entry.failures >= max_tries:
            del self._entries[attempt]
            return
        pause = min(MAX_RETRY_DELAY, FIRST_RETRY_DELAY * 2 ** min(entry.failures - 1, 10))
        entry.due = now + pause * (0.75 + self._entropy.random() / 2)

    def succeeded(self, attempt: DialAttempt, node_id: str, *, now: float) -> None:
        """Record that `node_id` responded at the address."""
        if node_id == self._own_id:
            self._own_addresses.add(attempt.address)
        entry = self._entries.get(attempt)
        if entry is not None:
            entry.dialing_since, entry.failures, entry.node_id = None, 0, node_id
            entry.due = now + RECHECK_DELAY
