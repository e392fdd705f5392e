"""The record of last needs protects exactly what each project needed when it was last seen."""

from __future__ import annotations

import json
import random
from itertools import permutations

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.builds.projects.retention import record_update
from p2pmods.builds.projects.retention.needs_record import ANY_MEMBER, INHERITED, PUBLISHED, NeedsRecord, Owner, State
from p2pmods.builds.projects.retention.observation import Observation
from p2pmods.builds.projects.retention.record_file import decode_record, encode_record
from p2pmods.builds.projects.retention.record_update import update_record
from p2pmods.builds.replication.team_needs import (
    TeamNeeds,
    dropped_to_announce,
    member_name,
    needs_to_pass_on,
    sets_to_pass_on,
    team_key,
)
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.protocol.replication.catalogs import Catalogs, ProjectSet
from p2pmods.protocol.replication.dropped import (
    MAX_DROPPED,
    Dropped,
    decode_dropped,
    encode_dropped,
    file_id,
    kept_prefixes,
    split_ids,
)
from p2pmods.protocol.replication.messages import Announcement
from p2pmods.protocol.replication.needs import Need
from p2pmods.protocol.wire.codec import evolve

FILES = [Need(f"corp.example/lib@v1.0.{number}.zip", size=1) for number in range(60)]
PRIVATE = tuple(need._replace(h1="h1:" + "A" * 43 + "=") for need in FILES[:12])
SWARM = Swarm("team", bytes(32))
TEAM = team_key(SWARM.name, b"")
MEMBERS = ["aaaaaaaa", "bbbbbbbb", "cccccccc"]
OWNERS = [Owner("team", member, project) for member in MEMBERS for project in ("x", "y", PUBLISHED)]


def observation_of(needs, present, **more):
    return Observation(needs, teams={"team"}, present={("team", member) for member in present}, **more)


def passed_on(record):
    return {need for entry in record.entries.values() if entry.state is not State.DELISTED for need in entry.needs}


@pytest.mark.parametrize("max_silent", [500, 1])
def test_random_histories(max_silent, monkeypatch):
    monkeypatch.setattr(record_update, "MAX_SILENT_ENTRIES", max_silent)
    for seed in range(30):
        rng, record, last_seen, hidden = random.Random(seed), NeedsRecord(), {}, set()
        for _ in range(20):
            present = rng.sample(MEMBERS, rng.randint(0, 3))
            in_sight = [owner for owner in OWNERS if owner.member in present]
            seen = {owner: tuple(rng.sample(FILES, 2)) for owner in in_sight if rng.random() < 0.7}
            incomplete = {owner for owner in seen if rng.random() < 0.2}
            hidden = hidden.union(owner for owner in in_sight if owner.project != PUBLISHED).difference(seen)
            for owner, needs in seen.items():
                is_added = owner in incomplete or owner.project == PUBLISHED
                last_seen[owner] = {*(need.name for need in needs), *(last_seen.get(owner, ()) if is_added else ())}
            observation = observation_of(seen, present, incomplete=incomplete)
            record = update_record(record, observation, list)
            assert update_record(record, observation, list) is record
            record = decode_record(json.loads(json.dumps(encode_record(record))))
            expected = set().union(*last_seen.values())
            assert record.names >= expected
            if max_silent == 1:  # Merged entries protect more than they must.
                assert len(record.entries) <= len(seen) + 3
            else:
                assert record.names == expected
                assert {need.name for need in passed_on(record)} == set().union(
                    *(last_seen[owner] for owner in last_seen.keys() - hidden)
                )


def test_returning_member_takes_back_its_files_although_others_still_pass_them_on():
    old, new, unlisted, not_copied = FILES[:4]
    project, offered = (
        OWNERS[0],
        {Owner("team", MEMBERS[0], INHERITED): dict.fromkeys([old, unlisted, not_copied], 0)},
    )

    def kept(needs):
        return [need for need in needs if need != not_copied]

    record = update_record(NeedsRecord(), observation_of({}, [], passed_on=offered), kept)
    assert passed_on(update_record(record, observation_of({}, []), kept)) == {old, unlisted}
    for need in (old, new):
        record = update_record(record, observation_of({project: (need,)}, MEMBERS, passed_on=offered), kept)
    assert (record.needs, passed_on(record), record.released) == ({new, unlisted}, {new}, (old.name,))


