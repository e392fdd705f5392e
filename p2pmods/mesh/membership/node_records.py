"""Looks up signed node records: this node's own, and those that give peers' addresses and identify seeds."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.protocol.identity.records import SEED, Endpoint, SignedRecord, open_record

if TYPE_CHECKING:
    from p2pmods.protocol.directory.providers import AddressBook
    from p2pmods.protocol.roles.machine import Roles

MAX_SEEDS: Final = 64


class NodeRecords:
    """This node's signed record and the known records of other nodes.

    `roles` signs this node's record and has those of the directors. `book` stores the rest.
    """

    def __init__(self, roles: Roles, book: AddressBook) -> None:
        self._roles = roles
        self._book = book
        self._seeds: BoundedDict[str, None] = BoundedDict(MAX_SEEDS)  # oldest first

    @property
    def record(self) -> SignedRecord:
        return self._roles.record

    @property
    def is_director(self) -> bool:
        return self._roles.is_director

    @property
    def seeds(self) -> frozenset[str]:
        """The nodes whose records say that they are seeds, limited to the latest MAX_SEEDS."""
        return frozenset(self._seeds)

    def learn(self, record: SignedRecord) -> None:
        """Store a node's record, unless a newer one is already known."""
        if self._book.add_relayed(record):
            if record.record.flags & SEED:
                self._seeds[record.record.node_id] = None
            else:
                self._seeds.pop(record.record.node_id, None)

    def addresses(self, node: str) -> list[Endpoint]:
        """Return the known addresses of a node."""
        if (director := self._roles.directors.get(node)) is not None:
            return list(director.record.endpoints)
        raw = self._book.get(node)
        return [] if raw is None else list(open_record(raw).record.endpoints)
