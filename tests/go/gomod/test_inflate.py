"""The inflater for untrusted zips accepts the same streams as zlib, whose rules are those of Go's compress/flate."""

from __future__ import annotations

import importlib
import sys
import zlib
from random import Random

import pytest

from p2pmods.go.gomod import inflate
from p2pmods.go.gomod.inflate import EXACT, ZLIB, Inflater
from tests.go.gomod.deflate_streams import edge_case_stream


def inflated(inflater: Inflater, data: bytes) -> bytes | None:
    """Return the content, or None unless `data` is exactly one valid stream."""
    stream = inflater.start()
    try:
        content = stream.decompress(data)
    except inflater.error:
        return None
    return content if stream.eof and not stream.unused_data else None


def test_exact_inflater_agrees_with_zlib_at_the_edge_of_the_format() -> None:
    pytest.importorskip("zlib_ng")
    random = Random(1)
    streams = [edge_case_stream(random) for _ in range(1500)]
    expected = [inflated(ZLIB, data) for data in streams]
    assert 300 < expected.count(None) < 1200
    for data, content in zip(streams, expected, strict=True):
        assert inflated(EXACT, data) == content, data.hex()


def test_exact_inflater_is_zlib_where_zlib_ng_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "zlib_ng", None)
    try:
        assert importlib.reload(inflate).EXACT.error is zlib.error
    finally:
        monkeypatch.undo()
        importlib.reload(inflate)
