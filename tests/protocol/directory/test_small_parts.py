"""Unit tests of the directory's building blocks.

They cover bans, timers, the receive rate, the warm-up, capabilities, lease signatures and the address book.
"""

from __future__ import annotations

import math

import pytest

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.directory.bans import NETWORK_CHANGE_GRACE, SHORT_BAN_DURATION, BanList
from p2pmods.protocol.directory.home_selection import ColdStart
from p2pmods.protocol.directory.key_state import KeyTimers
from p2pmods.protocol.directory.lease import has_valid_signature, sign_lease
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import (
    CAPTIVE,
    FAILING,
    HAS_SUMDB,
    METERED,
    ORIGIN,
    PROXY,
    UPLOADS,
    Capabilities,
)
from p2pmods.protocol.directory.providers import AddressBook
from p2pmods.protocol.directory.slow_peer import ReceiveRate, SlowPeerDetector, SlowPeerLimits
from simulations.virtual.directory_cluster import member
from tests.protocol.directory.parts import ANN, BOB, FIRST, KEY, SECOND, changed


def test_ban_lasts_ten_minutes() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    bans.ban("ann", now=0)
    assert bans.avoided(now=599) == {"ann"}
    assert bans.avoided(now=600) == frozenset()


def test_second_ban_restarts_the_ten_minutes() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    for at in (0, 300):
        bans.ban("ann", now=at)
    bans.ban("bob", now=310)
    assert bans.avoided(now=700) == {"ann", "bob"}


def test_first_timeout_bans_for_20_seconds_and_the_next_for_ten_minutes() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    bans.ban("ann", now=0, timed_out=True)
    assert bans.avoided(now=19.9) == {"ann"}
    assert not bans.avoided(now=20)
    bans.ban("ann", now=30, timed_out=True)
    assert bans.avoided(now=629) == {"ann"}
    bans.ban("ann", now=1300, timed_out=True)
    assert not bans.avoided(now=1320)


def test_timeout_does_not_shorten_a_ban() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    bans.ban("ann", now=0)
    bans.ban("ann", now=1, timed_out=True)
    assert bans.avoided(now=599) == {"ann"}


def test_unban_resets_the_timeout_history() -> None:
    for unban in (BanList.unban_all, lambda bans, now: bans.unban("ann", now=now)):
        bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
        bans.ban("ann", now=0, timed_out=True)
        unban(bans, now=5)
        bans.ban("ann", now=50, timed_out=True)
        assert bans.avoided(now=69) == {"ann"}
        assert not bans.avoided(now=70)


def test_short_ban_expires_before_an_older_long_one() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    bans.ban("ann", now=0)
    bans.ban("bob", now=1, timed_out=True)
    assert bans.avoided(now=30) == {"ann"}


def test_node_is_unbanned_at_most_once_in_ten_minutes() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    bans.ban("ann", now=0)
    bans.unban("ann", now=10)
    assert not bans.avoided(now=10)
    bans.ban("ann", now=20)
    bans.unban("ann", now=30)
    assert bans.avoided(now=30) == {"ann"}
    bans.unban("ann", now=610)
    assert not bans.avoided(now=610)


def test_unban_without_a_ban_does_not_count() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    bans.unban("ann", now=0)
    bans.ban("ann", now=1)
    bans.unban("ann", now=2)
    assert not bans.avoided(now=2)


def test_unban_history_is_bounded() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    for number in range(1300):
        bans.ban(str(number), now=0)
        bans.unban(str(number), now=0)
    for again in ("0", "1299"):
        bans.ban(again, now=1)
        bans.unban(again, now=1)
    assert bans.avoided(now=1) == {"1299"}


def test_ban_for_bad_data_is_not_lifted() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    bans.ban("ann", now=0, sent_bad_data=True)
    bans.ban("ann", now=1)
    bans.unban("ann", now=2)
    assert bans.avoided(now=2) == {"ann"}
    assert bans.avoided(now=601) == frozenset()


def test_node_never_bans_itself() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    bans.ban("me", now=0)
    assert not bans.avoided(now=1)


def test_ban_list_is_bounded() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    for number in range(2000):
        bans.ban(str(number), now=0)
    assert len(bans.avoided(now=1)) == 1024
    assert "1999" in bans.avoided(now=1)


def test_key_timers_fire_once_at_the_earliest_time() -> None:
    timers = KeyTimers()
    timers.set_no_later(b"a", 5)
    timers.set_no_later(b"a", 3)
    timers.set_no_later(b"a", 9)
    timers.set_no_later(b"b", 4)
    assert timers.next() == 3
    assert timers.due(4) == [b"a", b"b"]
    assert timers.due(100) == []
    assert timers.next() == math.inf


