"""Decides which links to keep and which new connections to accept. This module uses no clock and no socket."""

from __future__ import annotations

import ipaddress
import sys
from collections import Counter
from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from p2pmods.protocol.wire.mux import IDLE_PING_INTERVAL

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.mesh.links.connection import Link
    from p2pmods.mesh.links.limits import LinkLimits


class TableLink(Protocol):
    """The interface that the table needs from a link."""

    peer: str
    is_dialer: bool
    created_at: float

    @property
    def is_usable(self) -> bool: ...
    @property
    def idle_since(self) -> float:
        """When the link's last request ended, or math.inf while one is in flight."""

    def end(self, reason: str) -> None: ...
    def retire(self, reason: str) -> None: ...


L = TypeVar("L", bound=TableLink)


class LinkTable(Generic[L]):
    """A node's links, indexed by peer. When two nodes dial each other at once, both choose the same link to keep."""

    def __init__(self, node_id: str, limits: LinkLimits) -> None:
        self.pinned: frozenset[str] = frozenset()  # peers whose links stay open when idle
        self.ping_interval = IDLE_PING_INTERVAL  # seconds of silence after which a link is pinged
        self._idle_timeout = limits.idle_timeout
        self._limits = limits
        self._node_id = node_id
        self._all: dict[L, None] = {}
        self._current: dict[str, L] = {}

    def __iter__(self) -> Iterator[L]:
        return iter(list(self._all))

    def __len__(self) -> int:
        return len(self._all)

    @property
    def peer_count(self) -> int:
        """The number of nodes that have a link."""
        return len(self._current)

    def find(self, peer: str) -> L | None:
        """Return the usable link to `peer`, or None."""
        link = self._current.get(peer)
        if link is None or link.is_usable:
            return link
        others = [other for other in self._all if other.peer == peer and other.is_usable]
        if others:
            self._current[peer] = others[-1]
            return others[-1]
        del self._current[peer]
        return None

    def linked(self) -> frozenset[str]:
        return frozenset(peer for peer, link in self._current.items() if link.is_usable)

    def add(self, link: L) -> None:
        """Add a connection whose peer is not authenticated yet."""
        self._all[link] = None

    def admit(self, link: L) -> None:
        """Index a link whose peer has been authenticated. If the peer has another link, choose the one to keep."""
        existing = self.find(link.peer)
        self._current[link.peer] = link if existing is None else self._survivor(existing, link)

    def duplicates(self, survivor: L) -> list[L]:
        """Return the other links to the peer of `survivor` that this side must close.

        If one side dialed both links, only that side closes one, because the other may have seen them in a different
        order.
        """
        others = (link for link in self._all if link.peer == survivor.peer and link is not survivor)
        return [link for link in others if link.is_usable and (link.is_dialer or survivor.is_dialer)]

    def remove(self, link: L) -> None:
        self._all.pop(link, None)
        if self._current.get(link.peer) is link:
            self.find(link.peer)

    def adapt_timeouts(self, *, is_crowded: bool, is_leaf: bool) -> None:
        """Adapt the timeouts to the cluster size.

        In a large cluster (`is_crowded`), pings are rare, and a leaf (a node that is not a director) closes idle
        links soon.
        """
        self._idle_timeout = self._limits.leaf_idle_timeout if is_crowded and is_leaf else self._limits.idle_timeout
        self.ping_interval = self._limits.crowded_ping_interval if is_crowded else IDLE_PING_INTERVAL

    def close_idle(self, seconds: float | None = None, *, now: float) -> None:
        """Close the links that have been idle for `seconds`, which defaults to the current idle timeout."""
        for link in self._idle(now - (self._idle_timeout if seconds is None else seconds)):
            link.retire("idle")

    def has_capacity(self) -> bool:
        """Return whether another link fits, evicting an idle one if necessary."""
        return len(self._all) < self._limits.max_links or self.evict_idle()

    def evict_idle(self) -> bool:
        """Close the link that has been idle longest. Return False if none is idle."""
        oldest = min(self._idle(sys.float_info.max), key=lambda link: link.idle_since, default=None)
        if oldest is not None:
            oldest.end("idle connection closed at the connection limit")
        return oldest is not None

    def _idle(self, since: float) -> list[L]:
        return [
            link for link in self._all if link.idle_since <= since and link.is_usable and link.peer not in self.pinned
        ]

    def _survivor(self, older: L, newer: L) -> L:
        if (
            older.is_dialer is newer.is_dialer
            or newer.created_at - older.created_at > self._limits.simultaneous_dial_window
        ):
            return newer  # A node dials again only if it has lost the older link or is about to.
        return min(older, newer, key=self._dialer_id)

    def _dialer_id(self, link: L) -> str:
        return self._node_id if link.is_dialer else link.peer


class Admission:
    """Enforces the limits on inbound connections, in total and per address block.

    A link is half-open from when it is accepted until its handshake is complete.
    """

    def __init__(self, limits: LinkLimits, table: LinkTable[Link]) -> None:
        self._limits = limits
        self._table = table
        self._half_open: dict[Link, str] = {}  # the address block of each half-open link, oldest first
        self._links_by_block = Counter[str]()  # includes half-open links
        self._half_open_by_block = Counter[str]()

    @property
    def half_open(self) -> int:
        return len(self._half_open)

    def has_capacity(self, host: str) -> bool:
        """Return whether to accept another connection from `host`."""
        block = address_block(host)
        if self._links_by_block[block] >= self._limits.max_links_per_address:
            return False
        if self._half_open_by_block[block] >= self._limits.max_half_open_per_address:
            return False
        return self._table.has_capacity()

    def add(self, link: Link) -> None:
        """Count an accepted connection. If too many are half-open, close the oldest of those."""
        block = address_block(link.host)
        self._links_by_block[block] += 1
        self._half_open_by_block[block] += 1
        self._half_open[link] = block
        if len(self._half_open) > self._limits.max_half_open:
            oldest = next(iter(self._half_open))
            self.opened(oldest)
            oldest.end("too many incomplete handshakes")

    def opened(self, link: Link) -> None:
        """Record that a link is no longer half-open, because its peer was authenticated or it has ended."""
        block = self._half_open.pop(link, None)
        if block is not None:
            _decrement(self._half_open_by_block, block)

    def remove(self, link: Link) -> None:
        """Record that an accepted link has ended."""
        self.opened(link)
        _decrement(self._links_by_block, address_block(link.host))


def _decrement(counter: Counter[str], block: str) -> None:
    counter[block] -= 1
    if counter[block] <= 0:
        del counter[block]


def address_block(host: str) -> str:
    """Return the address block that one party is assumed to control: an IPv4 address or an IPv6 /64."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return str(address.ipv4_mapped)
        return str(ipaddress.ip_network((address, 64), strict=False))
    return host
