"""Both sides of the exchange in which one node learns another's list of directors (see `machine.py`).

To keep polling cheap, a list is sent only when it has changed, and only as *tags*: 8-byte IDs of its records. The
requester then asks for the records that it lacks.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.key import public_key_from_id
from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.membership.director_seats import rank
from p2pmods.protocol.roles.messages import (
    MAX_LISTED,
    MAX_RECORDS,
    TAG_SIZE,
    Directors,
    LegacyListDirectors,
    ListDirectors,
    ListDirectorsReply,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.protocol.identity.records import SignedRecord

_MAX_ROUNDS: Final = 6  # requests in one exchange: one for the tags, four for records, and one for later changes


def record_tag(raw: bytes) -> bytes:
    """Return the tag of a signed record: a part of its signature, which the signer cannot choose."""
    return raw[-2 * TAG_SIZE : -TAG_SIZE]


def _split(tags: bytes) -> list[bytes]:
    return [tags[offset : offset + TAG_SIZE] for offset in range(0, len(tags), TAG_SIZE)]


def _digest(tags: bytes) -> bytes:
    return hashlib.blake2b(tags, digest_size=TAG_SIZE).digest()


def top_ranked(records: Iterable[SignedRecord]) -> list[SignedRecord]:
    """Return the highest-ranked records, as many as a list may contain."""
    records = list(records)
    return (
        records
        if len(records) <= MAX_LISTED
        else sorted(records, key=lambda signed: rank(signed.record))[:MAX_LISTED]
    )


class DirectorList:
    """A list of directors that this node can serve. `records` maps tags to records.

    `first` is the ID of the node that comes first in a response to LegacyListDirectors.
    """

    def __init__(self, records: Iterable[SignedRecord] = (), first: str = "") -> None:
        self.records = {record_tag(signed.raw): signed for signed in top_ranked(records)}
        self._first = first
        self._tags = b"".join(sorted(self.records))
        self._digest = _digest(self._tags)

    def has(self, node: str) -> bool:
        key = public_key_from_id(node)
        return any(signed.record.public_key == key for signed in self.records.values())

    def respond(self, request: ListDirectors | LegacyListDirectors) -> ListDirectorsReply | Directors:
        if isinstance(request, LegacyListDirectors):
            ordered = sorted(self.records.values(), key=lambda signed: signed.record.node_id != self._first)
            return Directors(tuple([signed.raw for signed in ordered[:MAX_RECORDS]]))
        wanted = [self.records[tag].raw for tag in _split(request.wanted) if tag in self.records]
        return ListDirectorsReply(None if request.digest == self._digest else self._tags, tuple(wanted))


class ListReader:
    """The requesting side of the exchange with one peer. `list` is the last list that was received in full.

    Set `is_legacy` for a peer that does not support ListDirectors.
    """

    def __init__(self, *, is_legacy: bool) -> None:
        self.is_legacy = is_legacy
        self.list = DirectorList()
        self._sent_record = b""  # the record of this node that the peer has been sent
        self._tags: bytes | None = None
        self._found: dict[bytes, SignedRecord] = {}  # records received in the current exchange
        self._missing_tags: list[bytes] = []
        self._rounds = 0

    def next_request(self, own_record: bytes) -> ListDirectors | LegacyListDirectors:
        """Return the next request to send. `own_record` is this node's signed record."""
        if self.is_legacy:
            return LegacyListDirectors(own_record)
        record, self._sent_record = None if own_record == self._sent_record else own_record, own_record
        digest = b"" if self._tags is None else _digest(self._tags)
        return ListDirectors(record, digest, b"".join(self._missing_tags[:MAX_RECORDS]))

    def receive(self, response: ListDirectorsReply | Directors, known: Mapping[bytes, SignedRecord]) -> bool:
        """Process a response. Return True if `list` is now current, or False if another request is needed.

        `known` maps tags to the records that this node already has.
        """
        if isinstance(response, Directors):
            self.list = DirectorList(_parse_directors(response.records))
            return True
        if response.tags is None and not self._missing_tags:
            return True
        self._tags = self._tags if response.tags is None else response.tags
        self._found |= {record_tag(signed.raw): signed for signed in _parse_directors(response.records)}
        self._rounds += 1
        have, tags = {**known, **self._found}, _split(self._tags or b"")
        self._missing_tags = [tag for tag in tags if tag not in have]
        if self._missing_tags and self._rounds < _MAX_ROUNDS:
            return False
        self.list = DirectorList(have[tag] for tag in tags if tag in have)
        self._found, self._missing_tags, self._rounds = {}, [], 0
        return True


def _parse_directors(records: Iterable[bytes]) -> list[SignedRecord]:
    """Return the records that are validly signed and have the director flag."""
    found = []
    for raw in records:
        with suppress(MalformedData):
            found.append(open_record(raw))
    return [signed for signed in found if signed.record.is_director]
