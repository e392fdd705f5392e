"""The record of last needs protects exactly what each project needed when it was last seen."""

from __future__ import annotations

import json
import random

import pytest

from p2pmods.builds.projects.retention import last_needs
from p2pmods.builds.projects.retention.last_needs import INHERITED, PUBLISHED, LastNeeds, Owner, Sighting, State
from p2pmods.protocol.replication.needs import Need

FILES = [Need(f"corp.example/lib@v1.0.{number}.zip", size=1) for number in range(60)]
MEMBERS = ["aaaaaaaa", "bbbbbbbb", "cccccccc"]
OWNERS = [Owner("team", member, project) for member in MEMBERS for project in ("x", "y", PUBLISHED)]


def sighting_of(needs, present, **more):
    return Sighting(needs, teams={"team"}, present={("team", member) for member in present}, **more)


def passed_on(record):
    return {need for entry in record.entries.values() if entry.state is not State.DELISTED for need in entry.needs}


@pytest.mark.parametrize("max_retired", [500, 1])
def test_random_histories(max_retired, monkeypatch):
    monkeypatch.setattr(last_needs, "MAX_RETIRED", max_retired)
    for seed in range(30):
        rng, record, last_seen, hidden = random.Random(seed), LastNeeds(), {}, set()
        for _ in range(20):
            present = rng.sample(MEMBERS, rng.randint(0, 3))
            in_sight = [owner for owner in OWNERS if owner.member in present]
            seen = {owner: tuple(rng.sample(FILES, 2)) for owner in in_sight if rng.random() < 0.7}
            incomplete = {owner for owner in seen if rng.random() < 0.2}
            hidden = hidden.union(owner for owner in in_sight if owner.project != PUBLISHED).difference(seen)
            for owner, needs in seen.items():
                is_added = owner in incomplete or owner.project == PUBLISHED
                last_seen[owner] = {*(need.name for need in needs), *(last_seen.get(owner, ()) if is_added else ())}
            sighting = sighting_of(seen, present, incomplete=incomplete)
            record = record.after(sighting, list)
            assert record.after(sighting, list) is record
            record = LastNeeds.from_json(json.loads(json.dumps(record.to_json())))
            expected = set().union(*last_seen.values())
            assert record.names >= expected
            if max_retired == 1:  # Merged entries protect more than they must.
                assert len(record.entries) <= len(seen) + 3
            else:
                assert record.names == expected
                assert {need.name for need in passed_on(record)} == set().union(
                    *(last_seen[owner] for owner in last_seen.keys() - hidden)
                )


def test_returning_member_takes_back_its_files_although_others_still_pass_them_on():
    old, new, unlisted, not_copied = FILES[:4]
    project, offered = OWNERS[0], {Owner("team", MEMBERS[0], INHERITED): {old, unlisted, not_copied}}

    def kept(needs):
        return [need for need in needs if need != not_copied]

    record = LastNeeds().after(sighting_of({}, [], passed_on=offered), kept)
    assert passed_on(record.after(sighting_of({}, []), kept)) == {old, unlisted}
    for need in (old, new):
        record = record.after(sighting_of({project: (need,)}, MEMBERS, passed_on=offered), kept)
    assert (record.needs, passed_on(record), record.former) == ({new, unlisted}, {new}, (old.name,))


def test_team_whose_catalogs_are_unknown_keeps_its_entries():
    record = LastNeeds().after(sighting_of({OWNERS[0]: (FILES[0],)}, MEMBERS), list)
    assert record.after(Sighting(), lambda _: []) is record
