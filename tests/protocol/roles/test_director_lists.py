"""Tests of the exchange of director lists, including with a malicious peer."""

from __future__ import annotations

from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.roles.director_lists import DirectorList, ListReader, record_tag
from p2pmods.protocol.roles.messages import MAX_LISTED, MAX_RECORDS, LegacyListDirectors, ListDirectorsReply
from p2pmods.protocol.wire.codec import decode, encode
from simulations.virtual.directory_cluster import member

RECORDS = [open_record(member(number).record) for number in range(MAX_LISTED + 10)]
OWN_RECORD = b"the own record"


def exchange(reader, listed):
    """Run one exchange to completion, and return the number of bytes that it took."""
    size, is_done = 0, False
    while not is_done:
        request = encode(reader.next_request(OWN_RECORD))
        answer = encode(listed.respond(decode(request)))
        size, is_done = size + len(request) + len(answer), reader.receive(decode(answer), reader.list.records)
    assert reader.list.records == listed.records
    return size


def test_only_changes_are_transferred():
    reader = ListReader(is_legacy=False)
    assert exchange(reader, DirectorList(RECORDS[:128])) > 128 * len(RECORDS[0].raw)
    assert exchange(reader, DirectorList(RECORDS[:128])) < 20
    assert exchange(reader, DirectorList(RECORDS[1:129])) < 1300


def test_longest_list_arrives_whole_and_is_truncated_for_legacy_nodes():
    listed = DirectorList(RECORDS)
    assert len(listed.records) == MAX_LISTED
    exchange(ListReader(is_legacy=False), listed)
    assert len(listed.respond(LegacyListDirectors(OWN_RECORD)).records) == MAX_RECORDS


def test_exchange_ends_if_the_peer_withholds_listed_records():
    reader, genuine = ListReader(is_legacy=False), RECORDS[0]
    forged = genuine.raw[:10] + b"?" + genuine.raw[11:-16] + b"12345678" + genuine.raw[-8:]
    answer = ListDirectorsReply(record_tag(genuine.raw) + record_tag(forged) + b"odd", (genuine.raw, forged, b""))
    assert any(reader.receive(answer, {}) for _ in range(6))
    assert list(reader.list.records.values()) == [genuine]
