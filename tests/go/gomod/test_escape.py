"""Tests for escaping module paths and versions, against Go's own results."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import InvalidPath, InvalidVersion
from p2pmods.go.gomod.module import (
    FileKey,
    FileKind,
    ModuleVersion,
    escape_path,
    escape_version,
    unescape_path,
    unescape_version,
)
from tests.go.gomod.vectors import rows

if TYPE_CHECKING:
    from collections.abc import Callable


def result_or_none(function: Callable[[str], str], text: str) -> str | None:
    try:
        return function(text)
    except (InvalidPath, InvalidVersion):
        return None


def test_paths_and_versions_are_escaped_and_unescaped_as_in_go() -> None:
    for text, escaped_path, unescaped_path, escaped_version, unescaped_version in rows("escapes"):
        assert result_or_none(escape_path, text) == escaped_path, text
        assert result_or_none(unescape_path, text) == unescaped_path, text
        assert result_or_none(escape_version, text) == escaped_version, text
        assert result_or_none(unescape_version, text) == unescaped_version, text


def test_file_key_has_an_escaped_url_path() -> None:
    key = FileKey(ModuleVersion("github.com/Azure/go", "v1.0.0-RC1"), FileKind.ZIP)
    assert key.url_path == "github.com/!azure/go/@v/v1.0.0-!r!c1.zip"


@pytest.mark.slow
@given(st.from_regex(r"[a-z]{1,5}\.[a-z]{1,3}(/[A-Za-z0-9_.~-]{1,8}){0,3}", fullmatch=True))
def test_path_round_trips_and_escapes_to_lowercase(path: str) -> None:
    escaped = result_or_none(escape_path, path)
    if escaped is not None:
        assert escaped == escaped.lower()
        assert unescape_path(escaped) == path


@given(st.text(st.characters(max_codepoint=0x7F), max_size=20) | st.text(max_size=20))
def test_version_round_trips(version: str) -> None:
    escaped = result_or_none(escape_version, version)
    if escaped is not None:
        assert "/" not in escaped
        assert unescape_version(escaped) == version


@given(st.text("aB!1/.é", max_size=12))
def test_path_has_only_one_escaped_form(text: str) -> None:
    path = result_or_none(unescape_path, text)
    assert path is None or escape_path(path) == text


@pytest.mark.parametrize(
    "bad", ["!", "a!", "!!a", "!A", "A", "..", ".", "a/b", "a\\b", "con", "a\x00", "a\n", "\udcff", "%2e%2e"]
)
def test_version_that_could_escape_its_directory_or_differ_only_in_case_is_rejected(bad: str) -> None:
    if bad == "%2e%2e":  # This is an ordinary file name, because percent-decoding happens earlier and only once.
        assert unescape_version(bad) == bad
    else:
        with pytest.raises(InvalidVersion):
            unescape_version(bad)
