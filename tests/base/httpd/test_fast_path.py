"""The fast path skips parsing a repeated header block, without any visible difference."""

from __future__ import annotations

import pytest
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st

from p2pmods.base.httpd.browser_guard import allowed_hosts, is_host_allowed
from p2pmods.base.httpd.fast_path import FastHandler, FastPath
from p2pmods.base.httpd.message import Request, Response, prerender, text
from p2pmods.base.httpd.parser import RequestParser, ServerLimits
from tests.base.httpd.world import HOST, serving

KNOWN = {b"/a": prerender(text(200, "A")), b"/b": prerender(text(200, "B"))}


def fast_handler(target, _headers, _endpoints):
    return KNOWN.get(target)


async def handler(request: Request) -> Response:
    """Respond like the pre-rendered responses for the known targets, and with 404 otherwise."""
    if request.method == "GET" and request.target in ("/a", "/b"):
        return text(200, request.target[1:].upper())
    return text(404, f"{request.method} {request.target} {request.body!r}")


HEADS = [HOST, b"Host: localhost\r\nUser-Agent: x\r\n", b"Host: localhost\r\nA: /a HTTP/1.1\r\n"]
REQUESTS = st.one_of(
    st.builds(
        lambda method, target, fields: b"%s %s HTTP/1.1\r\n%s\r\n" % (method, target, fields),
        st.sampled_from([b"GET", b"GET", b"GET", b"HEAD", b"POST"]),
        st.sampled_from(
            [b"/a", b"/b", b"/c", b"/c?d", b"/a?", b"/%61", b" /a", b"/a b", b"/#", b"c", b"/" + b"x" * 200]
        ),
        st.sampled_from(HEADS),
    ),
    st.sampled_from(
        [
            b"POST /a HTTP/1.1\r\n" + HOST + b"Content-Length: 24\r\n\r\n" + b"GET /a HTTP/1.1\r\nHost: l",
            b"GET /a HTTP/1.0\r\n" + HOST + b"\r\n",
            b"GET /a HTTP/1.1\r\n" + HOST + b"Connection: close\r\n\r\n",
            b"GET /a HTTP/1.1\r\n" + HOST,
            b"GET /a HTTP/1.1\r\n" + HOST + b"Range: bytes=0-0\r\n\r\n",
            b"\r\n",
        ]
    ),
)


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(st.lists(st.lists(REQUESTS, min_size=1, max_size=4).map(b"".join), min_size=1, max_size=6))
def test_responses_are_identical_with_and_without_the_fast_path(writes: list[bytes]) -> None:
    async def responses(fast: bool) -> bytes:
        hooks = {"fast": fast_handler} if fast else {}
        limits = ServerLimits(linger_timeout=5, max_target_size=100)
        async with (
            serving(handler, limits, body_limit=lambda _m, _p, _h: 100, **hooks) as world,
            world.client() as client,
        ):
            for data in writes:
                await client.send(data)
                await trio.testing.wait_all_tasks_blocked(0.0005)
            await client.stream.send_eof()
            return await client.read_to_eof()

    async def both() -> None:
        assert await responses(True) == await responses(False)

    trio.run(both)


def learned(data: bytes, fast: FastHandler = fast_handler) -> FastPath:
    fast_path = FastPath(fast, 1000, "")
    fast_path.cache_headers(data, {"host": "localhost"})
    return fast_path


GET = b"GET /%s HTTP/1.1\r\n" + HOST + b"\r\n"


def test_pipelined_responses_are_batched_and_the_rest_is_returned() -> None:
    responses, request, rest = learned(GET % b"a").consume(GET % b"a" + GET % b"b" + GET % b"c" + GET % b"a")
    assert responses == [KNOWN[b"/a"], KNOWN[b"/b"]]
    assert request is not None
    assert (request.path, request.headers) == ("/c", {"host": "localhost"})
    assert rest == GET % b"a"


@pytest.mark.parametrize("fields", [b"Host: localhos\r\n\r\n", b"Host: evil\r\n\r\n", b"Host: localhost\r\n", b""])
def test_other_headers_are_left_to_the_parser(fields: bytes) -> None:
    data = b"GET /a HTTP/1.1\r\n" + fields
    assert learned(GET % b"a").consume(data) == ([], None, data)


@given(st.one_of(st.binary(max_size=30), st.text(st.characters(max_codepoint=127), max_size=10).map(str.encode)))
def test_target_is_parsed_like_the_parser_or_left_to_it(end: bytes) -> None:
    data = GET % end
    _, request, rest = learned(GET % b"c", lambda *_: None).consume(data)
    assert rest == (b"" if request else data)
    if request:
        parser = RequestParser(ServerLimits(), lambda _m, _p, _h: 0)
        parser.feed(data)
        (parsed,) = parser.take_requests()
        assert request == parsed


def test_pipelined_responses_are_bounded() -> None:
    large = bytes(200 << 10)
    responses, request, rest = learned(GET % b"a", lambda *_: large).consume(GET % b"a" * 10)
    assert (len(responses), request, rest) == (2, None, GET % b"a" * 8)


async def test_repeated_pair_of_pipelined_requests_gets_two_responses() -> None:
    async with serving(handler, fast=fast_handler) as world, world.client() as client:
        for _ in range(3):
            await client.send(GET % b"a" + GET % b"b")
            assert [(await client.read_response()).body for _ in range(2)] == [b"A\n", b"B\n"]
            await trio.testing.wait_all_tasks_blocked()


async def test_disallowed_host_gets_no_prerendered_response() -> None:
    allowed = allowed_hosts()

    def admit(headers: dict[str, str]) -> Response | None:
        return None if is_host_allowed(headers.get("host"), allowed) else text(403, "this host name is not served")

    async with serving(handler, fast=fast_handler, admit=admit) as world, world.client() as client:
        for _ in range(3):
            await client.send(b"GET /a HTTP/1.1\r\nHost: evil.example:3070\r\n\r\n")
            assert (await client.read_response()).status == 403
            assert (await client.get("/a")).status == 200
            assert (await client.get("/nothing", method="POST")).status == 404
        assert world.server.statistics().prerendered == 3


async def test_range_and_conditional_requests_bypass_the_fast_path() -> None:
    async def file(_request: Request) -> Response:
        return Response(200, [("ETag", '"x"')], b"A\n")

    async with serving(file, fast=fast_handler) as world, world.client() as client:
        for _ in range(2):
            assert (await client.get("/a")).body == b"A\n"
            for _ in range(2):
                assert (await client.get("/a", "Range: bytes=0-0")).status == 206
            for _ in range(2):
                assert (await client.get("/a", 'If-None-Match: "x"')).status == 304
            assert (await client.get("/a", method="HEAD")).body == b""