def test_newcomer_protects_a_published_zip_that_its_member_has_lost():
    listed = {OWNERS[2]: (Need(FILES[0].name.replace(".zip", ".mod")),)}
    offered = {Owner("team", MEMBERS[0], INHERITED): dict.fromkeys(FILES[:2], 0)}
    record = update_record(NeedsRecord(), observation_of(listed, MEMBERS, passed_on=offered), list)
    assert update_record(record, observation_of(listed, MEMBERS), list) is record
    assert {need for need in record.needs if need.is_zip} == {FILES[0]._replace(size=0)}


def test_team_whose_catalogs_are_unknown_keeps_its_entries():
    record = update_record(NeedsRecord(), observation_of({OWNERS[0]: (FILES[0],)}, MEMBERS), list)
    assert update_record(record, Observation(), lambda _: []) is record


class Laptop:
    """A member's record with real catalogs, but without a store or a network. It has every file."""

    def __init__(self, rng):
        self.key = Ed25519PrivateKey.from_private_bytes(rng.randbytes(32))
        self.node = node_id(self.key)
        self.catalogs, self.record = Catalogs(SWARM.name, bytes(8)), NeedsRecord()
        self.projects, self.hidden, self.removed = {}, set(), set()
        self.is_old = False

    def look(self):
        observation = Observation({Owner("", "", f"listed {name}"): needs for name, needs in self.projects.items()})
        observation.ended = self.removed
        TeamNeeds(SWARM, b"", self.node, self.catalogs, None).add_to(observation)
        record = update_record(self.record, observation, list)
        assert update_record(record, observation, list) is record
        self.record = decode_record(json.loads(json.dumps(encode_record(record))))
        assert self.record == record

    def announce(self, now):
        self.look()
        members = self.catalogs.members
        sets = sets_to_pass_on(needs_to_pass_on(self.record, TEAM, members, ()))
        for name in self.projects.keys() - self.hidden:
            sets[name.encode().ljust(8)] = ProjectSet.of(self.projects[name])
        dropped = (
            b"" if self.is_old else dropped_to_announce(self.record, TEAM, self.node, members, sets, reported=())
        )
        self.catalogs.announce(self.key, "", "linux-amd64", sets, (), now=now, dropped=dropped)
        self.look()

    def remove(self, name):
        self.removed.add(name)
        del self.projects[name]


def meet(day, *laptops, revoked=None):
    """Exchange catalogs. Each laptop first announces what it knew before."""
    for now in range(day * 86400, day * 86400 + 3):
        for laptop in laptops:
            laptop.catalogs.expire(lambda node: node != revoked, now=now)
            laptop.announce(now)
        for receiver, sender in permutations(laptops, 2):
            for catalog in sender.catalogs.members.values():
                receiver.catalogs.add(catalog, sender.catalogs.sets.values(), now=now)


@pytest.mark.parametrize("seed", range(20))
def test_team_ends_up_protecting_what_the_owner_still_had(seed):
    """The oracle is the owner's disk. Bob misses some of its history, and Dee joins after the owner has gone."""
    rng = random.Random(seed)
    ada, bob, cy, dee = (Laptop(rng) for _ in range(4))
    on_disk, as_announced, ever_announced, day = {}, {}, set(), 1
    for step in range(12):
        action = rng.choice(["clone", "clone", "edit", "remove", "remove", "hide", "forget"])
        name = rng.choice(sorted(ada.projects)) if ada.projects and action != "clone" else f"p{step}"
        if action == "edit" or name not in ada.projects:
            on_disk[name] = ada.projects[name] = tuple(rng.sample(PRIVATE, 2))
        elif action == "remove":
            ada.remove(name)
            del on_disk[name]
        elif action == "hide":
            ada.hidden.add(name)
        else:
            del ada.projects[name]
        listed = {name: set(on_disk[name]) for name in ada.projects.keys() - ada.hidden}
        as_announced = {name: as_announced.get(name, set()) & set(on_disk[name]) for name in on_disk} | listed
        ever_announced = ever_announced.union(*listed.values())
        day += rng.choice([1, 40])
        meet(day, ada, cy, *[bob] * (rng.random() < 0.4))
        alive, promised = set().union(*on_disk.values()), set().union(*as_announced.values())
        assert ada.record.own_names == {need.name for need in alive}
        assert promised <= cy.record.needs <= alive
        assert cy.record.dropped[TEAM, member_name(ada.node)].among(PRIVATE) <= ever_announced
    revoked = rng.choice([None, ada.node])
    meet(day + 40, cy, dee, revoked=revoked)
    assert promised <= cy.record.needs
    meet(day + 80, dee, bob, revoked=revoked)  # Neither has seen the owner's last catalog.
    for laptop in (bob, dee):
        assert set().union(*listed.values()) <= laptop.record.needs <= alive


