"""The table of links: which are kept, and who may make another one. Has no clock and no socket."""

from __future__ import annotations

import ipaddress
import sys
from collections import Counter
from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from p2pmods.protocol.wire.mux import IDLE

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.mesh.links.connection import Link
    from p2pmods.mesh.links.limits import LinkLimits


class InTable(Protocol):
    """What the table needs of a link."""

    peer: str
    is_dialler: bool
    began: float

    @property
    def is_usable(self) -> bool: ...
    @property
    def idle_since(self) -> float:
        """When its last request ended; math.inf while one is under way."""

    def end(self, reason: str) -> None: ...
    def retire(self, reason: str) -> None: ...


L = TypeVar("L", bound=InTable)


class LinkTable(Generic[L]):
    """Links by peer. When two nodes dial each other at once, both ends choose the same link to keep."""

    def __init__(self, node_id: str, limits: LinkLimits) -> None:
        self.pinned: frozenset[str] = frozenset()  # the peers whose links stay when they are idle
        self.silence = IDLE  # seconds after which a link is pinged
        self._idle_after = limits.idle
        self._limits = limits
        self._node_id = node_id
        self._all: dict[L, None] = {}
        self._current: dict[str, L] = {}

    def __iter__(self) -> Iterator[L]:
        return iter(list(self._all))

    def __len__(self) -> int:
        return len(self._all)

    @property
    def peers(self) -> int:
        """How many nodes have a link."""
        return len(self._current)

    def find(self, peer: str) -> L | None:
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
        """Add a connection whose peer is not known yet."""
        self._all[link] = None

    def admit(self, link: L) -> L | None:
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

    def remove(self, link: L) -> None:
        self._all.pop(link, None)
        if self._current.get(link.peer) is link:
            self.find(link.peer)

    def be_frugal(self, *, is_crowded: bool, is_leaf: bool) -> None:
        """In a crowd idle links are pinged seldom, and a leaf soon ends them."""
        self._idle_after = self._limits.idle_of_leaf if is_crowded and is_leaf else self._limits.idle
        self.silence = self._limits.silence_in_crowd if is_crowded else IDLE

    def tidy(self, seconds: float | None = None, *, now: float) -> None:
        """Close links that were idle for so long; by default for as long as they may be."""
        for link in self._idle(now - (self._idle_after if seconds is None else seconds)):
            link.retire("idle")

    def has_room(self) -> bool:
        """For one more link, if need be by `make_room`."""
        return len(self._all) < self._limits.links or self.make_room()

    def make_room(self) -> bool:
        """Close the link that has been idle longest; False when none is idle."""
        oldest = min(self._idle(sys.float_info.max), key=lambda link: link.idle_since, default=None)
        if oldest is not None:
            oldest.end("idle connection closed at the connection limit")
        return oldest is not None

    def _idle(self, since: float) -> list[L]:
        return [
            link for link in self._all if link.idle_since <= since and link.is_usable and link.peer not in self.pinned
        ]

    def _survivor(self, older: L, newer: L) -> L:
        if older.is_dialler is newer.is_dialler or newer.began - older.began > self._limits.same_moment:
            return newer  # a node dials again only if it has lost the older link, or will
        return min(older, newer, key=self._dialler_of)

    def _dialler_of(self, link: L) -> str:
        return self._node_id if link.is_dialler else link.peer


class Admission:
    """Limits accepted links."""

    def __init__(self, limits: LinkLimits, table: LinkTable[Link]) -> None:
        self._limits = limits
        self._table = table
        self._half_open: dict[Link, str] = {}  # with their address blocks; the oldest first
        self._links_by_block = Counter[str]()  # half-open ones included
        self._half_open_by_block = Counter[str]()  # those of them that are half-open

    @property
    def half_open(self) -> int:
        return len(self._half_open)

    def has_room(self, host: str) -> bool:
        """Whether to accept another connection from `host`."""
        block = block_of(host)
        if self._links_by_block[block] >= self._limits.links_per_address:
            return False
        if self._half_open_by_block[block] >= self._limits.half_open_per_address:
            return False
        return self._table.has_room()

    def enter(self, link: Link) -> None:
        """Count an accepted connection. When too many are half-open, the oldest of these is closed."""
        block = block_of(link.host)
        self._links_by_block[block] += 1
        self._half_open_by_block[block] += 1
        self._half_open[link] = block
        if len(self._half_open) > self._limits.half_open:
            oldest = next(iter(self._half_open))
            self.opened(oldest)
            oldest.end("too many incomplete handshakes")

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
