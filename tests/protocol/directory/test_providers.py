"""Tests of the provider table: eviction, random selection, limits and dead providers."""

from __future__ import annotations

import hashlib
from random import Random

import pytest

from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import MAX_HOLDERS, Holding
from p2pmods.protocol.directory.providers import ProviderTable
from p2pmods.protocol.identity.key import id_from_public_key
from tests.protocol.directory.parts import MEMBERS, holding

ANN, BOB, EVE = (node.id for node in MEMBERS[:3])


@pytest.fixture
def table() -> ProviderTable:
    return ProviderTable(Random(1), DirectoryLimits())


def provider_ids(
    table: ProviderTable, held: Holding, now: float = 0.0, without: frozenset[str] = frozenset()
) -> set[str]:
    return {holder.node for holder in table.holders(held.key, 32, now=now, without=without)}


def ids(count: int) -> list[str]:
    return [id_from_public_key(hashlib.sha256(b"%d" % n).digest()) for n in range(count)]


def test_provider_is_listed_with_its_hash_size_and_age(table: ProviderTable) -> None:
    held = holding()
    table.add(ANN, held, now=10)
    (holder,) = table.holders(held.key, 5, now=72.9)
    assert (holder.node, holder.sha256, holder.size, holder.age) == (ANN, held.sha256, held.size, 62)


def test_age_is_not_negative_if_the_clock_went_back(table: ProviderTable) -> None:
    table.add(ANN, holding(), now=100)
    assert table.holders(holding().key, 5, now=1)[0].age == 0


def test_excluded_nodes_are_not_listed(table: ProviderTable) -> None:
    for node in (ANN, BOB):
        table.add(node, holding(), now=0)
    assert provider_ids(table, holding(), without=frozenset([ANN])) == {BOB}


def test_unadvertised_file_is_not_listed(table: ProviderTable) -> None:
    table.add(ANN, holding(), now=0)
    table.remove(ANN, holding().key)
    table.remove(ANN, holding().key)
    table.remove(BOB, holding().key)
    assert provider_ids(table, holding()) == set()
    assert not len(table)
    assert not table._nodes


def test_a_key_keeps_32_providers_and_always_the_newest(table: ProviderTable) -> None:
    names = ids(200)
    for number, node in enumerate(names):
        table.add(node, holding(), now=number)
    kept = provider_ids(table, holding())
    assert len(kept) == MAX_HOLDERS
    assert set(names[-8:]) <= kept
    assert kept & set(names[:150])  # some older ones survive too
    assert sum(map(len, table._nodes.values())) == MAX_HOLDERS


def test_providers_are_listed_in_random_order(table: ProviderTable) -> None:
    for node in ids(10):
        table.add(node, holding(), now=0)
    first = {table.holders(holding().key, 1, now=0)[0].node for _ in range(100)}
    assert len(first) > 5


def test_dead_providers_are_forgotten_after_a_minute(table: ProviderTable) -> None:
    table.add(ANN, holding(), now=0)
    table.add(BOB, holding(), now=0)
    table.mark_dead(ANN, now=100)
    assert provider_ids(table, holding()) == {BOB}
    assert table.next_timer() == 160
    table.handle_timer(now=160)
    table.mark_alive(ANN)
    assert provider_ids(table, holding()) == {BOB}


def test_a_provider_that_comes_back_in_time_keeps_its_entries(table: ProviderTable) -> None:
    table.add(ANN, holding(), now=0)
    table.mark_dead(ANN, now=100)
    table.mark_alive(ANN)
    table.handle_timer(now=1000)
    assert provider_ids(table, holding()) == {ANN}


def test_one_provider_cannot_fill_the_table() -> None:
    table = ProviderTable(Random(1), DirectoryLimits(max_keys_per_peer=10))
    assert [table.add(ANN, holding(n), now=0) for n in range(12)] == [True] * 10 + [False] * 2
    assert table.add(ANN, holding(3), now=0)
    assert sum(map(len, table._nodes.values())) == 10


def test_least_recently_used_key_is_evicted_first() -> None:
    table = ProviderTable(Random(1), DirectoryLimits(max_keys=3))
    for number in range(3):
        table.add(ANN, holding(number), now=0)
    table.holders(holding(0).key, 1, now=0)
    table.add(BOB, holding(3), now=0)
    assert [bool(provider_ids(table, holding(n))) for n in range(4)] == [True, False, True, True]
    assert len(table) == 3


def test_a_new_holding_of_a_key_replaces_the_old_one(table: ProviderTable) -> None:
    table.add(ANN, holding(), now=0)
    table.add(ANN, Holding(holding().key, b"x" * 32, 5), now=1)
    (holder,) = table.holders(holding().key, 5, now=1)
    assert holder.sha256 == b"x" * 32
