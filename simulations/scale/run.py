"""One run of a scenario, and its figures."""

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
from simulations.virtual.bandwidth import MBIT, Line
from simulations.virtual.directory_node import Lie, RoomDownload
from simulations.virtual.mesh_cluster import Crowd
from simulations.virtual.topology import AIR, CABLE, JAMMED, Place, Site

if TYPE_CHECKING:
    from collections.abc import Callable

    from simulations.scale.scenarios import Scenario
    from simulations.virtual.zip_node import Machine

NEWCOMERS: Final = 3
NEWCOMERS_FILES: Final = 300
IDLE_FOR: Final = 90.0  # the last seconds of a run
LOOK: Final = 0.05  # seconds between two looks at whether a newcomer is known
CHURN: Final = (130.0, 400.0)
NIGHT: Final = (8 * 3600.0, 15 * 3600.0)  # when it begins, and how long it is
LIES: Final = (Lie.ALWAYS_WAIT, Lie.DEAF, Lie.SENDS_NOTHING, Lie.FORGES)


@dataclass(frozen=True, slots=True)
class Figures:
    """Seconds and bytes. `known`: until the slowest newcomer's files are at all their homes. `copies`: of each zip
    from upstream, in the worst group of nodes that reach each other. `build`: until the last has all zips of the
    slowest build;
    `failed` of them never came. `direct`, `proxy` and `bound` are what the lines allow at best if each asks
    the upstream, one proxy, or anybody. `idle` is what nodes send in a second, and links are counted, at the end."""

    known: float
    copies: float
    build: float
    failed: int
    direct: float
    proxy: float
    bound: float
    idle: float
    idle_most: float
    directors: int
    leaf_links: int
    most_links: int
    arriving: float  # bytes that a node has sent on average when the newcomers come
    trace: str
    took: float  # of processor time


@dataclass(frozen=True, slots=True)
class _Wanted:
    """`began` is when the build did, on the node's clock; `group` stands for those that reached each other."""

    name: str
    download: RoomDownload
    began: float
    group: object


