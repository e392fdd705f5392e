"""Lists of directors: how a node hands its own on, and puts together that of another.

A list travels as the tags of its records, and only when it has changed. Records follow to who lacks them.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.errors import MalformedData
from p2pmods.protocol.identity.key import public_of_id
from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.membership.seats import rank
from p2pmods.protocol.roles.messages import MOST_LISTED, MOST_NAMED, TAG, Directors, ListDirectors, Listed, WhoDirects

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.protocol.identity.records import SignedRecord

_ROUNDS: Final = 6  # of one exchange: the tags, four times records, and once more for what changed meanwhile


def tag_of(raw: bytes) -> bytes:
    """A part of the record's signature, which nobody can choose."""
    return raw[-2 * TAG : -TAG]


def _split(tags: bytes) -> list[bytes]:
    return [tags[at : at + TAG] for at in range(0, len(tags), TAG)]


def _digest(tags: bytes) -> bytes:
    return hashlib.blake2b(tags, digest_size=TAG).digest()


def best(records: Iterable[SignedRecord]) -> list[SignedRecord]:
    """As many as a list may have."""
    records = list(records)
    return records if len(records) <= MOST_LISTED else sorted(records, key=lambda one: rank(one.record))[:MOST_LISTED]


class DirectorList:
    """`records` are those of directors, by their tags. `first` is the id of the one that is named first."""

    def __init__(self, records: Iterable[SignedRecord] = (), first: str = "") -> None:
        self.records = {tag_of(one.raw): one for one in best(records)}
        self._first = first
        self._tags = b"".join(sorted(self.records))
        self._digest = _digest(self._tags)

    def has(self, node: str) -> bool:
        key = public_of_id(node)
        return any(one.record.public_key == key for one in self.records.values())

    def answer(self, question: ListDirectors | WhoDirects) -> Listed | Directors:
        if isinstance(question, WhoDirects):
            named = sorted(self.records.values(), key=lambda one: one.record.node_id != self._first)
            return Directors(tuple([one.raw for one in named[:MOST_NAMED]]))
        wanted = [self.records[tag].raw for tag in _split(question.wanted) if tag in self.records]
        return Listed(None if question.digest == self._digest else self._tags, tuple(wanted))


class ListReader:
    """What one node has listed. `is_older`: it is asked as a node that knows no ListDirectors."""

    def __init__(self, *, is_older: bool) -> None:
        self.is_older = is_older
        self.list = DirectorList()
        self._told = b""  # the record of this node that it has
        self._tags: bytes | None = None
        self._found: dict[bytes, SignedRecord] = {}  # of the exchange under way
        self._lacking: list[bytes] = []
        self._rounds = 0

    def question(self, own: bytes) -> ListDirectors | WhoDirects:
        if self.is_older:
            return WhoDirects(own)
        record, self._told = None if own == self._told else own, own
        digest = b"" if self._tags is None else _digest(self._tags)
        return ListDirectors(record, digest, b"".join(self._lacking[:MOST_NAMED]))

    def take(self, answer: Listed | Directors, known: Mapping[bytes, SignedRecord]) -> bool:
        """Whether `list` is up to date now; if not, there is another question. `known` are records by their tags."""
        if isinstance(answer, Directors):
            self.list = DirectorList(_of_directors(answer.records))
            return True
        if answer.tags is None and not self._lacking:
            return True
        self._tags = self._tags if answer.tags is None else answer.tags
        self._found |= {tag_of(one.raw): one for one in _of_directors(answer.records)}
        self._rounds += 1
        have, tags = {**known, **self._found}, _split(self._tags or b"")
        self._lacking = [tag for tag in tags if tag not in have]
        if self._lacking and self._rounds < _ROUNDS:
            return False
        self.list = DirectorList(have[tag] for tag in tags if tag in have)
        self._found, self._lacking, self._rounds = {}, [], 0
        return True


def _of_directors(records: Iterable[bytes]) -> list[SignedRecord]:
    found = []
    for raw in records:
        with suppress(MalformedData):
            found.append(open_record(raw))
    return [one for one in found if one.record.is_director]
