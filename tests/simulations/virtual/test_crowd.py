"""Tests of complete nodes on the virtual network.

The limit on directors is so low here that forty nodes trigger crowd mode, in which only some nodes are directors.
"""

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
from p2pmods.protocol.directory.messages import PIECE_THRESHOLD
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.membership.director_seats import Seats
from p2pmods.protocol.roles.discovery_effort import MDNS_RESPONDERS
from p2pmods.protocol.roles.machine import SEAT_FILL_DURATION
from p2pmods.protocol.transfer.limits import DownloadLimits, UploadLimits
from simulations.bench.workspace import ROOT
from simulations.scale.__main__ import main
from simulations.scale.run import Run
from simulations.scale.scenarios import SCENARIOS, Scenario
from simulations.virtual.bandwidth import MBIT, Channel
from simulations.virtual.invariants import InvariantViolation
from simulations.virtual.mesh_cluster import MeshCluster
from simulations.virtual.topology import CABLE, Location, Site
from simulations.virtual.zips import Zips

pytestmark = [pytest.mark.slow, pytest.mark.long]

SEATS = Seats(vetting_threshold=5, crowd_threshold=10, target=12, maximum=16)
LIMITS = MeshLimits(seats=SEATS)
SMALL = Scenario(description="", nodes=40, arriving=10, newcomers_at=30, builds_at=(40,), duration=200, limits=LIMITS)


class SingleSite(MeshCluster):
    """A MeshCluster at one site."""

    def __init__(self, seed=1):
        super().__init__(seed, limits=LIMITS)
        self.site = Site(Channel(100 * MBIT))

    def arrive(self, count, within, *, is_wired=False, **options):
        names = [self.add(Location(self.site, Channel(CABLE), is_wired), **options).id for _ in range(count)]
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
def test_crowd_fetches_each_zip_once_and_its_leaves_keep_three_links(changes):
    result = Run(replace(SMALL, **changes), 1).play()
    assert SEATS.crowd_threshold <= result.directors <= SEATS.maximum
    assert (result.failed, result.leaf_links) == (0, 3)
    assert result.copies <= 1.05
    assert result.known <= 5


def test_crowd_on_congested_wifi_still_fetches_each_zip_once():
    result = Run(replace(SMALL, access_points=2, jam=(32, 70)), 1).play()
    assert (result.failed, result.copies) == (0, 1)


def test_more_nodes_than_the_follower_limit_share_one_copy_of_a_large_zip_on_a_slow_uplink():
    # Each chosen neighbor follows back, and so takes a follower's place at both ends.
    limits = MeshLimits(upload=UploadLimits(max_followers=6), download=DownloadLimits(max_neighbors=2))
    scenario = replace(SMALL, nodes=10, limits=limits, uplink=1.2, zips=2, size=PIECE_THRESHOLD, duration=100)
    result = Run(scenario, 1).play()
    assert (result.failed, result.copies) == (0, 1)
    assert result.build < 1.5 * result.bound


def test_crowd_with_malicious_nodes_gets_a_large_zip_in_pieces():
    result = Run(replace(SMALL, is_public=True, malicious=0.1, zips=1, size=PIECE_THRESHOLD), 1).play()
    assert (result.failed, result.leaf_links) == (0, 3)
    assert result.copies <= 1


def test_node_that_wakes_during_a_build_fetches_no_second_copy():
    cluster = SingleSite()
    cluster.arrive(20, 5)
    cluster.network.run(20)
    module, directors = "example.com/lib@v1.0.0", cluster.directors()
    [sleeper] = homes(cluster.key_of(module), directors, 1)
    cluster.want(fetcher := min(directors - {sleeper}), module)
    cluster.network.run(5)
    cluster.want(sleeper, module)
    cluster.sleep(sleeper, 30)
    cluster.network.run(40)
    [sleepers], [fetchers] = (cluster.node(name).downloads.values() for name in (sleeper, fetcher))
    assert (fetchers.copies, sleepers.copies, sleepers.got) == (1, 0, cluster.size)


def test_slow_leaf_renews_its_lease_at_a_home_that_it_did_not_know():
    cluster, module = SingleSite(), "example.com/slow@v1.0.0"
    cluster.arrive(30, 10)
    cluster.network.run(100)
    cluster.upstream_duration, key = 60, cluster.key_of(module)
    before = homes(key, cluster.directors())
    cluster.stop(before[0])
    cluster.network.run(1)
    (new,) = set(homes(key, cluster.directors())).difference(before)
    leaf = next(name for name in cluster.up() if cluster.node(name).rendezvous.homes(key) == before)
    cluster.want(leaf, module)
    cluster.network.run(4)
    assert cluster.node(new).home.find_lease(key).terms.fetcher == leaf


def test_partitioned_halves_keep_working_and_rejoin():
    result = Run(replace(SMALL, split=(35, 160), builds_at=(150, 300), duration=400), 1).play()
    assert result.failed == 0
    assert result.copies <= 1.05


def test_malicious_nodes_and_floods_fail_no_build():
    assert Run(replace(SMALL, is_public=True, malicious=0.1, builds_at=(200,), duration=400), 1).play().failed == 0


def test_no_leaf_stays_with_a_director_that_has_stepped_down():
    cluster = SingleSite()
    names = cluster.arrive(40, 0)
    cluster.network.run(15)
    directors = cluster.directors()
    assert all(directors.issuperset(cluster.node(name).roles.required_links) for name in names)


