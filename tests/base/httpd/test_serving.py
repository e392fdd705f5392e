"""The responses to well-behaved clients."""

from __future__ import annotations

import errno
import os
from typing import TYPE_CHECKING

import pytest
import trio.testing

from p2pmods.base.httpd.message import FileBody, Request, Response, prerender, text
from tests.base.httpd.world import HOST, hello, serving

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path


async def test_one_connection_serves_many_requests() -> None:
    async with serving(hello) as world, world.client() as client:
        for number in range(5):
            response = await client.get(f"/{number}?q=%20")
            assert response.body == f"GET /{number}?q=%20\n".encode()
        assert world.server.statistics().accepted == 1


async def test_trailing_whitespace_is_stripped_from_header_values() -> None:
    async def echo(request: Request) -> Response:
        return text(200, repr([request.headers["host"], request.headers["x"]]))

    async with serving(echo) as world, world.client() as client:
        await client.send(b"GET / HTTP/1.1\r\nHost:  a.example \t\r\nX: one two \r\nX:three\t\r\n\r\n")
        assert (await client.read_response()).body == b"['a.example', 'one two, three']\n"


async def test_pipelined_requests_get_responses_in_order() -> None:
    async def slow_first(request: Request) -> Response:
        if request.path == "/0":
            await trio.testing.wait_all_tasks_blocked()
        return text(200, request.path)

    async with serving(slow_first) as world, world.client() as client:
        await client.send(b"".join(b"GET /%d HTTP/1.1\r\n%s\r\n" % (i, HOST) for i in range(400)))
        assert [(await client.read_response()).body for _ in range(400)] == [b"/%d\n" % i for i in range(400)]


