"""Version ranges follow Go's order, and a range that cannot be what its author meant is an error."""

from __future__ import annotations

import operator
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from p2pmods.go.gomod import semver
from p2pmods.go.gomod.version_range import parse_range

OPERATORS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge, "=": operator.eq}
SUFFIXES = ["", "-0", "-rc.1", "-rc.10", "-0.20240102030405-abcdefabcdef", "+incompatible"]
digits = st.integers(0, 2)
versions = st.builds("v{}.{}.{}{}".format, digits, digits, digits, st.sampled_from(SUFFIXES))
comparisons = st.tuples(st.sampled_from(sorted(OPERATORS)), versions)
seeded = settings(derandomize=True, max_examples=150, deadline=None)


def toolchain(name: str) -> str:
    return f"v0.0.1-{name}.linux-amd64"


@pytest.mark.parametrize(
    ("text", "inside", "outside"),
    [
        (">=v1.2.0 <v1.2.5", "v1.2.0 v1.2.4 v1.2.5-rc.1 v1.2.5-0.20240102030405-abcdefabcdef", "v1.2.0-rc.1 v1.2.5"),
        (">= v1.2.0, < v1.10.0", "v1.9.0", "v1.10.0"),
        ("v1.0.0 || =v1.0.2", "v1.0.0 v1.0.2", "v1.0.1 v1.0.2-rc.1"),
        ("v1.9", "v1.9.0-0 v1.9.0 v1.9.77", "v1.8.9 v1.10.0-0 v1.90.0"),
        ("v0", "v0.0.0-20240102030405-abcdefabcdef v0.9.9", "v1.0.0-alpha"),
        ("v3.1.0", "v3.1.0+incompatible", "v3.1.1+incompatible"),
        ("<=v3.1.0+incompatible", "v3.1.0 v3.1.0+incompatible", "v3.1.1"),
        ("<go1.22.5", f"{toolchain('go1.22.4')} {toolchain('go1.22rc1')}", toolchain("go1.22.10")),
        ("go1.22", f"{toolchain('go1.22rc2')} {toolchain('go1.22.12')}", toolchain("go1.23rc1")),
        (toolchain("go1.22.3"), "v0.0.1-go1.22.3.darwin-arm64", toolchain("go1.22.4")),
        ("<v0.5.0", "v0.0.1", toolchain("go1.22.3")),
    ],
)
def test_examples(text: str, inside: str, outside: str) -> None:
    parsed = parse_range(text)
    assert [version for version in f"{inside} {outside}".split() if version in parsed] == inside.split()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "missing version"),
        ("v1.0.0 ||", "missing version"),
        (">=1.2.0", "did you mean >=v1.2.0"),
        ("latest", "not a version"),
        ("^v1.2.0", "not a version"),
        (">=", "not a version"),
        ("v1.0.0 - v1.2.0", "not a version"),
        ("v" + "9" * 5000, "not a version"),
        ("<=v1.2", "ambiguous"),
        (">v1", "ambiguous"),
        ("v1.0.0, v1.0.1", "separate alternatives"),
        (">=v1.2.5 <v1.2.0", "no version satisfies"),
        (">=v1.2.0 <v1.2.0", "no version satisfies"),
    ],
    ids=lambda text: text[:20],
)
def test_mistakes_are_rejected(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_range(text)


@pytest.mark.slow
@seeded
@given(st.lists(st.lists(comparisons, min_size=1, max_size=3), min_size=1, max_size=3), versions)
def test_a_range_agrees_with_its_comparisons(alternatives: list[list[tuple[str, str]]], version: str) -> None:
    accepted, expected = [], False
    for terms in alternatives:
        text = " ".join(map("".join, terms))
        holds = all(OPERATORS[name](semver.compare(version, bound), 0) for name, bound in terms)
        try:
            parse_range(text)
        except ValueError:
            assert not holds, "only an alternative that matches nothing may be rejected"
        else:
            accepted.append(text)
            expected |= holds
    assert not accepted or (version in parse_range("||".join(accepted))) is expected


@seeded
@given(st.lists(st.sampled_from([*"v019.-+<>=|,* \n\0٣", "||", "go1.", "rc", "v1.2", "v1.2.3"])).map("".join))
def test_any_text_is_rejected_or_parses_to_a_range_that_its_own_text_reproduces(text: str) -> None:
    parsed = None
    with suppress(ValueError):
        parsed = parse_range(text)
    assert parsed is None or parse_range(parsed.text) == parsed
