"""Tests that rendezvous hashing is deterministic and stable, and spreads keys evenly."""

from __future__ import annotations

import hashlib
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.protocol.directory.rendezvous import HOMES_PER_KEY, Rendezvous, View, homes

KEYS = [hashlib.sha256(b"%d" % n).digest()[:16] for n in range(600)]
NODES = [f"node-{n}" for n in range(64)]


def test_homes_do_not_depend_on_the_order_of_directors() -> None:
    assert homes(KEYS[0], NODES) == homes(KEYS[0], reversed(NODES))
    assert len(set(homes(KEYS[0], NODES))) == HOMES_PER_KEY


def test_the_homes_of_a_known_key_match_the_protocol() -> None:
    assert homes(bytes(16), ["a", "b", "c", "d", "e"], 5) == ("a", "e", "c", "d", "b")


def test_keys_are_spread_evenly() -> None:
    load = Counter(home for key in KEYS for home in homes(key, NODES))
    assert max(load.values()) < 3 * (HOMES_PER_KEY * len(KEYS) / len(NODES))
    assert min(load.values()) > 0


def test_a_director_that_leaves_changes_only_its_own_keys() -> None:
    gone = NODES[5]
    for key in KEYS:
        before, after = homes(key, NODES), homes(key, [n for n in NODES if n != gone])
        assert before == after or gone in before


def test_excluded_nodes_count_as_absent() -> None:
    view = Rendezvous(NODES)
    best, second, *_ = view.homes(KEYS[0])
    assert view.homes(KEYS[0], frozenset([best])) == homes(KEYS[0], set(NODES) - {best})
    assert view.homes(KEYS[0], frozenset(["unknown"]))[:2] == (best, second)


@pytest.mark.slow
@given(st.lists(st.sets(st.sampled_from(NODES[:14])), max_size=6))
def test_cached_homes_equal_fresh_ones(views: list[set[str]]) -> None:
    view = Rendezvous()
    for directors in views:
        view.set_view(View(frozenset(directors)))
        for key in KEYS[:20]:
            assert view.homes(key) == homes(key, directors)


@pytest.mark.slow
@given(*[st.frozensets(st.sampled_from(NODES[:8]))] * 3)
def test_homes_after_a_change_equal_fresh_ones(
    before: frozenset[str], after: frozenset[str], more: frozenset[str]
) -> None:
    view = Rendezvous(after)
    for key in KEYS[:10]:
        joined = (after - before) | (more & after)
        assert view.homes_after(key, homes(key, before), joined) == homes(key, after)
