"""Whole nodes on the virtual network, with so few seats that forty are a crowd."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from functools import partial
from xml.etree import ElementTree as ET

import pytest

from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.protocol.directory.claimant import Claimant
from p2pmods.protocol.directory.messages import LARGE
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.membership.seats import Seats
from p2pmods.protocol.roles.discovery_effort import ANSWERING
from p2pmods.protocol.roles.machine import FILLING
from p2pmods.protocol.transfer.limits import GivingLimits, ReceivingLimits
from simulations.bench.workspace import ROOT
from simulations.scale.__main__ import main
from simulations.scale.run import Run
from simulations.scale.scenarios import SCENARIOS, Scenario
from simulations.virtual.bandwidth import MBIT, Line
from simulations.virtual.invariants import Broken
from simulations.virtual.mesh_cluster import Crowd
from simulations.virtual.topology import CABLE, Place, Site
from simulations.virtual.zips import Zips

SEATS = Seats(unchecked=5, crowd=10, enough=12, most=16)
LIMITS = MeshLimits(seats=SEATS)
SMALL = Scenario(about="", nodes=40, arriving=10, newcomers_at=30, builds_at=(40,), lasts=200, limits=LIMITS)


class Hall(Crowd):
    def __init__(self, seed=1):
        super().__init__(seed, limits=LIMITS)
        self.site = Site(Line(100 * MBIT))

    def arrive(self, count, within, *, is_wired=False, **more):
        names = [self.add(Place(self.site, Line(CABLE), is_wired), **more).id for _ in range(count)]
        for name in names:
            self.network.at(
                self.network.now + self.network.rng.uniform(0, within), partial(self.network.restart, name)
            )
        return names

    def directors(self):
        found = {name for name in self.up() if self.node(name).roles.is_director}
        assert all(self.node(name).roles.view.directors == found for name in found)
        return found


@pytest.mark.parametrize(
    "changes",
    [{}, {"is_public": True, "access_points": 4, "isolating": 1}, {"sites": 3, "seeds": 1}, {"arriving": 0}],
    ids=["office", "conference", "company", "all at once"],
)
def test_a_crowd_fetches_each_zip_once_and_its_leaves_keep_three_links(changes):
    figures = Run(replace(SMALL, **changes), 1).play()
    assert SEATS.crowd <= figures.directors <= SEATS.most
    assert (figures.failed, figures.leaf_links) == (0, 3)
    assert figures.copies <= 1.05
    assert figures.known <= 5


def test_a_crowd_whose_air_is_jammed_does_not_go_upstream_one_by_one():
    figures = Run(replace(SMALL, access_points=2, jam=(32, 70)), 1).play()
    assert (figures.failed, figures.copies) == (0, 1)


def test_more_than_a_fetcher_takes_as_followers_share_one_copy_of_a_large_zip_on_a_slow_line():
    limits = MeshLimits(giving=GivingLimits(followers=6), receiving=ReceivingLimits(neighbours=4))
    room = replace(SMALL, nodes=10, limits=limits, uplink=1.2, zips=2, size=LARGE, lasts=100)
    figures = Run(room, 1).play()
    assert (figures.failed, figures.copies) == (0, 1)
    assert figures.build < 1.5 * figures.bound


def test_a_crowd_with_liars_gets_a_large_zip_in_pieces():
    figures = Run(replace(SMALL, is_public=True, liars=0.1, zips=1, size=LARGE), 1).play()
    assert (figures.failed, figures.leaf_links) == (0, 3)
    assert figures.copies <= 1


def test_who_wakes_during_a_build_fetches_no_second_copy():
    hall = Hall()
    hall.arrive(20, 5)
    hall.network.run(20)
    module, directors = "example.com/lib@v1.0.0", hall.directors()
    [sleeper] = homes(hall.key_of(module), directors, 1)
    hall.want(fetcher := min(directors - {sleeper}), module)
    hall.network.run(5)
    hall.want(sleeper, module)
    hall.sleep(sleeper, 30)
    hall.network.run(40)
    [mine], [theirs] = (hall.node(name).downloads.values() for name in (sleeper, fetcher))
    assert (theirs.copies, mine.copies, mine.got) == (1, 0, hall.size)


def test_a_leaf_that_fetches_slowly_renews_at_a_home_that_its_list_did_not_have():
    hall, module = Hall(), "example.com/slow@v1.0.0"
    hall.arrive(30, 10)
    hall.network.run(100)
    hall.upstream_takes, key = 60, hall.key_of(module)
    before = homes(key, hall.directors())
    hall.stop(before[0])
    hall.network.run(1)
    (new,) = set(homes(key, hall.directors())).difference(before)
    leaf = next(name for name in hall.up() if hall.node(name).rendezvous.homes(key) == before)
    hall.want(leaf, module)
    hall.network.run(4)
    assert hall.node(new).home.lease_of(key).terms.fetcher == leaf


def test_two_halves_get_on_alone_and_find_each_other_again():
    figures = Run(replace(SMALL, split=(35, 160), builds_at=(150, 300), lasts=400), 1).play()
    assert figures.failed == 0
    assert figures.copies <= 1.05


def test_liars_and_floods_fail_no_build():
    assert Run(replace(SMALL, is_public=True, liars=0.1, builds_at=(200,), lasts=400), 1).play().failed == 0


def test_no_leaf_stays_with_a_director_that_has_stepped_down():
    hall = Hall()
    names = hall.arrive(40, 0)
    hall.network.run(15)
    directors = hall.directors()
    assert all(directors.issuperset(hall.node(name).roles.held) for name in names)


def test_only_a_few_answer_multicast():
    hall = Hall()
    hall.arrive(40, 10)
    hall.network.run(30)
    assert len(hall.site.announcing) == ANSWERING
    assert set(hall.site.listening) == hall.directors()


def test_machines_on_a_cable_take_the_seats_of_those_without_and_a_seed_at_once():
    hall = Hall()
    hall.arrive(20, 5)
    hall.network.run(20)
    wired, [seed] = hall.arrive(20, 5, is_wired=True), hall.arrive(1, 0, is_seed=True)
    hall.network.run(10)
    assert seed in hall.directors()
    hall.network.run(FILLING + 100)
    directors = hall.directors()
    assert len(directors) <= SEATS.most
    assert len(directors & {seed, *wired}) >= SEATS.enough


def test_free_seats_are_filled_without_a_rush():
    hall = Hall()
    hall.arrive(60, 20)
    hall.network.run(200)
    for name in sorted(hall.directors())[6:]:
        hall.kill(name)
    most = 0
    for _ in range(int(FILLING) // 5):
        hall.network.run(5)
        most = max(most, sum(hall.node(name).roles.is_director for name in hall.up()))
    assert SEATS.enough <= len(hall.directors()) <= most <= SEATS.most


def test_the_last_few_of_a_crowd_become_a_small_room():
    hall = Hall()
    hall.arrive(30, 10)
    hall.network.run(30)
    directors = hall.directors()
    staying = [min(directors), *[name for name in hall.up() if name not in directors][:3]]
    for name in set(hall.up()) - set(staying):
        hall.stop(name)
    hall.network.run(2 * FILLING)
    assert hall.directors() == set(staying)
    assert not any(hall.node(name).roles.view.is_crowded for name in staying)


def trace(seed):
    return Run(replace(SMALL, nodes=25, lasts=100), seed).play().trace


def test_the_same_seed_gives_the_same_trace_also_where_sets_have_another_order():
    program = f"from {__name__} import trace; print(trace(1))"
    environ = os.environ | {"PYTHONHASHSEED": "1"}
    again = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environ, text=True, timeout=300)
    assert trace(1) == again.strip() != trace(2)


def test_a_forged_zip_that_is_let_in_is_caught(monkeypatch):
    monkeypatch.setattr(Zips, "admitted", lambda self, key, _content, _giver: self.content(key, is_forged=True))
    with pytest.raises(Broken, match="serves a forged zip"):
        Run(replace(SMALL, nodes=4), 1).play()


def test_a_request_without_an_end_is_caught(monkeypatch):
    monkeypatch.setattr(Claimant, "handle_timer", lambda *_, now: [])
    monkeypatch.setattr(Claimant, "next_timer", lambda _, now: float("inf"))
    with pytest.raises(Broken, match="does not go upstream"):
        Run(replace(SMALL, nodes=4), 1).play()


def test_a_table_beyond_its_cap_is_caught(monkeypatch):
    monkeypatch.setattr("p2pmods.mesh.links.table.LinkTable.has_room", lambda _: True)
    with pytest.raises(Broken, match="has 3 links, more than 2"):
        Run(replace(SMALL, nodes=4, limits=MeshLimits(links=LinkLimits(links=2))), 1).play()


def test_nodes_that_stay_dead_for_each_other_are_caught():
    run = Run(replace(SMALL, nodes=4, split=(35, 199.999), builds_at=(20,)), 1)
    with pytest.raises(Broken, match="does not know the director"):
        run.play()


@pytest.fixture
def tiny(monkeypatch):
    monkeypatch.setitem(SCENARIOS, "tiny", replace(SMALL, nodes=12, runs=2))


@pytest.mark.usefixtures("tiny")
def test_the_command_prints_a_table_and_draws_a_plot_also_from_what_it_kept(tmp_path, capsys):
    arguments = ["tiny", "--plot", str(tmp_path / "plot.svg"), "--keep", str(tmp_path)]
    assert main(arguments) == 0
    first = capsys.readouterr()
    assert [cell.strip() for cell in first.out.splitlines()[2].split("|")[1:4]] == ["tiny", "12", "2"]
    assert "tiny (12)" in "".join(ET.parse(tmp_path / "plot.svg").getroot().itertext())
    assert main(arguments) == 0
    assert capsys.readouterr() == (first.out, "")


@pytest.mark.usefixtures("tiny")
def test_a_broken_lease_is_caught_with_the_command_that_shows_it_again(capsys):
    assert main(["tiny", "--break-leases"]) == 1
    what, again = capsys.readouterr().err.strip().splitlines()
    assert "has granted one lease to both" in what
    assert main(again.split()[4:]) == 1
    assert what in capsys.readouterr().err
