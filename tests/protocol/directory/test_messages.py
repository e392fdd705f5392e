"""Tests that the largest directory messages fit the size limit, and that invalid ones are rejected."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import MalformedData
from p2pmods.mesh.messages import MAX_LISTED_CLIENTS, Clients, ListClients
from p2pmods.protocol.directory.messages import (
    MAX_AGE,
    MAX_AVOIDED,
    MAX_BATCH,
    MAX_DELTAS,
    MAX_HOLDERS,
    MAX_LEAVES,
    MAX_LOOKUP_HOLDERS,
    MAX_LOOKUP_RECORDS,
    MAX_NAME,
    MAX_REPLICATE_FILES,
    MAX_RETRY_AFTER,
    MAX_ZIP_SIZE,
    ActiveDownload,
    Advert,
    AdvertAck,
    Claim,
    DirectorAdvert,
    FetchYourself,
    ForwardToHome,
    Grant,
    GrantIntent,
    GrantIntentReply,
    Holding,
    LeafAdvert,
    LeafFiles,
    Location,
    Lookup,
    LookupReply,
    Provider,
    Providers,
    Release,
    Renew,
    Replicate,
    ReplicateAck,
    RetryAfter,
    SignedLease,
    Stop,
    Wait,
)
from p2pmods.protocol.identity.records import MAX_RECORD
from p2pmods.protocol.wire.codec import MAX_INT, MAX_MESSAGE, decode, encode, registered
from simulations.virtual.directory_cluster import CAN_VERIFY
from tests.protocol.directory.parts import ANN, KEY, holding

NODE = ANN.id
HOLDER = Provider(NODE, bytes(32), MAX_ZIP_SIZE, MAX_AGE)
DOWNLOAD = ActiveDownload(NODE, bytes(16), MAX_ZIP_SIZE)
TERMS = SignedLease(NODE, bytes(16), NODE, bytes(64))
RECORD = bytes(MAX_RECORD)
NAME = "x" * MAX_NAME

LARGEST = [
    ListClients(),
    Clients((NODE,) * MAX_LISTED_CLIENTS),
    Claim(NAME, CAN_VERIFY, RECORD, (NODE,) * MAX_AVOIDED, bytes(16), True, NODE),
    Providers((HOLDER,) * MAX_HOLDERS, (RECORD,) * MAX_HOLDERS),
    Wait(DOWNLOAD, True, RECORD),
    Grant(TERMS),
    FetchYourself(2000),
    GrantIntent(KEY, TERMS, RECORD, bytes(16)),
    GrantIntentReply(TERMS, (HOLDER,) * MAX_HOLDERS, (RECORD,) * MAX_HOLDERS),
    Renew(KEY, TERMS, MAX_ZIP_SIZE, True, RECORD),
    Release(KEY, bytes(16), 3, holding()),
    Stop(KEY, bytes(16), DOWNLOAD, RECORD),
    Lookup((NAME,) * MAX_BATCH),
    LookupReply((Location((HOLDER,) * MAX_LOOKUP_HOLDERS, DOWNLOAD),) * MAX_BATCH, (RECORD,) * MAX_LOOKUP_RECORDS),
    Advert(bytes(8), MAX_INT - 1, True, RECORD, (holding(),) * MAX_DELTAS, (KEY,) * MAX_DELTAS),
    AdvertAck(bytes(8), MAX_INT),
    Replicate((NAME,) * MAX_REPLICATE_FILES),
    ReplicateAck(MAX_REPLICATE_FILES),
    LeafAdvert(bytes(8), MAX_INT - 1, True, RECORD, (holding(),) * MAX_DELTAS, (KEY,) * MAX_DELTAS),
    DirectorAdvert(bytes(8), MAX_INT - 1, True, RECORD, (), (), (LeafFiles(RECORD, (holding(),) * 6),) * MAX_LEAVES),
    RetryAfter(MAX_RETRY_AFTER),
    ForwardToHome(NODE, encode(Lookup((NAME,) * MAX_BATCH))),
]


@pytest.mark.parametrize("message", LARGEST, ids=lambda message: type(message).__name__)
def test_the_largest_of_each_message_fits(message: object) -> None:
    data = encode(message)
    assert len(data) <= MAX_MESSAGE
    assert decode(data) == message


def test_every_message_of_the_directory_is_tested_here() -> None:
    assert {type(m) for m in LARGEST} == {cls for number, cls in registered().items() if 40 <= number < 70}


REFUSED: list[tuple[str, list[Any]]] = [
    ("a holder with an invalid ID", [41, [["x" * 52, bytes(32), 1, 1]], []]),
    ("a long hash", [41, [[NODE, bytes(33), 1, 1]], []]),
    ("a size above the largest zip", [41, [[NODE, bytes(32), MAX_ZIP_SIZE + 1, 1]], []]),
    ("a negative size", [41, [[NODE, bytes(32), -1, 1]], []]),
    ("a negative age", [41, [[NODE, bytes(32), 1, -1]], []]),
    ("33 holders", [41, [[NODE, bytes(32), 1, 1]] * 33, []]),
    ("33 records", [41, [], [b""] * 33]),
    ("a record too long", [41, [], [bytes(MAX_RECORD + 1)]]),
    ("a short token", [42, [NODE, bytes(15), 0], False, None]),
    ("a flag that is a number", [42, [NODE, bytes(16), 0], 1, None]),
    ("a lease without a signature", [43, [NODE, bytes(16), NODE, b""]]),
    ("a retry delay that is too long", [58, MAX_RETRY_AFTER + 1]),
    ("a retry delay of zero", [58, 0]),
    ("too many leaves", [57, bytes(8), 0, True, b"", [], [], [[b"", []]] * (MAX_LEAVES + 1)]),
    ("a home with an invalid ID", [59, "ann", b""]),
    ("a long delay", [44, 2001]),
    ("a delay that is a float", [44, 1.0]),
    ("a module name too long", [40, "x" * (MAX_NAME + 1), [2, 3, 10], b"", [], None, False, None]),
    ("an upstream of an unknown class", [40, "a@v", [3, 3, 10], b"", [], None, False, None]),
    ("too many to avoid", [40, "a@v", [2, 3, 10], b"", [NODE] * 9, None, False, None]),
    ("an invalid ID to avoid", [40, "a@v", [2, 3, 10], b"", ["ann"], None, False, None]),
    ("a claimant with an invalid ID", [40, "a@v", [2, 3, 10], b"", [], None, False, "ann"]),
    ("a stalled token too long", [40, "a@v", [2, 3, 10], b"", [], bytes(17), False, None]),
    ("a field too many", [44, 1, 1]),
    ("a field too few", [45, KEY]),
    ("a short key", [48, KEY[1:], bytes(16), 0, None]),
    ("an unknown release reason", [48, KEY, bytes(16), 4, None]),
    ("65 modules", [50, ["a@v"] * 65]),
    ("a module too long in a lookup", [50, ["x" * (MAX_NAME + 1)]]),
    ("six holders in a location", [51, [[[[NODE, bytes(32), 1, 1]] * 6, None]], []]),
    ("65 locations", [51, [[[], None]] * 65, []]),
    ("25 records found", [51, [], [b""] * 25]),
    ("257 additions", [52, bytes(8), 0, True, b"", [[KEY, bytes(32), 1]] * 257, []]),
    ("257 removals", [52, bytes(8), 0, True, b"", [], [KEY] * 257]),
    ("a removed key too long", [52, bytes(8), 0, True, b"", [], [bytes(17)]]),
    ("a sequence number that would overflow", [52, bytes(8), MAX_INT, True, b"", [], []]),
    ("a short session", [53, bytes(7), 1]),
]


@pytest.mark.parametrize("fields", [fields for _, fields in REFUSED], ids=[label for label, _ in REFUSED])
def test_an_invalid_message_is_refused(fields: list[Any]) -> None:
    with pytest.raises(MalformedData):
        decode(msgpack.packb(fields))


@pytest.mark.slow
@given(st.sampled_from(LARGEST), st.integers(0, 4000), st.integers(1, 255))
def test_corrupted_message_decodes_or_raises_malformed_data(message: object, at: int, flip: int) -> None:
    data = bytearray(encode(message))
    data[at % len(data)] ^= flip
    try:
        decode(bytes(data))
    except MalformedData:
        return


def test_a_holding_is_bounded() -> None:
    with pytest.raises(ValueError):
        Holding(KEY, bytes(32), MAX_ZIP_SIZE + 1)
