"""The checks against DNS rebinding, cross-site requests and ambiguous paths."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import MalformedData
from p2pmods.base.httpd.browser_guard import allowed_hosts, decode_path, is_host_allowed, is_read, is_same_origin

ALLOWED = allowed_hosts(["host.docker.internal", "Proxy.example:8080"])


@pytest.mark.parametrize(
    "host",
    [
        "127.0.0.1", "127.0.0.1:3070", "localhost", "LocalHost:3070", "[::1]", "[::1]:3070",
        "host.docker.internal", "host.docker.internal:3070", "proxy.example:8080",
        "host.docker.internal:8443", "proxy.example", "localhost:3071", "[::1]:80",
    ],
)  # fmt: skip
def test_loopback_and_configured_hosts_are_allowed(host: str) -> None:
    assert is_host_allowed(host, ALLOWED)


@pytest.mark.parametrize(
    "host",
    [
        None, "", "evil.example", "evil.example:3070", "localhost:", "localhost:http", "localhost.",
        "localhost.evil.example", "127.0.0.1.evil.example", "127.0.0.2", "0.0.0.0:3070", "::1", "[::1", "127.1",
        "2130706433", "localhost:3070:3070", " localhost", "localhost@evil.example",
    ],
)  # fmt: skip
def test_other_hosts_are_not_allowed(host: str | None) -> None:
    assert not is_host_allowed(host, ALLOWED)


@pytest.mark.parametrize(
    ("headers", "same"),
    [
        ({"host": "127.0.0.1:3070"}, True),
        ({"host": "127.0.0.1:3070", "origin": "http://127.0.0.1:3070"}, True),
        ({"host": "127.0.0.1:3070", "origin": "http://127.0.0.1:3070", "sec-fetch-site": "same-origin"}, True),
        ({"host": "127.0.0.1:3070", "sec-fetch-site": "none"}, True),
        ({"host": "127.0.0.1:3070", "origin": "null"}, False),
        ({"host": "127.0.0.1:3070", "origin": ""}, False),
        ({"host": "127.0.0.1:3070", "origin": "http://localhost:3070"}, False),
        ({"host": "localhost:3070", "origin": "http://localhost:8080"}, False),
        ({"host": "localhost:3070", "origin": "http://localhost"}, False),
        ({"host": "localhost:3070", "origin": "https://localhost:3070"}, False),
        ({"host": "localhost:3070", "origin": "http://evil.example"}, False),
        ({"host": "localhost:3070", "sec-fetch-site": "cross-site"}, False),
        ({"host": "localhost:3070", "sec-fetch-site": "same-site"}, False),
        ({"host": "localhost:3070", "origin": "http://localhost:3070", "sec-fetch-site": "cross-site"}, False),
        ({"host": "localhost:3070", "sec-fetch-site": "anything new"}, False),
    ],
    ids=str,
)
def test_cross_origin_requests_are_detected(headers: dict[str, str], same: bool) -> None:
    assert is_same_origin(headers) is same


def test_only_get_and_head_are_read_methods() -> None:
    assert [method for method in ("GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "get") if is_read(method)] == [
        "GET",
        "HEAD",
    ]


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        ("/github.com/%21up/x/@v/list", "/github.com/!up/x/@v/list"),
        ("/a+b", "/a+b"),
        ("/a%2Bb", "/a+b"),
        ("/a%20b", "/a b"),
        ("/%2521up", "/%21up"),
        ("/%e2%98%83", "/☃"),
        ("/a%40v1", "/a@v1"),
        ("", ""),
    ],
)
def test_a_path_is_decoded_exactly_once(sent: str, expected: str) -> None:
    assert decode_path(sent) == expected


@pytest.mark.parametrize(
    "sent",
    [
        "/%",
        "/%2",
        "/%zz",
        "/%+1",
        "/% 1",
        "/%00",
        "/%0a",
        "/%7f",
        "/a%2fb",
        "/a%2Fb",
        "/%ff",
        "/%c0%af",
        "/%²1",
        "/☃%20",
    ],
)
def test_ambiguous_path_is_rejected(sent: str) -> None:
    with pytest.raises(MalformedData):
        decode_path(sent)


@pytest.mark.slow
@given(st.text(alphabet="/%0123456789abcdefABCDEF.!@+", max_size=30))
def test_decoding_keeps_the_segments(sent: str) -> None:
    try:
        decoded = decode_path(sent)
    except MalformedData:
        return
    assert decoded.count("/") == sent.count("/")
    assert all(c.isprintable() or ord(c) > 0x7F for c in decoded)
