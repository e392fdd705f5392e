"""Tests for pseudo-versions, against Go's own results."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import InvalidVersion
from p2pmods.go.gomod.semver import is_pseudo_version, pseudo_version_base, pseudo_version_time
from tests.go.gomod.vectors import rows


def test_the_time_of_every_pseudo_version_is_the_one_that_go_finds() -> None:
    for version, *_, time, revision, _ in rows("versions"):
        assert is_pseudo_version(version) == (revision is not None), version
        if revision is None:
            continue
        if time is None or time.startswith("0000"):  # Go has a year 0, but Python does not.
            with pytest.raises(InvalidVersion):
                pseudo_version_time(version)
        else:
            assert pseudo_version_time(version) == datetime.fromisoformat(time), version


def test_the_tag_before_the_commit_is_the_one_that_go_finds() -> None:
    bases = {version: row[-1] for version, *row in rows("versions") if row[-1] is not None and "+" not in version}
    assert len(bases) > 5
    for version, base in bases.items():
        assert pseudo_version_base(version) == base, version


def test_the_time_is_in_utc() -> None:
    assert pseudo_version_time("v0.0.0-20191109021931-daa7c04131f5") == datetime(2019, 11, 9, 2, 19, 31, tzinfo=UTC)


@pytest.mark.parametrize("version", ["", "v1.0.0", "v1.0.0-rc.1", "v1.0.0-2019-abc", "master"])
def test_an_ordinary_version_has_no_time(version: str) -> None:
    with pytest.raises(InvalidVersion):
        pseudo_version_time(version)


@given(st.text(max_size=60))
def test_is_pseudo_version_survives_any_text(text: str) -> None:
    assert is_pseudo_version(text) in (True, False)
