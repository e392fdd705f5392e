"""A request that finds out whether a proxy serves a zip, without downloading it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.upstream.limits import Want
from p2pmods.upstream.proxy.response import check_start
from p2pmods.upstream.proxy.transfer import Transfer
from p2pmods.upstream.sink import BytesSink

if TYPE_CHECKING:
    from p2pmods.upstream.proxy.response import ResponseHead

MAX_DRAINED: Final = 64 << 10  # bytes of an unwanted body that are read so that the connection can be reused


class BodyStarted(Exception):
    """The proxy has begun to send a large body. The probe has succeeded, and its connection is closed."""


class Probe(Transfer):
    """A HEAD request, or a GET request for the first byte. After a success, `head` holds the response."""

    head: ResponseHead

    def __init__(self, source: str, method: bytes) -> None:
        super().__init__(source, Want.ZIP, BytesSink())
        self.method = method
        self._is_start_checked = False

    def request_headers(self) -> list[tuple[bytes, bytes]]:
        return [(b"Range", b"bytes=0-0")]

    def begin(self, head: ResponseHead) -> None:
        self.head = head
        self._is_start_checked = "content-encoding" in head.headers  # an encoded body does not start like a zip

    def receive(self, data: bytes) -> None:
        if not self._is_start_checked:
            check_start(self.source, Want.ZIP, data[:64])  # a captive portal's login page is not an approval
            self._is_start_checked = True
        if self.head.length is None or self.head.length > MAX_DRAINED:
            raise BodyStarted

    def finish(self) -> None:
        pass
