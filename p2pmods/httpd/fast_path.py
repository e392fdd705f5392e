"""Answer repeated plain GETs of a connection without parsing their headers again. No I/O.

A client's headers rarely change between requests. Once a plain request was parsed and admitted, its header block is
remembered. Of a later request with exactly the same bytes there, only the target has to be read.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from p2pmods.httpd.message import Headers, Request
from p2pmods.httpd.parser import is_target
from p2pmods.httpd.socket_table import Ends

Fast = Callable[[bytes, Ends | None], bytes | None]  # target as sent -> a whole keep-alive answer (see ready_made)

# Fields that may change the answer or the end of the message. The handler checks the last two, sent by browsers.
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
_LONGEST_TAIL = 2 << 10
_LONGEST_WRITE = 256 << 10  # bytes of pipelined answers sent at once


def is_plain(request: Request) -> bool:
    """Whether method and headers allow a ready-made answer."""
    return (
        request.method == "GET" and request.http11 and request.keep_alive and _NOT_PLAIN.isdisjoint(request.headers)
    )


class FastResult(NamedTuple):
    answers: list[bytes]  # to the leading requests
    request: Request | None  # the next request, if `fast` has no answer for it
    rest: bytes  # for the parser


class FastPath:
    """The remembered header block of one connection. Only used between two requests."""

    __slots__ = ("_client", "_ends", "_fast", "_headers", "_longest", "_tail")

    def __init__(self, fast: Fast | None, longest_target: int, client: str, ends: Ends | None = None) -> None:
        self._fast = fast
        self._longest = longest_target
        self._client = client
        self._ends = ends
        self._tail = b""
        self._headers: Headers = {}

    def learn(self, data: bytes, headers: Headers) -> None:
        """Remember the header block of `data`, which was exactly one plain, admitted request with these headers."""
        line, end, tail = data.partition(_LINE_END)
        if line.startswith(b"GET ") and b"\n" not in line and end and len(tail) <= _LONGEST_TAIL:
            self._tail = tail
            self._headers = headers

    def take(self, data: bytes) -> FastResult:
        """Process leading requests with the remembered header block; all other bytes go to `rest`."""
        fast, tail = self._fast, self._tail
        answers: list[bytes] = []
        start = total = 0
        while tail and total < _LONGEST_WRITE and data.startswith(b"GET ", start):
            end = data.find(_LINE_END, start)
            after = end + len(_LINE_END)
            if end < 0 or not data.startswith(tail, after):
                break
            target = data[start + 4 : end]
            known = fast(target, self._ends) if fast else None
            if known is None:
                request = self._request(target)
                return FastResult(answers, request, data[after + len(tail) if request else start :])
            answers.append(known)
            total += len(known)
            start = after + len(tail)
        return FastResult(answers, None, data[start:])

    def _request(self, target: bytes) -> Request | None:
        if len(target) > self._longest or not is_target(target):
            return None
        path, _, query = target.decode("ascii").partition("?")
        return Request(
            method="GET", path=path, query=query, headers=self._headers, client=self._client, ends=self._ends
        )
