"""A hash over all events. If the same seed gives a different hash, something is not deterministic."""

from __future__ import annotations

import hashlib
import struct
import zlib


class Trace:
    """Hashes every event; `digest` may be called at any time."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()
        self.events = 0

    def record(self, at: float, kind: str, node: str, data: bytes = b"") -> None:
        """Record that an event of this `kind`, with `data`, happened to `node` at time `at`."""
        self.events += 1
        self._hash.update(struct.pack("<dI", at, zlib.crc32(data)) + f"{kind} {node}\0".encode())

    def digest(self) -> str:
        """Return the hash so far, in hex."""
        return self._hash.copy().hexdigest()
