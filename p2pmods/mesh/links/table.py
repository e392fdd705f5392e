"""The table of links, and who may make another one."""

from __future__ import annotations

import ipaddress
from collections import Counter
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.mesh.links.connection import Link
    from p2pmods.mesh.links.limits import LinkLimits


class LinkTable:
    """Links by peer. When two nodes dial each other at once, both ends choose the same link to keep."""

    def __init__(self, node_id: str, same_moment: float) -> None:
        self._same_moment = same_moment
        self._node_id = node_id
        self._all: dict[Link, None] = {}
        self._current: dict[str, Link] = {}

    def __iter__(self) -> Iterator[Link]:
        return iter(list(self._all))

    def __len__(self) -> int:
        return len(self._all)

    def find(self, peer: str) -> Link | None:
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

    def add(self, link: Link) -> None:
        """Add a connection whose peer is not known yet."""
        self._all[link] = None

    def admit(self, link: Link) -> Link | None:
        """The peer of `link` is authenticated. Returns the duplicate link that this side must close, if any."""
        rival = self.find(link.peer)
        if rival is None or rival is link:
            self._current[link.peer] = link
            return None
        survivor = self._survivor(rival, link)
        loser = rival if survivor is link else link
        self._current[link.peer] = survivor
        # If one side dialled both, that side alone closes one: the other may have seen them in another order.
        return loser if loser.is_dialler or survivor.is_dialler else None

    def remove(self, link: Link) -> None:
        self._all.pop(link, None)
        if self._current.get(link.peer) is link:
            self.find(link.peer)

    def _survivor(self, older: Link, newer: Link) -> Link:
        if older.is_dialler is newer.is_dialler or newer.began - older.began > self._same_moment:
            return newer  # a node dials again only if it has lost the older link, or will
        return min(older, newer, key=self._dialler_of)

    def _dialler_of(self, link: Link) -> str:
        return self._node_id if link.is_dialler else link.peer


class Admission:
    """Limits accepted links. `make_room` closes an idle link, or returns False when there is none."""

    def __init__(self, limits: LinkLimits, make_room: Callable[[], bool]) -> None:
        self._limits = limits
        self._make_room = make_room
        self._half_open: dict[Link, str] = {}  # with their address blocks; the oldest first
        self._links_by_block = Counter[str]()  # half-open ones included
        self._half_open_by_block = Counter[str]()  # those of them that are half-open

    @property
    def half_open(self) -> int:
        return len(self._half_open)

    def has_room(self, host: str, links: int) -> bool:
        """Whether to accept another connection from `host`, when the node has `links` links."""
        block = block_of(host)
        if self._links_by_block[block] >= self._limits.links_per_address:
            return False
        if self._half_open_by_block[block] >= self._limits.half_open_per_address:
            return False
        return links < self._limits.links or self._make_room()

    def enter(self, link: Link) -> None:
        """Count an accepted connection. When too many are half-open, the oldest of these is closed."""
        block = block_of(link.host)
        self._links_by_block[block] += 1
        self._half_open_by_block[block] += 1
        self._half_open[link] = block
        if len(self._half_open) > self._limits.half_open:
            oldest = next(iter(self._half_open))
            self.opened(oldest)
            oldest.end("too many connections that say nothing")

    def opened(self, link: Link) -> None:
        """The link is no longer half-open: the peer has proved its identity, or the link has ended."""
        block = self._half_open.pop(link, None)
        if block is not None:
            _decrement(self._half_open_by_block, block)

    def left(self, link: Link) -> None:
        """An accepted link has ended."""
        self.opened(link)
        _decrement(self._links_by_block, block_of(link.host))


def _decrement(counter: Counter[str], block: str) -> None:
    counter[block] -= 1
    if counter[block] <= 0:
        del counter[block]


def block_of(host: str) -> str:
    """The address block that one party is assumed to own: one IPv4 address, or an IPv6 /64."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return str(address.ipv4_mapped)
        return str(ipaddress.ip_network((address, 64), strict=False))
    return host