async def test_request_body_is_received_with_content_length_or_chunked() -> None:
    async def echo(request: Request) -> Response:
        return Response(200, [], request.body)

    async with serving(echo, body_limit=lambda _m, _p, _h: 10) as world, world.client() as client:
        await client.send(b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: 10\r\n\r\n0123456789")
        assert (await client.read_response()).body == b"0123456789"
        await client.send(
            b"POST / HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n"
        )
        assert (await client.read_response()).body == b"abcde"


async def test_large_body_is_accepted_if_the_route_allows_it() -> None:
    async def size(request: Request) -> Response:
        return text(200, str(len(request.body)))

    async with serving(size, body_limit=lambda _m, _p, _h: 16 << 20) as world, world.client() as client:
        await client.send(
            b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: %d\r\n\r\n" % (16 << 20) + bytes(16 << 20)
        )
        assert (await client.read_response()).body == b"16777216\n"


async def test_expect_100_continue_is_honored() -> None:
    async def echo(request: Request) -> Response:
        return Response(200, [], request.body)

    async with serving(echo, body_limit=lambda _m, _p, _h: 10) as world, world.client() as client:
        await client.send(b"POST / HTTP/1.1\r\n" + HOST + b"Expect: 100-continue\r\nContent-Length: 2\r\n\r\n")
        assert (await client.read_response()).status == 100
        await client.send(b"ok")
        assert (await client.read_response()).body == b"ok"


async def test_iterator_body_is_streamed() -> None:
    async def stream(_request: Request) -> Response:
        async def lines() -> AsyncIterator[bytes]:
            yield b"one\n"
            yield b""
            yield b"two\n"

        return Response(200, [("Content-Type", "application/jsonl")], lines())

    async with serving(stream) as world, world.client() as client:
        assert (await client.get("/")).body == b"one\ntwo\n"
        assert (await client.get("/")).body == b"one\ntwo\n"
        await client.send(b"GET / HTTP/1.0\r\n\r\n")
        assert (await client.read_to_eof()).endswith(b"\r\n\r\none\ntwo\n")


def no_sendfile(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("p2pmods.base.httpd.response_writer.CAN_SENDFILE", False)


def no_sendfile_for_this_file(patch: pytest.MonkeyPatch) -> None:
    def refuse(*_args: object) -> int:
        raise OSError(errno.EINVAL, "Invalid argument")

    patch.setattr(os, "sendfile", refuse, raising=False)


def unpatched(_patch: pytest.MonkeyPatch) -> None:
    pass


PLATFORMS = [unpatched, no_sendfile, no_sendfile_for_this_file]


@pytest.mark.parametrize("platform", PLATFORMS)
@pytest.mark.parametrize("size", [0, 1, 32 << 10, (32 << 10) + 1, 5_000_000])
async def test_a_file_arrives_unchanged(
    size: int, platform: Callable[[pytest.MonkeyPatch], None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    platform(monkeypatch)
    content = os.urandom(size)
    (tmp_path / "file").write_bytes(content)

    async def file(_request: Request) -> Response:
        return Response(200, [("ETag", '"x"')], FileBody.open(tmp_path / "file"))

    async with serving(file) as world, world.client() as client:
        for _ in range(2):
            assert (await client.get("/")).body == content
        if size > 20:
            response = await client.get("/", "Range: bytes=10-19")
            assert (response.status, response.body) == (206, content[10:20])
            assert (await client.get("/", "Range: bytes=7-")).body == content[7:]
        head = await client.get("/", method="HEAD")
        assert head.headers["content-length"] == str(size)
        assert (await client.get("/", 'If-None-Match: "x"')).status == 304
        assert (await client.get("/", "Range: bytes=0-0", method="HEAD")).status == (206 if size else 416)


async def test_prerendered_responses_bypass_the_handler() -> None:
    async def refuse(request: Request) -> Response:
        return text(404, "no " + request.path)

    known = {b"/a": prerender(text(200, "A")), b"/b": prerender(text(200, "B"))}
    async with serving(refuse, fast=lambda target, *_: known.get(target)) as world, world.client() as client:
        for _ in range(3):
            assert (await client.get("/a")).body == b"A\n"
            assert (await client.get("/b")).body == b"B\n"
            assert (await client.get("/c")).body == b"no /c\n"
        await client.send(b"".join(b"GET /%s HTTP/1.1\r\n%s\r\n" % (n, HOST) for n in (b"a", b"b", b"c", b"a")))
        assert [(await client.read_response()).body for _ in range(4)] == [b"A\n", b"B\n", b"no /c\n", b"A\n"]
        assert world.server.statistics().prerendered == 9
        assert world.server.statistics().handled == 4


@pytest.mark.parametrize("kind", ["bytes", "ready", "sendfile", "read", "stream"])
async def test_client_that_reads_late_gets_the_whole_body(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if kind == "read":
        no_sendfile(monkeypatch)
    content = os.urandom(12_000_000)
    (tmp_path / "file").write_bytes(content)

    async def pieces() -> AsyncIterator[bytes]:
        for start in range(0, len(content), 1_000_000):
            yield content[start : start + 1_000_000]

    async def large(_request: Request) -> Response:
        if kind == "stream":
            return Response(200, [], pieces())
        return Response(200, [], content if kind == "bytes" else FileBody.open(tmp_path / "file"))

    fast = (lambda *_: prerender(Response(200, [], content))) if kind == "ready" else None
    async with serving(large, fast=fast) as world, world.client() as client:
        for _ in range(2):
            await client.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
            await trio.testing.wait_all_tasks_blocked(0.01)
            assert (await client.read_response()).body == content


async def test_head_request_does_not_start_the_body_iterator() -> None:
    closed = trio.Event()

    class Stream:
        def __aiter__(self) -> Stream:
            return self

        async def __anext__(self) -> bytes:
            raise AssertionError("the body was read")

        async def aclose(self) -> None:
            closed.set()

    async def stream(_request: Request) -> Response:
        return Response(200, [], Stream())

    async with serving(stream) as world, world.client() as client:
        assert (await client.get("/", method="HEAD")).headers["transfer-encoding"] == "chunked"
        await closed.wait()
        assert (await client.get("/", method="HEAD")).status == 200


def test_only_in_memory_bodies_can_be_prerendered() -> None:
    with pytest.raises(TypeError):
        prerender(Response(200, [], FileBody(-1, 0)))
    assert prerender(Response(304, [("ETag", '"x"')])) == b'HTTP/1.1 304 Not Modified\r\nETag: "x"\r\n\r\n'


async def test_prerendered_response_equals_the_normal_response() -> None:
    response = Response(200, [("Content-Type", "text/plain"), ("ETag", '"x"')], b"body")

    async def plain(_request: Request) -> Response:
        return response

    async with serving(plain) as world, world.client() as client:
        await client.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
        await client.stream.send_eof()
        assert await client.read_to_eof() == prerender(response)
