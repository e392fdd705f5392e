"""A stand-in for the versions of libdeflate that accept streams that Go rejects. The installed one may not."""

from __future__ import annotations

from dataclasses import replace

from p2pmods.go.gomod.inflate import EXACT
from p2pmods.store.trust import file_verification
from tests.go.gomod.deflate_streams import deflate_incomplete_codes


def accept_incomplete_codes(monkeypatch, content: bytes) -> None:
    """Make the inflater for trusted zips accept `deflate_incomplete_codes(content)`."""
    stream = deflate_incomplete_codes(content)
    lenient = replace(EXACT, whole=lambda data, _crc, _size: content if data == stream else b"")
    monkeypatch.setattr(file_verification, "FAST", lenient)
