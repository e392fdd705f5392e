"""Dial-backs, and lists of directors."""

from __future__ import annotations

from typing import Final

import attrs

from p2pmods.protocol.identity.records import MAX_RECORD, Endpoint
from p2pmods.protocol.wire.codec import at_most, between, each, message

MOST_NAMED: Final = 64  # records in one answer
MOST_LISTED: Final = 256  # directors in one list: twice the seats
TAG: Final = 8  # bytes that stand for a record, or for a list


@message(10)
class DialBack:
    """Request: dial me at this port of the address you see me at. Answered by DialledBack."""

    port: int = attrs.field(validator=between(1, 65535))


@message(11)
class DialledBack:
    """Answer: the address where I reached you, None if I could not."""

    endpoint: Endpoint | None


@message(12)
class WhoDirects:
    """Request of or to a node that knows no ListDirectors. `record` is the asker's own. Answered by Directors."""

    record: bytes = attrs.field(validator=at_most(MAX_RECORD))


@message(13)
class Directors:
    """Answer: signed records of directors, the answering node's own first if it is one."""

    records: tuple[bytes, ...] = attrs.field(validator=each(MOST_NAMED, at_most(MAX_RECORD)))


@message(19)
class ListDirectors:
    """Request: which directors do you know? Answered by Listed.

    `record` is my own, None if you have it. `digest` is that of the list that I have from you, else empty. `wanted`
    are the tags of the records on it that I lack, one after the other.
    """

    record: bytes | None = attrs.field(validator=at_most(MAX_RECORD))
    digest: bytes = attrs.field(validator=at_most(TAG))
    wanted: bytes = attrs.field(validator=at_most(MOST_NAMED * TAG))


@message(31)
class Listed:
    """Answer: the tags of my list, None if you have it; and the records that you wanted."""

    tags: bytes | None = attrs.field(validator=at_most(MOST_LISTED * TAG))
    records: tuple[bytes, ...] = attrs.field(validator=each(MOST_NAMED, at_most(MAX_RECORD)))
