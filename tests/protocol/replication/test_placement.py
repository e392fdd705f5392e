"""Which of its teammates' projects a node keeps."""

from __future__ import annotations

import math
from collections import Counter

from p2pmods.protocol.replication.catalogs import FILE_OVERHEAD
from p2pmods.protocol.replication.needs import Need
from p2pmods.protocol.replication.placement import Candidate, choose
from simulations import placement

MB = 1_000_000


def files(*numbers):
    return frozenset(Need(f"example.org/m@v1.{number}.0.zip", size=MB - FILE_OVERHEAD) for number in numbers)


def projects(count, owner=str):
    return [Candidate(owner(n), n.to_bytes(8), files(*range(10 * n, 10 * n + 10))) for n in range(count)]


def ids(chosen):
    return [candidate.id for candidate in chosen]


def test_only_whole_projects_are_kept():
    assert len(choose("me", projects(10), (), 39 * MB)) == 3
    assert len(choose("me", projects(10), (), math.inf)) == 10


def test_shared_files_count_once_and_own_files_are_free():
    first, second = Candidate("ann", b"1", files(1, 2, 3)), Candidate("bob", b"2", files(2, 3, 4))
    assert len(choose("me", [first, second], (), 4 * MB)) == 2
    assert choose("me", [first, second], files(1, 2, 3), -MB) == [first]


def test_project_that_does_not_fit_does_not_block_smaller_ones():
    huge = Candidate("eve", b"huge", files(*range(1000, 1100)))
    assert all(len(choose(str(node), [huge, *projects(3)], (), 50 * MB)) == 3 for node in range(20))


def test_projects_are_spread_evenly_and_stay_put_when_they_change():
    candidates = projects(20)
    copies = Counter(name for node in range(200) for name in ids(choose(f"n{node}", candidates, (), 40 * MB)))
    assert (len(copies), min(copies.values()) > 20, max(copies.values()) < 60) == (20, True, True)
    upgraded = [
        Candidate(old.node, old.id, new.needs) for old, new in zip(candidates, projects(40)[20:], strict=True)
    ]
    assert ids(choose("me", upgraded[::-1], (), 40 * MB)) == ids(choose("me", candidates, (), 40 * MB))


def test_one_member_cannot_use_up_the_budget():
    candidates = projects(206, owner=lambda number: str(number) if number < 6 else "eve")
    owners = Counter(candidate.node for candidate in choose("me", candidates, (), 100 * MB))
    assert (len(owners), owners["eve"]) == (7, 4)


def test_simulated_office_builds_as_often_as_with_copies_everywhere():
    office = placement.Office(laptops=6, days=12, modules=10)
    everywhere, real, none = (placement.simulate(office, way, seed=1) for way in ("everywhere", "real", "none"))
    assert everywhere.built - 0.01 <= real.built
    assert none.built < real.built - 0.1
