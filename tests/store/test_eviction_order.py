"""Eviction never chooses a zip that is in use, and chooses no more zips than necessary."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.eviction_and_withdrawal import (
    HIGH_WATER,
    LOW_WATER,
    bytes_to_evict,
    defer_last_copies,
    eviction_order,
    is_above_high_water,
    select_by_size,
)
from p2pmods.store.limits import StoreLimits
from p2pmods.store.types import StoredZip

NOW = 1_700_000_000.0
IN_USE = StoreLimits().in_use_duration


def stored_zip(number: int, *, size: int = 100, hours: float = 2.0, is_cached: bool = False) -> StoredZip:
    """Return zip number `number`, last used `hours` ago."""
    key = FileKey(ModuleVersion("example.com/a", f"v1.{number}.0"), FileKind.ZIP)
    return StoredZip(key, size, f"{number:064x}", NOW - hours * 3600, is_cached)


def test_eviction_starts_above_high_water_and_frees_down_to_low_water() -> None:
    assert (bytes_to_evict(0, 1000), bytes_to_evict(799, 1000), bytes_to_evict(800, 1000)) == (0, 0, 0)
    assert (bytes_to_evict(801, 1000), bytes_to_evict(5000, 1000)) == (201, 4400)
    assert not is_above_high_water(800, 1000)
    assert is_above_high_water(801, 1000)


def test_zips_in_the_module_cache_come_first_then_least_recently_used() -> None:
    zips = [
        stored_zip(1, hours=3),
        stored_zip(2, hours=9),
        stored_zip(3, hours=2, is_cached=True),
        stored_zip(4, hours=5, is_cached=True),
    ]
    assert eviction_order(zips, now=NOW, in_use_duration=IN_USE) == [zips[3], zips[2], zips[1], zips[0]]


def test_zips_from_version_control_come_last() -> None:
    zips = [replace(stored_zip(1, hours=90), is_from_vcs=True), stored_zip(2, hours=2), stored_zip(3, hours=3)]
    assert eviction_order(zips, now=NOW, in_use_duration=IN_USE) == [zips[2], zips[1], zips[0]]


@pytest.mark.parametrize("hours", [0.0, 0.5, 0.999, -0.1, -100.0])
def test_zips_used_within_the_hour_or_in_the_future_are_never_evicted(hours: float) -> None:
    assert (
        eviction_order(
            [stored_zip(1, hours=hours), stored_zip(2, hours=hours, is_cached=True)], now=NOW, in_use_duration=IN_USE
        )
        == []
    )
    assert eviction_order([stored_zip(1, hours=1.0)], now=NOW, in_use_duration=IN_USE) != []


def test_last_copies_come_last_unless_in_the_module_cache() -> None:
    zips = [
        stored_zip(1, hours=9),
        stored_zip(2, hours=8),
        stored_zip(3, hours=7, is_cached=True),
        stored_zip(4, hours=6),
    ]
    ordered = defer_last_copies(eviction_order(zips, now=NOW, in_use_duration=IN_USE), {zips[1].key, zips[3].key})
    assert ordered == [zips[2], zips[1], zips[3], zips[0]]


def test_selection_is_the_shortest_sufficient_prefix() -> None:
    zips = [stored_zip(1, size=10), stored_zip(2, size=30), stored_zip(3, size=5)]
    assert select_by_size(zips, 0) == []
    assert select_by_size(zips, 10) == zips[:1]
    assert select_by_size(zips, 11) == zips[:2]
    assert select_by_size(zips, 10**9) == zips


ZIPS = st.lists(
    st.builds(
        lambda number, size, hours, is_cached: stored_zip(number, size=size, hours=hours, is_cached=is_cached),
        st.integers(0, 10**6),
        st.integers(0, 500 << 20),
        st.floats(-100, 10**5),
        st.booleans(),
    ),
    max_size=40,
    unique_by=lambda candidate: candidate.key,
)


@pytest.mark.slow
@given(zips=ZIPS, limit=st.integers(1, 10**10), others=st.integers(0, 10**9), data=st.data())
def test_selection_is_always_safe_sufficient_and_ordered(
    zips: list[StoredZip], limit: int, others: int, data: st.DataObject
) -> None:
    """`others` is the size of the files that are never evicted."""
    before = others + sum(candidate.size for candidate in zips)
    ordered = eviction_order(zips, now=NOW, in_use_duration=IN_USE)
    elsewhere = {candidate.key for candidate in zips if data.draw(st.booleans())}
    is_offline = data.draw(st.booleans())
    if is_offline:
        ordered = defer_last_copies(ordered, elsewhere)
    chosen = select_by_size(ordered, bytes_to_evict(before, limit))
    after = before - sum(candidate.size for candidate in chosen)
    remaining = [candidate for candidate in zips if candidate not in chosen]
    evictable = [candidate for candidate in remaining if NOW - candidate.last_used >= IN_USE]

    assert len(set(chosen)) == len(chosen)
    assert set(chosen) <= set(zips)
    assert all(NOW - candidate.last_used >= IN_USE for candidate in chosen)
    if before <= limit * HIGH_WATER:
        assert chosen == []
    else:
        assert after <= limit * LOW_WATER + 1 or not evictable, "must reach low water or run out of candidates"
    if chosen:
        assert after + chosen[-1].size > int(limit * LOW_WATER), "the last one was still needed"

    def rank(candidate: StoredZip) -> tuple[bool, bool, float]:
        is_last_copy = is_offline and not candidate.in_module_cache and candidate.key not in elsewhere
        return is_last_copy, not candidate.in_module_cache, candidate.last_used

    assert all(rank(evicted) <= rank(candidate) for evicted in chosen for candidate in evictable)


def test_ties_are_ordered_deterministically() -> None:
    zips = [stored_zip(number) for number in range(5)]
    assert eviction_order(reversed(zips), now=NOW, in_use_duration=IN_USE) == eviction_order(
        zips, now=NOW, in_use_duration=IN_USE
    )
    assert (
        eviction_order([replace(candidate, size=1) for candidate in zips], now=NOW, in_use_duration=IN_USE)[0].key
        == zips[0].key
    )
