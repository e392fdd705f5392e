"""Tests for the records from which a node learns peers' addresses and finds seeds."""

from __future__ import annotations

from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.mesh.membership.node_records import MAX_SEEDS, NodeRecords
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.providers import AddressBook
from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import DIRECTOR, SEED, Endpoint, NodeRecord, SignedRecord, sign_record
from p2pmods.protocol.membership.machine import Membership
from p2pmods.protocol.roles.machine import Roles


def key(number: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(number.to_bytes(32, "big"))


def record(
    number: int, incarnation: int = 1, port: int = 4000, flags: int = DIRECTOR, session: bytes = b"12345678"
) -> SignedRecord:
    unsigned = NodeRecord(public_bytes(key(number)), session, incarnation, (Endpoint("192.0.2.1", port),), flags)
    return sign_record(unsigned, key(number))


@pytest.fixture
async def records() -> NodeRecords:
    membership = Membership(key(1), bytes(32), Random(1), now=0, distrust_accusations=False)
    roles = Roles(node_id(key(1)), 4000, membership, Random(1), frozenset, lambda _record: None)
    roles.network_changed((), 0, now=0)
    return NodeRecords(roles, AddressBook(DirectoryLimits()))


def ports(records: NodeRecords, number: int) -> list[int]:
    return [endpoint.port for endpoint in records.addresses(node_id(key(number)))]


async def test_older_record_does_not_replace_a_newer_one(records: NodeRecords) -> None:
    records.learn(record(2, incarnation=5, port=5005))
    records.learn(record(2, incarnation=4, port=4004))
    assert ports(records, 2) == [5005]
    records.learn(record(2, incarnation=6, port=6006))
    assert ports(records, 2) == [6006]


async def test_newest_seeds_are_kept(records: NodeRecords) -> None:
    for number in range(2, 2 + 2 * MAX_SEEDS):
        records.learn(record(number, flags=SEED))
    assert node_id(key(1 + 2 * MAX_SEEDS)) in records.seeds
    assert len(records.seeds) == MAX_SEEDS
    records.learn(record(1 + 2 * MAX_SEEDS, incarnation=2))
    assert node_id(key(1 + 2 * MAX_SEEDS)) not in records.seeds


async def test_restarted_node_replaces_its_record_despite_a_lower_incarnation(records: NodeRecords) -> None:
    records.learn(record(2, incarnation=5, port=5005))
    records.learn(record(2, incarnation=1, port=4004, session=b"87654321"))
    assert ports(records, 2) == [4004]
