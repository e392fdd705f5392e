"""Serve repeated plain GET requests on a connection without parsing their headers again. This module does no I/O.

A request is *plain* if it is a keep-alive HTTP/1.1 GET with no header that could change the response (`is_plain`). A
client's headers rarely change between requests. Once a plain request has been parsed, and accepted by the server's
`admit` hook, its header block is cached. If a later request has exactly the same header bytes, only its target has to
be read.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from p2pmods.base.httpd.message import Headers, Request
from p2pmods.base.httpd.parser import is_valid_target
from p2pmods.base.httpd.socket_table import SocketEndpoints

# Takes a raw request target and its headers, and returns a complete keep-alive response (see `prerender`) or None.
FastHandler = Callable[[bytes, Headers, SocketEndpoints | None], bytes | None]

# Headers that can change the response or the framing of the request. The last two are sent by browsers, and the
# handler must check them.
_NOT_PLAIN = frozenset(
    {
        "range",
        "if-none-match",
        "upgrade",
        "expect",
        "content-length",
        "transfer-encoding",
        "origin",
        "sec-fetch-site",
    }
)
_LINE_END = b" HTTP/1.1\r\n"
_MAX_HEADER_BLOCK_SIZE = 2 << 10
_MAX_WRITE_SIZE = 256 << 10  # bytes of pipelined responses to send at a time


def is_plain(request: Request) -> bool:
    """Return whether the method and headers of `request` allow a pre-rendered response."""
    return (
        request.method == "GET" and request.http11 and request.keep_alive and _NOT_PLAIN.isdisjoint(request.headers)
    )


class FastResult(NamedTuple):
    """The outcome of `FastPath.consume`."""

    responses: list[bytes]  # pre-rendered responses to the leading requests
    request: Request | None  # the next request, if the FastHandler has no response for it
    rest: bytes  # the remaining bytes, which go to the parser


class FastPath:
    """The cached header block of one connection. It may be used only between requests."""

    __slots__ = ("_client", "_endpoints", "_fast", "_header_block", "_headers", "_max_target_size")

    def __init__(
        self, fast: FastHandler | None, max_target_size: int, client: str, endpoints: SocketEndpoints | None = None
    ) -> None:
        self._fast = fast
        self._max_target_size = max_target_size
        self._client = client
        self._endpoints = endpoints
        self._header_block = b""
        self._headers: Headers = {}

    def cache_headers(self, data: bytes, headers: Headers) -> None:
        """Cache the header block of `data`, unless it is too large.

        `data` must be exactly one plain, admitted request with these `headers`.
        """
        line, end, header_block = data.partition(_LINE_END)
        if line.startswith(b"GET ") and b"\n" not in line and end and len(header_block) <= _MAX_HEADER_BLOCK_SIZE:
            self._header_block = header_block
            self._headers = headers

    def consume(self, data: bytes) -> FastResult:
        """Process the leading requests that have the cached header block, and return all other bytes in `rest`."""
        fast, header_block = self._fast, self._header_block
        responses: list[bytes] = []
        start = total = 0
        while header_block and total < _MAX_WRITE_SIZE and data.startswith(b"GET ", start):
            end = data.find(_LINE_END, start)
            after = end + len(_LINE_END)
            if end < 0 or not data.startswith(header_block, after):
                break
            target = data[start + 4 : end]
            response = fast(target, self._headers, self._endpoints) if fast else None
            if response is None:
                request = self._request(target)
                return FastResult(responses, request, data[after + len(header_block) if request else start :])
            responses.append(response)
            total += len(response)
            start = after + len(header_block)
        return FastResult(responses, None, data[start:])

    def _request(self, target: bytes) -> Request | None:
        if len(target) > self._max_target_size or not is_valid_target(target):
            return None
        path, _, query = target.decode("ascii").partition("?")
        return Request(
            method="GET",
            path=path,
            query=query,
            headers=self._headers,
            client=self._client,
            endpoints=self._endpoints,
        )
