"""Tests for which files of a source tree go into its module zip. `tests/live` compares with x/mod/zip itself."""

from __future__ import annotations

import pytest

from p2pmods.base.errors import ZipRefused, ZipTooLarge
from p2pmods.go.gomod.zipfiles import SourceFile, choose_files

MB = 1 << 20


def chosen(*names: str, go: str | None = "1.25") -> list[str]:
    return [file.name.decode() for file in choose_files([SourceFile(name.encode(), 1) for name in names], go)]


def test_nested_modules_and_hg_archival_are_excluded() -> None:
    assert chosen("go.mod", "a/b.go", "sub/go.mod", "sub/x/y.go", "odd/GO.MOD", "odd/z.go", ".hg_archival.txt") == [
        "go.mod",
        "a/b.go",
    ]


@pytest.mark.parametrize(
    ("go", "kept"),
    [
        ("1.25", ["vendor/v.go", "pkg/vendor/v.go"]),
        ("1.24rc1", ["vendor/v.go", "pkg/vendor/v.go"]),
        ("1.23.4", ["vendor/v.go", "vendor/modules.txt"]),
        (None, ["vendor/v.go", "vendor/modules.txt"]),
    ],
)
def test_vendored_packages_are_excluded_according_to_the_go_version(go: str | None, kept: list[str]) -> None:
    names = ("vendor/v.go", "vendor/modules.txt", "vendor/a/a.go", "pkg/vendor/v.go", "pkg/vendor/a/a.go")
    assert chosen(*names, go=go) == kept


def test_links_are_excluded_and_do_not_start_a_nested_module() -> None:
    link = [SourceFile(name, 6, is_regular=False) for name in (b"link.go", b"sub/go.mod")]
    assert choose_files([*link, SourceFile(b"sub/a.go", 1)], None) == [SourceFile(b"sub/a.go", 1)]


@pytest.mark.parametrize(
    ("names", "reason"),
    [
        (("Read.me", "read.ME"), "duplicate name"),
        (("a/b", "A/c"), "duplicate name"),
        (("Go.mod",), "must be lower case"),
        (("aux.go",), "Windows"),
        (("what?.txt",), "invalid char"),
        (("end.",), "trailing dot"),
    ],
)
def test_error_names_the_invalid_file(names: tuple[str, ...], reason: str) -> None:
    with pytest.raises(ZipRefused, match=reason) as refused:
        chosen(*names)
    assert names[-1] in str(refused.value) or names[-1][0] in str(refused.value)


def test_name_that_is_not_utf_8_is_rejected() -> None:
    with pytest.raises(ZipRefused, match="not valid UTF-8"):
        choose_files([SourceFile(b"\xff.go", 1)], None)


@pytest.mark.parametrize("sizes", [{b"a": 501 * MB}, {b"a": 250 * MB, b"b": 251 * MB}, {b"LICENSE": 17 * MB}])
def test_files_over_gos_size_limits_are_rejected(sizes: dict[bytes, int]) -> None:
    with pytest.raises(ZipTooLarge, match="exceeds Go's limit"):
        choose_files([SourceFile(name, size) for name, size in sizes.items()], None)
