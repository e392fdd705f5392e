"""One run of a scenario, and its measurements."""

from __future__ import annotations

import gc
import math
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from functools import partial
from itertools import product
from statistics import fmean
from typing import TYPE_CHECKING, Final

from simulations.scale.disruptions import ForgetfulNode, flood
from simulations.virtual.bandwidth import MBIT, Channel
from simulations.virtual.directory_node import Misbehavior, SimulatedDownload
from simulations.virtual.mesh_cluster import MeshCluster
from simulations.virtual.topology import CABLE, CONGESTED_WIFI, WIFI, Location, Site

if TYPE_CHECKING:
    from collections.abc import Callable

    from simulations.scale.scenarios import Scenario
    from simulations.virtual.zip_node import Machine

# Nodes that join in the middle of a run, to measure how soon their files are advertised.
NEWCOMERS: Final = 3
FILES_PER_NEWCOMER: Final = 300
IDLE_DURATION: Final = 90.0  # Seconds at the end of a run during which idle traffic is measured.
POLL_INTERVAL: Final = 0.05  # Seconds between checks of whether a newcomer's files are advertised.
# The earliest and latest time at which a node sleeps or leaves, in seconds.
CHURN_PERIOD: Final = (130.0, 400.0)
NIGHT: Final = (8 * 3600.0, 15 * 3600.0)  # Its start and its duration, in seconds.
MISBEHAVIORS: Final = (Misbehavior.ALWAYS_WAIT, Misbehavior.DEAF, Misbehavior.SENDS_NOTHING, Misbehavior.FORGES)


@dataclass(frozen=True, slots=True)
class RunResult:
    """The measurements of one run, in seconds and bytes. The field names are keys in saved results."""

    # Time until the slowest newcomer's files are listed at all their homes.
    known: float
    # Upstream copies of each zip, in the worst group of nodes that can reach each other.
    copies: float
    # Time until the last node has all zips of the slowest build.
    build: float
    # Downloads that never finished.
    failed: int
    # The best build time that the bandwidth allows if every node downloads from the upstream.
    direct: float
    # The best build time with one central proxy.
    proxy: float
    # The best build time with any method.
    bound: float
    # Mean bytes per second that a node sends at the end of the run.
    idle: float
    # The highest such rate of any node.
    idle_most: float
    directors: int
    # The most links that a leaf has at the end.
    leaf_links: int
    # The most links that any node had at any time.
    most_links: int
    arriving: float  # Mean bytes that a node has sent by the time the newcomers arrive.
    # A hash of all events, which is the same for the same seed.
    trace: str
    took: float  # CPU time of the simulation.


@dataclass(frozen=True, slots=True)
class _BuildDownload:
    """One node's download for a build.

    `started_at` is when the build began, on the node's clock. `group` identifies the nodes that could reach each
    other then.
    """

    name: str
    download: SimulatedDownload
    started_at: float
    group: object


