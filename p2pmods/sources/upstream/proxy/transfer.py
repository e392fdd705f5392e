"""Receive one file from an upstream into a sink, resuming on new connections as needed, or only probe for it."""

from __future__ import annotations

import re
import zlib
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.info import UNKNOWN_TIME, Info, format_info, parse_info
from p2pmods.sources.upstream.errors import Unresponsive, UpstreamFailed, UpstreamRefused, UpstreamUnavailable
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.proxy.response_classification import ResponseHead, Retryable, check_body_start
from p2pmods.sources.upstream.sink import NULL_LISTENER, BytesSink

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from p2pmods.sources.upstream.proxy.url import RequestUrl
    from p2pmods.sources.upstream.sink import Sink, TransferListener

_CONTENT_RANGE: Final = re.compile(r"bytes ([0-9]{1,15})-([0-9]{1,15})/([0-9]{1,15})")
# Content encodings that change the bytes. Others do not, such as the `aws-chunked` that some object stores keep from
# the upload.
_COMPRESSED_ENCODINGS: Final = frozenset({"gzip", "x-gzip", "deflate", "compress", "x-compress", "br", "zstd"})
_SNIFF_SIZE: Final = 64  # bytes examined to recognize the type of a body
GUNZIP_CHUNK_SIZE: Final = 256 << 10  # bytes decompressed at a time
_GZIP: Final = 16 + zlib.MAX_WBITS
MAX_DRAINED: Final = 64 << 10  # bytes of an unwanted body that are read so that the connection can be reused


