"""Tests of which nodes answer mDNS queries, and how fast they dial."""

from __future__ import annotations

import math

from p2pmods.protocol.directory.rendezvous import View
from p2pmods.protocol.roles.discovery_effort import (
    ENOUGH_LINKS,
    FAST_DIAL_INTERVAL,
    MAX_HEARD,
    MDNS_RESPONDERS,
    SLOW_DIAL_INTERVAL,
    DiscoveryEffort,
    DiscoveryPolicy,
)

IDS = [f"node{number:02}" for number in range(30)]
VIEW = View(frozenset(IDS))


def policy_after_hearing(own_id, nodes, view=VIEW):
    policy = DiscoveryPolicy(own_id)
    for node in nodes:
        policy.heard(node, view)
    return policy


def test_lowest_directors_answer_mdns_and_the_next_replaces_one_that_died():
    assert [own_id for own_id in IDS if policy_after_hearing(own_id, IDS).effort(VIEW, 5).announces] == IDS[
        :MDNS_RESPONDERS
    ]
    assert policy_after_hearing(IDS[MDNS_RESPONDERS], IDS).effort(View(frozenset(IDS[1:])), 5).announces


def test_announcements_of_non_directors_do_not_stop_a_node_from_answering():
    assert policy_after_hearing(IDS[-1], (f"made up {number}" for number in range(100))).effort(VIEW, 5).announces


def test_thousands_of_announcements_do_not_evict_known_directors():
    policy = policy_after_hearing(IDS[-1], [*IDS, *map(str, range(5 * MAX_HEARD))])
    assert not policy.effort(VIEW, 5).announces
    assert len(policy._heard) <= MAX_HEARD


def test_dialing_slows_down_with_enough_links():
    assert [
        policy_after_hearing(IDS[0], IDS).effort(VIEW, links).dial_interval
        for links in (ENOUGH_LINKS - 1, ENOUGH_LINKS)
    ] == [
        FAST_DIAL_INTERVAL,
        SLOW_DIAL_INTERVAL,
    ]


def test_leaf_in_crowd_mode_stops_mdns_unless_it_is_needed_or_has_no_director():
    settled, lost = (
        View(VIEW.directors, is_crowded=True, via_directors=via_directors) for via_directors in (tuple(IDS[:3]), ())
    )
    assert policy_after_hearing("leaf", IDS[:2]).effort(settled, 3) == DiscoveryEffort(
        announces=False, listens=False, dial_interval=math.inf
    )
    assert policy_after_hearing("leaf", IDS[:1]).effort(settled, 3) == DiscoveryEffort(dial_interval=math.inf)
    assert policy_after_hearing("leaf", IDS).effort(lost, 0) == DiscoveryEffort()
