"""Tests for recognizing a token in the first segment of a path."""

from __future__ import annotations

import pytest

from p2pmods.builds.projects.limits import SessionLimits
from p2pmods.builds.sessions.session import SessionRegistry


@pytest.mark.parametrize(
    ("first", "found"),
    [
        ("s3cret", True),
        ("other", True),
        ("s3cre", False),
        ("s3crets", False),
        ("S3cret", False),
        ("", False),
        ("☃", False),
    ],
)
def test_only_an_exact_token_matches(first: str, found: bool) -> None:
    sessions = SessionRegistry(setup=lambda: "other", api="s3cret", monotonic=lambda: 0.0, limits=SessionLimits())
    assert (sessions.find(first) is not None) is found


def test_closed_sessions_token_is_invalid() -> None:
    sessions = SessionRegistry(setup=lambda: None, api=None, monotonic=lambda: 0.0, limits=SessionLimits())
    session = sessions.open(None, "")
    access = sessions.find(session.token)
    assert access is not None
    assert (access.session, access.strict) == (session, True)
    sessions.close(session.token)
    assert sessions.find(session.token) is None
