"""Looks for absent members at the addresses where this node has met them.

A member that returns may be unable to dial this node, for example through a VPN's address translation, so a team
never gives up on one. Most members of a large team are absent, however, and on another network their addresses belong
to unrelated hosts. So the node probes a limited number of addresses in each round, all at once, and dials only those
that accept a connection.

One link is enough to learn of the other members. A node without any therefore probes more widely, but never on its
own subnet, where each probe is a broadcast.
"""

from __future__ import annotations

import math
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.mesh.links.tls_sockets import connect

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from p2pmods.mesh.discovery.interfaces import LocalAddresses
    from p2pmods.mesh.discovery.known_peers import KnownAddress
    from p2pmods.protocol.identity.records import Endpoint

ROUND_INTERVAL: Final = 40.0  # seconds; leaves time to connect within a minute
SETTLE_DELAY: Final = 5.0  # seconds from a network change or a lost link to an extra round
PROBE_TIMEOUT: Final = 1.8  # seconds; TCP repeats a lost packet once in this time
MAX_PROBING: Final = 64  # open sockets
MAX_LOCAL: Final = 12  # the likeliest addresses on this machine's subnets, which are in every round
MAX_ROUTED: Final = 24  # the same for other addresses
MAX_IN_TURN: Final = 4  # the remaining addresses in each round
MAX_WIDE: Final = 256  # further addresses in a round of a node that has no link


async def accepts_connections(endpoint: Endpoint) -> bool:
    """Return whether anything listens at `endpoint`. No data is sent."""
    with suppress(OSError):
        (await connect(endpoint)).close()
        return True
    return False


def source_host(endpoint: Endpoint) -> str:
    """Return the local address of the route to `endpoint`, or "" if there is none. No packet is sent."""
    family = socket.AF_INET6 if ":" in endpoint.host else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.connect((endpoint.host, endpoint.port))
        return str(sock.getsockname()[0])
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class RedialRules:
    """What the search for absent members needs from the mesh and the machine."""

    is_member: Callable[[str], bool]  # false for a CI job, which never returns
    has_departed: Callable[[str], bool]  # whether a node was revoked or has left
    link_host: Callable[[str], str | None]  # the remote address of the link to a node, if there is one
    may_probe_widely: Callable[[], bool]
    probe: Callable[[Endpoint], Awaitable[bool]] = accepts_connections
    source_host: Callable[[Endpoint], str] = source_host


class Redialer:
    """Probes the addresses that `absent` returns, likeliest first, and passes those that respond to `on_found`."""

    def __init__(
        self, rules: RedialRules, absent: Callable[[], list[KnownAddress]], on_found: Callable[[KnownAddress], None]
    ) -> None:
        self._rules = rules
        self._absent = absent
        self._on_found = on_found
        self._local_addresses: LocalAddresses | None = None
        self._has_moved = False
        self._lost: set[str] = set()  # the members whose links have ended since the last round
        self._turn = 0
        self._extra_round = trio.CancelScope()  # its deadline is the time of the next extra round

    def on_network_changed(self, local_addresses: LocalAddresses) -> None:
        self._local_addresses = local_addresses
        self._has_moved = True
        self._schedule_extra_round()

    def on_unlinked(self, node_id: str) -> None:
        """Look for this member soon, because it may have moved to another of its addresses."""
        self._lost.add(node_id)
        self._schedule_extra_round()

    def _schedule_extra_round(self) -> None:
        self._extra_round.deadline = min(self._extra_round.deadline, trio.current_time() + SETTLE_DELAY)

    async def run(self) -> None:
        """Probe until canceled. Call `on_network_changed` first."""
        due = math.inf
        while True:
            try:
                with self._extra_round:
                    await trio.sleep_until(due)
            finally:
                self._extra_round = trio.CancelScope()
            if self._has_moved or trio.current_time() >= due:
                due = next_tick(ROUND_INTERVAL)
                chosen = self._choose()
            else:
                chosen = [known for known in self._absent() if known.node_id in self._lost][:MAX_LOCAL]
            self._has_moved = False
            self._lost.clear()
            for start in range(0, len(chosen), MAX_PROBING):
                await self._probe_all(chosen[start : start + MAX_PROBING])

    def _choose(self) -> list[KnownAddress]:
        """Return the addresses for one round."""
        own = self._local_addresses
        assert own is not None
        local: list[KnownAddress] = []
        routed: list[KnownAddress] = []
        for known in self._absent():
            (local if own.is_on_local_subnet(known.endpoint.host) else routed).append(known)
        in_turn = self._take_turn(local[MAX_LOCAL:] + routed[MAX_ROUTED:])
        wide = routed[MAX_ROUTED:] if self._rules.may_probe_widely() else []
        # A subnet with a member's address is probably the office's, from which its other subnets can be reached.
        if not (self._has_moved and local):
            wide = [known for known in wide if self._is_behind_vpn(known.endpoint, own.vpn_addresses)]
        wide.sort(key=lambda known: known.age)
        return list(dict.fromkeys([*local[:MAX_LOCAL], *routed[:MAX_ROUTED], *in_turn, *wide[:MAX_WIDE]]))

    def _is_behind_vpn(self, endpoint: Endpoint, vpn_addresses: frozenset[str]) -> bool:
        return bool(vpn_addresses) and self._rules.source_host(endpoint) in vpn_addresses

    def _take_turn(self, addresses: list[KnownAddress]) -> list[KnownAddress]:
        start = self._turn if self._turn < len(addresses) else 0
        self._turn = start + MAX_IN_TURN
        return addresses[start : self._turn]

    async def _probe_all(self, addresses: Sequence[KnownAddress]) -> None:
        async def probe(known: KnownAddress) -> None:
            if await self._rules.probe(known.endpoint):
                self._on_found(known)

        with trio.move_on_after(PROBE_TIMEOUT):
            async with trio.open_nursery() as nursery:
                for known in addresses:
                    nursery.start_soon(probe, known)