class Transfer:
    """Writes one file to a sink, checks its type and size, and resumes it across responses. It does no network I/O.

    For each response, call `begin`, then `receive` for each chunk, then `finish`. They raise Retryable or
    UpstreamFailed. `source` is the name of the upstream in error messages.
    """

    method = b"GET"
    redirect: RequestUrl | None = None  # where the last response came from, if the proxy redirected the request
    shortcut: RequestUrl | None = None  # the `redirect` of an earlier transfer of this file, to be tried first

    def __init__(
        self, source: str, kind: ResourceKind, sink: Sink, listener: TransferListener = NULL_LISTENER
    ) -> None:
        self.source = source
        self._kind = kind
        self._sink = sink
        self._listener = listener
        # the first bytes of the body, or all of it for a `.info` file
        self._body_start = bytearray()
        self._total_size: int | None = None
        self._validator: str | None = None
        self._gunzip: Gunzip | None = None
        self._has_ranges = False
        self._may_be_placeholder = False

    @property
    def is_cheap_to_resume(self) -> bool:
        """Whether a new connection would lose little, because the file is small or the server supports ranges."""
        return self._kind is not ResourceKind.ZIP or (self._has_ranges and self._total_size is not None)

    @property
    def has_plain_fallback(self) -> bool:
        """Whether the caller sends a plain request after any failure, so that a failure says nothing yet."""
        return False

    def give_up_ranges(self, error: UpstreamFailed) -> None:
        """Handle a range request that has failed with `error`: discard what has arrived, for a plain request.

        Raises `error` if the host did not accept a connection in time. Subclasses may raise RangesFailed.
        """
        if isinstance(error, Unresponsive):
            raise error
        self._restart()

    def on_servers(self, servers: Sequence[str] | None) -> None:
        """See `TransferListener.on_servers`."""
        self._listener.on_servers(servers)

    def on_rate_limited(self) -> None:
        """See `TransferListener.on_rate_limited`."""
        self._listener.on_rate_limited()

    def request_headers(self) -> list[tuple[bytes, bytes]]:
        """Return the Range headers for the rest of a zip, if part of it has arrived and its total length is known."""
        if self._kind is not ResourceKind.ZIP or not self._sink.size or self._total_size is None:
            return []
        headers = [(b"Range", b"bytes=%d-" % self._sink.size)]
        if self._validator is not None:
            headers.append((b"If-Range", self._validator.encode("latin-1")))
        return headers

    def for_response(self, head: ResponseHead) -> Transfer:
        """Return the transfer that receives this 200 or 206 response, and takes over the request."""
        return self

    def begin(self, head: ResponseHead) -> None:
        """Process the head of a 200 or 206 response."""
        encoding = head.headers.get("content-encoding", "").strip().lower()
        is_gzip = encoding in ("gzip", "x-gzip")
        if not is_gzip and not _COMPRESSED_ENCODINGS.isdisjoint(re.split("[ ,]+", encoding)):
            raise UpstreamUnavailable(self.source, "invalid response: unsupported Content-Encoding", status=200)
        self._gunzip = None
        if is_gzip and head.length != 0:  # Some object stores send gzip without being asked, and `go` accepts it.
            self._restart()
            self._gunzip = Gunzip()
        elif head.status == 206:
            self._resume(head)
        else:
            self._restart()
            self._total_size = head.length
            self._validator = validator_of(head)
        self._has_ranges = head.has_ranges
        self._may_be_placeholder = _is_provisional(head)
        if (self._total_size or 0) > self._kind.max_size:
            raise self._too_large(self._total_size)
        self._listener.on_response(self._total_size)

    def _resume(self, head: ResponseHead) -> None:
        first, _, total = content_range(head)
        if not self._sink.size or first != self._sink.size or total != self._total_size:
            self._restart()
            raise Retryable(
                UpstreamUnavailable(self.source, "cannot resume download: wrong Content-Range", status=206)
            )

    def _restart(self) -> None:
        self._total_size = None
        self._body_start.clear()
        self._sink.restart()

    def range_not_satisfiable(self) -> None:
        """Handle a 416 response: discard what has arrived, and raise Retryable."""
        self._restart()
        raise Retryable(UpstreamUnavailable(self.source, "cannot resume download: range not satisfiable", status=416))

    def receive(self, data: bytes) -> None:
        """Process one chunk of the body."""
        if self._gunzip is None:
            self._append(data)
        else:
            try:
                for piece in self._gunzip.decompress(data):
                    self._append(piece)
            except zlib.error as error:
                raise UpstreamUnavailable(self.source, "invalid response: malformed gzip data", status=200) from error

    def _append(self, data: bytes) -> None:
        if len(self._body_start) < _SNIFF_SIZE or self._kind is ResourceKind.INFO:
            self._body_start += data if self._kind is ResourceKind.INFO else data[:_SNIFF_SIZE]
            check_body_start(self.source, self._kind, bytes(self._body_start[:_SNIFF_SIZE]))
        size = self._sink.size + len(data)
        if size > self._kind.max_size:
            raise self._too_large(None)
        if self._total_size is not None and size > self._total_size:
            raise self._wrong_length(size)
        self._sink.write(data)

    def finish(self) -> None:
        """Check that the file is complete, now that the body has ended."""
        if self._gunzip is not None and not self._gunzip.is_complete:
            raise Retryable(UpstreamUnavailable(self.source, "invalid response: truncated gzip data"))
        if self._total_size is not None and self._sink.size != self._total_size:
            raise self._wrong_length(self._sink.size)
        if self._kind is ResourceKind.ZIP and self._sink.size < 4:
            raise UpstreamUnavailable(self.source, "invalid response: not a zip file", status=200)
        if self._kind is ResourceKind.INFO:
            try:
                info = parse_info(bytes(self._body_start))
            except MalformedData as error:
                raise UpstreamUnavailable(self.source, f"invalid response: {error}", status=200) from error
            if self._may_be_placeholder and info.time is None:
                self._sink.restart()
                self._sink.write(format_info(Info(info.version, UNKNOWN_TIME)))

    def _wrong_length(self, size: int) -> Retryable:
        return Retryable(
            UpstreamUnavailable(self.source, f"wrong length: got {size} bytes, expected {self._total_size}")
        )

    def _too_large(self, size: int | None) -> UpstreamFailed:
        """Return the error for an oversized file.

        A file that exceeds one of Go's own limits is refused permanently, because no `go` command would accept it.
        """
        actual = "" if size is None else f" of {size} bytes"
        reason = f"{self._kind.value[0]} file{actual} exceeds the limit of {self._kind.max_size} bytes"
        error_type = UpstreamRefused if self._kind in (ResourceKind.ZIP, ResourceKind.MOD) else UpstreamUnavailable
        return error_type(self.source, reason, status=200)


