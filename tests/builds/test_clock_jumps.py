"""A clock that jumps ahead and back forgets nothing, whatever happens in between."""

from __future__ import annotations

import random
import time

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.builds.replication.team import catalogs_file, read_catalogs, write_catalogs
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.mesh.team.roster import Roster, read_roster, roster_file, write_roster
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.replication.catalogs import Catalogs, ProjectSet
from p2pmods.protocol.replication.needs import Need
from tests.clocks import ManualClock
from tests.world import SWARM

DAY = 86400
KEYS = [Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32) for number in range(5)]

pytestmark = pytest.mark.parametrize("seed", range(4))


def history(chance, clock):
    """Move `clock` through some months, in which it is often ahead, and yield the number of each step."""
    true_time = 20_000 * DAY
    for step in range(40):
        true_time += chance.randrange(8) * DAY + 60
        clock.now = true_time + chance.choice([0, 0, 0, 20, 100, 4000]) * DAY
        yield step


def test_projects_and_modes_depend_only_on_their_last_use_and_the_present_time(tmp_path, seed):
    chance, clock = random.Random(seed), ManualClock()
    projects = Projects(tmp_path, clock, ProjectLimits())
    used, modes, ids, active = {}, {}, {}, set()
    version = projects.version
    for _ in history(chance, clock):
        if chance.random() < 0.6:
            directory, mode = str(tmp_path / chance.choice("abc")), BuildMode(modfile=chance.choice("xyz"))
            projects.use(directory, BuildSettings(), Needs(), mode)
            used[directory] = modes[directory, mode] = clock.now
        projects.restore_modes()
        before, active = active, {name for name, at in used.items() if clock.now - at < 30 * DAY}
        assert {project.directory for project in projects.all()} == active
        assert {project.directory for project in projects.resting()} == used.keys() - active
        assert projects.version > version or active == before
        for (directory, mode), at in modes.items():
            project = projects.find(directory)
            assert project.id == ids.setdefault(directory, project.id)
            assert mode in project.modes or clock.now - at >= 30 * DAY
        if chance.random() < 0.3:
            projects = Projects(tmp_path, clock, ProjectLimits())
            projects.all()
        version = projects.version


def test_the_last_catalog_of_each_member_is_kept_and_counts_whenever_it_is_current(tmp_path, monkeypatch, seed):
    chance, clock = random.Random(seed), ManualClock()
    monkeypatch.setattr(time, "time", clock)
    authors = {key: Catalogs(SWARM.name, bytes(8)) for key in KEYS}
    known, last = read_catalogs(tmp_path, SWARM), {}
    for step in history(chance, clock):
        cursor, before = known.cursor, known.members
        key, needs = chance.choice(KEYS), ProjectSet.of([Need(f"example.org/lib@v1.{step}.0.zip")])
        authors[key].announce(key, "", "", {b"12345678": needs}, [], now=clock.now)
        last |= authors[key].members
        known.add(last[node_id(key)], [needs], now=clock.now)
        known.expire(now=clock.now)
        assert {item.node for item in known.changes_since(cursor).versions} >= known.members.keys() - before.keys()
        if chance.random() < 0.3:
            write_catalogs(
                catalogs_file(tmp_path, SWARM), SWARM, known.expired | known.members, known.expired_sets | known.sets
            )
            known = read_catalogs(tmp_path, SWARM)
        current = {node for node, item in last.items() if -DAY < clock.now - item.announcement.serial < 30 * DAY}
        assert known.members == {node: last[node] for node in current}
        assert known.expired == {node: last[node] for node in last.keys() - current}
        assert known.expired_sets.keys() == {item.announcement.sets[0].digest for item in known.expired.values()}
    known.expire(lambda _node: False, now=clock.now)
    assert known.members == known.expired == known.expired_sets == {}


def test_roster_gets_back_its_members_and_secrets_but_never_a_revoked_member(tmp_path, seed):
    chance, clock = random.Random(seed), ManualClock()
    roster, seen, replaced = Roster(SWARM), {}, None
    for step in history(chance, clock):
        node, action = node_id(chance.choice(KEYS)), chance.random()
        if action < 0.5:
            roster.seen(node, "", (), now=clock.now)
            seen[node] = clock.now
        elif action < 0.6:
            roster.leave(node, clock.now)
            seen.pop(node, None)
        elif action < 0.75:
            seen.pop(node, None)
            replaced = roster.swarm, clock.now
            roster.rotate([bytes([step]) * 32], seen, now=clock.now)
        else:
            write_roster(roster_file(tmp_path, roster.swarm), roster)
            roster = read_roster(tmp_path, roster.swarm)
        roster.expire(now=clock.now)
        assert roster.members.keys() == {node for node, at in seen.items() if clock.now - at < 90 * DAY}
        if replaced is not None and clock.now - replaced[1] < 30 * DAY:
            assert roster.successors(replaced[0]) == (roster.swarm.secret,)
