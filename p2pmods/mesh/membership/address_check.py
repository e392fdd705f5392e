"""Checks an address that another node supplied before it is dialed.

A record is signed by the node that it describes, but anyone can create a key and sign a third party's address. So a
node of the swarm must first answer a datagram at that address, and a third party receives at most a few short
datagrams and no connections. On networks that block all datagrams, a rate-limited number of addresses is dialed
unchecked.
"""

from __future__ import annotations

import ipaddress
import math
from collections import OrderedDict
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.mesh.discovery.interfaces import Presence
    from p2pmods.mesh.membership.swim_driver import SwimDriver
    from p2pmods.protocol.identity.records import Endpoint

PINGS: Final = (0.1, 0.2, 0.4)  # seconds to wait for the reply to each successive ping
SILENT_FOR: Final = 3.0  # seconds until an unresponsive address is probed again
MAX_KNOWN: Final = 2048  # addresses in each of the two tables
SILENT_RATE: Final = 0.1  # unchecked dials per second, on a network where no datagram is ever answered
SILENT_BURST: Final = 32.0  # unchecked dials at once; enough for a LAN full of nodes


class AddressCheck:
    """Decides whether an untrusted address may be dialed. `local_addresses` returns this node's current addresses."""

    def __init__(self, members: SwimDriver, presence: Callable[[], Presence]) -> None:
        self._members = members
        self._presence = presence
        self._reached: OrderedDict[Endpoint, float] = OrderedDict()  # when each address last had a link, oldest first
        # when each address last failed a probe, oldest first
        self._silent: OrderedDict[Endpoint, float] = OrderedDict()
        self._unanswered_dials = TokenBucket(SILENT_RATE, SILENT_BURST)

    def linked(self, host: str, endpoints: Iterable[Endpoint]) -> tuple[Endpoint, ...]:
        """Record a link to a node at `host` whose record lists `endpoints`. Return the endpoints that it confirms."""
        confirmed = tuple(endpoint for endpoint in endpoints if endpoint.host == host)
        for endpoint in confirmed:
            _note(self._reached, endpoint)
            self._silent.pop(endpoint, None)
        return confirmed

    def forget(self) -> None:
        """Forget all results, because the network has changed."""
        self._reached.clear()
        self._silent.clear()
        self._members.machine.forget_addresses()

    async def may_dial(self, endpoint: Endpoint) -> bool:
        """Return whether a node is known to listen at `endpoint`, or answers a ping there within a second."""
        if endpoint in self._reached:
            return True
        if not self._can_be_neighbour(endpoint.host):
            return False
        if trio.current_time() >= self._silent.get(endpoint, -math.inf) + SILENT_FOR:
            for timeout in PINGS:
                if await self._members.answers_at(endpoint, timeout):
                    return True
            _note(self._silent, endpoint)
        if self._members.machine.is_answered or ipaddress.ip_address(endpoint.host).is_loopback:
            return False
        return self._unanswered_dials.take(now=trio.current_time())

    def _can_be_neighbour(self, host: str) -> bool:
        """Return False for a loopback or link-local address, unless this machine is in the same subnet."""
        address = ipaddress.ip_address(host)
        if not (address.is_loopback or address.is_link_local):
            return True
        return any(address in subnet for subnet in self._presence().subnets)


def _note(table: OrderedDict[Endpoint, float], endpoint: Endpoint) -> None:
    table[endpoint] = trio.current_time()
    table.move_to_end(endpoint)
    if len(table) > MAX_KNOWN:
        table.popitem(last=False)
