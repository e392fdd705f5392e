"""Inflate raw deflate streams, and CRC-32: EXACT (zlib) for untrusted files, FAST (isal, libdeflate) for others.

isal is twice as fast as zlib, and libdeflate another quarter faster for streams that are completely in memory. They
return the same bytes for every stream that Go's compress/flate accepts. But they also accept streams that Go and zlib
refuse (incomplete Huffman codes), so a stranger could distribute a zip with the right h1 that no go command can read.
zlib and Go agreed on all of 140,000 mutated and hand-made streams. So FAST is only for files that go itself would
have received without us.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass, replace
from functools import partial
from struct import Struct
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    Buffer = bytes | bytearray | memoryview


class Decompressor(Protocol):
    """The common interface of isal's and zlib's decompression objects, documented in zlib."""

    @property
    def eof(self) -> bool: ...
    @property
    def unused_data(self) -> bytes: ...
    @property
    def unconsumed_tail(self) -> bytes: ...
    def decompress(self, data: Buffer, max_length: int = 0, /) -> bytes: ...


def _not_known(_data: Buffer, _crc: int, _size: int) -> Buffer:
    return b""


@dataclass(frozen=True, slots=True)
class Inflater:
    """`start()` begins one raw deflate stream; malformed data raises `error`.

    `whole(data, crc, size)` returns the content of a stream that fills `data`, if it has `size` bytes and this
    CRC-32; empty if not, or if that cannot be determined.
    """

    start: Callable[[], Decompressor]
    error: type[Exception]
    whole: Callable[[Buffer, int, int], Buffer] = _not_known


_GZIP_HEADER = b"\x1f\x8b\x08" + bytes(6) + b"\xff"
_GZIP_FOOTER = Struct("<II")  # CRC, size


def _whole(data: Buffer, crc: int, size: int) -> Buffer:
    """libdeflate does not report where a stream ends, but requires a gzip footer after it.

    So append one to `data`: if the same bytes occur nowhere earlier and the content matches, the stream fills `data`.
    """
    footer = _GZIP_FOOTER.pack(crc, size)
    member = b"".join((_GZIP_HEADER, data, footer))
    if not size or member.find(footer) != len(member) - len(footer):
        return b""
    try:
        content = deflate.gzip_decompress(member, size)
    except deflate.DeflateError:
        return b""
    return content if len(content) == size and crc32(content, 0) == crc else b""


EXACT = Inflater(partial(zlib.decompressobj, -zlib.MAX_WBITS), zlib.error)
FAST: Inflater
whole: Callable[[Buffer, int, int], Buffer]
crc32: Callable[[Buffer, int], int]
shrink: Callable[[bytes], bytes]  # to a raw deflate stream, as quickly as it can be done

try:
    import deflate
except ImportError:  # no wheel for this platform
    whole = _not_known
else:
    whole = _whole
try:
    from isal import isal_zlib
except ImportError:
    FAST, crc32 = replace(EXACT, whole=whole), zlib.crc32
    shrink = partial(zlib.compress, level=1, wbits=-zlib.MAX_WBITS)
else:
    FAST = Inflater(
        partial(isal_zlib.decompressobj, -zlib.MAX_WBITS),
        isal_zlib.error,  # type: ignore[arg-type, unused-ignore]
        whole,
    )
    crc32 = isal_zlib.crc32
    shrink = partial(isal_zlib.compress, level=1, wbits=-zlib.MAX_WBITS)
