"""The decision table of `path_review.py`, row by row."""

from __future__ import annotations

import pytest

from p2pmods.builds.projects.review.path_review import PathFacts, decide

# For each row: the facts that make it match, the verdict and its reason.
ROWS = {
    1: ("is_known_public", True, "public"),
    2: ("is_cloned", False, "cloned"),
    3: ("is_from_public_proxy owner_has_private_clone", True, "public"),
    4: ("owner_is_mentioned", False, "script"),
    5: ("is_search_pending", False, "unread"),
    6: ("is_from_public_proxy", True, "public"),
    7: ("user_ran_add", True, "confirmed"),
    8: ("is_vendored", False, "vendored"),
    9: ("", True, "no_doubt"),
    10: ("owner_is_related was_listed_during_download", True, "confirmed"),
    11: ("owner_is_related", False, "owner"),
    12: ("is_search_incomplete", False, "unread"),
}


def verdict(facts):
    return decide(PathFacts(**dict.fromkeys(facts.split(), True)))


@pytest.mark.parametrize("row", ROWS)
def test_each_row(row):
    facts, may_send, reason = ROWS[row]
    assert verdict(facts) == (may_send, reason)


@pytest.mark.parametrize("row", range(1, 9))
def test_row_wins_over_each_later_one(row):
    facts, may_send, reason = ROWS[row]
    for later in range(row + 1, len(ROWS) + 1):
        assert verdict(f"{facts} {ROWS[later][0]}") == (may_send, reason), later


@pytest.mark.parametrize(
    ("facts", "row"),
    [
        ("owner_is_mentioned owner_has_private_clone user_ran_get", 4),
        ("user_ran_add owner_is_related owner_bypassed_node is_vendored", 7),
        ("is_vendored user_ran_get owner_bypassed_node", 9),
        ("owner_is_related user_ran_get", 10),
        ("is_search_incomplete was_listed_during_download", 10),
        ("owner_is_related is_search_incomplete", 11),
        ("owner_is_related was_listed_during_download owner_bypassed_node", 11),
        ("owner_is_related user_ran_get owner_bypassed_node is_vendored", 11),
        ("is_search_incomplete user_ran_get owner_bypassed_node", 12),
    ],
)
def test_conditions_within_a_row(facts, row):
    assert verdict(facts) == ROWS[row][1:]
