"""Raw deflate and CRC-32. Decompression has two variants: EXACT for untrusted module zips, and FAST for the rest.

EXACT uses zlib-ng, a faster fork of zlib, or else zlib. FAST is the same, except that it uses libdeflate for streams
that are completely in memory. All return the same bytes for every stream that Go's compress/flate accepts.

But libdeflate also accepts streams that Go and zlib reject (incomplete Huffman codes). A malicious peer could
therefore distribute a zip with the correct hash that no `go` command can read. So a module zip may be read with FAST
only if `go` would have received the same bytes without p2pmods. zlib, zlib-ng and Go agreed on all of over 100,000
mutated and specially constructed streams.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from struct import Struct
from typing import TYPE_CHECKING, Protocol

try:
    from zlib_ng import zlib_ng as zlib
except ImportError:  # There is no wheel for this platform.
    import zlib  # type: ignore[no-redef, unused-ignore]

if TYPE_CHECKING:
    from collections.abc import Callable

    Buffer = bytes | bytearray | memoryview


class Decompressor(Protocol):
    """The common interface of zlib-ng's and zlib's decompression objects, documented in zlib."""

    @property
    def eof(self) -> bool: ...
    @property
    def unused_data(self) -> bytes: ...
    @property
    def unconsumed_tail(self) -> bytes: ...
    def decompress(self, data: Buffer, max_length: int = 0, /) -> bytes: ...


def _no_fast_path(_data: Buffer, _crc: int, _size: int) -> Buffer:
    return b""


@dataclass(frozen=True, slots=True)
class Inflater:
    """A deflate implementation.

    `start()` returns a decompressor for one raw deflate stream, which raises `error` on malformed data.

    `whole(data, crc, size)` is an optional fast path. It returns the content if the stream fills `data` exactly and
    has this size and CRC-32. It returns an empty buffer if not, or if it cannot tell.
    """

    start: Callable[[], Decompressor]
    error: type[Exception]
    whole: Callable[[Buffer, int, int], Buffer] = _no_fast_path


_GZIP_HEADER = b"\x1f\x8b\x08" + bytes(6) + b"\xff"
_GZIP_FOOTER = Struct("<II")  # CRC, size.


def _whole(data: Buffer, crc: int, size: int) -> Buffer:
    """Implement `Inflater.whole` with libdeflate.

    libdeflate does not report where a stream ends, but it requires a gzip footer right after it. So a footer is
    appended to `data`. If those bytes occur nowhere earlier and the content matches, the stream fills `data`.
    """
    footer = _GZIP_FOOTER.pack(crc, size)
    member = b"".join((_GZIP_HEADER, data, footer))
    if not size or member.find(footer) != len(member) - len(footer):
        return b""
    try:
        content = deflate.gzip_decompress(member, size)
    except deflate.DeflateError:
        return b""
    # Unlike `crc32`, libdeflate's keeps the GIL. Handing it over would take longer than the computation.
    return content if len(content) == size and deflate.crc32(content) == crc else b""


def compress_fast(data: bytes) -> bytes:
    """Compress `data` to a raw deflate stream, favoring speed.

    zlib-ng's level 1 would be faster, but it makes incompressible data 5% larger, which a receiver would refuse.
    """
    return zlib.compress(data, level=2, wbits=-zlib.MAX_WBITS)


def max_compressed_size(size: int) -> int:
    """Return an upper bound for the result of `compress_fast`. Each block of incompressible data adds a header."""
    return size + size // 1000 + (1 << 10)


crc32: Callable[[Buffer, int], int] = zlib.crc32
EXACT = Inflater(partial(zlib.decompressobj, -zlib.MAX_WBITS), zlib.error)  # type: ignore[arg-type, unused-ignore]
try:
    import deflate
except ImportError:
    FAST = EXACT
else:
    FAST = replace(EXACT, whole=_whole)
