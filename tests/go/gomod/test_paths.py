"""Tests for the rules for module paths and file paths, against Go's own results."""

from __future__ import annotations

import itertools
import sys
import unicodedata
from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import InvalidPath, InvalidVersion
from p2pmods.go.gomod import paths
from p2pmods.go.gomod.module import ModuleVersion
from tests.go.gomod.vectors import rows

if TYPE_CHECKING:
    from collections.abc import Callable


def passes(check: Callable[..., object], *arguments: str) -> bool:
    try:
        check(*arguments)
    except (InvalidPath, InvalidVersion):
        return False
    return True


def test_module_and_file_paths_are_validated_as_in_go() -> None:
    for path, is_module, _, is_file, *_ in rows("paths"):
        assert passes(paths.check_path, path) == is_module, path
        assert passes(paths.check_file_path, path) == is_file, path


def test_the_major_version_in_a_path_is_the_one_that_go_finds() -> None:
    for path, *_, prefix, major, ok in rows("paths"):
        assert paths.split_path_version(path) == ((prefix, major) if ok else None), path


@pytest.mark.slow
def test_path_and_version_fit_exactly_where_go_says_so() -> None:
    [versions], *results = rows("checks")
    for path, checks, majors in results:
        for version, fits, major_fits in zip(versions, checks, majors, strict=True):
            assert passes(paths.check_module, path, version) == (fits == "1"), (path, version)
            if paths.split_path_version(path):
                assert passes(paths.check_path_major, path, version) == (major_fits == "1"), (path, version)
            canonical = paths.canonical_version(version) == version
            assert passes(ModuleVersion, path, version) == (fits == "1" and canonical), (path, version)


def test_incompatible_survives_in_a_canonical_version_and_other_builds_do_not() -> None:
    for version, *rest in rows("versions"):
        assert paths.canonical_version(version) == rest[6], version


def test_letters_match_gos_except_for_unicode_version_differences() -> None:
    [go_unicode], edges, _, _ = rows("unicode")
    older = min(_numbers(go_unicode), _numbers(unicodedata.unidata_version))
    starts, ends = edges[::2], edges[1::2]
    go_letters = {code for start, end in zip(starts, ends, strict=True) for code in range(start, end)}
    differ = [code for code in range(0x80, sys.maxunicode + 1) if (code in go_letters) != chr(code).isalpha()]
    if _numbers(go_unicode) == _numbers(unicodedata.unidata_version):
        assert not differ
    # They may differ only on code points that the older Unicode version has not assigned.
    python_is_older = older == _numbers(unicodedata.unidata_version)
    assert all(unicodedata.category(chr(code)) == "Cn" for code in differ if python_is_older)
    assert not any(code in go_letters for code in differ if not python_is_older)


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


def test_no_letter_outside_ascii_folds_into_a_name_that_windows_reserves() -> None:
    # check_file_path compares those names in ASCII only, whereas Go uses case folding.
    *_, folds = rows("unicode")
    assert {letter for _, letter in folds} == {"k", "s"}


@pytest.mark.parametrize("bad", ["example.com/\udcff", "\ud800.com/x", "example.com/a\udc00b"])
def test_invalid_utf_8_is_rejected(bad: str) -> None:
    for check in (paths.check_path, paths.check_file_path):
        assert not passes(check, bad)


def test_an_error_names_the_path_with_control_characters_made_visible() -> None:
    with pytest.raises(InvalidPath, match=r"malformed path .*\\x1b"):
        paths.check_path("example.com/\x1b[2J")


def test_only_gos_own_toolchains_are_toolchains() -> None:
    assert paths.is_toolchain("golang.org/toolchain")
    assert not any(map(paths.is_toolchain, ["toolchain", "golang.org/toolchain/v2", "golang.org/Toolchain"]))


@given(st.text(max_size=40))
def test_valid_module_path_is_a_safe_ascii_file_path(text: str) -> None:
    if passes(paths.check_path, text):
        assert passes(paths.check_file_path, text)
        assert text.isascii()
        assert ".." not in text.split("/")


@given(st.text(max_size=40))
def test_a_split_path_can_be_put_together_again(text: str) -> None:
    split = paths.split_path_version(text)
    assert split is None or "".join(split) == text


@pytest.mark.parametrize(
    ("package", "above"),
    [
        ("gonum.org/v1/gonum/mat", ["gonum.org/v1/gonum", "gonum.org"]),
        ("gopkg.in/user/name.v1/sub", ["gopkg.in/user/name.v1", "gopkg.in"]),
        ("go4.org/a/b", ["go4.org/a", "go4.org"]),
        ("example.org", []),
    ],
)
def test_module_path_prefixes_are_valid_module_paths(package: str, above: list[str]) -> None:
    assert list(paths.module_path_prefixes(package)) == above


@pytest.mark.parametrize(
    "path", ["a.com/m", "a.com/m/v2", "gopkg.in/m.v0", "gopkg.in/m.v1", "gopkg.in/m.v2-unstable"]
)
def test_fast_path_accepts_the_same_versions_as_the_full_check(path: str) -> None:
    parts = (
        ["v0", "v1", "v2", "v02"],
        ["", ".0", ".0.0", ".1.01"],
        ["", "-pre", "-01"],
        ["", "+incompatible", "+meta"],
    )
    for version in map("".join, itertools.product(*parts)):
        is_valid = passes(paths.check_module, path, version) and version == paths.canonical_version(version)
        assert passes(paths.check_module_version, path, version) == is_valid
