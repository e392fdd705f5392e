"""This node's own signed record, and those of others: their addresses, and who is a seed."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.protocol.identity.records import SEED, Endpoint, SignedRecord, open_record
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from p2pmods.protocol.directory.providers import AddressBook
    from p2pmods.protocol.roles.machine import Roles

MAX_SEEDS: Final = 64


class OwnRecord:
    """`roles` signs it, and knows those of the directors."""

    def __init__(self, roles: Roles, book: AddressBook) -> None:
        self._roles = roles
        self._book = book
        self._seeds: BoundedDict[str, None] = BoundedDict(MAX_SEEDS)  # the latest last

    @property
    def record(self) -> SignedRecord:
        return self._roles.record

    @property
    def is_director(self) -> bool:
        return self._roles.is_director

    @property
    def seeds(self) -> frozenset[str]:
        """Nodes whose records say that they are seeds, the latest MAX_SEEDS."""
        return frozenset(self._seeds)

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
