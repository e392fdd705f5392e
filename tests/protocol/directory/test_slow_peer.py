"""What slow lines and slow peers cost: copies from the upstream, and seconds until everybody has everything."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from p2pmods.protocol.directory.slow_peer import PatienceLimits
from simulations.slow_peers import SMALL, STORIES, Story, fetches, module_of, play
from simulations.virtual.bandwidth import KBIT
from simulations.virtual.directory_cluster import VirtualRoom
from simulations.virtual.directory_node import Lie

# At most so many copies and seconds. `python -m simulations.slow_peers` plays more, and with more seeds.
PROMISED = {
    "256 kbit/s, a small zip": (1, 16),
    "256 kbit/s, a big zip": (2, 132),
    "256 kbit/s, 12 tiny zips": (2, 76),
    "1 Mbit/s, a big zip": (1, 18),
    "5 Mbit/s, 10 big zips": (1, 35),
    "fetcher capped at 1 Mbit/s": (1, 19),
    "provider capped at 1 Mbit/s": (1, 18),
    "mirror with a password, 256 kbit/s": (1, 66),
    "429 for 40 s": (1, 43),
    "upstream silent for 6 s": (1, 9),
    "fetcher's uplink has 256 kbit/s": (1.5, 26),
    "fetcher's uplink has 8 kbit/s": (1.1, 23),
    "fetcher's uplink is dead": (1, 11),
    "fetcher loses power": (1.6, 8),
    "fetcher uploads nothing": (2, 29),
    "fetcher trickles": (2, 40),
    "fetcher trickles pieces": (2, 28),
    "fetcher trickles, 10 zips at 5 Mbit/s": (1.01, 66),
    "provider uploads nothing": (2, 9),
    "provider trickles": (2, 8),
    "provider trickles pieces": (2, 9),
}


@pytest.mark.parametrize("name", PROMISED)
def test_a_slow_line_or_peer_costs_no_more_than_this(name: str) -> None:
    copies, seconds = play(STORIES[name], seed=0)
    assert copies <= PROMISED[name][0] + 1e-6
    assert seconds <= PROMISED[name][1]


def test_of_two_nodes_on_a_slow_line_the_home_defends_its_own_fetch() -> None:
    assert min(play(STORIES["256 kbit/s, a big zip, two nodes"], seed)[0] for seed in range(2)) == 1


def test_a_fetcher_that_stalls_among_busy_ones_costs_seventeen_seconds() -> None:
    room = room_of(4, takes=60, size=40 << 20)
    room.member(room.up()[0]).download.rate = 0
    room.want([0], module_of(0))
    room.want([1], module_of(1))
    room.network.run(0.1)
    for number in range(2):
        room.want([2, 3], module_of(number))
    took = room.network.run_until(lambda: room.copies() > 2, within=60)
    assert took == pytest.approx(17, abs=1)


def test_who_fills_its_line_itself_does_not_blame_a_slow_fetcher() -> None:
    room = room_of(2, takes=40, size=4 << 20)
    room.member(room.up()[0]).upload.rate = 256 * KBIT
    room.want([0], module_of(0))
    room.want([1], module_of(1))
    room.network.run(0.1)
    room.want([1], module_of(0))
    room.network.run(39)
    assert room.copies() == 2


def test_own_fetches_do_not_hide_that_a_fetcher_is_silent() -> None:
    room = room_of(2, takes=40, size=4 << 20)
    room.member(room.up()[0]).download.rate = 0
    room.want([0], module_of(0))
    room.want([1], module_of(1))
    room.network.run(0.1)
    room.want([1], module_of(0))
    room.network.run(10)
    assert room.copies() == 3


def test_who_has_a_slow_upstream_itself_bears_a_slow_provider() -> None:
    room = room_of(2, takes=1, size=SMALL)
    room.member(room.up()[0]).upload.rate = room.member(room.up()[1]).download.rate = 128 * KBIT
    for number in range(2):
        room.want([number], module_of(number))
    room.network.run(10)
    room.want([1], module_of(0))
    assert room.run_until_all_have_it(module_of(0)) is not None
    assert room.copies() == 2


def test_who_has_a_slow_upstream_itself_waits_for_rare_pieces() -> None:
    room = VirtualRoom(5, directors=3)
    for number in (3, 4):
        room.want([number], module_of(number))
    room.network.run(2)
    room.want([4], module_of(3))
    room.uplink.rate = 32 * KBIT
    room.network.run(200)
    assert room.copies() == 2


def test_short_stalls_of_the_upstream_do_not_add_up() -> None:
    room = room_of(3, takes=60, size=40 << 20)
    room.want(range(3))
    for _ in range(3):
        room.network.run(20)
        room.silent_until = room.network.now + 7
    assert room.run_until_all_have_it() is not None
    assert room.copies() == 1


def test_a_fetcher_that_withholds_what_it_shows_is_not_believed_to_be_limited() -> None:
    room = room_of(4, takes=60)
    liar = room.member(room.up()[0])
    liar.lie, liar.upload.rate = Lie.PROMISES, 0
    room.want([0])
    room.network.run(3)
    room.want([1, 2, 3])
    assert room.network.run_until(lambda: room.copies() > 1, within=10) is not None


def test_a_colleague_is_believed_as_long_as_it_makes_progress() -> None:
    room = room_of(3, takes=400, patience=PatienceLimits(believed=math.inf))
    room.only_whole = True
    room.want(range(3))
    assert room.run_until_all_have_it(within=401) is not None
    assert room.copies() == 1


def test_a_transfer_that_is_fast_enough_outlasts_the_deadline_of_its_claim() -> None:
    room = room_of(2, takes=60, size=60 << 17, patience=PatienceLimits(claim=10))
    room.want(range(2))
    assert room.run_until_all_have_it(within=61) is not None
    assert room.copies() == 1


def test_a_trickler_hides_behind_other_transfers_only_until_the_deadline() -> None:
    room = room_of(3, takes=200, size=100 << 20, patience=PatienceLimits(claim=30))
    room.member(room.up()[0]).upload.rate = 64 * KBIT  # half of what a claim needs
    room.want([0], module_of(0))
    room.want([1], module_of(1))
    room.network.run(0.1)
    for number in range(2):
        room.want([2], module_of(number))
    assert room.network.run_until(lambda: room.copies() > 2, within=61) is not None


def test_fast_bytes_at_first_buy_a_trickler_no_more_than_a_full_deadline() -> None:
    room = room_of(3, takes=200, size=100 << 20, patience=PatienceLimits(claim=30))
    room.want([0], module_of(0))
    room.want([1], module_of(1))
    room.network.run(0.1)
    for number in range(2):
        room.want([2], module_of(number))
    room.network.run(20)
    room.member(room.up()[0]).upload.rate = 64 * KBIT
    assert room.network.run_until(lambda: room.copies() > 2, within=61) is not None


def test_a_fetcher_that_promises_and_trickles_holds_nobody_beyond_the_longest_claim() -> None:
    story = Story(nodes=2, size=SMALL, odd=fetches(100, Lie.PROMISES))
    _, seconds = play(replace(story, patience=PatienceLimits(claim=20, longest=60)), seed=0)
    assert seconds == pytest.approx(20 + 60 + story.takes, abs=1)


def room_of(nodes: int, *, takes: float, size: int = 4 << 20, patience: PatienceLimits | None = None) -> VirtualRoom:
    room = VirtualRoom(nodes, patience=patience)
    room.upstream_takes, room.size = takes, size
    return room
