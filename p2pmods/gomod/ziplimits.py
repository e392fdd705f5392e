"""What checking a module zip may cost in memory. These are our own limits; Go has none of them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class ZipLimits:
    """Sizes are in bytes."""

    # A zip beyond these is refused. One that reaches them has files of 2 kB on average when it is as large as Go
    # allows, or names of 200 bytes.
    entries: int = 1 << 18
    directory: int = 64 << 20
    names: int = 128 << 20  # for all names and all their directories, of which deep names make very many

    # These change no verdict. Larger ones take fewer calls, and more memory for each zip under way.
    directory_read: int = 8 << 20  # of the directory in one read
    window: int = 1 << 18  # of all before it; at least `piece`, and a name with an extra field: 128 KiB
    step: int = 1 << 16  # packed, inflated in one call
    piece: int = 1 << 18  # inflated, held at one time


ZIP_LIMITS: Final = ZipLimits()
