"""A list of directors gets from one node to another, and what a liar can do with that."""

from __future__ import annotations

from p2pmods.protocol.identity.records import open_record
from p2pmods.protocol.roles.director_lists import DirectorList, ListReader, tag_of
from p2pmods.protocol.roles.messages import MOST_LISTED, MOST_NAMED, Listed, WhoDirects
from p2pmods.protocol.wire.codec import decode, encode
from simulations.virtual.directory_cluster import member

RECORDS = [open_record(member(number).record) for number in range(MOST_LISTED + 10)]
OWN = b"the own record"


def exchange(reader, listed):
    """The bytes that it took."""
    size, is_done = 0, False
    while not is_done:
        question = encode(reader.question(OWN))
        answer = encode(listed.answer(decode(question)))
        size, is_done = size + len(question) + len(answer), reader.take(decode(answer), reader.list.records)
    assert reader.list.records == listed.records
    return size


def test_only_what_has_changed_travels():
    reader = ListReader(is_older=False)
    assert exchange(reader, DirectorList(RECORDS[:128])) > 128 * len(RECORDS[0].raw)
    assert exchange(reader, DirectorList(RECORDS[:128])) < 20
    assert exchange(reader, DirectorList(RECORDS[1:129])) < 1300


def test_the_longest_list_arrives_whole_and_older_nodes_get_what_they_take():
    listed = DirectorList(RECORDS)
    assert len(listed.records) == MOST_LISTED
    exchange(ListReader(is_older=False), listed)
    assert len(listed.answer(WhoDirects(OWN)).records) == MOST_NAMED


def test_who_lists_records_and_never_gives_them_is_asked_a_few_times():
    reader, true = ListReader(is_older=False), RECORDS[0]
    forged = true.raw[:10] + b"?" + true.raw[11:-16] + b"12345678" + true.raw[-8:]
    answer = Listed(tag_of(true.raw) + tag_of(forged) + b"odd", (true.raw, forged, b""))
    assert any(reader.take(answer, {}) for _ in range(6))
    assert list(reader.list.records.values()) == [true]