def test_failed_fetcher_is_unbanned_at_most_once_in_ten_minutes() -> None:
    failed = BanList(duration=SHORT_BAN_DURATION)
    failed.unban("ann", now=0)  # without a ban, this does not use up the one unban
    for at, is_unbanned in ((1, True), (2, False), (600, False), (601, True)):
        failed.ban("ann", now=at)
        failed.ban("bob", now=at)
        failed.unban("ann", now=at)
        assert failed.is_banned("ann", now=at) != is_unbanned
        assert failed.is_banned("bob", now=at)


def test_failed_fetcher_is_banned_for_a_minute() -> None:
    failed = BanList(duration=SHORT_BAN_DURATION)
    failed.ban("ann", now=0)
    assert failed.is_banned("ann", now=59)
    assert len(failed.banned(now=59)) == 1
    assert not failed.is_banned("ann", now=60)
    assert len(failed.banned(now=60)) == 0


def test_since_last_ban_measures_from_the_latest_active_ban() -> None:
    failed = BanList(duration=SHORT_BAN_DURATION)
    assert failed.since_last_ban(now=5) == math.inf
    failed.ban("ann", now=0)
    failed.ban("bob", now=20)
    failed.ban("ann", now=10)
    assert failed.since_last_ban(now=25) == 5
    assert failed.since_last_ban(now=80) == math.inf


MIN_RATE = SlowPeerLimits().min_rate


def fetch_at(rate: int, *, seconds: int) -> ReceiveRate:
    receive_rate = ReceiveRate(SlowPeerLimits())
    for second in range(seconds + 1):
        receive_rate.fetched(rate, is_first=second == 0, now=second)
    return receive_rate