class Run:
    """One run of a scenario. With `breaks_leases`, homes forget their leases, which the invariants must detect."""

    def __init__(self, scenario: Scenario, seed: int, *, breaks_leases: bool = False) -> None:
        self.scenario = scenario
        self.cluster = cluster = MeshCluster(
            seed, size=scenario.size, is_public=scenario.is_public, limits=scenario.limits
        )
        self._network, self._rng = cluster.network, cluster.network.rng
        if breaks_leases:
            cluster.program = ForgetfulNode
        self._sites = [Site(Channel(scenario.uplink * MBIT)) for _ in range(scenario.sites)]
        self._access_points = [Channel(scenario.wifi_rate * MBIT) for _ in range(scenario.access_points)]
        self._seeds = [
            cluster.add(Location(site, Channel(CABLE)), is_seed=True)
            for site in self._sites
            for _ in range(scenario.seeds)
        ]
        for machine in self._seeds:
            machine.peers = tuple(other.endpoint for other in self._seeds if other is not machine)
        self._others = [
            self._add(number, [f"example.com/own{number}@v1.0.0", f"example.com/common{number % 7}@v1.0.0"])
            for number in range(scenario.nodes - len(self._seeds))
        ]
        self._advertise_times: list[float] = []
        self._downloads: list[_BuildDownload] = []
        self._builders: list[str] = []  # The nodes that took part in the last build.
        self._sent: dict[str, int] = {}
        self._arriving = 0.0

    def play(self, progress: Callable[[float], None] = lambda _seconds: None) -> RunResult:
        """Run the scenario and return its measurements. Raises InvariantViolation."""
        started_at, duration = time.process_time(), self.scenario.duration
        self._plan()
        self._plan_faults()
        gc.disable()  # Nodes live until the end, and scanning them repeatedly would take half the time.
        try:
            while self._network.now < duration:
                self._network.run(min(duration / 120, duration - self._network.now))
                progress(self._network.now)
        finally:
            gc.enable()
        self._check_alive()
        return self._measure(time.process_time() - started_at)

    def _add(self, number: int, holds: list[str]) -> Machine:
        site = self._sites[number % len(self._sites)]
        location = Location(site, Channel(CABLE))
        if self._access_points:
            point = number % len(self._access_points)
            is_isolated = point >= len(self._access_points) - self.scenario.isolating
            location = Location(site, self._access_points[point], is_wired=False, is_isolated=is_isolated)
        peers = [seed.endpoint for seed in self._seeds if seed.location.site is site]
        return self.cluster.add(location, peers=peers, holds=holds)

    def _plan(self) -> None:
        scenario, network, rng = self.scenario, self._network, self._rng
        for machine in self._seeds:
            network.at(0.0, partial(network.restart, machine.id))
        for machine in self._others:
            network.at(rng.uniform(0, scenario.arriving), partial(network.restart, machine.id))
        network.at(scenario.newcomers_at, self._newcomers)
        for number, at in enumerate(scenario.builds_at):
            modules = [f"example.com/build{number}/lib{lib}@v1.0.0" for lib in range(scenario.zips)]
            network.at(at, partial(self._build, modules))
            for module in modules if scenario.is_host_down else ():
                rng.choice(self._others).store[self.cluster.key_of(module)] = b""
        network.at(scenario.duration - IDLE_DURATION, lambda: self._sent.update(self._all_sent()))

    def _plan_faults(self) -> None:
        scenario, network, rng = self.scenario, self._network, self._rng
        for machine in rng.sample(self._others, round(scenario.churn * scenario.nodes)):
            actions = partial(self.cluster.sleep, seconds=rng.uniform(10, 60)), self.cluster.stop, self.cluster.kill
            network.at(rng.uniform(*CHURN_PERIOD), partial(rng.choice(actions), machine.id))
        if scenario.is_host_down:
            self.cluster.silent_until = math.inf
            for machine in self._others:
                network.at(NIGHT[0] + rng.uniform(0, 600), partial(self.cluster.sleep, machine.id, NIGHT[1]))
        if scenario.split is not None:
            network.at(scenario.split[0], self._split)
            network.at(scenario.split[1], network.heal)
        for site, (at, air) in product(self._sites, zip(scenario.jam or (), (CONGESTED_WIFI, WIFI), strict=False)):
            network.at(at, partial(setattr, site, "air", air))
        malicious = rng.sample(self._others, round(scenario.malicious * scenario.nodes))
        for number, machine in enumerate(malicious):
            machine.misbehavior = MISBEHAVIORS[number % len(MISBEHAVIORS)]
        if malicious:
            network.at(CHURN_PERIOD[0], partial(flood, self.cluster, malicious[0].id))

    def _split(self) -> None:
        names = list(self.cluster.machines)
        self._network.partition(set(names[::2]), set(names[1::2]))

    def _all_sent(self) -> dict[str, int]:
        return {name: self.cluster.sent(name) for name in self.cluster.up()}

    def _newcomers(self) -> None:
        self._arriving = fmean(self._all_sent().values())
        for number in range(NEWCOMERS):
            files = [f"example.com/new{number}/lib{lib}@v1.0.0" for lib in range(FILES_PER_NEWCOMER)]
            name = self._add(number, files).id
            self._network.restart(name)
            self._poll_advertised(name, self._network.now)

    def _poll_advertised(self, name: str, since: float) -> None:
        if self.cluster.is_advertised(name):
            self._advertise_times.append(self._network.now - since)
        else:
            self._network.at(self._network.now + POLL_INTERVAL, partial(self._poll_advertised, name, since))

    def _build(self, modules: list[str]) -> None:
        """Make every node request each zip within one second."""
        cluster, now = self.cluster, self._network.now
        self._builders = cluster.up()

        def want(name: str, module: str) -> None:
            key = cluster.key_of(module)
            if cluster.is_up(name) and key not in cluster.member(name).store:
                cluster.want(name, module)
                group = now, self._network.reach.group_of(name)
                started_at = now + self._network.nodes[name].offset
                self._downloads.append(_BuildDownload(name, cluster.node(name).downloads[key], started_at, group))

        for name, module in product(self._builders, modules):
            self._network.at(now + self._rng.random(), partial(want, name, module))

    def _check_alive(self) -> None:
        """Check that the membership has converged: a group's directors know each other, and each leaf has one."""
        for group in self.cluster.groups():
            roles = {
                name: self.cluster.node(name).roles for name in group if self.cluster.member(name).misbehavior is None
            }
            directors = {name for name in group if self.cluster.node(name).roles.is_director}
            for name, role in roles.items() if len(group) > 1 else ():
                if role.is_director and (unknown := directors - role.view.directors):
                    self.cluster.invariants.fail(name, f"does not know the director {min(unknown)[:8]}")
                if not role.is_director and directors.isdisjoint(role.required_links):
                    self.cluster.invariants.fail(name, "has no director")

    def _measure(self, cpu_time: float) -> RunResult:
        cluster = self.cluster
        seconds = [item.download.ended_at - item.started_at for item in self._downloads if cluster.is_up(item.name)]
        copies = defaultdict[object, float](float)
        for item in self._downloads:
            if cluster.member(item.name).misbehavior is None:
                copies[item.group] += item.download.sent / self.scenario.zips
        rates = [
            (sent - self._sent[name]) / IDLE_DURATION for name, sent in self._all_sent().items() if name in self._sent
        ]
        nodes = list(map(cluster.node, cluster.up()))
        return RunResult(
            max(self._advertise_times) if len(self._advertise_times) == NEWCOMERS else math.inf,
            max(copies.values(), default=0.0),
            max(filter(math.isfinite, seconds), default=math.inf),
            seconds.count(math.inf),
            *self._ideal_times(),
            fmean(rates),
            max(rates),
            sum(node.roles.is_director for node in nodes),
            max((len(node.links) for node in nodes if not node.roles.is_director), default=0),
            cluster.invariants.peak_links,
            self._arriving,
            self._network.trace.digest()[:12],
            cpu_time,
        )

    def _ideal_times(self) -> tuple[float, float, float]:
        """Return the ideal times of one build: without sharing, with one wired proxy, and with any method."""
        size, locations = (
            self.scenario.zips * self.cluster.size,
            [self.cluster.member(name).location for name in self._builders],
        )
        stations = Counter(id(location.access) for location in locations)
        access = max(size * stations[id(location.access)] / location.access.rate for location in locations)
        uplink, isolated = size / self._sites[0].uplink.rate, sum(location.is_isolated for location in locations)
        direct = max(access, uplink * max(Counter(location.site for location in locations).values()))
        proxy = max(access, uplink, size * len(locations) / CABLE)
        bound = max(access, uplink * (1 + isolated))
        return (math.inf, math.inf, access) if self.scenario.is_host_down else (direct, proxy, bound)