def _is_provisional(head: ResponseHead) -> bool:
    """Return whether the upstream is a node, and has answered with something other than a file from its sources."""
    return head.headers.get("p2pmods-source") == "store" and "immutable" not in head.headers.get("cache-control", "")


def content_range(head: ResponseHead) -> tuple[int, int, int]:
    """Return the first and last byte and the file's size from Content-Range, or -1 for each if it is invalid."""
    match = _CONTENT_RANGE.fullmatch(head.headers.get("content-range", ""))
    return (int(match[1]), int(match[2]), int(match[3])) if match else (-1, -1, -1)


def validator_of(head: ResponseHead) -> str | None:
    """Return the value for If-Range: a strong ETag or a date (RFC 9110, section 13.1.5), or None if there is none."""
    etag = head.headers.get("etag", "")
    if etag.startswith('"'):
        return etag
    return head.headers.get("last-modified")


class Gunzip:
    """Decompresses a gzip stream as it arrives, in chunks of at most GUNZIP_CHUNK_SIZE bytes.

    Like Go's compress/gzip, it accepts several concatenated members.
    """

    def __init__(self) -> None:
        self._member = zlib.decompressobj(_GZIP)
        self.is_complete = False  # whether the last member is complete

    def decompress(self, data: bytes) -> Iterator[bytes]:
        """Yield the decompressed bytes of `data` in chunks. Raises zlib.error."""
        while data:
            if self._member.eof:
                self._member = zlib.decompressobj(_GZIP)
            piece = self._member.decompress(data, GUNZIP_CHUNK_SIZE)
            data = self._member.unused_data or self._member.unconsumed_tail
            if piece:
                yield piece
            # zlib may still have buffered output after it has consumed all input.
            while len(piece) == GUNZIP_CHUNK_SIZE and not data and not self._member.eof:
                piece = self._member.decompress(b"", GUNZIP_CHUNK_SIZE)
                if piece:
                    yield piece
        self.is_complete = self._member.eof


class BodyStarted(Exception):
    """The proxy has started to send a body that is not wanted. The request ends without an error."""


class RangeProbe(Transfer):
    """A request that checks whether a proxy serves a zip, without downloading it.

    It is a HEAD request, or a GET request for the first byte. Without `has_range`, it is a plain request that is
    abandoned once the body starts. After it succeeds, `head` is the response.
    """

    head: ResponseHead

    def __init__(self, source: str, method: bytes, *, has_range: bool = True) -> None:
        super().__init__(source, ResourceKind.ZIP, BytesSink())
        self.method = method
        self._has_range = has_range
        self._is_start_checked = False

    def request_headers(self) -> list[tuple[bytes, bytes]]:
        return [(b"Range", b"bytes=0-0")] if self._has_range else []

    def begin(self, head: ResponseHead) -> None:
        self.head = head
        self._is_start_checked = "content-encoding" in head.headers  # an encoded body does not start like a zip

    def receive(self, data: bytes) -> None:
        if not self._is_start_checked:
            # A captive portal's login page is not an approval.
            check_body_start(self.source, ResourceKind.ZIP, data[:64])
            self._is_start_checked = True
        if self.head.length is None or self.head.length > MAX_DRAINED:
            raise BodyStarted

    def finish(self) -> None:
        if self.method == b"GET" and not self._is_start_checked:
            raise UpstreamUnavailable(self.source, "invalid response: empty", status=200)
