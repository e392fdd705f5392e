"""Limits on the memory that checking a module zip may use. These are our own; the `go` command has none of them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class ZipLimits:
    """Limits for the strict zip reader. Sizes are in bytes."""

    # A zip that exceeds one of the next three limits is rejected. To reach them, a zip of Go's maximum size needs
    # files smaller than 2 kB on average, or names longer than 200 bytes.
    max_entries: int = 1 << 18
    max_directory_size: int = 64 << 20
    # Memory for all file and directory names. Deep paths imply very many directories.
    max_name_memory: int = 128 << 20

    # The buffer sizes below do not affect the result. Larger ones need fewer calls, but more memory per zip.
    directory_chunk: int = 8 << 20  # Central directory bytes per read.
    window: int = 1 << 18  # Entry bytes per read. At least 128 KiB, for a name with an extra field.
    input_chunk: int = 1 << 16  # Compressed bytes inflated per call.
    output_chunk: int = 1 << 20  # Inflated bytes in memory at a time.


ZIP_LIMITS: Final = ZipLimits()
