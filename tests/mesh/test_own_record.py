"""A node's own record, and what it remembers of directors and seeds."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.mesh.members.own_record import MAX_NAMED, MAX_SEEDS, NAMED_FOR, OwnRecord
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.providers import AddressBook
from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import DIRECTOR, SEED, Endpoint, NodeRecord, SignedRecord, sign_record
from p2pmods.protocol.membership.actions import Changed, Died, Joined

if TYPE_CHECKING:
    import trio.testing


class Machine:
    def members(self) -> dict[str, SignedRecord]:
        return {}


def key(number: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(number.to_bytes(32, "big"))


def record(number: int, incarnation: int = 1, port: int = 4000, flags: int = DIRECTOR) -> SignedRecord:
    said = NodeRecord(public_bytes(key(number)), b"12345678", incarnation, (Endpoint("192.0.2.1", port),), flags)
    return sign_record(said, key(number))


@pytest.fixture
def directors() -> list[set[str]]:
    return []


@pytest.fixture
def alive() -> list[str]:
    return []


@pytest.fixture
async def own_record(directors: list[set[str]], alive: list[str]) -> OwnRecord:
    made = OwnRecord(
        node_id(key(1)),
        Machine(),  # type: ignore[arg-type]
        AddressBook(DirectoryLimits()),
        publish=lambda endpoints, flags: record(1, flags=flags),
        on_directors=lambda nodes: directors.append(set(nodes)),
        on_joined=lambda *_: None,
        on_alive=alive.append,
        on_gone=lambda _: None,
        on_cloned=lambda: None,
    )
    made.set_addresses((), 0)
    return made


def ports(own_record: OwnRecord, number: int) -> list[int]:
    return [endpoint.port for endpoint in own_record.addresses(node_id(key(number)))]


async def test_older_record_does_not_replace_a_newer_one(own_record: OwnRecord) -> None:
    own_record.know(record(2, incarnation=5, port=5005))
    own_record.know(record(2, incarnation=4, port=4004))
    assert ports(own_record, 2) == [5005]
    own_record.know(record(2, incarnation=6, port=6006))
    assert ports(own_record, 2) == [6006]


async def test_newest_seeds_are_kept(own_record: OwnRecord) -> None:
    for number in range(2, 2 + 2 * MAX_SEEDS):
        own_record.know(record(number, flags=SEED))
    assert node_id(key(1 + 2 * MAX_SEEDS)) in own_record.seeds
    assert len(own_record.seeds) == MAX_SEEDS
    own_record.know(record(1 + 2 * MAX_SEEDS, incarnation=2))
    assert node_id(key(1 + 2 * MAX_SEEDS)) not in own_record.seeds


async def test_joined_and_changed_members_are_alive(own_record: OwnRecord, alive: list[str]) -> None:
    bob, eve = node_id(key(2)), node_id(key(3))
    own_record.heard(Joined(bob, record(2)))
    own_record.heard(Changed(eve, record(3)))
    own_record.heard(Died(bob))
    assert alive == [bob, eve]


async def test_leaf_forgets_directors_that_nobody_names(
    own_record: OwnRecord, directors: list[set[str]], mock_clock: trio.testing.MockClock
) -> None:
    own_record.name(record(2))
    own_record.changed()
    assert directors[-1] == {node_id(key(2))}
    mock_clock.jump(NAMED_FOR + 1)
    own_record.changed()
    assert directors[-1] == set()


async def test_leaves_and_itself_are_no_directors(own_record: OwnRecord, directors: list[set[str]]) -> None:
    own_record.name(record(2, flags=0))
    own_record.name(record(1))
    own_record.changed()
    assert directors[-1] == set()


async def test_named_directors_are_limited(own_record: OwnRecord, directors: list[set[str]]) -> None:
    for number in range(2, MAX_NAMED + 12):
        own_record.name(record(number))
    own_record.changed()
    assert len(directors[-1]) == MAX_NAMED
    assert node_id(key(2)) not in directors[-1]


async def test_moved_node_is_a_leaf_until_dialled_back(own_record: OwnRecord) -> None:
    own_record.promote(Endpoint("192.0.2.1", 4000))
    assert own_record.is_director
    own_record.set_addresses((), 0)
    assert not own_record.is_director


async def test_after_a_move_every_peer_counts_as_new(own_record: OwnRecord) -> None:
    ann = node_id(key(2))
    assert own_record.is_new_peer(ann)
    assert not own_record.is_new_peer(ann)
    own_record.set_addresses((Endpoint("192.0.2.7", 4000),), 0)
    assert own_record.is_new_peer(ann)
