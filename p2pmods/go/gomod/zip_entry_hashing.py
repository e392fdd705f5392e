"""Hashes the content of a zip's entries in one pass over the file, checking every header and descriptor.

Throughout, `packed` is an entry's compressed size and `size` its uncompressed size.
"""

from __future__ import annotations

import hashlib
from struct import Struct
from typing import TYPE_CHECKING

from p2pmods.base.errors import ZipRefused, printable
from p2pmods.go.gomod.inflate import Inflater, crc32
from p2pmods.go.gomod.zipdirectory import DEFLATE_LEVEL_FLAGS, FLAG_DESCRIPTOR, STORED, read_exact, read_extra, widen

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.go.gomod.zip_reader_limits import ZipLimits


# From a central directory header: flags, method, CRC, compressed size, size, offset.
_HEADER = Struct("<8xHH4xIII14xI")
_LOCAL_SIGNATURE = b"PK\x03\x04"
# Signature, flags, method, CRC, compressed size, size, name length, extra length. Skips the version needed, time and
# date.
_LOCAL = Struct("<4s2xHH4xIIIHH")
_LOCAL_SIZE = _LOCAL.size
_DESCRIPTOR_SIGNATURE = b"PK\x07\x08"
_DESCRIPTOR_SIZE = 16
_DEFERRED_FIELDS = bytes(12)  # A local header's CRC and sizes when a data descriptor follows.
_WRONG_CRC = "CRC mismatch"
_WRONG_LENGTH = "deflate data length does not match the header"


class EntryReader:
    """Reads everything before the central directory, once and in order. `sha256` hashes all that it has read."""

    __slots__ = ("_end", "_pread", "_view", "_window_at", "at", "inflater", "limits", "sha256", "window")

    def __init__(self, pread: Callable[[int, int], bytes], end: int, inflater: Inflater, limits: ZipLimits) -> None:
        self._pread = pread
        self._end = end
        self._window_at = 0  # File offset of the window's first byte.
        self.window = b""
        self._view = memoryview(self.window)
        self.at = 0  # File offset of the next byte.
        self.inflater = inflater
        self.limits = limits
        self.sha256 = hashlib.sha256()

    def peek(self, length: int) -> int:
        """Return the position of the next byte in `window`, refilling it if fewer than `length` bytes remain.

        Fewer bytes may still be available if `length` exceeds the window size or reaches the central directory.
        """
        start = self.at - self._window_at
        if start + length > len(self.window) and self.at + length <= self._end:
            self._refill()
            start = 0
        return start

    def consume(self, length: int) -> int:
        """Consume `length` bytes, at most a window, and return their position in `window`.

        Raises ZipRefused if they do not exist.
        """
        start = self.peek(length)
        if start + length > len(self.window):
            raise ZipRefused("entry overlaps the central directory")
        self.at += length
        return start

    def part(self, start: int, end: int) -> memoryview:
        """Return a slice of `window` without copying it."""
        return self._view[start:end]

    def _refill(self) -> None:
        """Read a new window that begins at `at`."""
        read_to = self._window_at + len(self.window)
        rest = self.window[self.at - self._window_at :]
        self.window, self._view = b"", memoryview(b"")
        fresh = read_exact(self._pread, read_to, min(self.limits.window, self._end - read_to))
        self.sha256.update(fresh)
        self.window = rest + fresh
        self._view = memoryview(self.window)
        self._window_at = self.at


def read_entries(reader: EntryReader, names: list[bytes], headers: list[bytes]) -> list[bytes]:
    """Return the SHA-256 of each entry's content. Local headers must match the central directory's `headers`."""
    return [
        _read_ordinary(reader, name, header) or _read_any(reader, name, header)
        for name, header in zip(names, headers, strict=True)
    ]


def _read_ordinary(reader: EntryReader, name: bytes, header: bytes) -> bytes | None:
    """Read an entry that is in the form that Go writes and fits into one window. This is a fast path for `_read_any`.

    Returns None, having consumed nothing, for any other entry.
    """
    flags, method, crc, packed, size, offset = _HEADER.unpack(header)
    data_at = _LOCAL_SIZE + len(name)
    length = data_at + packed + _DESCRIPTOR_SIZE
    # An empty file's descriptor may be longer than it looks. See _read_descriptor.
    if (
        offset != reader.at
        or not flags & FLAG_DESCRIPTOR
        or method == STORED
        or not 0 < size <= reader.limits.output_chunk
    ):
        return None
    start = reader.peek(length)
    window = reader.window
    data_at += start
    end = data_at + packed
    local = _LOCAL_SIGNATURE + header[6:16] + _DEFERRED_FIELDS + header[28:30] + b"\0\0" + name
    if not window.startswith(local, start) or not window.startswith(_DESCRIPTOR_SIGNATURE + header[16:28], end):
        return None
    data = reader.part(data_at, end)
    content = reader.inflater.whole(data, crc, size) or _inflate(reader.inflater, data, name, crc, size)
    reader.at += length  # The descriptor was found in the window, so all of these bytes exist.
    return hashlib.sha256(content).digest()


