"""The table of a team's catalogs accepts only what a member signed, within its quota."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.replication import catalogs
from p2pmods.protocol.replication.catalogs import CATALOG_TTL, Catalogs, ProjectSet, keepers, within_quota
from p2pmods.protocol.replication.messages import MAX_SETS
from p2pmods.protocol.replication.needs import MAX_NEEDS, Need, parse_need
from p2pmods.protocol.wire.codec import encode, evolve

NOW = 1_800_000_000
ANN, BOB = (Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32) for number in (1, 2))
H1 = "h1:" + "A" * 43 + "="


def project(*numbers):
    return ProjectSet.of(Need(f"example.org/m@v1.{number}.0.zip", size=100) for number in numbers)


def table(team="office"):
    return Catalogs(team, b"12345678")


def signed(key, *sets, now=NOW, team="office", tag="tag"):
    own = table(team)
    own.announce(key, tag, "", {bytes([1, n]) * 4: item for n, item in enumerate(sets)}, sets, now=now)
    return own.members[node_id(key)]


def test_newer_catalog_replaces_the_older_one_and_frees_its_sets():
    known = table()
    known.add(signed(ANN, project(1)), [project(1)], now=NOW)
    cursor = known.cursor
    known.add(signed(BOB, project(1)), [], now=NOW)
    assert [item.node for item in known.changes_since(cursor).versions] == [node_id(BOB)]
    assert len(known.changes_since(evolve(cursor, epoch=bytes(8))).versions) == 2
    for key in (ANN, BOB):
        known.add(signed(key, project(2), now=NOW + 1), [project(2)], now=NOW)
    known.add(signed(ANN, project(1)), [project(1)], now=NOW)  # a replay
    assert list(known.sets.values()) == [project(2)]


def test_last_good_catalog_stays_if_a_set_is_missing():
    known = table()
    known.add(signed(ANN, project(1)), [project(1)], now=NOW)
    with pytest.raises(MalformedData, match="missing"):
        known.add(signed(ANN, project(2), now=NOW + 1), [], now=NOW)
    assert list(known.sets.values()) == [project(1)]


def test_changed_catalog_and_that_of_another_team_are_rejected():
    catalog = signed(ANN, project(1))
    table().check(catalog)
    with pytest.raises(MalformedData, match="signature"):
        table().check(evolve(catalog, announcement=evolve(catalog.announcement, node=node_id(BOB))))
    with pytest.raises(MalformedData, match="another team"):
        table("lab").check(catalog)


def test_catalog_expires_after_thirty_days_unless_it_is_renewed():
    known, sets = table(), {b"12345678": project(1)}
    known.announce(ANN, "tag", "", sets, [], now=NOW)
    known.add(signed(BOB, project(2)), [project(2)], now=NOW)
    cursor = known.cursor
    known.announce(ANN, "tag", "", sets, [], now=NOW + 3600)
    assert known.cursor == cursor
    known.announce(ANN, "tag", "", sets, [], now=NOW + 2 * 86400)
    known.expire(now=NOW + CATALOG_TTL)
    assert (list(known.members), list(known.sets.values())) == ([node_id(ANN)], [project(1)])
    assert not known.wants(node_id(BOB), NOW, now=NOW + CATALOG_TTL)
    assert not known.wants(node_id(BOB), NOW + 2 * 86400, now=NOW), "it would never expire"


def test_announcement_is_news_after_the_clock_was_wrong():
    known = table()
    for number, (now, serial) in enumerate(
        [(NOW, NOW), (NOW - 100, NOW + 1), (2 * NOW, 2 * NOW), (NOW + 5, NOW + 5)]
    ):
        known.announce(ANN, "tag", "", {b"12345678": project(number)}, [], now=now)
        assert known.members[node_id(ANN)].announcement.serial == serial


def test_a_million_files_are_rejected_before_any_is_downloaded():
    summary = evolve(signed(ANN, project(1)).announcement.sets[0], count=MAX_NEEDS)
    announcement = evolve(signed(ANN).announcement, sets=(summary,) * 50)
    signature = catalogs.sign(ANN, "catalog", catalogs.encode_part(announcement))
    with pytest.raises(MalformedData, match="too many files"):
        table().check(evolve(signed(ANN), announcement=announcement, signature=signature))


def test_each_member_and_the_whole_team_have_a_quota(monkeypatch):
    monkeypatch.setattr(catalogs, "MEMBER_QUOTA", (6, 3))
    monkeypatch.setattr(catalogs, "TEAM_QUOTA", (10, 5))
    known, overlapping, distinct = table(), (project(1, 2, 3), project(1, 2)), (project(4, 5), project(6, 7))
    known.add(signed(ANN, *overlapping), overlapping, now=NOW)
    with pytest.raises(MalformedData, match="its member"):
        known.add(signed(BOB, *distinct), distinct, now=NOW)
    with pytest.raises(MalformedData, match="the team"):
        known.add(signed(BOB, project(4, 5, 6)), [project(4, 5, 6)], now=NOW)
    assert within_quota({b"a": distinct[0], b"empty": project(), b"b": distinct[1]}) == {b"a": distinct[0]}


def test_largest_catalog_fits_in_a_message():
    known, many = table(), [project(number) for number in range(5000)]
    sets = within_quota({number.to_bytes(8): item for number, item in enumerate(many)})
    known.announce(ANN, "t" * 16, "windows-amd64", sets, many, now=NOW)
    assert len(sets) == MAX_SETS
    assert len(encode(known.members[node_id(ANN)])) > 32_000


def test_claims_from_before_a_rotation_do_not_count():
    members = {"ann": signed(ANN, project(1), tag="old"), "bob": signed(BOB, project(1), tag="new")}
    assert keepers(members, "new") == {project(1).prefix: {"bob"}}


@pytest.mark.parametrize(
    "line",
    [
        "",
        "example.org/m@v1.0.0.info 1 ",
        "example.org/m@master.zip 1 ",
        "../../etc@v1.0.0.zip 1 ",
        "example.org/m@v1.0.0.zip -1 ",
        "example.org/m@v1.0.0.zip 99999999999 ",
        "example.org/m@v1.0.0.zip 1 h1:short",
        f"example.org/{'m' * 600}@v1.0.0.zip 1 ",
    ],
)
def test_invalid_need_is_rejected(line):
    with pytest.raises(MalformedData):
        parse_need(line)


@given(st.text(max_size=6), st.integers(0, 80))
def test_damaged_need_is_rejected_or_round_trips(text, at):
    line = f"example.org/m@v1.0.0.mod 12 {H1}"
    try:
        need = parse_need(line[:at] + text + line[at:])
    except MalformedData:
        assert text
    else:
        assert parse_need(need.line.decode()[:-1]) == need
        assert str(need.key) == need.name


@pytest.mark.slow
@given(st.lists(st.sets(st.integers(0, 20), min_size=1), min_size=2, max_size=2), st.integers(0, 20))
def test_holders_of_a_version_are_the_members_that_announce_or_keep_it(numbers, wanted):
    known, (first, second) = table(), (project(*some) for some in numbers)
    known.announce(ANN, "tag", "", {b"1" * 8: first, b"2" * 8: second}, [], now=NOW)
    known.announce(BOB, "tag", "", {}, [second], now=NOW)
    has_it = {node_id(ANN): wanted in numbers[0] | numbers[1], node_id(BOB): wanted in numbers[1]}
    assert known.holders(ModuleVersion("example.org/m", f"v1.{wanted}.0")) == list(filter(has_it.get, has_it))


@pytest.mark.parametrize(("limit", "value"), [("TEAM_QUOTA", (1, 1)), ("MAX_MEMBERS", 1)])
def test_expired_catalogs_make_room_for_current_ones(monkeypatch, limit, value):
    monkeypatch.setattr(catalogs, limit, value)
    known, later = table(), NOW + CATALOG_TTL
    known.add(signed(ANN, project(1)), [project(1)], now=NOW)
    known.expire(now=later)
    known.add(signed(BOB, project(2), now=later), [project(2)], now=later)
    assert (list(known.members), known.expired, known.expired_sets) == ([node_id(BOB)], {}, {})
