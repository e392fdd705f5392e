"""A glob names an account, a domain or one of its hosts."""

import pytest

from p2pmods.builds.projects.mentions.owners import Mentions

HOSTED, SELF_HOSTED = "github.com/Acme-Inc", "git.corp.example"


@pytest.mark.parametrize(
    ("glob", "expected"),
    [
        ("github.com/acme-*", {HOSTED}),
        ("github.com/other-*", set()),
        ("corp.*", {SELF_HOSTED}),
        ("git.corp.*", {SELF_HOSTED}),
        ("git*.example", {SELF_HOSTED}),
        ("svn.corp.*", set()),
    ],
)
def test_glob_matches_only_its_owners(glob, expected):
    assert Mentions(globs=frozenset([glob])).patterns_for([f"{HOSTED}/lib", f"{SELF_HOSTED}/lib"]) == expected
