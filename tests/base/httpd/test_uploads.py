"""Streamed request bodies are never fully in memory, have a size limit, and are always discarded at the end."""

from __future__ import annotations

import pytest

from p2pmods.base.errors import StoreError
from p2pmods.base.httpd.message import Headers, Request, Response, text
from p2pmods.base.httpd.parser import Refusal, ServerLimits
from tests.base.httpd.world import HOST, hello, serving

PUT = b"PUT /file HTTP/1.1\r\n" + HOST
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"


class FakeUpload:
    """An Upload that records its data, on a simulated disk with `free_bytes` of space."""

    def __init__(self, limit: int = 100_000, free_bytes: int = 1 << 30) -> None:
        self.limit = limit
        self.free_bytes = free_bytes
        self.parts: list[bytes] = []
        self.discarded = 0

    def write(self, data: bytes, /) -> None:
        self.parts.append(data)
        if sum(map(len, self.parts)) > self.free_bytes:
            raise StoreError("the disk is full")

    def discard(self) -> None:
        self.discarded += 1

    def __call__(self, method: str, _path: str, _headers: Headers) -> FakeUpload | int:
        return self if method == "PUT" else 0


async def handler(request: Request) -> Response:
    assert isinstance(request.upload, FakeUpload)
    assert request.upload.discarded == 0
    return text(201, f"{sum(map(len, request.upload.parts))} {len(request.body)}")


async def test_upload_arrives_in_parts_and_closes_the_connection() -> None:
    upload = FakeUpload()
    async with serving(handler, body_limit=upload) as world:
        async with world.client() as client:
            await client.send(PUT + b"Content-Length: 100000\r\n\r\n" + bytes(100_000) + b"GET /2 HTTP/1.1\r\n\r\n")
            response = await client.read_response()
            assert (response.status, response.body, response.headers["connection"]) == (201, b"100000 0\n", "close")
            assert await client.read_to_eof() == b""
        await world.server.wait_no_connections()
    assert max(map(len, upload.parts)) < 20_000
    assert upload.discarded == 1


async def test_pipelined_second_upload_is_ignored() -> None:
    upload = FakeUpload()
    put_head = PUT + b"Content-Length: 3\r\n\r\n"
    async with serving(handler, body_limit=upload) as world, world.client() as client:
        await client.send(put_head + b"abc" + put_head + b"def")
        assert (await client.read_response()).body == b"3 0\n"
        assert await client.read_to_eof() == b""
    assert upload.parts == [b"abc"]


@pytest.mark.parametrize(
    "request_",
    [
        b"Content-Length: 100001\r\n\r\n",
        b"Expect: 100-continue\r\nContent-Length: 100001\r\n\r\n",
        CHUNKED + b"186a1\r\n" + bytes(100_001),
    ],
    ids=["content-length", "expect 100-continue", "chunked"],
)
async def test_oversized_upload_is_refused_and_discarded(request_: bytes) -> None:
    upload = FakeUpload()
    async with serving(handler, body_limit=upload) as world:
        async with world.client() as client:
            await client.send(PUT + request_)
            assert (await client.read_response()).status == 413
        await world.server.wait_no_connections()
    assert upload.discarded == 1


async def test_full_disk_gives_507_with_the_reason() -> None:
    async with serving(handler, body_limit=FakeUpload(free_bytes=10)) as world, world.client() as client:
        await client.send(PUT + b"Content-Length: 20\r\n\r\n" + bytes(20))
        response = await client.read_response()
        assert (response.status, response.body) == (507, b"the disk is full\n")


async def test_refusal_is_sent_before_the_body() -> None:
    def refuse(_method: str, _path: str, _headers: Headers) -> Refusal:
        return Refusal(401, "who are you?")

    async with serving(hello, body_limit=refuse) as world, world.client() as client:
        await client.send(PUT + b"Expect: 100-continue\r\nContent-Length: 20\r\n\r\n")
        response = await client.read_response()
        assert (response.status, response.headers["www-authenticate"]) == (401, "Basic")


async def test_upload_times_out_if_a_mib_takes_too_long() -> None:
    upload, limits = FakeUpload(4 << 20), ServerLimits(body_timeout=0.3, linger_timeout=0.3)
    async with serving(handler, limits, body_limit=upload) as world:
        async with world.client() as client:
            await client.send(PUT + b"Content-Length: 2000000\r\n\r\n" + bytes(1_500_000))
            assert (await client.read_response()).status == 408
        await world.server.wait_no_connections()
    assert upload.discarded == 1
