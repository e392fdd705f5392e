"""Who answers multicast DNS, and who still dials."""

from __future__ import annotations

import math

from p2pmods.protocol.directory.rendezvous import View
from p2pmods.protocol.roles.discovery_effort import (
    ANSWERING,
    EAGER,
    ENOUGH_LINKS,
    MOST_HEARD,
    SATED,
    Looking,
    Neighbourhood,
)

IDS = [f"node{number:02}" for number in range(30)]
ROOM = View(frozenset(IDS))


def hearing(own, nodes, view=ROOM):
    made = Neighbourhood(own)
    for node in nodes:
        made.heard(node, view)
    return made


def test_the_first_few_of_a_room_answer_and_the_next_stands_in_for_one_that_died():
    assert [own for own in IDS if hearing(own, IDS).looking(ROOM, 5).announces] == IDS[:ANSWERING]
    assert hearing(IDS[ANSWERING], IDS).looking(View(frozenset(IDS[1:])), 5).announces


def test_announcements_of_nodes_that_are_no_directors_silence_nobody():
    assert hearing(IDS[-1], (f"made up {number}" for number in range(100))).looking(ROOM, 5).announces


def test_thousands_who_arrive_do_not_make_a_node_forget_who_answers():
    neighbourhood = hearing(IDS[-1], [*IDS, *map(str, range(5 * MOST_HEARD))])
    assert not neighbourhood.looking(ROOM, 5).announces
    assert len(neighbourhood._heard) <= MOST_HEARD


def test_dialling_slows_down_with_enough_links():
    assert [hearing(IDS[0], IDS).looking(ROOM, links).pause for links in (ENOUGH_LINKS - 1, ENOUGH_LINKS)] == [
        EAGER,
        SATED,
    ]


def test_a_leaf_in_a_crowd_is_deaf_and_dumb_until_it_is_needed_or_lost():
    settled, lost = (View(ROOM.directors, is_crowded=True, through=through) for through in (tuple(IDS[:3]), ()))
    assert hearing("leaf", IDS[:2]).looking(settled, 3) == Looking(announces=False, listens=False, pause=math.inf)
    assert hearing("leaf", IDS[:1]).looking(settled, 3) == Looking(pause=math.inf)
    assert hearing("leaf", IDS).looking(lost, 0) == Looking()
