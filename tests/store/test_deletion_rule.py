"""The deletion rule keeps its promises for random stores and shortages."""

from __future__ import annotations

import math
import random
from collections import Counter

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.deletion_rule import Backup, Candidate, Demand, Shortage, Worth, choose_deletions

KEY = FileKey(ModuleVersion("example.org/a", "v1.0.0"), FileKind.ZIP)


def file_of(size, worth=Worth.NEVER_NEEDED, last_used=0, **facts):
    return Candidate(key=KEY, h1="", size=size, last_used=last_used, worth=worth, **facts)


def random_file(rng):
    worth = rng.choice(list(Worth))
    is_wanted = worth is not Worth.NEVER_NEEDED and rng.random() < 0.4
    return file_of(
        rng.choice([1, 10, 100, 1000]) * rng.randint(1, 9),
        worth,
        rng.random(),
        demand=rng.choice(list(Demand)) if is_wanted else Demand.NONE,
        backup=rng.choice([*Backup, Backup.NONE, Backup.NONE]),
        is_in_use=rng.random() < 0.1,
        is_queued=rng.random() < 0.1,
        is_public=rng.random() < 0.3,
        is_from_vcs=rng.random() < 0.2,
        has_stray_copy=rng.random() < 0.3,
    )


def size_of(files):
    return sum(file.size for file in files)


def step_of(file):
    """Return the file's step in the manual's list, or None if it must never be deleted."""
    if file.backup is not Backup.NONE:
        return 2 if file.backup is Backup.TEAM else 1
    return {Worth.NEVER_NEEDED: 3, Worth.MOVED_ON: 4, Worth.NEEDED: None}[file.worth]


@pytest.fixture(scope="module")
def cases():
    rng, found = random.Random(88), []
    for _ in range(2000):
        files = [random_file(rng) for _ in range(rng.randint(1, 25))]
        limit = int(size_of(files) / rng.choice([0.81, 0.9, 1.0, 1.1, 2, 50]))
        chosen = choose_deletions(files, Shortage.within(size_of(files), limit, rng.choice([0.5, 0.75])))
        found.append((limit, chosen, [file for file in files if file not in chosen]))
    return found


def test_needed_last_copies_and_files_in_use_are_never_deleted(cases):
    deleted = [file for _, chosen, _ in cases for file in chosen]
    assert Counter(map(step_of, deleted)).keys() == {1, 2, 3, 4}
    assert not any(file.is_in_use for file in deleted)
    assert len(set(deleted)) == len(deleted)


def test_file_stays_ahead_of_its_step_only_while_someone_wants_it(cases):
    for _, chosen, kept in cases:
        last_step = max(map(step_of, chosen), default=0)
        for file in kept:
            if (step_of(file) or math.inf) < last_step:
                assert file.demand or file.is_in_use or file.is_queued


def test_private_versions_that_projects_moved_on_from_go_oldest_first(cases):
    for _, chosen, kept in cases:
        newest = max((file.last_used for file in chosen if step_of(file) == 4 and not file.is_public), default=0)
        for file in kept:
            if step_of(file) == 4 and file.last_used < newest:
                assert file.demand or file.is_in_use or file.is_queued


def test_store_exceeds_its_limit_only_with_last_copies_and_files_in_use(cases):
    for limit, _, kept in cases:
        idle = [file for file in kept if not file.is_in_use]
        assert size_of(idle) <= limit or not any(map(step_of, idle))


def test_nothing_is_lost_without_need(cases):
    for limit, chosen, kept in cases:
        if lost := [file for file in chosen if step_of(file) > 2]:
            later = chosen[chosen.index(lost[-1]) :]
            assert size_of(kept + later) > 0.75 * limit
        assert choose_deletions(chosen + kept, Shortage(wished=0)) == []
        cleaned = choose_deletions(chosen + kept, Shortage(wished=math.inf))
        assert all(step_of(file) in (1, 2) and not file.demand for file in cleaned)


@pytest.mark.parametrize("size", [900, 2000])
@pytest.mark.parametrize("facts", [{}, {"is_in_use": True}, {"demand": Demand.OWN}, {"is_queued": True}])
@pytest.mark.parametrize("worth", Worth)
def test_small_irreplaceable_file_is_not_lost_for_a_large_replaceable_one(size, facts, worth):
    small, large = file_of(5, worth), file_of(size, Worth.NEEDED, 1, backup=Backup.UPSTREAM, **facts)
    assert small not in choose_deletions([small, large], Shortage.within(size + 5, 1000, 0.5))


def test_old_private_versions_do_not_crowd_out_what_projects_use():
    current = file_of(400, Worth.NEEDED, backup=Backup.UPSTREAM, demand=Demand.KEPT_FOR_TEAM)
    old = [file_of(10, Worth.MOVED_ON, number) for number in range(45)]
    assert choose_deletions([current, *old], Shortage.within(850, 1000, 0.5)) == old[:10]


def test_busy_server_keeps_to_its_limit():
    busy, old = file_of(700, backup=Backup.UPSTREAM, is_in_use=True), [file_of(100) for _ in range(5)]
    assert choose_deletions([busy, *old], Shortage.within(1200, 1000, 0.75)) == old[:2]


def test_file_that_would_be_copied_again_does_not_pay_for_a_lower_demand():
    team = [file_of(10, Worth.NEEDED, backup=Backup.UPSTREAM, demand=Demand.KEPT_FOR_TEAM) for _ in range(45)]
    used, old = file_of(150, Worth.MOVED_ON, demand=Demand.USED), file_of(210, Worth.MOVED_ON)
    assert choose_deletions([*team, used, old], Shortage.within(810, 1000, 0.5)) == [old]


@pytest.mark.parametrize("worth", Worth)
def test_outage_costs_no_private_version_while_public_ones_fill_the_cache(worth):
    private, public = file_of(50, Worth.MOVED_ON), [file_of(10, worth, 1, is_public=True) for _ in range(76)]
    assert private not in choose_deletions([private, *public], Shortage.within(810, 1000, 0.5))
