"""The inflater for untrusted zips accepts the same streams as zlib, whose rules are those of Go's compress/flate."""

from __future__ import annotations

import zlib
from functools import partial
from random import Random

import pytest

from p2pmods.go.gomod.inflate import EXACT, Inflater, compress_fast, max_compressed_size
from tests.go.gomod.deflate_streams import edge_case_stream

ZLIB = Inflater(partial(zlib.decompressobj, -zlib.MAX_WBITS), zlib.error)


def inflated(inflater: Inflater, data: bytes) -> bytes | None:
    """Return the content, or None unless `data` is exactly one valid stream."""
    stream = inflater.start()
    try:
        content = stream.decompress(data)
    except inflater.error:
        return None
    return content if stream.eof and not stream.unused_data else None


@pytest.mark.slow
def test_exact_inflater_agrees_with_zlib_at_the_edge_of_the_format() -> None:
    pytest.importorskip("zlib_ng")
    random = Random(1)
    streams = [edge_case_stream(random) for _ in range(1500)]
    expected = [inflated(ZLIB, data) for data in streams]
    assert 300 < expected.count(None) < 1200
    for data, content in zip(streams, expected, strict=True):
        assert inflated(EXACT, data) == content, data.hex()


@pytest.mark.parametrize("size", [0, 100, 100_000, 4_000_000])
def test_incompressible_data_stays_within_the_size_that_a_receiver_accepts(size: int) -> None:
    data = Random(size).randbytes(size)
    compressed = compress_fast(data)
    assert len(compressed) <= max_compressed_size(size)
    assert inflated(ZLIB, compressed) == data
