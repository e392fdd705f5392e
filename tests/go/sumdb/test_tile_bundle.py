"""A bundle contains the tiles that its receiver needs to verify it."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.go.sumdb.consistency import Advance
from p2pmods.go.sumdb.tile_bundle import MAX_LEVELS, tiles_for_head, tiles_for_record
from p2pmods.go.sumdb.tiles import Tile, chain, width_in
from p2pmods.go.sumdb.tlog import open_head
from tests.go.sumdb.long_log import VERIFIER, long_log

SIZES = st.sampled_from([1, 255, 256, 257, 600, 65_535, 65_536, 65_537, 66_000]) | st.integers(1, 66_000)


def setup_module() -> None:
    long_log()  # Build it now, so that it does not count against Hypothesis's deadline.


@pytest.mark.slow
@given(SIZES, SIZES)
def test_head_bundle_has_the_tiles_for_the_advance(first: int, second: int) -> None:
    old, new = sorted((first, second))
    heads = [open_head(long_log().head(size), VERIFIER) for size in (old, new)]
    bundled = {tile: long_log().tile(tile) for tile in tiles_for_head(new, old)}
    if old < new:
        assert set(Advance("db", heads[0], heads[1]).tiles) == set(bundled)
        Advance("db", heads[0], heads[1]).check(bundled)
    else:
        assert not bundled
    first = {tile: long_log().tile(tile) for tile in tiles_for_head(new, 0)}
    Advance("db", None, heads[1]).check(first)


@given(st.data(), SIZES, SIZES)
def test_record_bundle_has_the_chain_at_the_receivers_widths(data: st.DataObject, size: int, peer_size: int) -> None:
    record = data.draw(st.integers(0, size - 1))
    bundled = tiles_for_record(record, size, peer_size)
    if record >= peer_size:
        assert set(bundled) >= {*chain(record, size), *chain(peer_size, size), *chain(size, size)}
    elif peer_size <= size:
        assert bundled == chain(record, peer_size)
    else:
        wanted = chain(record, peer_size)
        assert set(bundled) == {tile for tile in wanted if width_in(tile.position, size) >= tile.width}
    assert len(bundled) == len({tile.position for tile in bundled}) <= 3 * MAX_LEVELS


@pytest.mark.parametrize("levels", range(4))
def test_only_the_lowest_levels_are_sent(levels: int) -> None:
    assert tiles_for_record(300, 66_000, 66_000, levels) == chain(300, 66_000)[:levels]


def test_peer_that_must_advance_gets_all_levels() -> None:
    assert Tile(1, 0, 4) in tiles_for_record(900, 1100, 600, 1)


@pytest.mark.parametrize("huge", [1 << 62, (1 << 63) - 1])
def test_huge_tree_sizes_yield_few_tiles(huge: int) -> None:
    assert tiles_for_head(601, huge) == ()
    assert len(tiles_for_record(300, 601, huge)) <= MAX_LEVELS
    assert len(tiles_for_record(huge - 1, huge, 601)) <= 3 * MAX_LEVELS