class Run:
    """`breaks_leases`: homes forget whom they have granted one, which must be noticed."""

    def __init__(self, scenario: Scenario, seed: int, *, breaks_leases: bool = False) -> None:
        self.scenario = scenario
        self.crowd = crowd = Crowd(seed, size=scenario.size, is_public=scenario.is_public, limits=scenario.limits)
        self._network, self._rng = crowd.network, crowd.network.rng
        if breaks_leases:
            crowd.program = ForgetfulNode
        self._sites = [Site(Line(scenario.uplink * MBIT)) for _ in range(scenario.sites)]
        self._points = [Line(scenario.air * MBIT) for _ in range(scenario.access_points)]
        self._seeds = [
            crowd.add(Place(site, Line(CABLE)), is_seed=True) for site in self._sites for _ in range(scenario.seeds)
        ]
        for machine in self._seeds:
            machine.peers = tuple(other.endpoint for other in self._seeds if other is not machine)
        self._others = [
            self._add(number, [f"example.com/own{number}@v1.0.0", f"example.com/common{number % 7}@v1.0.0"])
            for number in range(scenario.nodes - len(self._seeds))
        ]
        self._known: list[float] = []
        self._wanted: list[_Wanted] = []
        self._builders: list[str] = []  # of the last build
        self._sent: dict[str, int] = {}
        self._arriving = 0.0

    def play(self, progress: Callable[[float], None] = lambda _seconds: None) -> Figures:
        """Raises Broken."""
        began, lasts = time.process_time(), self.scenario.lasts
        self._plan()
        self._plan_trouble()
        gc.disable()  # nodes live to the end: looking through them again and again would take half the time
        try:
            while self._network.now < lasts:
                self._network.run(min(lasts / 120, lasts - self._network.now))
                progress(self._network.now)
        finally:
            gc.enable()
        self._check_alive()
        return self._figures(time.process_time() - began)

    def _add(self, number: int, holds: list[str]) -> Machine:
        site = self._sites[number % len(self._sites)]
        place = Place(site, Line(CABLE))
        if self._points:
            point = number % len(self._points)
            is_isolated = point >= len(self._points) - self.scenario.isolating
            place = Place(site, self._points[point], is_wired=False, is_isolated=is_isolated)
        peers = [seed.endpoint for seed in self._seeds if seed.place.site is site]
        return self.crowd.add(place, peers=peers, holds=holds)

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
                rng.choice(self._others).store[self.crowd.key_of(module)] = b""
        network.at(scenario.lasts - IDLE_FOR, lambda: self._sent.update(self._all_sent()))

    def _plan_trouble(self) -> None:
        scenario, network, rng = self.scenario, self._network, self._rng
        for machine in rng.sample(self._others, round(scenario.churn * scenario.nodes)):
            ways = partial(self.crowd.sleep, seconds=rng.uniform(10, 60)), self.crowd.stop, self.crowd.kill
            network.at(rng.uniform(*CHURN), partial(rng.choice(ways), machine.id))
        if scenario.is_host_down:
            self.crowd.silent_until = math.inf
            for machine in self._others:
                network.at(NIGHT[0] + rng.uniform(0, 600), partial(self.crowd.sleep, machine.id, NIGHT[1]))
        if scenario.split is not None:
            network.at(scenario.split[0], self._split)
            network.at(scenario.split[1], network.heal)
        for site, (at, air) in product(self._sites, zip(scenario.jam or (), (JAMMED, AIR), strict=False)):
            network.at(at, partial(setattr, site, "air", air))
        liars = rng.sample(self._others, round(scenario.liars * scenario.nodes))
        for number, machine in enumerate(liars):
            machine.lie = LIES[number % len(LIES)]
        if liars:
            network.at(CHURN[0], partial(flood, self.crowd, liars[0].id))

    def _split(self) -> None:
        names = list(self.crowd.machines)
        self._network.partition(set(names[::2]), set(names[1::2]))

    def _all_sent(self) -> dict[str, int]:
        return {name: self.crowd.sent(name) for name in self.crowd.up()}

    def _newcomers(self) -> None:
        self._arriving = fmean(self._all_sent().values())
        for number in range(NEWCOMERS):
            files = [f"example.com/new{number}/lib{lib}@v1.0.0" for lib in range(NEWCOMERS_FILES)]
            name = self._add(number, files).id
            self._network.restart(name)
            self._look(name, self._network.now)

    def _look(self, name: str, since: float) -> None:
        if self.crowd.is_known(name):
            self._known.append(self._network.now - since)
        else:
            self._network.at(self._network.now + LOOK, partial(self._look, name, since))

    def _build(self, modules: list[str]) -> None:
        """All ask for each zip within a second."""
        crowd, now = self.crowd, self._network.now
        self._builders = crowd.up()

        def want(name: str, module: str) -> None:
            key = crowd.key_of(module)
            if crowd.is_up(name) and key not in crowd.member(name).store:
                crowd.want(name, module)
                group = now, self._network.reach.group_of(name)
                began = now + self._network.nodes[name].offset
                self._wanted.append(_Wanted(name, crowd.node(name).downloads[key], began, group))

        for name, module in product(self._builders, modules):
            self._network.at(now + self._rng.random(), partial(want, name, module))

    def _check_alive(self) -> None:
        """No live node is dead for good: all directors of a group know each other, and each leaf has one."""
        for group in self.crowd.groups():
            roles = {name: self.crowd.node(name).roles for name in group if self.crowd.member(name).lie is None}
            directors = {name for name in group if self.crowd.node(name).roles.is_director}
            for name, role in roles.items() if len(group) > 1 else ():
                if role.is_director and (unknown := directors - role.view.directors):
                    self.crowd.promises.fail(name, f"does not know the director {min(unknown)[:8]}")
                if not role.is_director and directors.isdisjoint(role.held):
                    self.crowd.promises.fail(name, "has no director")

    def _figures(self, took: float) -> Figures:
        crowd = self.crowd
        seconds = [one.download.ended - one.began for one in self._wanted if crowd.is_up(one.name)]
        copies = defaultdict[object, float](float)
        for one in self._wanted:
            if crowd.member(one.name).lie is None:
                copies[one.group] += one.download.sent / self.scenario.zips
        rates = [
            (sent - self._sent[name]) / IDLE_FOR for name, sent in self._all_sent().items() if name in self._sent
        ]
        nodes = list(map(crowd.node, crowd.up()))
        return Figures(
            max(self._known) if len(self._known) == NEWCOMERS else math.inf,
            max(copies.values(), default=0.0),
            max(filter(math.isfinite, seconds), default=math.inf),
            seconds.count(math.inf),
            *self._at_best(),
            fmean(rates),
            max(rates),
            sum(node.roles.is_director for node in nodes),
            max((len(node.links) for node in nodes if not node.roles.is_director), default=0),
            crowd.promises.most_links,
            self._arriving,
            self._network.trace.digest()[:12],
            took,
        )

    def _at_best(self) -> tuple[float, float, float]:
        """The seconds of one build's zips for all: from the upstream, from one proxy with a cable, from anybody."""
        size, places = (
            self.scenario.zips * self.crowd.size,
            [self.crowd.member(name).place for name in self._builders],
        )
        stations = Counter(id(place.access) for place in places)
        access = max(size * stations[id(place.access)] / place.access.rate for place in places)
        uplink, isolated = size / self._sites[0].uplink.rate, sum(place.is_isolated for place in places)
        direct = max(access, uplink * max(Counter(place.site for place in places).values()))
        proxy = max(access, uplink, size * len(places) / CABLE)
        bound = max(access, uplink * (1 + isolated))
        return (math.inf, math.inf, access) if self.scenario.is_host_down else (direct, proxy, bound)
