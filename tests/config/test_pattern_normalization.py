"""A typed or pasted private pattern either protects what the user meant or is rejected with a suggestion."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.config.values.pattern_normalization import (
    go_pattern_problem,
    normalize_patterns,
    parse_go_patterns,
    parse_user_patterns,
)
from p2pmods.go.gomod.patterns import can_match

SECRET = "git.corp.example/team/secret"


@pytest.mark.parametrize(
    "text",
    [
        "git.corp.example",
        "https://git.corp.example",
        "https://git.corp.example/",
        "http://git.corp.example:8443/team/",
        "https://ann:pa55word@git.corp.example/team/secret.git",
        "https://git.corp.example/team/secret/-/tree/main/cmd?ref=x#readme",
        "https://git.corp.example/team/secret/blob/main/go.mod",
        "ssh://git@git.corp.example:2222/team/secret.git",
        "ssh://git@git.corp.example:team/secret.git",
        "git+ssh://git@git.corp.example/team",
        "git@git.corp.example:team/secret.git",
        "git.corp.example:team/secret.git",
        "git.corp.example:8443/team",
        "//git.corp.example/team",
        "www.git.corp.example",
        "git.corp.example.",
        "git.corp.example/...",
        "git.corp.example/team/...",
        "git.corp.example//team/",
        "git.corp.example\\team",
        r"\*.corp.example",
        r".*\.corp\.example",
        ".corp.example",
        "*.corp.example/*",
        "Git.Corp.Example/team",
        "git.corp.example/team/secret@v1.2.3",
        '"git.corp.example"',
        "\u201cgit.corp.example\u201d",
        "\ufeffgit.corp.example\u200b",
        "GOPRIVATE=git.corp.example",
        "export GOPRIVATE='other.example,git.corp.example'",
        '["other.example", "git.corp.example"]',
        "other.example git.corp.example",
        "other.example, git.corp.example",
        "other.example;git.corp.example",
        "other.example,\u00a0git.corp.example,",
        "*",
    ],
)
def test_pasted_pattern_matches_the_intended_path(text):
    patterns = parse_user_patterns(text)
    assert patterns.matches(SECRET)
    assert "pa55word" not in str(patterns)
    assert parse_user_patterns(str(patterns)) == patterns


def test_a_clone_url_protects_no_more_than_its_repository():
    patterns = parse_user_patterns("git@github.com:corp/secret.git")
    assert patterns.matches("github.com/corp/secret/v2")
    assert patterns.matches("github.com/corp/secret.git/sub")
    assert not patterns.matches("github.com/corp/other")


def test_internationalized_host_matches_its_punycode_form():
    assert parse_user_patterns("*.b\u00fccher.example").matches("git.xn--bcher-kva.example/x")


@pytest.mark.parametrize(
    ("text", "spelling"),
    [
        ("corp", "corp.example or *.corp"),
        ("ok.example, localhost", "*.localhost"),
        ("intranet/team", "intranet.example or *.intranet"),
        ("git[.corp.example", "git.corp.example"),
        ("a.example:b.example", "a.example,b.example"),
        ("https://intranet/team", "intranet.example or *.intranet"),
        ("https://", "git.corp.example"),
        ("!!", "git.corp.example"),
    ],
)
def test_unmatchable_pattern_is_rejected_with_a_suggestion(text, spelling):
    with pytest.raises(ValueError, match="matches no module path") as caught:
        parse_user_patterns(text)
    assert str(caught.value).removesuffix("?)").endswith(spelling)


@pytest.mark.parametrize("text", ["", " ", ",", "none", "off"])
def test_empty_values_make_nothing_private(text):
    assert not parse_user_patterns(text)


def test_go_patterns_are_never_rejected_and_match_the_intended_path():
    patterns = parse_go_patterns("a.example, git.corp.example,corp,[")
    assert str(patterns) == "a.example, git.corp.example,corp,["
    assert patterns.matches(SECRET)


def test_unmatchable_go_pattern_is_reported_with_a_suggestion():
    problem = go_pattern_problem("GOPRIVATE", "a.example, git.corp.example")
    assert "' git.corp.example'" in problem
    assert "hint: set GOPRIVATE=a.example,git.corp.example" in problem
    assert go_pattern_problem("GONOPROXY", "none") is None
    assert go_pattern_problem("GOPRIVATE", "*.corp.example,github.com/corp/*,") is None


@given(st.text("ab.*?[]^-\\/@:,; '\"\u00fc%#\n", max_size=20))
def test_arbitrary_text_never_raises_or_yields_only_unmatchable_patterns(text):
    parsed = normalize_patterns(text)
    assert bool(parsed.patterns) <= any(map(can_match, parsed.patterns))
