"""Tests of who gets a lease, and of what forged or invalid messages cost in upstream downloads and time."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING

import pytest

from p2pmods.protocol.directory.lease import sign_lease
from p2pmods.protocol.directory.messages import (
    DONE,
    FAILED,
    FAILING,
    HAS_SUMDB,
    LEFT,
    ORIGIN,
    PROXY,
    STOPPED,
    UPLOADS,
    ActiveDownload,
    Capabilities,
    FetchYourself,
    Grant,
    Holder,
    LookupReply,
    Providers,
    Release,
    Renew,
    Stop,
    Wait,
)
from simulations.virtual.directory_cluster import ABLE, MODULE, VirtualRoom
from tests.protocol.directory.parts import (
    ANN,
    BOB,
    DAN,
    EVE,
    FAY,
    FIRST,
    KEY,
    SECOND,
    THIRD,
    a_claim,
    changed,
    holding_of,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.protocol.directory.messages import SignedLease
    from simulations.virtual.directory_node import RoomMember

TAKES = 10.0  # seconds to download a zip from the upstream
NO_DELAY = pytest.approx(TAKES, abs=0.5)  # nobody waited for anything but that download
HOMES = (FIRST, SECOND, THIRD)
TOKEN = b"t" * 16


@pytest.fixture
def room() -> VirtualRoom:
    cluster = VirtualRoom(8)
    cluster.upstream_takes, cluster.directors = TAKES, frozenset(one.id for one in HOMES)
    cluster.tell_all()
    return cluster


def get(room: VirtualRoom, *who: RoomMember, module: str = MODULE) -> float:
    """Have the nodes claim the zip in quick succession, and return the seconds until all have it."""
    started = room.network.now
    begin(room, *who, module=module)
    room.network.run_until(lambda: all(has(room, one, module) for one in who), within=200)
    return room.network.now - started


def begin(room: VirtualRoom, *who: RoomMember, module: str = MODULE) -> None:
    for one in who:
        room.want([one.id], module)
        room.network.run(0.02)


def has(room: VirtualRoom, one: RoomMember, module: str = MODULE) -> bool:
    return room.downloads(module)[one.id].got == room.size


def lease_of(room: VirtualRoom, one: RoomMember) -> SignedLease:
    held = room.downloads()[one.id].claimant.owned_lease
    assert held is not None
    return held.terms


def tell_homes(room: VirtualRoom, sender: RoomMember, message: object) -> None:
    for home in HOMES:
        room.send(sender.id, home.id, message)
    room.network.run(0.01)


def falls_silent(room: VirtualRoom, one: RoomMember) -> None:
    room.link_breaks_after = 60
    room.network.crash(one.id)


def another_at_first(room: VirtualRoom) -> str:
    """Return another module that has the same first home."""
    return next(name for n in count() if room.homes(name := f"a.com/m{n}@v1.0.0")[0] == FIRST.id)


def copies_for_two(room: VirtualRoom, first: RoomMember, module: str = MODULE) -> int:
    """Have `first` and then Fay get the zip. Return 1 if `first` downloaded it for both, and 2 otherwise."""
    before = room.copies()
    get(room, first, FAY, module=module)
    return room.copies() - before


# Who becomes the fetcher.


@pytest.mark.parametrize(
    ("ability", "copies"),
    [
        (ABLE, 1),
        (Capabilities(0, HAS_SUMDB | UPLOADS, None), 2),
        (Capabilities(PROXY, HAS_SUMDB | UPLOADS | FAILING, None), 2),
        (Capabilities(PROXY, HAS_SUMDB | UPLOADS | FAILING, 40), 1),
    ],
    ids=["able", "without an upstream", "never delivered", "may recover"],
)
def test_nobody_waits_for_a_node_that_cannot_fetch(room: VirtualRoom, ability: Capabilities, copies: int) -> None:
    room.member(ANN.id).ability = ability
    assert copies_for_two(room, ANN) == copies


@pytest.mark.parametrize(("later", "copies"), [(11, 2), (71, 1)])
def test_fetcher_that_vanished_gets_no_lease_for_a_minute(room: VirtualRoom, later: int, copies: int) -> None:
    begin(room, ANN)
    room.network.crash(ANN.id)
    room.network.restart(ANN.id)
    room.network.run(later)
    assert copies_for_two(room, ANN, another_at_first(room)) == copies


@pytest.mark.parametrize(("how", "copies"), [(FAILED, 2), (STOPPED, 1), (LEFT, 1)])
def test_only_a_failure_counts_against_a_fetcher_and_only_for_that_zip(
    room: VirtualRoom, how: int, copies: int
) -> None:
    begin(room, ANN)
    tell_homes(room, ANN, Release(KEY, lease_of(room, ANN).token, how))
    room.network.crash(ANN.id)
    room.network.restart(ANN.id)
    assert copies_for_two(room, ANN) == copies
    assert copies_for_two(room, ANN, another_at_first(room)) == 1


def test_claimant_that_vanished_before_its_first_renewal_is_not_banned(room: VirtualRoom) -> None:
    room.send(ANN.id, FIRST.id, a_claim(ANN))
    room.network.run(3.1)
    assert get(room, ANN, FAY) == NO_DELAY
    assert room.copies() == 1


def test_unconfirmed_lease_expires_after_three_seconds(room: VirtualRoom) -> None:
    room.send(EVE.id, FIRST.id, a_claim(EVE))
    falls_silent(room, EVE)
    room.network.run(3.1)
    assert get(room, ANN, BOB) == NO_DELAY


def test_a_fetcher_that_was_only_slow_may_fetch_other_zips(room: VirtualRoom) -> None:
    room.member(ANN.id).download.rate = 1000
    begin(room, ANN)
    assert get(room, BOB, EVE) < 35
    room.member(ANN.id).download.rate = room.size
    assert copies_for_two(room, ANN, another_at_first(room)) == 1


@pytest.mark.parametrize(("later", "copies"), [(1, 2), (11, 1)])
def test_after_two_failures_all_fetch_alone_for_ten_seconds(room: VirtualRoom, later: int, copies: int) -> None:
    for one in (ANN, BOB):
        begin(room, one)
        tell_homes(room, one, Release(KEY, lease_of(room, one).token, FAILED))
        room.kill(one.id)
    room.network.run(later)
    assert copies_for_two(room, EVE) == copies


def test_stalled_fetcher_is_replaced_by_the_most_capable_waiter(room: VirtualRoom) -> None:
    room.member(ANN.id).download.rate = 0
    room.member(BOB.id).ability, room.member(BOB.id).download.rate = Capabilities(ORIGIN, ABLE.flags, 1), 100_000
    begin(room, ANN)
    assert get(room, BOB, EVE) < 9 + TAKES


def test_a_fetcher_that_restarts_gets_its_lease_again(room: VirtualRoom) -> None:
    begin(room, ANN)
    room.network.crash(ANN.id)
    room.network.restart(ANN.id)
    assert get(room, ANN, BOB) == NO_DELAY
    assert room.copies() == 1


# Forged notices and claims.

FORGED = {
    "a wrong signature": changed(sign_lease(SECOND.key, KEY, EVE.id, TOKEN), signature=bytes(64)),
    "another fetcher's": sign_lease(SECOND.key, KEY, DAN.id, TOKEN),
    "of another key": sign_lease(SECOND.key, b"k" * 16, EVE.id, TOKEN),
    "granted by no director": sign_lease(FAY.key, KEY, EVE.id, TOKEN),
}


@pytest.mark.parametrize("how", FORGED)
def test_nobody_waits_for_a_forged_lease(room: VirtualRoom, how: str) -> None:
    tell_homes(room, EVE, Renew(KEY, FORGED[how], 5, False, EVE.record))
    for one in (EVE, DAN):
        falls_silent(room, one)
    assert get(room, ANN, BOB) == NO_DELAY
    assert room.copies() == 1


@pytest.mark.parametrize("how", [DONE, FAILED])
@pytest.mark.parametrize("sender", [EVE, ANN], ids=["by another", "with another token"])
def test_only_its_fetcher_ends_a_lease(room: VirtualRoom, sender: RoomMember, how: int) -> None:
    begin(room, ANN)
    tell_homes(
        room, sender, Release(KEY, TOKEN if sender is ANN else lease_of(room, ANN).token, how, holding_of(KEY))
    )
    get(room, BOB)
    assert room.copies() == 1


def test_other_nodes_cannot_renew_a_dead_fetchers_lease(room: VirtualRoom) -> None:
    begin(room, ANN)
    terms, room.link_breaks_after = lease_of(room, ANN), 60
    room.kill(ANN.id)
    for _ in range(11):
        tell_homes(room, EVE, Renew(KEY, terms, 5, False, EVE.record))
        room.network.run(1)
    assert get(room, BOB, DAN) == NO_DELAY


def test_late_renewal_does_not_revive_a_released_lease(room: VirtualRoom) -> None:
    begin(room, ANN)
    terms, room.link_breaks_after = lease_of(room, ANN), 60
    tell_homes(room, ANN, Release(KEY, terms.token, LEFT))
    tell_homes(room, ANN, Renew(KEY, terms, 5, False, ANN.record))
    room.kill(ANN.id)
    assert get(room, BOB, DAN) == NO_DELAY


@pytest.mark.parametrize(
    "claim",
    [a_claim(DAN, claimant=DAN.id), a_claim(DAN), changed(a_claim(EVE), module="example.com")],
    ids=["for another", "with another's record", "of no module"],
)
def test_invalid_claim_delays_nobody(room: VirtualRoom, claim: object) -> None:
    room.network.crash(DAN.id)
    room.send(EVE.id, FIRST.id, claim)
    room.network.run(0.1)
    falls_silent(room, EVE)
    assert get(room, ANN, BOB) == NO_DELAY


@pytest.mark.parametrize("sender", [EVE, FIRST], ids=["no home", "of another lease"])
def test_only_a_home_stops_a_fetcher(room: VirtualRoom, sender: RoomMember) -> None:
    begin(room, ANN)
    room.network.run(5)
    token = TOKEN if sender is FIRST else lease_of(room, ANN).token
    room.send(sender.id, ANN.id, Stop(KEY, token, ActiveDownload(EVE.id, TOKEN, 1), EVE.record))
    assert room.run_until_all_have_it() == pytest.approx(TAKES - 5, abs=0.5)


@pytest.mark.parametrize(("waiters", "liars"), [(2, 1), (12, 3)])
def test_a_few_false_complaints_do_not_end_a_lease(waiters: int, liars: int) -> None:
    cluster = VirtualRoom(1 + waiters + liars)
    cluster.upstream_takes = TAKES
    fetcher, *others = cluster.members
    begin(cluster, fetcher, *others[liars:])
    for malicious in others[:liars] * 3:
        cluster.send(
            malicious.id,
            cluster.homes()[0],
            a_claim(malicious, stalled=lease_of(cluster, fetcher).token, urgent=True),
        )
    cluster.network.run(3)
    assert cluster.fetchers() == [fetcher.id]
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 1


# Homes that do not help.

NONSENSE = {
    "no answer to a claim": LookupReply((), ()),
    "nobody": Providers((), ()),
    "wait for yourself": Wait(ActiveDownload(ANN.id, TOKEN, 0), False, None),
    "another's lease": Grant(sign_lease(FIRST.key, KEY, DAN.id, TOKEN)),
    "a forged lease": Grant(changed(sign_lease(FIRST.key, KEY, ANN.id, TOKEN), signature=bytes(64))),
    "a lease of another key": Grant(sign_lease(FIRST.key, bytes(16), ANN.id, TOKEN)),
}


@pytest.mark.parametrize("nonsense", NONSENSE)
def test_home_that_sends_an_invalid_response_costs_no_time_and_is_banned(room: VirtualRoom, nonsense: str) -> None:
    room.member(FIRST.id).answers = lambda: NONSENSE[nonsense]
    assert get(room, ANN) == NO_DELAY
    room.network.run(60)
    room.network.crash(FIRST.id)
    assert get(room, ANN, module=another_at_first(room)) == NO_DELAY


@pytest.mark.parametrize(("later", "costs"), [(0, 0), (20, 1)])
def test_unresponsive_home_costs_a_second_and_is_retried_soon(room: VirtualRoom, later: int, costs: int) -> None:
    room.network.crash(FIRST.id)
    assert get(room, ANN) == pytest.approx(TAKES + 1, abs=0.1)
    room.network.run(later)
    assert get(room, ANN, module=another_at_first(room)) == pytest.approx(TAKES + costs, abs=0.1)


def test_home_that_names_an_unresponsive_fetcher_costs_three_seconds_once(room: VirtualRoom) -> None:
    falls_silent(room, EVE)
    room.member(FIRST.id).answers = lambda: Wait(ActiveDownload(EVE.id, TOKEN, 0), False, None)
    assert get(room, ANN) == pytest.approx(TAKES + 3, abs=0.1)
    assert get(room, ANN, module=another_at_first(room)) == NO_DELAY


def test_node_fetches_alone_if_no_home_responds(room: VirtualRoom) -> None:
    for home in HOMES:
        room.network.crash(home.id)
    assert get(room, ANN) == pytest.approx(TAKES + 3, abs=0.1)


def test_without_directors_a_node_waits_for_nobody(room: VirtualRoom) -> None:
    room.directors = frozenset()
    room.tell_all()
    assert get(room, ANN) == pytest.approx(TAKES, abs=0.01)


def test_fetch_yourself_delays_the_upstream_download(room: VirtualRoom) -> None:
    room.member(FIRST.id).answers = lambda: FetchYourself(1500)
    assert get(room, ANN) == pytest.approx(TAKES + 1.5, abs=0.1)


@pytest.mark.parametrize(
    "answer",
    [
        lambda number: Wait(ActiveDownload(EVE.id, b"%16d" % number, 0), False, None),
        lambda number: Providers((Holder(EVE.id, bytes(32), 9, number),), ()),
    ],
    ids=["fetchers", "providers"],
)
def test_claimant_gives_up_on_a_home_that_keeps_naming_useless_sources(
    room: VirtualRoom, answer: Callable[[int], object]
) -> None:
    numbers = count()
    room.member(FIRST.id).answers = lambda: answer(next(numbers))
    assert get(room, ANN) == NO_DELAY


def test_fetcher_that_sent_nothing_is_not_waited_for_again(room: VirtualRoom) -> None:
    room.member(EVE.id).download.rate = 0
    other = another_at_first(room)
    begin(room, EVE)
    begin(room, EVE, module=other)
    assert get(room, ANN) == pytest.approx(TAKES + 8.5, abs=0.5)
    assert get(room, ANN, module=other) < TAKES + 2


def test_a_home_that_trickles_as_a_provider_is_tried_once(room: VirtualRoom) -> None:
    room.size, room.member(FIRST.id).upload.rate = 500_000, 1000
    get(room, FIRST)
    assert get(room, ANN, BOB) < TAKES + 4
    assert room.copies() == 2


def test_a_provider_that_lost_the_zip_costs_no_time(room: VirtualRoom) -> None:
    get(room, EVE)
    room.network.crash(EVE.id)
    room.network.restart(EVE.id)
    assert get(room, ANN, BOB) == NO_DELAY
    assert room.copies() == 1
