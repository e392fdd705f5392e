"""Tests for Go's definition of white space."""

from __future__ import annotations

from p2pmods.go.gomod.whitespace import fields, has_space, trim_space
from tests.go.gomod.vectors import rows


def test_white_space_matches_gos_definition() -> None:
    spaces = set(rows("unicode")[2])
    for code in (*range(0x3100), 0xFEFF):
        character = chr(code)
        is_space = code in spaces
        assert has_space(f"a{character}b") == is_space, hex(code)
        assert len(fields(f"a{character}b")) == 1 + is_space, hex(code)
        assert (trim_space(f"{character}a{character}") == "a") == is_space, hex(code)


def test_runs_of_white_space_are_collapsed_and_trimmed() -> None:
    assert fields(" \t a \n\u00a0b ") == ["a", "b"]
    assert fields(" ") == []
    assert trim_space(" a b\u2003") == "a b"