def test_project_that_an_old_release_forgot_keeps_a_file_that_another_project_drops():
    rng = random.Random(0)
    ada, bob = Laptop(rng), Laptop(rng)
    ada.is_old, ada.projects = True, {"old": PRIVATE[:1], "toy": PRIVATE[:2]}
    meet(1, ada, bob)
    del ada.projects["old"]
    meet(40, ada)
    ada.is_old, ada.record = False, NeedsRecord()  # That release had no record.
    meet(41, ada)
    ada.remove("toy")
    meet(42, ada, bob)
    assert bob.record.needs == {PRIVATE[0]}


@pytest.mark.parametrize("is_old", [False, True])
def test_outdated_list_does_not_end_a_file_that_was_needed_again(is_old):
    rng = random.Random(0)
    ada, bob, cy = (Laptop(rng) for _ in range(3))
    bob.is_old = is_old
    for day, file, witness in ((1, 0, cy), (2, 1, cy), (3, 0, bob)):
        ada.projects["app"] = (PRIVATE[file],)
        meet(day, ada, witness)
    meet(50, bob, cy)
    assert PRIVATE[0] in bob.record.needs & cy.record.needs


def dropping(serial, *needs):
    return Dropped(serial, tuple(map(file_id, needs)))


@pytest.mark.parametrize(("serial", "is_needed_again"), [(4, False), (5, True), (6, True)])
def test_passed_on_file_is_needed_again_unless_the_list_that_drops_it_is_newer(serial, is_needed_again):
    stand_in = Owner("team", MEMBERS[0], INHERITED)
    member, (passed, other) = stand_in.teammate, FILES[:2]
    before = NeedsRecord(dropped={member: dropping(5, passed, other)})
    record = update_record(before, observation_of({}, [], passed_on={stand_in: {passed: serial}}), list)
    assert record.needs == ({passed} if is_needed_again else set())
    assert record.dropped[member].among(FILES) == ({other} if is_needed_again else {passed, other})


@pytest.mark.parametrize(
    ("source", "serial", "is_accepted"),
    [
        ("teammate", 4, False),
        ("teammate", 5, False),
        ("teammate", 6, True),
        ("absent member", 5, False),
        ("absent member", 6, True),
        ("present member", 4, True),
    ],
)
def test_newer_list_of_dropped_files_wins_but_a_present_member_speaks_for_itself(source, serial, is_accepted):
    member = OWNERS[0].teammate
    known, heard = dropping(5, FILES[0]), dropping(serial, FILES[1])
    news = {"dropped_secondhand": [(member, heard)]} if source == "teammate" else {"dropped": {member: heard}}
    observation = observation_of({}, MEMBERS if source == "present member" else [], **news)
    record = update_record(NeedsRecord(dropped={member: known}), observation, list)
    assert record.dropped == {member: heard if is_accepted else known}


def test_only_the_newest_lists_of_real_members_are_remembered(monkeypatch):
    monkeypatch.setattr(record_update, "MAX_DROPPED_LISTS", 2)
    serials = dict(zip([*MEMBERS, ANY_MEMBER], [2, 1, 3, 4], strict=True))
    heard = [(("team", member), dropping(serial, FILES[0])) for member, serial in serials.items()]
    record = update_record(NeedsRecord(), observation_of({}, [], dropped_secondhand=heard), list)
    assert set(record.dropped) == {("team", MEMBERS[0]), ("team", MEMBERS[2])}


def test_lists_are_bounded_and_any_bytes_decode():
    rng = random.Random(0)
    long = Dropped(99, split_ids(rng.randbytes(8 * MAX_DROPPED)))
    kept = bytes(8) + encode_dropped({f"{number:08x}": long for number in range(100)})
    whole = Announcement(Laptop(rng).node, "team", "", 7, "", (), kept)
    lists = decode_dropped(whole).values()
    assert (sum(len(item.ids) for item in lists), {item.serial for item in lists}) == (MAX_DROPPED, {7})
    for size in range(8, 40):
        cut = evolve(whole, kept=kept[:size])
        assert (kept_prefixes(cut), len(decode_dropped(cut))) == ((bytes(8),), size >= 24)


def test_silent_project_releases_its_uncached_files_only_at_first():
    cached, uncached = FILES[:2]

    def find_cached(needs):
        return [need for need in needs if need == cached]

    record = update_record(NeedsRecord(), observation_of({OWNERS[0]: (cached, uncached)}, MEMBERS), find_cached)
    assert record.names == {cached.name, uncached.name}
    record = update_record(record, observation_of({}, []), find_cached)
    assert record.names == {cached.name}
    assert update_record(record, observation_of({}, []), lambda _needs: []).names == {cached.name}
