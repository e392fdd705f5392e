"""Tests for GOPRIVATE-style path patterns, against Go's own results."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.go.gomod.patterns import Patterns
from tests.go.gomod.vectors import rows


def test_every_list_of_patterns_matches_what_it_matches_in_go() -> None:
    [targets], *results = rows("patterns")
    for globs, matched in results:
        patterns = Patterns(globs)
        actual = "".join("01"[patterns.matches(target)] for target in targets)
        assert actual == matched, (globs, [t for t, a, b in zip(targets, actual, matched, strict=True) if a != b])


def test_pattern_matches_whole_path_elements() -> None:
    private = Patterns("*.corp.example.com,rsc.io/private")
    assert private.matches("git.corp.example.com/team/tool/v2")
    assert private.matches("rsc.io/private")
    assert not private.matches("corp.example.com/x")
    assert not private.matches("rsc.io/privateer")


def test_malformed_patterns_match_nothing_and_leave_the_others_working() -> None:
    patterns = Patterns("github.com/[acme,a\\,ok.com")
    assert not patterns.matches("github.com/[acme")
    assert patterns.matches("ok.com/x")


@pytest.mark.parametrize("text", ["", ",", "/", ",,/"])
def test_empty_pattern_list_is_false(text: str) -> None:
    assert not Patterns(text)
    assert not Patterns(text).matches("example.com/m")


def test_text_equality_and_repr_are_those_of_the_list() -> None:
    patterns = Patterns("a.com/*,b.com")
    assert str(patterns) == "a.com/*,b.com"
    assert patterns == Patterns("a.com/*,b.com")
    assert hash(patterns) == hash(Patterns("a.com/*,b.com"))
    assert patterns


def test_hostile_pattern_does_not_backtrack() -> None:
    assert not Patterns("*a" * 2000 + "b").matches("a" * 4000)


@given(st.text("ab/*?[]^-\\é,", max_size=12), st.text("ab/é", max_size=8))
def test_matcher_survives_any_pattern(text: str, path: str) -> None:
    assert Patterns(text).matches(path) in (True, False)