def test_uplink_counts_as_slow_for_a_minute() -> None:
    receive_rate = fetch_at(MIN_RATE // 2, seconds=8)
    assert receive_rate.is_uplink_slow(now=8)
    assert receive_rate.is_uplink_slow(now=67)
    assert not receive_rate.is_uplink_slow(now=68)


@pytest.mark.parametrize(("rate", "seconds"), [(MIN_RATE // 2, 4), (2 * MIN_RATE, 60)], ids=["too short", "fast"])
def test_short_or_fast_download_does_not_mark_the_uplink_slow(rate: int, seconds: int) -> None:
    assert not fetch_at(rate, seconds=seconds).is_uplink_slow(now=seconds)


def test_uplink_that_became_fast_no_longer_counts_as_slow() -> None:
    receive_rate = fetch_at(MIN_RATE // 2, seconds=8)
    for second in range(9, 15):
        receive_rate.fetched(2 * MIN_RATE, is_first=False, now=second)
    assert not receive_rate.is_uplink_slow(now=15)


def test_consecutive_small_zips_do_not_mark_the_uplink_slow() -> None:
    receive_rate = ReceiveRate(SlowPeerLimits())
    for second in range(60):
        receive_rate.fetched(30_000, is_first=True, now=second)
    assert not receive_rate.is_uplink_slow(now=60)


@pytest.mark.parametrize(("load", "has_other_transfers", "seconds"), [(1, True, 15), (4, True, 60), (4, False, 3)])
def test_zip_waits_longer_for_its_turn_under_load(load: int, has_other_transfers: bool, seconds: int) -> None:
    receive_rate = ReceiveRate(SlowPeerLimits(), lambda _now: load)
    detector, now = SlowPeerDetector(receive_rate, now=0), 0
    while now < detector.due(now=now):
        now += 1
        if has_other_transfers:
            receive_rate.received(2 * MIN_RATE, now=now)
    assert now == seconds


def test_warmup_ends_half_a_second_after_the_last_new_member() -> None:
    cold = ColdStart(started=10, limits=DirectoryLimits())
    assert cold.warmed_up_at() == 10.5
    cold.member_found(now=10.4)
    assert cold.warmed_up_at() == 10.9


def test_warmup_lasts_at_most_two_seconds() -> None:
    cold = ColdStart(started=10, limits=DirectoryLimits())
    cold.member_found(now=11.9)
    assert cold.warmed_up_at() == 12


def test_after_a_change_of_network_a_node_waits_for_its_first_link() -> None:
    cold = ColdStart(started=10, limits=DirectoryLimits())
    cold.network_changed(now=100, was_alone=False)
    assert cold.warmed_up_at() == 100 + DirectoryLimits().max_warmup_duration
    cold.on_connected()
    assert cold.warmed_up_at() == 100 + DirectoryLimits().warmup_quiet_period
    cold.member_found(now=101)
    assert cold.warmed_up_at() == 101 + DirectoryLimits().warmup_quiet_period


def test_no_warmup_without_a_mesh() -> None:
    cold = ColdStart(started=10, expects_peers=False, limits=DirectoryLimits())
    assert cold.warmed_up_at() == 10
    cold.network_changed(now=100, was_alone=True)
    assert cold.warmed_up_at() == 100


def test_network_change_restarts_the_warmup() -> None:
    cold = ColdStart(started=10, limits=DirectoryLimits())
    cold.network_changed(now=100, was_alone=True)
    assert cold.warmed_up_at() == 100.5
    cold.member_found(now=100.4)
    assert cold.warmed_up_at() == 100.9
    cold.member_found(now=101.9)
    assert cold.warmed_up_at() == 102


def test_only_bad_data_causes_a_ban_just_after_a_network_change() -> None:
    bans = BanList("me", grace=NETWORK_CHANGE_GRACE)
    bans.ban("ann", now=0)
    bans.ban("mallory", now=0, sent_bad_data=True)
    bans.unban_all(now=2)
    bans.ban("bob", now=11)
    assert bans.avoided(now=11) == {"mallory"}
    bans.ban("kim", now=11, sent_bad_data=True)
    bans.ban("eve", now=12)
    assert bans.avoided(now=12) == {"mallory", "kim", "eve"}


def test_complete_download_gets_time_for_verification() -> None:
    receive_rate = ReceiveRate(SlowPeerLimits())
    detector = SlowPeerDetector(receive_rate, now=0)
    detector.received(1, now=1)
    detector.complete(now=2)
    assert detector.due(now=16) == 17


def test_node_that_needs_a_relay_is_avoided_without_a_ban() -> None:
    relay_only: set[str] = {"bob"}
    bans = BanList("ann", lambda: frozenset(relay_only))
    bans.ban("bob", now=0)
    bans.ban("eve", now=0)
    assert bans.avoided(now=1) == {"bob", "eve"}
    assert bans.banned(now=1) == {"eve"}
    relay_only.clear()
    assert bans.avoided(now=1) == {"eve"}


@pytest.mark.parametrize("flag", [METERED, CAPTIVE, FAILING])
def test_metered_captive_or_failing_node_is_not_capable(flag: int) -> None:
    capable_flags = HAS_SUMDB | UPLOADS
    assert Capabilities(ORIGIN, capable_flags, None).is_capable
    assert not Capabilities(ORIGIN, capable_flags | flag, None).is_capable


def test_only_a_node_that_has_delivered_may_recover() -> None:
    capable_flags = HAS_SUMDB | UPLOADS
    assert Capabilities(PROXY, capable_flags | FAILING, 9).may_recover
    assert not Capabilities(PROXY, capable_flags | FAILING, None).may_recover
    assert not Capabilities(PROXY, capable_flags | FAILING | METERED, 9).may_recover
    assert not Capabilities(0, capable_flags | FAILING, 9).may_recover


def test_a_capable_node_fetches_verifies_and_shares() -> None:
    assert not Capabilities(0, HAS_SUMDB | UPLOADS, 1).is_capable
    assert not Capabilities(PROXY, HAS_SUMDB, 1).is_capable
    assert not Capabilities(PROXY, UPLOADS, 1).is_capable


def test_a_proxy_ranks_above_version_control_and_success_above_none() -> None:
    ranks = [
        Capabilities(*fields).rank for fields in ((ORIGIN, 0, 0), (PROXY, 0, None), (PROXY, 0, 50), (PROXY, 0, 1))
    ]
    assert ranks == sorted(ranks)


def test_lease_signature_covers_key_fetcher_home_and_token() -> None:
    terms = sign_lease(FIRST.key, KEY, ANN.id, bytes(16))
    assert has_valid_signature(terms, KEY)
    assert not has_valid_signature(terms, bytes(16))
    assert not has_valid_signature(changed(terms, fetcher=BOB.id), KEY)
    assert not has_valid_signature(changed(terms, home=SECOND.id), KEY)
    assert not has_valid_signature(changed(terms, token=b"\1" * 16), KEY)


def test_address_book_accepts_only_a_nodes_own_record() -> None:
    book = AddressBook(DirectoryLimits())
    book.add(ANN.id, ANN.record)
    with pytest.raises(MalformedData):
        book.add(BOB.id, ANN.record)
    with pytest.raises(MalformedData):
        book.add(BOB.id, BOB.record[:-1])
    assert book.get_many([ANN.id, BOB.id, ANN.id], 5) == (ANN.record,)


def test_the_address_book_is_bounded() -> None:
    book = AddressBook(DirectoryLimits(max_nodes=8))
    members = [member(number) for number in range(3)]
    for node in members:
        book.add(node.id, node.record)
    book.add(members[0].id, members[0].record)
    for number in range(3, 9):
        node = member(number)
        book.add(node.id, node.record)
    assert len(book) == 8
    assert book.get(members[0].id) is not None
    assert book.get(members[1].id) is None
