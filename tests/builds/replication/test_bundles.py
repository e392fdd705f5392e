"""A catalog has room for the files of every project."""

from __future__ import annotations

import random

import pytest

from p2pmods.builds.replication import bundles
from p2pmods.builds.replication.bundles import Bundle, fit
from p2pmods.protocol.replication.needs import Need

FILES = [Need(f"example.org/lib@v1.{number}.0.zip") for number in range(60)]


def project(number, repository, files):
    return Bundle((number.to_bytes(8),), repository, frozenset(files))


@pytest.mark.parametrize("seed", range(12))
def test_each_project_is_whole_in_one_set_whatever_was_built_last(seed):
    chance = random.Random(seed)
    repositories, max_sets, max_files = chance.choice([1, 5, 90]), chance.choice([3, 20]), chance.choice([100, 9999])
    projects = [project(number, chance.randrange(repositories), chance.sample(FILES, 5)) for number in range(100)]
    found = fit(projects, max_sets, max_files)
    assert len(found) <= max_sets
    assert sum(len(item.files) for item in found) <= max_files
    for one in projects:
        assert [one.files <= item.files for item in found if one.ids[0] in item.ids] == [True]
    chance.shuffle(projects)
    assert set(fit(projects, max_sets, max_files)) == set(found)


def test_only_the_large_repository_shares_sets_and_none_grows_too_large(monkeypatch):
    monkeypatch.setattr(bundles, "MAX_NEEDS", 25)
    small = [project(100 + number, "small", FILES[:1]) for number in range(3)]
    found = fit([*small, *(project(number, "large", [file]) for number, file in enumerate(FILES))], 10, 999)
    assert (found[:3], [item.size for item in found[3:]]) == (small, [25, 25, 10])
