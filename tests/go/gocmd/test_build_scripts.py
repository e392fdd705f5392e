"""A repository's scripts are untrusted, so only a bounded amount of them is read."""

from __future__ import annotations

import pytest

from p2pmods.go.gocmd.build_scripts import MAX_FILE_SIZE, MAX_FILES, MAX_PATTERNS, scripted_patterns


@pytest.mark.parametrize(
    ("size", "expected"), [(MAX_FILE_SIZE, "a.example,b.example"), (MAX_FILE_SIZE + 1, "b.example")]
)
def test_oversized_script_does_not_hide_the_others(tmp_path, size, expected):
    (tmp_path / "Makefile").write_bytes(b"GOPRIVATE=a.example".ljust(size))
    (tmp_path / "other.mk").write_text("GOPRIVATE=b.example")
    assert scripted_patterns(tmp_path) == expected


def test_number_of_scripts_is_limited(tmp_path):
    for number in range(MAX_FILES + 1):
        (tmp_path / f"{number}.mk").write_text(f"GOPRIVATE={number}.example")
    assert len(scripted_patterns(tmp_path).split(",")) == MAX_FILES


def test_number_of_patterns_is_limited(tmp_path):
    (tmp_path / "Makefile").write_text(
        "".join(f"GOPRIVATE+={number}.example\n" for number in range(MAX_PATTERNS + 1))
    )
    assert len(scripted_patterns(tmp_path).split(",")) == MAX_PATTERNS


@pytest.mark.parametrize(
    "rest", ["x" * 201, "," * 2000 + "b.example", "$(HOST)", "\x1b[2J"], ids=["long", "late", "variable", "escape"]
)
def test_only_short_literal_patterns_are_read(tmp_path, rest):
    (tmp_path / "Makefile").write_text(f"GOPRIVATE=a.example,{rest}")
    assert scripted_patterns(tmp_path) == "a.example"
