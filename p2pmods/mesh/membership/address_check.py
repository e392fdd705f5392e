"""Checks an address that another node supplied before it is dialed.

A record is signed by the node that it describes, but anyone can create a key and sign a third party's address. So a
node of the swarm must first answer a datagram at that address, and a third party receives at most a few short
datagrams and no connections. On networks that block all datagrams, a rate-limited number of addresses is dialed
unchecked.
"""

from __future__ import annotations

import ipaddress
import math
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.base.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.mesh.discovery.interfaces import LocalAddresses
    from p2pmods.mesh.membership.swim_driver import SwimDriver
    from p2pmods.protocol.identity.records import Endpoint

PING_TIMEOUTS: Final = (0.1, 0.2, 0.4)  # seconds to wait for the reply to each successive ping
REPROBE_DELAY: Final = 3.0  # seconds until an unresponsive address is probed again
MAX_REMEMBERED_ADDRESSES: Final = 2048  # addresses in each of the two tables
UNCHECKED_DIAL_RATE: Final = 0.1  # unchecked dials per second, on a network where no datagram is ever answered
UNCHECKED_DIAL_BURST: Final = 32.0  # unchecked dials at once; enough for a LAN full of nodes


class AddressCheck:
    """Decides whether an untrusted address may be dialed. `local_addresses` returns this node's current addresses."""

    def __init__(self, members: SwimDriver, local_addresses: Callable[[], LocalAddresses]) -> None:
        self._members = members
        self._local_addresses = local_addresses
        # when each address last had a link, oldest first
        self._confirmed: BoundedDict[Endpoint, float] = BoundedDict(MAX_REMEMBERED_ADDRESSES)
        # when each address last failed a probe, oldest first
        self._unresponsive: BoundedDict[Endpoint, float] = BoundedDict(MAX_REMEMBERED_ADDRESSES)
        self._unchecked_dials = TokenBucket(UNCHECKED_DIAL_RATE, UNCHECKED_DIAL_BURST)

    def confirm(self, host: str, endpoints: Iterable[Endpoint]) -> tuple[Endpoint, ...]:
        """Record a link to a node at `host` whose record lists `endpoints`. Return the endpoints that it confirms."""
        confirmed = tuple(endpoint for endpoint in endpoints if endpoint.host == host)
        for endpoint in confirmed:
            self._confirmed[endpoint] = trio.current_time()
            self._unresponsive.pop(endpoint, None)
        return confirmed

    def forget(self) -> None:
        """Forget all results, because the network has changed."""
        self._confirmed.clear()
        self._unresponsive.clear()
        self._members.machine.forget_addresses()

    async def may_dial(self, endpoint: Endpoint) -> bool:
        """Return whether `endpoint` may be dialed, because a node is known to listen there or answers a ping.

        If datagrams do not work on this network at all, also allow a rate-limited number of unanswered addresses.
        """
        if endpoint in self._confirmed:
            return True
        if not self._is_plausible(endpoint.host):
            return False
        if trio.current_time() >= self._unresponsive.get(endpoint, -math.inf) + REPROBE_DELAY:
            for timeout in PING_TIMEOUTS:
                if await self._members.responds_at(endpoint, timeout):
                    return True
            self._unresponsive[endpoint] = trio.current_time()
        if self._members.machine.datagrams_work or ipaddress.ip_address(endpoint.host).is_loopback:
            return False
        return self._unchecked_dials.take(now=trio.current_time())

    def _is_plausible(self, host: str) -> bool:
        """Return False for a loopback or link-local address, unless this machine is in the same subnet."""
        address = ipaddress.ip_address(host)
        if not (address.is_loopback or address.is_link_local):
            return True
        return any(address in subnet for subnet in self._local_addresses().subnets)
