"""A private path belongs to at most one team, and a team's patterns cannot cover public modules."""

from __future__ import annotations

import pytest

from p2pmods.config import load_config
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.config.values.team_patterns import MAX_PATTERNS_LENGTH, parse_team_patterns, team_patterns_from_goprivate
from p2pmods.go.gomod.patterns import Patterns


def swarm(name: str, patterns: str) -> PrivateSwarm:
    return PrivateSwarm(name, name.encode().ljust(32), (), Patterns(patterns))


TEAM, OTHER = swarm("team", "git.corp.example"), swarm("other", "*.corp.example,lib.example")


def test_path_belongs_to_the_first_joined_team_that_matches() -> None:
    shared = SharedPaths(swarms=(TEAM, OTHER))
    assert shared.owner("git.corp.example/a") == TEAM.setting
    assert shared.owner("www.corp.example/a") == OTHER.setting
    assert shared.owner("example.org/a") is None
    assert shared.patterns() == "git.corp.example,*.corp.example,lib.example"
    assert shared.pattern_warnings("team") == []
    [note] = shared.pattern_warnings("other")
    assert note.startswith("git.corp.example is shared only with team team")


def test_explicit_private_setting_excludes_paths_from_sharing() -> None:
    shared = SharedPaths(Patterns("git.corp.example/secret,lib.example"), (TEAM, OTHER))
    assert shared.owner("git.corp.example/secret") is None
    assert shared.matches("git.corp.example/secret")
    assert shared.owner("git.corp.example/a") == TEAM.setting
    assert shared.patterns() == "git.corp.example,*.corp.example"
    [note] = shared.pattern_warnings("team")
    assert note.startswith("git.corp.example/secret is not shared")
    assert "`private`" in note


def test_goprivate_does_not_exclude_paths_from_sharing() -> None:
    environ = {"GOPRIVATE": "git.corp.example", "GOENV": "off", "PATH": ""}
    assert SharedPaths.from_config(load_config({}, environ, lambda: environ), [TEAM]).owner("git.corp.example/a")
    explicit = load_config({"private": "git.corp.example"}, environ, lambda: environ)
    assert SharedPaths.from_config(explicit, [TEAM]).owner("git.corp.example/a") is None


@pytest.mark.slow
def test_team_takes_only_the_goprivate_patterns_that_are_not_public() -> None:
    patterns, notes = team_patterns_from_goprivate(
        "*,git.corp.example, github.com/corp,github.com,none,b\u00fcro.example"
    )
    assert str(patterns) == "git.corp.example,github.com/corp,xn--bro-hoa.example"
    assert [note.partition(": ")[2].split()[0] for note in notes] == ["'*'", "'github.com'"]
    patterns, notes = team_patterns_from_goprivate(",".join(f"h{i}.example" for i in range(MAX_PATTERNS_LENGTH)))
    assert (str(patterns), len(notes)) == ("", 1)


@pytest.mark.parametrize("text", ["corp", "*", "gitlab.com", "a.example,*.org", "x" * 10_000 + ".example", "a b"])
def test_invalid_team_patterns_are_rejected_with_one_error(text: str) -> None:
    with pytest.raises(ValueError, match=r"(like|such as|as in) \S+|too long") as refusal:
        parse_team_patterns(text)
    assert "\n" not in str(refusal.value).replace("\nhint: ", "", 1)


@pytest.mark.parametrize(
    ("text", "found"), [("", ""), ("none", ""), ("https://git.corp.example/a", "git.corp.example/a")]
)
def test_team_patterns_are_normalized_like_settings(text: str, found: str) -> None:
    assert str(parse_team_patterns(text)) == found
