"""Tests that the membership messages validate their fields, and that the documented example is correctly signed."""

from __future__ import annotations

import pytest

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.records import MAX_RECORD
from p2pmods.protocol.membership import messages
from p2pmods.protocol.membership.messages import (
    MAX_BUCKET_ITEMS,
    MAX_NEWS,
    Accusation,
    BucketContents,
    Gossip,
    Missing,
    News,
    Ping,
)
from p2pmods.protocol.wire.codec import decode, encode
from tests.protocol.documented_messages import EXAMPLES

ACCUSATION = Accusation(bytes(32), bytes(8), 1, bytes(32), bytes(64))


def test_the_example_accusation_is_signed() -> None:
    [gossip] = [decode(example.data) for example in EXAMPLES if example.name == "Gossip"]
    gossip.news.accusations[0].check()


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (lambda: Ping(bytes(7), bytes(32), b"", bytes(8), News()), "nonce"),
        (lambda: Ping(bytes(8), bytes(31), b"", bytes(8), News()), "sender"),
        (lambda: Ping(bytes(8), bytes(32), bytes(31), bytes(8), News()), "target"),
        (lambda: Ping(bytes(8), bytes(32), b"", bytes(9), News()), "digest"),
        (lambda: Ping(bytes(8), bytes(32), b"", bytes(8), News(), bytes(1101)), "padding"),
        (lambda: News((b"",) * (MAX_NEWS + 1)), "records"),
        (lambda: News((bytes(MAX_RECORD + 1),)), "records"),
        (lambda: News((), (ACCUSATION,) * (MAX_NEWS + 1)), "accusations"),
        (lambda: BucketContents(0, (b"",) * (MAX_BUCKET_ITEMS + 1), ()), "records"),
        (lambda: BucketContents(0, (bytes(MAX_RECORD + 1),), ()), "records"),
        (lambda: BucketContents(0, (), (ACCUSATION,) * (MAX_BUCKET_ITEMS + 1)), "accusations"),
        (lambda: BucketContents(1 << 64, (), ()), "covered"),
        (lambda: Missing((b"",) * (MAX_BUCKET_ITEMS + 1), ()), "records"),
        (lambda: Missing((bytes(MAX_RECORD + 1),), ()), "records"),
        (lambda: Missing((), (ACCUSATION,) * (MAX_BUCKET_ITEMS + 1)), "accusations"),
        (lambda: Accusation(bytes(32), bytes(8), -1, bytes(32), bytes(64)), "incarnation"),
        (lambda: Accusation(bytes(32), bytes(9), 1, bytes(32), bytes(64)), "session"),
        (lambda: messages.TableDigests(bytes(511), 0), "digests"),
        (lambda: messages.TableDigests(bytes(512), -1), "skip"),
    ],
)
def test_a_field_of_a_wrong_length_is_refused(make: object, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        make()  # type: ignore[operator]


def test_received_messages_are_bounded_too() -> None:
    fits = encode(Gossip(News((bytes(640),))))
    too_long = fits.replace(b"\xc5\x02\x80" + bytes(640), b"\xc5\x02\x81" + bytes(641))
    assert len(too_long) == len(fits) + 1
    with pytest.raises(MalformedData):
        decode(too_long)
