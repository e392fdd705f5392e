"""Tests for parsing and formatting `.info` files."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.info import (
    MAX_INFO,
    Info,
    format_info,
    parse_info,
    parse_time,
    shared_info,
    synthesize_info,
    version_and_time,
)
from p2pmods.go.gomod.module import ModuleVersion
from tests.go.gomod.vectors import rows

PSEUDO = "v0.0.0-20191109021931-daa7c04131f5"
AT = "2019-11-09T02:19:31Z"
texts = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=12)


def parse_or_none(data: bytes) -> Info | None:
    try:
        return parse_info(data)
    except MalformedData:
        return None


def test_every_accepted_info_is_read_the_same_by_go() -> None:
    for text, accepted, version, time in rows("infos"):
        info = parse_or_none(text.encode())
        if info is None:
            continue
        assert accepted, text
        assert info.version == version, text
        parsed_time = info.time and parse_time(info.time)
        absent = parsed_time in (None, datetime(1, 1, 1, tzinfo=UTC))
        assert (None if absent else parsed_time) == (time and datetime.fromisoformat(time)), text


def test_only_ambiguous_or_nonstandard_infos_are_rejected_here_but_accepted_by_go() -> None:
    rejected = {
        text
        for text, accepted, version, _ in rows("infos")
        if accepted and version and parse_or_none(text.encode()) is None
    }
    assert {text[:60] for text in rejected} == {
        '{"Version":"v1.0.0","Version":"v2.0.0"}',
        '{"Version":"v1.0.0","version":"v2.0.0"}',
        '{"Version":"v1.0.0","Other":1e999}',
        '{"Version":"v1.0.0","Other":' + "9" * 32,
        '{"Version":"v1.0.0","Other":' + "[" * 32,
        '{"Version":"\\ud800"}',
        '{"Version":"v1.0.0","Other":"\\ud800"}',
        *(
            f'{{"Version":"v1.0.0","Time":"{time}"}}'
            for time in (
                "2019-01-01T00:00:00,5Z",
                "2019-01-01T00:00:00+24:00",
                "2019-01-01T1:00:00Z",
                "0000-01-01T00:00:00Z",
                "9999-12-31T23:59:59-01:00",
            )
        ),
    }


def test_version_time_and_origin_are_written_as_go_writes_them() -> None:
    data = (
        b'{"Version":"v1.0.0","Time":"2019-01-01T00:00:00Z","Origin":{"VCS":"git","URL":"https://x.y/?a=1\\u0026b"}}'
    )
    info = parse_info(data)
    assert info == Info("v1.0.0", "2019-01-01T00:00:00Z", {"VCS": "git", "URL": "https://x.y/?a=1&b"})
    assert format_info(info) == data


def test_a_missing_time_stays_missing() -> None:
    assert format_info(parse_info(b'{"Version": "v1.0.0", "Time": null}')) == b'{"Version":"v1.0.0"}'


def test_field_names_are_case_insensitive() -> None:
    assert parse_info(f'{{"version":"v1.0.0","TIME":"{AT}"}}'.encode()) == Info("v1.0.0", AT)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"<html>log in</html>",
        b"[]",
        b"null",
        b"{}",
        b'{"Version":""}',
        b'{"Version":1}',
        b'{"Version":"\xff"}',
        b'{"Version":"v1.0.0","Time":5}',
        b'{"Version":"v1.0.0","Time":"yesterday"}',
        b'{"Version":"v1.0.0","Origin":[]}',
        b'{"Version":"v1.0.0","Origin":{"Hash":["x"]}}',
        b'{"Version":"v1.0.0","X":NaN}',
        b'{"Version":"v1.0.0","X":-Infinity}',
        b'{"Version":"v1.0.0","X":' + b"9" * 10_000 + b"}",
        b'{"Version":"v1.0.0","X":' + b"[" * 200_000,
        b'{"Version":"v1.0.0","X":' + b'{"a":' * 100_000,
        b'{"Version":"' + b"v" * 5000 + b'"}',
        b'{"Version":"v1.0.0"}'.ljust(MAX_INFO + 1),
    ],
)
def test_invalid_info_raises_malformed_data(data: bytes) -> None:
    with pytest.raises(MalformedData):
        parse_info(data)


def test_synthesized_info_has_the_version_and_a_pseudo_versions_time() -> None:
    assert synthesize_info(ModuleVersion("a.b/c", "v1.0.0")) == Info("v1.0.0")
    assert synthesize_info(ModuleVersion("a.b/c", PSEUDO)) == Info(PSEUDO, AT)
    undated = "v0.0.0-20191309021931-daa7c04131f5"
    assert synthesize_info(ModuleVersion("a.b/c", undated)) == Info(undated)
    early = "v0.0.0-00010101000000-000000000000"
    assert synthesize_info(ModuleVersion("a.b/c", early)) == Info(early, "0001-01-01T00:00:00Z")


def test_version_and_time_drops_the_origin() -> None:
    assert version_and_time(Info("v1.0.0", AT, {"URL": "https://evil.example"})) == Info("v1.0.0", AT)
    assert version_and_time(Info(PSEUDO)) == Info(PSEUDO)


def test_pseudo_versions_time_must_match_its_name() -> None:
    assert version_and_time(Info(PSEUDO, "2019-11-09T03:19:31+01:00")) == Info(PSEUDO, "2019-11-09T03:19:31+01:00")
    with pytest.raises(MalformedData, match="does not match"):
        version_and_time(Info(PSEUDO, "2019-11-09T02:19:32Z"))
    with pytest.raises(MalformedData, match="malformed time"):
        version_and_time(Info("v0.0.0-20191309021931-daa7c04131f5", AT))


def test_info_with_an_invalid_time_cannot_be_created() -> None:
    with pytest.raises(MalformedData):
        Info("v1.0.0", "2019-02-29T00:00:00Z")


@pytest.mark.slow
@given(
    texts,
    st.none() | st.datetimes().map(lambda t: t.isoformat() + "Z"),
    st.none() | st.dictionaries(texts, texts, max_size=3),
)
def test_formatted_info_round_trips(version: str, time: str | None, origin: dict[str, str] | None) -> None:
    if origin is not None and len({name.casefold() for name in origin}) != len(origin):
        return
    info = Info(version, time, origin)
    assert parse_info(format_info(info)) == info


json_values = st.recursive(
    st.none() | st.booleans() | st.floats() | st.integers() | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from(["Version", "time", "Origin", "URL"]), inner, max_size=3)
    ),
    max_leaves=6,
)


@pytest.mark.slow
@given(st.binary(max_size=100) | json_values.map(lambda value: json.dumps(value).encode()))
def test_parser_survives_any_bytes(data: bytes) -> None:
    info = parse_or_none(data)
    if info is not None:
        assert parse_or_none(format_info(info)) == info


@pytest.mark.parametrize("url", ["https://x.example/a&b", "ssh://git@x.example:2222/a", "git+ssh://x.example/a"])
def test_an_origin_is_shared_unchanged_but_only_on_request(url: str) -> None:
    data = format_info(Info(PSEUDO, AT, {"VCS": "git", "URL": url, "Subdir": "é", "Hash": "ab" * 20}))
    assert shared_info(data, with_origin=True) == data
    assert shared_info(data, with_origin=False) == format_info(Info(PSEUDO, AT))


@pytest.mark.parametrize(
    "fields",
    [
        {"URL": "https://ann:secret@x.example"},
        {"url": "https://secret@x.example"},
        {"URL": "ssh://ann:secret@x.example"},
        {"URL": "https://x.example?token=secret"},
        {"Ref": "\x1b[2Jsecret"},
        {"Ref": "secret" * 1000},
        {"Other": ["secret"]},
    ],
)
def test_a_shared_origin_has_no_credentials_or_hostile_fields(fields: dict[str, object]) -> None:
    assert b"secret" not in shared_info(format_info(Info(PSEUDO, AT, fields)), with_origin=True)