def _read_any(reader: EntryReader, name: bytes, header: bytes) -> bytes:
    """Read one entry of any form, starting at its local header, and return the SHA-256 of its content."""
    flags, method, crc, packed, size, offset = _HEADER.unpack(header)
    if offset != reader.at:
        raise ZipRefused("entries overlap, leave a gap or are not in central directory order")
    _read_local_header(reader, name, flags, method, (crc, packed, size))
    if method == STORED:
        digest, got = _read_stored(reader, name, packed, size)
    elif packed <= reader.limits.window and size <= reader.limits.output_chunk:
        start = reader.consume(packed)
        data = reader.part(start, start + packed)
        content = reader.inflater.whole(data, crc, size) or _inflate(reader.inflater, data, name, crc, size)
        digest, got = hashlib.sha256(content).digest(), crc
    else:
        digest, got = _inflate_in_pieces(reader, name, packed, size)
    if got != crc:
        raise _refused(name, _WRONG_CRC)
    if flags & FLAG_DESCRIPTOR:
        _read_descriptor(reader, name, crc, packed, size)
    return digest


def _read_local_header(
    reader: EntryReader, name: bytes, flags: int, method: int, expected: tuple[int, int, int]
) -> None:
    """Check the local header against the central directory, whose CRC, compressed size and size are `expected`."""
    start = reader.consume(_LOCAL_SIZE + len(name))
    signature, local_flags, local_method, crc, packed, size, name_length, extra_length = _LOCAL.unpack_from(
        reader.window, start
    )
    if (
        signature != _LOCAL_SIGNATURE
        or (local_flags ^ flags) & ~DEFLATE_LEVEL_FLAGS
        or local_method != method
        or name_length != len(name)
        or not reader.window.startswith(name, start + _LOCAL_SIZE)
    ):
        raise _refused(name, "local header does not match the central directory")
    if extra_length:
        start = reader.consume(extra_length)
        zip64 = read_extra(reader.window[start : start + extra_length], name)
        if zip64 is not None:
            size, packed = widen(zip64, size, packed)
    actual = (crc, packed, size)
    # If a descriptor follows, each of these may be 0 here. Some tools fill in only the size.
    if actual != expected and not (
        flags & FLAG_DESCRIPTOR and all(a in (0, b) for a, b in zip(actual, expected, strict=True))
    ):
        raise _refused(name, "CRC or size in the local header does not match the central directory")


def _read_descriptor(reader: EntryReader, name: bytes, crc: int, packed: int, size: int) -> None:
    """Read a data descriptor with or without a signature, and with 64-bit or 32-bit sizes, as archive/zip does.

    The longest form is tried first, because for an empty file the short form is a prefix of it. This is unambiguous
    because the next record begins with `PK`.
    """
    for numbers in (Struct("<IQQ").pack(crc, packed, size), Struct("<III").pack(crc, packed, size)):
        signed = _DESCRIPTOR_SIGNATURE + numbers
        # A CRC that equals the signature would be ambiguous without one.
        for form in (signed, numbers) if not numbers.startswith(_DESCRIPTOR_SIGNATURE) else (signed,):
            start = reader.peek(len(form))
            if reader.window.startswith(form, start):
                reader.consume(len(form))
                return
    raise _refused(name, "data descriptor does not match the central directory")


def _read_stored(reader: EntryReader, name: bytes, packed: int, size: int) -> tuple[bytes, int]:
    if packed != size:
        raise _refused(name, "stored entry has different compressed and uncompressed sizes")
    sha256 = hashlib.sha256()
    crc = 0
    while size:
        length = min(size, reader.limits.input_chunk)
        start = reader.consume(length)
        content = reader.part(start, start + length)
        sha256.update(content)
        crc = crc32(content, crc)
        size -= length
    return sha256.digest(), crc


def _inflate(inflater: Inflater, data: memoryview, name: bytes, crc: int, size: int) -> bytes:
    stream = inflater.start()
    try:
        # Allow one extra byte so that the stream can reach its end. A limit of 0 would mean no limit.
        content = stream.decompress(data, size + 1)
    except inflater.error as error:
        raise _refused(name, f"malformed deflate data ({error})") from error
    if len(content) != size or not stream.eof or stream.unused_data:
        raise _refused(name, _WRONG_LENGTH)
    if crc32(content, 0) != crc:
        raise _refused(name, _WRONG_CRC)
    return content


def _inflate_in_pieces(reader: EntryReader, name: bytes, packed: int, size: int) -> tuple[bytes, int]:
    stream = reader.inflater.start()
    sha256 = hashlib.sha256()
    crc = 0
    data: bytes | memoryview = b""
    while size >= 0 and not stream.eof:
        if not data and packed:
            length = min(packed, reader.limits.input_chunk)
            start = reader.consume(length)
            data = reader.part(start, start + length)
            packed -= length
        try:
            content = stream.decompress(data, min(size + 1, reader.limits.output_chunk))
        except reader.inflater.error as error:
            raise _refused(name, f"malformed deflate data ({error})") from error
        sha256.update(content)
        crc = crc32(content, crc)
        size -= len(content)
        # The decompressor may hold back output after the last input, so stop only when a call returns nothing.
        if not content and len(stream.unconsumed_tail) == len(data):
            break
        data = stream.unconsumed_tail
    if size or packed or not stream.eof or stream.unused_data:
        raise _refused(name, _WRONG_LENGTH)
    return sha256.digest(), crc


def _refused(name: bytes, reason: str) -> ZipRefused:
    return ZipRefused(f"{printable(name)!r}: {reason}")
