"""Tests that the byte counts per peer and the record of each file's last provider are bounded and correct."""

from __future__ import annotations

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.directory import metadata_and_lookups
from p2pmods.mesh.directory.metadata_and_lookups import LastSeen, Sighting
from p2pmods.mesh.transfer import byte_counts
from p2pmods.mesh.transfer.byte_counts import ByteCounts
from p2pmods.protocol.directory.messages import Provider
from p2pmods.protocol.identity.key import node_id
from p2pmods.store.types import FileTraffic
from tests.mesh.link_pools import KEYS

ANN, BOB = map(node_id, KEYS[:2])
ZIP = FileKey(ModuleVersion("example.com/a", "v1.0.0"), FileKind.ZIP)


def holder(node: str) -> Provider:
    return Provider(node, bytes(32), 5, 0)


def test_counts_by_peer_and_in_total() -> None:
    uploaded = ByteCounts()
    uploaded.add("ann", 10)
    uploaded.add("ann", 5, files=1)
    uploaded.add("bob", 7, files=2)
    assert uploaded.for_peer("ann") == FileTraffic(1, 15)
    assert uploaded.for_peer("eve") == FileTraffic()
    assert uploaded.total == FileTraffic(3, 22)


def test_idle_peers_are_dropped_but_not_from_the_total() -> None:
    uploaded = ByteCounts()
    for number in range(byte_counts.MAX_PEERS):
        uploaded.add(f"n{number}", 1)
    uploaded.add("n0", 1)
    uploaded.add("one more", 1)
    assert uploaded.for_peer("n0") == FileTraffic(0, 2)
    assert uploaded.for_peer("n1") == FileTraffic()
    assert uploaded.total.bytes == byte_counts.MAX_PEERS + 2


def test_last_provider_is_remembered() -> None:
    seen = LastSeen(lambda: 1000.0)
    seen.record(ZIP, [holder(ANN), holder(BOB)])
    seen.record(ZIP, [])
    assert seen.last(ZIP) == Sighting(ANN, 1000.0)


@pytest.mark.slow
def test_last_providers_are_limited() -> None:
    seen = LastSeen(lambda: 1000.0)
    for number in range(metadata_and_lookups.MAX_SIGHTINGS + 1):
        seen.record(FileKey(ModuleVersion("example.com/a", f"v1.0.{number}"), FileKind.ZIP), [holder(ANN)])
    assert seen.last(ZIP) is None
