"""Plans how to rebuild a module zip from the zip of another version, the *base*, and a few byte ranges.

A zip compresses each file on its own, so a file that has not changed has the same compressed bytes in both versions.
Only the headers around it differ, because its name contains the version, and those can be derived from the new zip's
central directory. So once that directory is known, every entry with the method, CRC-32 and sizes of a base entry is
copied, whatever its name, and only the rest is downloaded.

A CRC is no evidence, and the base may be damaged. The result is only a candidate until its hash has been checked.
Memory use grows with the number of entries, but not with their size.
"""

from __future__ import annotations

import heapq
import re
from bisect import bisect_left
from itertools import pairwise
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import ZipRefused
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.go.gomod.zipdirectory import FLAG_DESCRIPTOR, Directory, parse_entries, read_exact

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.gomod.zipdirectory import PRead

PIECE_SIZE: Final = 1 << 20  # Bytes that `splice` yields at a time, roughly.

# From a central directory header: flags, compressed size, lengths of the name, extra field and comment, and offset.
_HEADER: Final = Struct("<8xH10xI4xHHH8xI")
_LOCAL: Final = Struct("<26xHH")  # From a local header: lengths of the name and the extra field.
_DESCRIPTOR_SIZE: Final = 16
_NUMBER: Final = re.compile(r"[0-9]{1,18}")


class ReusedEntry(NamedTuple):
    """An entry of the new zip whose `packed` bytes of data are in the base."""

    start: int  # The entry's extent in the new zip.
    stop: int
    header_at: int  # The position of its header in the new central directory.
    base_at: int  # The offset of the local header in the base.
    packed: int
    extra_length: int  # Bytes of the central header's extra field that the local header repeats: all or none.


class DeltaPlan(NamedTuple):
    """The byte ranges to download and the entries to copy, both in order.

    `directory` is the new zip's central directory, and `unpacked` the total size of its files.
    """

    ranges: list[range]
    copies: list[ReusedEntry]
    directory: bytes
    unpacked: int


def nearest_version(module: ModuleVersion, versions: Iterable[str]) -> str | None:
    """Return the one of `versions` that probably differs least from `module`, whether it is older or newer.

    Versions are compared by the numbers in them, which include the time of a pseudo-version and the release of a
    toolchain. A toolchain is compared only with those for the same platform.
    """
    platform = f".{module.version.rpartition('.')[2]}" if is_toolchain(module.path) else ""
    wanted = _numbers(module.version)
    known = sorted((_numbers(version), version) for version in versions if version.endswith(platform))
    at = bisect_left(known, (wanted, ""))
    neighbors = known[max(at - 1, 0) : at + 1]
    distances = {version: [abs(a - b) for a, b in zip(wanted, other, strict=False)] for other, version in neighbors}
    return min(distances, key=distances.__getitem__, default=None)


def _numbers(version: str) -> list[int]:
    return [int(digits) for digits in _NUMBER.findall(version)]


def plan_delta(new: Directory, base: Directory, missing: int, *, min_gap: float, max_ranges: int) -> DeltaPlan:
    """Plan how to get the first `missing` bytes of the new zip. Raises ZipRefused if a directory is malformed.

    Each range costs a request, so two ranges are merged if at most `min_gap` bytes lie between them. If more than
    `max_ranges` remain, the smallest gaps are closed too.
    """
    offsets = {_identity(header): _HEADER.unpack(header)[-1] for header in parse_entries(base).headers}
    headers, sizes = parse_entries(new)[1:]
    copies = [copy for copy in _find_copies(headers, new.offset, offsets) if copy.start < missing]
    edges = [0, *(edge for copy in copies for edge in (copy.start, copy.stop)), missing]
    wanted = [range(start, stop) for start, stop in zip(edges[::2], edges[1::2], strict=True) if start < stop]
    if not wanted:
        return DeltaPlan([], copies, new.data, sum(sizes))
    gaps = (range(a.stop, b.start) for a, b in pairwise(wanted) if b.start - a.stop > min_gap)
    kept = heapq.nlargest(max_ranges - 1, gaps, key=len)
    edges = sorted([wanted[0].start, *(edge for gap in kept for edge in (gap.start, gap.stop)), wanted[-1].stop])
    ranges = [range(start, stop) for start, stop in zip(edges[::2], edges[1::2], strict=True)]
    # A copy lies outside all ranges if an even number of their edges come before its last byte.
    copies = [copy for copy in copies if bisect_left(edges, copy.stop) % 2 == 0]
    return DeltaPlan(ranges, copies, new.data, sum(sizes))


def _find_copies(headers: list[bytes], end: int, offsets: dict[bytes, int]) -> Iterator[ReusedEntry]:
    """Yield the entries that are in the base, and whose extent is exactly filled by the headers of `_rebuild`.

    `end` is where the last entry ends, and `offsets` locates the entries of the base by their `_identity`.
    """
    starts = [*(_HEADER.unpack(header)[-1] for header in headers), end]
    at = 0
    for header, (start, stop) in zip(headers, pairwise(starts), strict=True):
        if start >= stop:
            raise ZipRefused("entries overlap or are not in central directory order")
        flags, packed, name_length, extra_length, comment_length, _ = _HEADER.unpack(header)
        rest = stop - start - _LOCAL.size - name_length - packed - _DESCRIPTOR_SIZE * bool(flags & FLAG_DESCRIPTOR)
        if rest in (0, extra_length) and (base_at := offsets.get(_identity(header))) is not None:
            yield ReusedEntry(start, stop, at, base_at, packed, rest)
        at += len(header) + name_length + extra_length + comment_length


def _identity(header: bytes) -> bytes:
    """Return the method, CRC-32, compressed size and size in a central directory header."""
    return header[10:12] + header[16:28]


def splice(plan: DeltaPlan, read_base: PRead) -> Iterator[tuple[int, bytes]]:
    """Yield the copied parts of the new zip, each with its offset. Raises ZipRefused if the base is too short."""
    start, piece = 0, bytearray()
    for copy in plan.copies:
        at = copy.start
        for part in _rebuild(copy, plan.directory, read_base):
            if at != start + len(piece) or len(piece) >= PIECE_SIZE:
                yield start, bytes(piece)
                start, piece = at, bytearray()
            piece += part
            at += len(part)
    yield start, bytes(piece)


def _rebuild(copy: ReusedEntry, directory: bytes, read_base: PRead) -> Iterator[bytes]:
    """Yield an entry's local header, its data in parts, and its data descriptor if it has one."""
    name_at = copy.header_at + _HEADER.size
    header = directory[copy.header_at : name_at]
    flags, _, name_length, *_ = _HEADER.unpack(header)
    crc_and_sizes, has_descriptor = header[16:28], flags & FLAG_DESCRIPTOR
    yield b"PK\x03\x04" + header[6:16] + (bytes(12) if has_descriptor else crc_and_sizes) + header[28:30]
    yield copy.extra_length.to_bytes(2, "little") + directory[name_at : name_at + name_length + copy.extra_length]
    data_at = copy.base_at + _LOCAL.size + sum(_LOCAL.unpack(read_exact(read_base, copy.base_at, _LOCAL.size)))
    for at in range(0, copy.packed, PIECE_SIZE):
        yield read_exact(read_base, data_at + at, min(PIECE_SIZE, copy.packed - at))
    if has_descriptor:
        yield b"PK\x07\x08" + crc_and_sizes
