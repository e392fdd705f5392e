"""The `deny` and `allow` settings: what they match, and how a malformed rule is reported."""

from __future__ import annotations

import gc
import tracemalloc
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from p2pmods.base.errors import UsageError
from p2pmods.config.policy.rules import Rules, parse_rules
from p2pmods.go.gomod import patterns
from p2pmods.go.gomod.module import ModuleVersion
from tests.config.config_files import load

if TYPE_CHECKING:
    from pathlib import Path


def denial(rules: Rules, name: str) -> str | None:
    return rules.denial(ModuleVersion(*name.split("@")))


def test_deny_wins_and_an_allow_list_denies_everything_else() -> None:
    rules = Rules(
        parse_rules([{"module": "example.com/Acme/m", "versions": ">=v1.2.0", "reason": "a\n\x1b[0m bug"}]),
        parse_rules(["example.com/acme", {"module": "*.org/x", "versions": "v1", "reason": "reviewed"}]),
    )
    assert denial(rules, "example.com/acme/m@v1.1.0") is None
    assert denial(rules, "example.com/acme/more@v1.2.0") is None
    assert denial(rules, "example.com/acme/m@v1.2.0") == r"a \x1b[0m bug (deny rule 1: example.com/Acme/m >=v1.2.0)"
    assert "deny rule 1" in str(denial(rules, "example.com/acme/m/v2@v2.0.0"))
    assert denial(rules, "example.com/ACME/other@v1.0.0") == "no allow rule matches this module"
    assert denial(rules, "golang.org/x/text@v1.0.0") is None
    assert denial(rules, "golang.org/x/text@v0.9.0") == "reviewed (allow rule 2 allows only v1)"


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ('module = "a.org/m"\nversion = "v1.0.0"', r"rule 2 \(a.org/m\): unknown key 'version'.*mean versions"),
        ('module = "a.org/m"\ncooldown = "7d"', "rule 2.*\nhint: .*above the first rule"),
        ('versions = "v1.0.0"', "rule 2: module is missing"),
        ('module = "a.org/m@v1.0.0"', "rule 2.*must not contain a version"),
        ('module = "a.org/m/..."', "rule 2.*matches no module path"),
        ('module = "https://a.org/m"', "rule 2.*matches no module path"),
        ('module = "a.org/[m"', "rule 2.*matches no module path"),
        ('module = "a.org/m"\nversions = ""', "rule 2.*missing version"),
        ('module = "a.org/m"\nexact = "yes"', "rule 2.*exact must be true or false"),
        ('module = "a.org/m"\nversions = 1.2', "rule 2.*versions must be a string"),
        ('module = "a.org/m"\nversions = "<1.2.0"', "rule 2.*did you mean <v1.2.0"),
    ],
)
def test_a_malformed_rule_is_named(tmp_path: Path, rule: str, message: str) -> None:
    with pytest.raises(UsageError, match=rf"for deny \(.*config.toml\): {message}"):
        load(tmp_path, f'[[deny]]\nmodule = "a.org/good"\n[[deny]]\n{rule}\n')


def test_a_single_table_is_rejected_with_the_right_syntax(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"hint: use one \[\[allow\]\] table"):
        load(tmp_path, '[allow]\nmodule = "a.org/m"\n')


def test_the_environment_accepts_patterns_and_what_config_prints(tmp_path: Path) -> None:
    config = load(tmp_path, '[[deny]]\nmodule = "a.org/m"\nexact = true\nversions = "v1"\nreason = \'é "x"\'\n')
    again = load(tmp_path, "", P2PMODS_DENY=config.to_json()["deny"]["value"], P2PMODS_ALLOW="a.org, b.org/*")
    assert again.deny == config.deny
    assert [rule.patterns for rule in again.allow] == [("a.org", "b.org/*")]


def paths(hosts: list[str], elements: list[str]) -> st.SearchStrategy[str]:
    rest = st.lists(st.sampled_from(elements), max_size=3)
    return st.builds(lambda host, parts: "/".join([host, *parts]), st.sampled_from(hosts), rest)


@pytest.mark.slow
@settings(derandomize=True, max_examples=200, deadline=None)
@given(
    st.lists(
        paths(["a.org", "*.org", "a*", "*"], ["a", "ab", "*", "a*", "*b", "a?", "[ab]", r"\a", "*b*b", "[^a]*"]),
        min_size=1,
    ),
    paths(["a.org", "b.org", "a.com"], ["a", "b", "ab", "abb"]),
)
def test_patterns_match_as_in_goprivate(globs: list[str], path: str) -> None:
    is_denied = denial(Rules(parse_rules(globs)), f"{path}@v1.0.0") is not None
    assert is_denied is patterns.Patterns(",".join(globs)).matches(path)


def test_a_lookup_does_not_try_unrelated_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    shapes = ("github.com/*/m{}", "github.com/user{}-*", "github.com/acme/tool{}", "*/*name{}", "*/?/*x{}*")
    rules = Rules(parse_rules([shape.format(number) for shape in shapes for number in range(300)]))
    tried: list[str] = []
    monkeypatch.setattr(patterns.Patterns, "matches", lambda glob, _path: not tried.append(glob.text))
    assert denial(rules, "github.com/acme/m77@v1.0.0")
    assert sorted(tried) == ["github.com/*/m7", "github.com/*/m77"]


@pytest.mark.parametrize("pattern", ["a.org/sdk", "*.org/s*"])
def test_an_exact_rule_leaves_out_the_modules_below_it(pattern: str) -> None:
    exact = parse_rules([{"module": pattern, "exact": True, "versions": "<v3"}])
    assert denial(Rules(exact), "a.org/sdk@v1.0.0") == f"deny rule 1: exactly {pattern} <v3"
    assert denial(Rules(allow=exact), "a.org/sdk@v1.0.0") is None
    for below in ("a.org/sdk/log@v0.5.0", "a.org/sdk/v2@v2.0.0"):
        assert denial(Rules(exact), below) is None
        assert denial(Rules(allow=exact), below)


@pytest.mark.parametrize(
    ("deny", "private", "overlaps"),
    [
        ("git.corp.example/Lib", "*.corp.example", True),
        ("*.example", "x.org,corp.example/lib", True),
        ("a.org/*x", "a.org/y*", True),
        ("a.org/lib", "a.org/other,*.example", False),
        ("a.org", "", False),
    ],
)
def test_whether_rules_may_deny_private_modules(deny: str, private: str, overlaps: bool) -> None:
    assert Rules(parse_rules(deny)).may_deny_under(patterns.Patterns(private)) is overlaps
    assert Rules(allow=parse_rules(deny)).may_deny_under(patterns.Patterns(private)) is bool(private)


def test_replaced_rules_are_freed_without_the_garbage_collector() -> None:
    """The node freezes its objects with `gc.freeze`, so a reference cycle would never be collected."""
    parsed = parse_rules([f"a.org/m{number}" for number in range(1000)])
    gc.disable()
    tracemalloc.start()
    try:
        rules = Rules(parsed)
        assert denial(rules, "a.org/m7@v1.0.0")
        del rules
        remaining, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()
    assert remaining < peak / 2
