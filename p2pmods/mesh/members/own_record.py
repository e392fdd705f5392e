"""This node's own signed record, and those of others: their addresses, and who is a seed."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.bounded_dict import BoundedDict
from p2pmods.protocol.identity.records import SEED, Endpoint, SignedRecord, open_record

if TYPE_CHECKING:
    from p2pmods.protocol.directory.providers import AddressBook
    from p2pmods.protocol.roles.machine import Roles

MEET_AGAIN: Final = 600.0  # seconds after which a new link to a known node counts as a new meeting
MAX_MET: Final = 1024
MAX_SEEDS: Final = 64


class OwnRecord:
    """`roles` signs it, and knows those of the directors."""

    def __init__(self, roles: Roles, book: AddressBook) -> None:
        self._roles = roles
        self._book = book
        self._met: BoundedDict[str, float] = BoundedDict(MAX_MET)  # times of the last new links
        self._seeds: BoundedDict[str, None] = BoundedDict(MAX_SEEDS)  # the latest last

    @property
    def record(self) -> SignedRecord:
        return self._roles.record

    @property
    def is_director(self) -> bool:
        return self._roles.is_director

    def set_addresses(self, endpoints: tuple[Endpoint, ...], flags: int) -> None:
        """See `Roles.moved`."""
        self._met.clear()
        self._roles.moved(endpoints, flags, now=trio.current_time())

    @property
    def seeds(self) -> frozenset[str]:
        """Nodes whose records say that they are seeds, the latest MAX_SEEDS."""
        return frozenset(self._seeds)

    def is_new_peer(self, node: str) -> bool:
        """Whether a new link to `node` counts as meeting a new node."""
        now = trio.current_time()
        last = self._met.get(node, -math.inf)
        self._met[node] = now
        return now - last >= MEET_AGAIN

    def know(self, record: SignedRecord) -> None:
        """Store a node's record, unless a newer one is known."""
        if self._book.hear(record):
            if record.record.flags & SEED:
                self._seeds[record.record.node_id] = None
            else:
                self._seeds.pop(record.record.node_id, None)

    def addresses(self, node: str) -> list[Endpoint]:
        """The known addresses of a node."""
        if (director := self._roles.directors.get(node)) is not None:
            return list(director.record.endpoints)
        raw = self._book.record_of(node)
        return [] if raw is None else list(open_record(raw).record.endpoints)
