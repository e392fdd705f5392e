"""Checks addresses named by other nodes before dialling them: a node of the swarm must answer a datagram there.

A record is signed by the node that it describes, but anybody can make a key and sign a stranger's address. With this
check the stranger gets short datagrams at most, no connections. Where no datagrams get through, a few addresses are
dialled unchecked.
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

PINGS: Final = (0.1, 0.2, 0.4)  # seconds to wait for the answer to each
SILENT_FOR: Final = 3.0  # seconds until an address that did not answer is probed again
MAX_KNOWN: Final = 2048  # addresses, in each of the two tables
SILENT_RATE: Final = 0.1  # unchecked dials a second where no datagram is ever answered, and
SILENT_BURST: Final = 32.0  # at once: a room full of nodes


class AddressCheck:
    """`presence` returns this node's current addresses."""

    def __init__(self, members: SwimDriver, presence: Callable[[], Presence]) -> None:
        self._members = members
        self._presence = presence
        self._reached: OrderedDict[Endpoint, float] = OrderedDict()  # times of the last link, and
        self._silent: OrderedDict[Endpoint, float] = (
            OrderedDict()
        )  # of the last probe without an answer; the latest last
        self._unanswered_dials = TokenBucket(SILENT_RATE, SILENT_BURST)

    def linked(self, host: str, endpoints: Iterable[Endpoint]) -> tuple[Endpoint, ...]:
        """There is a link to a node at `host` whose record has `endpoints`. Returns those that the link confirms."""
        own = tuple(endpoint for endpoint in endpoints if endpoint.host == host)
        for endpoint in own:
            _note(self._reached, endpoint)
            self._silent.pop(endpoint, None)
        return own

    def forget(self) -> None:
        """The network changed: forget all results."""
        self._reached.clear()
        self._silent.clear()
        self._members.machine.forget_addresses()

    async def may_dial(self, endpoint: Endpoint) -> bool:
        """Whether a node is known to be there, or answers within a second."""
        if endpoint in self._reached:
            return True
        if not self._can_be_neighbour(endpoint.host):
            return False
        if trio.current_time() >= self._silent.get(endpoint, -math.inf) + SILENT_FOR:
            for patience in PINGS:
                if await self._members.answers_at(endpoint, patience):
                    return True
            _note(self._silent, endpoint)
        if self._members.machine.is_answered or ipaddress.ip_address(endpoint.host).is_loopback:
            return False
        return self._unanswered_dials.take(now=trio.current_time())

    def _can_be_neighbour(self, host: str) -> bool:
        """Loopback and link-local addresses are valid only if this machine is in the same subnet."""
        address = ipaddress.ip_address(host)
        if not (address.is_loopback or address.is_link_local):
            return True
        return any(address in subnet for subnet in self._presence().subnets)


def _note(table: OrderedDict[Endpoint, float], endpoint: Endpoint) -> None:
    table[endpoint] = trio.current_time()
    table.move_to_end(endpoint)
    if len(table) > MAX_KNOWN:
        table.popitem(last=False)
