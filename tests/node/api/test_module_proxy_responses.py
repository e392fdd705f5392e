"""The status codes by which the `go` command decides whether a module exists, and whether to try the next proxy."""

from __future__ import annotations

import pytest

from p2pmods.base.errors import FailureVerdict, NotFound, Refused, SourceError, Unavailable
from p2pmods.builds.sessions.session_stats import SessionStats
from p2pmods.node.api.module_proxy_responses import failure_response
from p2pmods.proxy.ingest.fetch_result import FetchFailed, failure_verdict
from p2pmods.sources.upstream.errors import NotOnAnyProxy, Unreachable
from tests.privacy import FixedPrivacy


@pytest.mark.parametrize(
    ("last", "status", "strict_status"),
    [
        (NotFound, 404, 404),
        (Refused, 403, 403),
        (Unavailable, 404, 503),
        (Unreachable, 404, 503),
        (NotOnAnyProxy, 404, 404),  # As without a node: one query must not fail all of `go list -m -u all`.
    ],
)
def test_503_is_used_only_for_temporary_failures_when_no_proxy_follows(
    last: type[SourceError], status: int, strict_status: int
) -> None:
    tried = [Unavailable("peers", "none online"), last("upstream", "why")]
    failure = FetchFailed("example.org/widget@latest", failure_verdict(tried), tried)
    assert failure_response(failure, strict=False).status == status
    assert failure_response(failure, strict=True).status == strict_status


def test_repeated_reason_is_shown_once() -> None:
    reason = "hash is h1:A, but go.sum says h1:B"
    failure = FetchFailed("a.example/b@v1.0.0.zip", FailureVerdict.REFUSED, [Refused("go.sum", reason)], reason)
    assert failure.text() == f"p2pmods: a.example/b@v1.0.0.zip: refused\n{reason}\n"
    session = SessionStats()
    session.record_failure(failure)
    assert session.report(FixedPrivacy())["missing"][0]["tried"] == []
    tried = [Refused("store", "no"), *failure.tried]
    another = FetchFailed("a.example/b@v1.0.0.zip", FailureVerdict.REFUSED, tried, reason)
    assert another.text().splitlines()[1:] == [reason, "store: no"]
