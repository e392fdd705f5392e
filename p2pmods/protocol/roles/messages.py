"""The messages for dial-backs (reachability checks) and for lists of directors. `machine.py` explains both."""

from __future__ import annotations

from typing import Final

from p2pmods.protocol.identity.records import MAX_RECORD, Endpoint
from p2pmods.protocol.wire.codec import at_most, between, checked, each, message

MAX_RECORDS: Final = 64  # records in one response
MAX_LISTED: Final = 256  # directors in one list: twice `Seats.maximum`
TAG_SIZE: Final = 8  # bytes in a record's short ID (see `record_tag`), and in a list's digest


@message(10)
class DialBack:
    """Request: dial the sender at this port, at the address that its link comes from.

    The response is DialBackReply.
    """

    port: int = checked(between(1, 65535))


@message(11)
class DialBackReply:
    """Response: the address at which the requester was reached, or None if the dial failed."""

    endpoint: Endpoint | None


@message(12)
class LegacyListDirectors:
    """Request: the legacy form of ListDirectors. `record` is the requester's own. The response is Directors."""

    record: bytes = checked(at_most(MAX_RECORD))


@message(13)
class Directors:
    """Response: the signed records of directors, starting with the responder's own if it is one."""

    records: tuple[bytes, ...] = checked(each(MAX_RECORDS, at_most(MAX_RECORD)))


@message(19)
class ListDirectors:
    """Request: which directors does the peer know? The response is ListDirectorsReply.

    `record` is the requester's own, or None if the peer already has it. `digest` identifies the list that the
    requester last received from this peer, or is empty. `wanted` is the concatenated tags of the records on that list
    that the requester lacks.
    """

    record: bytes | None = checked(at_most(MAX_RECORD))
    digest: bytes = checked(at_most(TAG_SIZE))
    wanted: bytes = checked(at_most(MAX_RECORDS * TAG_SIZE))


@message(31)
class ListDirectorsReply:
    """Response: the tags of the responder's list, or None if it is unchanged, and the requested records."""

    tags: bytes | None = checked(at_most(MAX_LISTED * TAG_SIZE))
    records: tuple[bytes, ...] = checked(each(MAX_RECORDS, at_most(MAX_RECORD)))