def test_only_a_few_nodes_answer_multicast():
    cluster = SingleSite()
    cluster.arrive(40, 10)
    cluster.network.run(30)
    assert len(cluster.site.announcing) == MDNS_RESPONDERS
    assert set(cluster.site.listening) == cluster.directors()


def test_wired_nodes_replace_wireless_directors_and_a_seed_is_promoted_at_once():
    cluster = SingleSite()
    cluster.arrive(20, 5)
    cluster.network.run(20)
    wired, [seed] = cluster.arrive(20, 5, is_wired=True), cluster.arrive(1, 0, is_seed=True)
    cluster.network.run(10)
    assert seed in cluster.directors()
    cluster.network.run(SEAT_FILL_DURATION + 100)
    directors = cluster.directors()
    assert len(directors) <= SEATS.maximum
    assert len(directors & {seed, *wired}) >= SEATS.target


def test_free_seats_are_filled_without_overshooting():
    cluster = SingleSite()
    cluster.arrive(60, 20)
    cluster.network.run(200)
    for name in sorted(cluster.directors())[6:]:
        cluster.kill(name)
    peak = 0
    for _ in range(int(SEAT_FILL_DURATION) // 5):
        cluster.network.run(5)
        peak = max(peak, sum(cluster.node(name).roles.is_director for name in cluster.up()))
    assert SEATS.target <= len(cluster.directors()) <= peak <= SEATS.maximum


def test_last_few_nodes_leave_crowd_mode():
    cluster = SingleSite()
    cluster.arrive(30, 10)
    cluster.network.run(30)
    directors = cluster.directors()
    staying = [min(directors), *[name for name in cluster.up() if name not in directors][:3]]
    for name in set(cluster.up()) - set(staying):
        cluster.stop(name)
    cluster.network.run(2 * SEAT_FILL_DURATION)
    assert cluster.directors() == set(staying)
    assert not any(cluster.node(name).roles.view.is_crowded for name in staying)


def trace(seed, nodes=25):
    return Run(replace(SMALL, nodes=nodes, duration=100), seed).play().trace


def test_same_seed_gives_the_same_trace_under_another_hash_seed():
    program = f"from {__name__} import trace; print(trace(1))"
    environ = os.environ | {"PYTHONHASHSEED": "1"}
    replay = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environ, text=True, timeout=300)
    assert trace(1) == replay.strip()


@pytest.fixture
def few_files(monkeypatch):
    """Give each newcomer one file. Advertising hundreds takes most of the time of a small run."""
    monkeypatch.setattr("simulations.scale.run.FILES_PER_NEWCOMER", 1)


@pytest.mark.usefixtures("few_files")
def test_another_seed_gives_another_trace():
    assert trace(1, nodes=4) != trace(2, nodes=4)


@pytest.mark.usefixtures("few_files")
def test_invariants_catch_a_forged_zip(monkeypatch):
    monkeypatch.setattr(Zips, "admitted", lambda self, key, _content, _provider: self.content(key, is_forged=True))
    with pytest.raises(InvariantViolation, match="serves a forged zip"):
        Run(replace(SMALL, nodes=4), 1).play()


@pytest.mark.usefixtures("few_files")
def test_invariants_catch_a_claim_that_never_ends(monkeypatch):
    monkeypatch.setattr(Claimant, "handle_timer", lambda *_, now: [])
    monkeypatch.setattr(Claimant, "next_timer", lambda _, now: float("inf"))
    with pytest.raises(InvariantViolation, match="does not go upstream"):
        Run(replace(SMALL, nodes=4), 1).play()


@pytest.mark.usefixtures("few_files")
def test_invariants_catch_a_table_over_its_limit(monkeypatch):
    monkeypatch.setattr("p2pmods.mesh.links.admission.LinkTable.has_capacity", lambda _: True)
    with pytest.raises(InvariantViolation, match="has 3 links, more than 2"):
        Run(replace(SMALL, nodes=4, limits=MeshLimits(links=LinkLimits(max_links=2))), 1).play()


@pytest.mark.usefixtures("few_files")
def test_invariants_catch_a_membership_that_does_not_converge():
    run = Run(replace(SMALL, nodes=4, split=(35, 199.999), builds_at=(20,)), 1)
    with pytest.raises(InvariantViolation, match="does not know the director"):
        run.play()


@pytest.fixture
def tiny(monkeypatch, few_files):
    monkeypatch.setitem(SCENARIOS, "tiny", replace(SMALL, nodes=12, duration=100, runs=2))


@pytest.mark.usefixtures("tiny")
def test_command_prints_a_table_and_a_plot_also_from_saved_results(tmp_path, capsys):
    pytest.importorskip("matplotlib", reason="needs the dev extra")
    arguments = ["tiny", "--plot", str(tmp_path / "plot.svg"), "--keep", str(tmp_path)]
    assert main(arguments) == 0
    first = capsys.readouterr()
    assert [cell.strip() for cell in first.out.splitlines()[2].split("|")[1:4]] == ["tiny", "12", "2"]
    assert "tiny (12)" in "".join(ET.parse(tmp_path / "plot.svg").getroot().itertext())
    assert main(arguments) == 0
    assert capsys.readouterr() == (first.out, "")


@pytest.mark.usefixtures("tiny")
def test_broken_lease_is_reported_with_a_replay_command(capsys):
    assert main(["tiny", "--break-leases"]) == 1
    error, replay = capsys.readouterr().err.strip().splitlines()
    assert "has granted one lease to both" in error
    assert main(replay.split()[4:]) == 1
    assert error in capsys.readouterr().err
