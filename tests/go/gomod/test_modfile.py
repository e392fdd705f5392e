"""Tests for parsing go.mod files."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.modfile import MAX_GO_MOD, Interval, ModFile, Replace, parse_go_mod, read_statements
from p2pmods.go.gomod.module import ModuleVersion
from tests.go.gomod.vectors import rows

MAIN = b"""\
// The module of this test.
module "example.com/main" // itself

go 1.23.4
toolchain go1.24.1

require (
\texample.com/direct v1.2.3
\texample.com/Indirect/v2 v2.0.0-rc.1 // indirect

\t// served by nobody
\tourtool v0.0.0
)

require gopkg.in/yaml.v3 v3.0.1

replace (
\tourtool => ./tools
\texample.com/direct v1.2.3 => example.com/fork v1.2.4
\texample.com/direct => "../direct dir"
)

exclude example.com/direct v1.2.2
retract [v1.0.0, v1.1.0] // broken
tool example.com/direct/cmd
"""
DIRECT = ModuleVersion("example.com/direct", "v1.2.3")


def parse_or_none(text: str) -> ModFile | None:
    try:
        return parse_go_mod(text.encode())
    except MalformedData:
        return None


def test_go_mod_is_parsed_or_rejected_as_go_does_for_a_dependency() -> None:
    for text, path, go, requires in rows("modfiles"):
        parsed = parse_or_none(text)
        assert (parsed is not None) == (requires is not None), text
        if parsed is not None:
            assert parsed.module_path == (path or ""), text
            assert parsed.go == go, text
            listed = [f"{m.path} {m.version}" for m in parsed.requires] + [
                " ".join(other) for other in parsed.unfetchable
            ]
            assert sorted(listed) == sorted(requires), text


def test_retractions_are_parsed() -> None:
    block = "retract (\n[v2.0.0, v2.0.0-rc.1]\n[v1.9.9,\n'x'\n)\n"
    mod = parse_go_mod(f'retract v1.0.0 // once\nretract [v1.2.0, "v1.3.0"]\n{block}'.encode())
    assert mod.retracts == (
        Interval("v1.0.0", "v1.0.0"),
        Interval("v1.2.0", "v1.3.0"),
        Interval("v2.0.0", "v2.0.0-rc.1"),
    )
    versions = ("v1.0.0-rc.1", "v1.0.0", "v1.0.1", "v1.2.0", "v1.2.1-rc.1", "v1.3.0", "v1.3.1")
    retracted = [version for version in versions if any(version in interval for interval in mod.retracts)]
    assert retracted == ["v1.0.0", "v1.2.0", "v1.2.1-rc.1", "v1.3.0"]


def test_all_supported_directives_are_parsed() -> None:
    assert parse_go_mod(MAIN) == ModFile(
        module_path="example.com/main",
        go="1.23.4",
        toolchain="go1.24.1",
        requires=(
            DIRECT,
            ModuleVersion("example.com/Indirect/v2", "v2.0.0-rc.1"),
            ModuleVersion("gopkg.in/yaml.v3", "v3.0.1"),
        ),
        unfetchable=(("ourtool", "v0.0.0"),),
        replaces=(
            Replace("ourtool", None, "./tools", None),
            Replace("example.com/direct", "v1.2.3", "example.com/fork", "v1.2.4"),
            Replace("example.com/direct", None, "../direct dir", None),
        ),
        retracts=(Interval("v1.0.0", "v1.1.0"),),
    )


def test_replace_of_one_version_takes_precedence_over_all_versions() -> None:
    requires = DIRECT, ModuleVersion("example.com/direct", "v1.2.4"), ModuleVersion("gopkg.in/yaml.v3", "v3.0.1")
    file = replace(parse_go_mod(MAIN), requires=requires)
    assert [module.path for module in file.required] == ["example.com/fork", "gopkg.in/yaml.v3"]


@pytest.mark.parametrize("target", ["./x", "../x", ".", "..", "/x", "C:\\x", ".\\x", "\\x", '"./with space"'])
def test_directory_replacements_of_every_platform_are_recognized(target: str) -> None:
    [replace] = parse_go_mod(f"replace a.b/c => {target}\n".encode()).replaces
    assert replace.new_version is None


@pytest.mark.parametrize(
    "line",
    [
        "a.b/c => d.e/f",
        "a.b/c => ./x v1.0.0",
        "a.b/c",
        "=> ./x",
        "a.b/c v1 v2 => ./x",
        "a.b/c => d.e/f master",
        "a.b/c => 'x'",
    ],
)
def test_malformed_replace_is_ignored(line: str) -> None:
    assert parse_go_mod(f"replace {line}\n".encode()).replaces == ()


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("module m\n\nrequire a.b/c master\n", 3),
        ("require (\na.b/c v1.0.0\n", 1),
        ("\n/* */\n", 2),
        ("go 1\n", 1),
        ('module "\\ud800"', 1),
    ],
)
def test_an_error_names_its_line(text: str, line: int) -> None:
    with pytest.raises(MalformedData, match=f"line {line}:"):
        parse_go_mod(text.encode())


def test_login_page_or_oversize_file_is_rejected() -> None:
    for data in (b"<html>\n<body>(\n</body>", b"\n" * (MAX_GO_MOD + 1), b"require (\n" * 3):
        with pytest.raises(MalformedData):
            parse_go_mod(data)


@given(st.binary(max_size=120) | st.text("require(\n)\t \"\\/x v1.0a'`,=>", max_size=60).map(str.encode))
def test_parser_survives_any_bytes(data: bytes) -> None:
    try:
        file = parse_go_mod(data)
    except MalformedData:
        return
    assert isinstance(file, ModFile)


@given(st.text('av1./*-+ \t\r("', max_size=12))
def test_plain_lines_are_split_as_the_tokenizer_would(line: str) -> None:
    def read(text: str) -> object:
        try:
            return list(read_statements(text))
        except MalformedData:
            return None

    assert read(line) == read(f"\r{line}")  # Only the tokenizer handles this white space.
