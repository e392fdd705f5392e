"""Runs one week for each seed, and reports the results.

In each step, some laptops move. Everyone who is awake then works beside a twin, while the oracle waits for the nodes
to connect. The step ends with an outage, in which the members build with each other's modules.
"""

from __future__ import annotations

import random
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from multiprocessing import get_context
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.bench.workspace import ROOT
from simulations.lab.commute.commuter import Commuter, twin_name
from simulations.lab.commute.itinerary import random_itinerary
from simulations.lab.commute.modules import Modules, Size, write_public_modules
from simulations.lab.commute.network import install_busctl, open_networks
from simulations.lab.commute.oracle import CONNECT_TIMEOUT, MAX_METERED_RATIO, Oracle, Pair, Rule
from simulations.lab.day.company import Conventions, Via
from simulations.lab.day.site import Programs, copy_checkout, copy_go, open_site
from simulations.lab.day.trouble import OUTAGES, Server, Trouble
from simulations.lab.machines import wait_until
from simulations.lab.password_proxies import running_web_proxy
from simulations.lab.workstation import TEAM, find_invite
from simulations.lab.year.oracle import Origin

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from simulations.lab.commute.itinerary import Moves
    from simulations.lab.day.site import Site
    from simulations.lab.year.oracle import Version

# These are seconds.
_TRAVEL_TIME: Final = 3.0  # without a network
_TYPING_TIME: Final = 3.0  # from the arrival to the first command
_LINGER_TIME: Final = 20.0  # from the last command on a hotspot until its bytes are counted
_KEEP_TIMEOUT: Final = 60.0  # after that, for the node to keep the modules from Go's cache
_OBSERVE_INTERVAL: Final = 1.5

_NEW_ON_HOTSPOT: Final = 40  # modules in a build
_CACHED_ON_HOTSPOT: Final = 5


@dataclass(frozen=True, slots=True)
class Plan:
    """What all seeds have in common. `modules` has the proxy's files."""

    modules: Path
    go: Path
    checkout: Path


@dataclass(slots=True)
class Week:
    """The result of one seed. `from_peers` counts the modules that a node lacked when an outage began."""

    seed: int
    history: list[str] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    checked: dict[Rule, int] = field(default_factory=lambda: dict.fromkeys(Rule, 0))
    passed: dict[Rule, int] = field(default_factory=lambda: dict.fromkeys(Rule, 0))
    from_peers: int = 0
    slowest_connection: float = 0.0
    highest_ratio: float = 0.0

    def describe(self) -> str:
        return "\n".join([f"seed {self.seed} FAILED", *self.history]) if self.faults else f"seed {self.seed} passed"


def make_plan(directory: Path, go: Path, checkout: Path = ROOT) -> Plan:
    """Copy the programs to `directory`."""
    public = write_public_modules(directory / "public")
    go = copy_go(go, directory / "go", public.sumdb)
    install_busctl(go.parent)
    return Plan(public.modules, go, copy_checkout(checkout, directory / "checkout", public.sumdb))


def run_weeks(plan: Plan, base: Path, seeds: Sequence[int], jobs: int) -> Iterator[Week]:
    """Run `jobs` seeds at a time, each in its own process and lab."""
    with ProcessPoolExecutor(jobs, mp_context=get_context("fork")) as pool:
        yield from pool.map(partial(run_week, plan, base), seeds, map(random_itinerary, seeds))


def run_week(plan: Plan, base: Path, seed: int, steps: Sequence[Moves]) -> Week:
    """Play `steps`, the first of which places every member. One member takes the `git` route to private modules."""
    names = list(steps[0])
    programs = Programs(plan.go, dict.fromkeys([*names, *map(twin_name, names)], plan.checkout))
    on_git_route = [names[seed % len(names)]]
    with (
        open_site(base / f"seed{seed}", plan.modules, programs, Conventions.of(seed), on_git_route) as site,
        open_networks(site.lab, office_refuses=seed % 4 < 2),
        running_web_proxy(site.lab.router) as web_proxy,
        ExitStack() as stack,
    ):
        members = {
            name: stack.enter_context(closing(Commuter(site, name, web_proxy.url_with_password))) for name in names
        }
        return _Run(site, members, seed).play(steps)


def table(weeks: Sequence[Week]) -> list[tuple[str, ...]]:
    return [
        ("seed", *(str(week.seed) for week in weeks)),
        *((rule, *(f"{week.passed[rule]} of {week.checked[rule]}" for week in weeks)) for rule in Rule),
        ("slowest connection (s)", *(f"{week.slowest_connection:.0f}" for week in weeks)),
        ("modules needed from peers", *(str(week.from_peers) for week in weeks)),
        ("most metered bytes / twin's", *(f"{week.highest_ratio:.2f}" for week in weeks)),
    ]


class _Run:
    def __init__(self, site: Site, members: Mapping[str, Commuter], seed: int) -> None:
        self._site = site
        self._members = members
        self._week = Week(seed)
        self._week_lock = threading.RLock()
        self._oracle = Oracle()
        self._modules = Modules(site.repositories)
        self._rng = random.Random(seed)
        self._node_ids: dict[str, str] = {}

    def play(self, steps: Sequence[Moves]) -> Week:
        try:
            self._move(steps[0])
            self._found_team()
            pids = {member: member.node_pid() for member in self._members.values()}
            self._work_and_check(steps[0])
            for moves in steps[1:]:
                self._move(moves)
                self._work_and_check(moves)
            for member, pid in pids.items():
                if member.node_pid() != pid:
                    self._fail(f"the node of {member.name} has restarted")
        except BenchFailed as error:
            self._fail(f"the week cannot continue: {error}")
        return self._week

    def _found_team(self) -> None:
        first, *others = self._members.values()
        invite = find_invite(first.set_up("team", "create", TEAM))
        for member in others:
            member.set_up("join", invite)
        self._node_ids = {name: member.laptop.node_id for name, member in self._members.items()}

    def _move(self, moves: Moves) -> None:
        for name, position in moves.items():
            self._members[name].leave_for(position)
        time.sleep(_TRAVEL_TIME)
        for name, position in moves.items():
            if position is not None:
                self._members[name].arrive(position)
        self._oracle.move(moves)
        self._log("; ".join(f"{name}: {position or 'asleep'}" for name, position in moves.items()))

    def _work_and_check(self, moves: Moves) -> None:
        awake = [self._members[name] for name in self._oracle.positions]
        with ThreadPoolExecutor(len(self._members)) as pool:
            work = {member: pool.submit(self._work, member, has_moved=member.name in moves) for member in awake}
            owed = self._check_connections()
            own = {member: future.result() for member, future in work.items()}
            connected = owed | self._connected()
            needs = {member: own[member] + self._choose_from_peers(member, connected) for member in awake}
            self._check_outage(pool, {member: versions for member, versions in needs.items() if versions})

    def _work(self, member: Commuter, *, has_moved: bool) -> list[Version]:
        """Run a member's commands. Return the modules that its own node must serve in the outage."""
        time.sleep(_TYPING_TIME)
        is_metered = self._oracle.positions[member.name].is_metered
        if has_moved:
            self._judge(Rule.TWIN, member.get(self._modules.new_private()))
        self._judge(Rule.TWIN, member.get(self._modules.new_public(Size.SMALL if is_metered else Size.MEDIUM)))
        return self._work_on_hotspot(member) if is_metered else []

    def _work_on_hotspot(self, member: Commuter) -> list[Version]:
        """Build a project, count the bytes, and clean Go's module cache. Return the project's modules."""
        new = [self._modules.new_public(Size.SMALL) for _ in range(_NEW_ON_HOTSPOT)]
        cached = [self._modules.new_public(Size.SMALL) for _ in range(_CACHED_ON_HOTSPOT)]
        if self._oracle.positions[member.name].vpn:  # The links to the team cost the same however small a build is.
            new.append(self._modules.new_public(Size.LARGE))
        failure = member.build(new, cached)
        self._judge(Rule.TWIN, failure)
        if failure:
            return []
        time.sleep(_LINGER_TIME)
        self._check_bytes(member)
        with suppress(BenchFailed):  # The outage shows what is missing.
            wait_until(lambda: member.stored(cached) == cached, _KEEP_TIMEOUT, _OBSERVE_INTERVAL)
        member.clean_go_cache()
        return new + cached

    def _check_bytes(self, member: Commuter) -> None:
        used, twins = member.bytes_since_arrival()
        ratio = used / twins
        text = f"{member.name} used {used} bytes, {ratio:.2f} times the twin's"
        with self._week_lock:
            self._week.highest_ratio = max(self._week.highest_ratio, ratio)
        self._log(f"  {text}")
        self._judge(Rule.METERED, text if ratio > MAX_METERED_RATIO else "")

    def _check_connections(self) -> set[Pair]:
        """Wait for the members that must connect, and return them."""
        start = time.monotonic()
        owed = self._oracle.owed()
        missing = set(owed)
        while missing and (waited := time.monotonic() - start) <= CONNECT_TIMEOUT:
            for pair in missing & self._connected():
                missing.remove(pair)
                self._week.slowest_connection = max(self._week.slowest_connection, waited)
                self._log(f"  {' and '.join(sorted(pair))} are connected")
            time.sleep(_OBSERVE_INTERVAL)
        for pair, reason in owed.items():
            failure = f"{' and '.join(sorted(pair))} are not connected, although {reason}"
            self._judge(Rule.CONNECT, failure if pair in missing else "")
        return set(owed)

    def _connected(self) -> set[Pair]:
        """Return the members whose kernels have a connection, and whose nodes list each other as online."""
        pairs = self._oracle.observe({name: self._members[name].adapter.sockets() for name in self._oracle.positions})
        listed = {name: self._members[name].laptop.teammates() for name in Pair().union(*pairs)}
        ids = self._node_ids
        return {Pair((one, other)) for one, other in pairs if ids[one] in listed[other] and ids[other] in listed[one]}

    def _choose_from_peers(self, member: Commuter, connected: set[Pair]) -> list[Version]:
        """Return the two newest modules of each member that must serve this one, and a random one."""
        chosen = set()
        for name in self._oracle.sources(member.name, connected):
            versions = self._members[name].versions
            if member.via is Via.GIT:  # Its `go` never asks the node for a private module.
                versions = [version for version in versions if version.origin is Origin.PUBLIC]
            if versions:
                chosen |= {*versions[-2:], self._rng.choice(versions)}
        return sorted(chosen)

    def _check_outage(self, pool: ThreadPoolExecutor, needs: Mapping[Commuter, Sequence[Version]]) -> None:
        kind, servers = self._rng.choice(OUTAGES), self._site.servers
        with servers.having(Trouble(kind, server=Server.PROXY)), servers.having(Trouble(kind, server=Server.GIT)):
            self._log(f"  the upstream {kind}")
            for member, versions in needs.items():
                self._week.from_peers += len(versions) - len(member.stored(versions))
            for failure in pool.map(Commuter.build_alone, needs, needs.values()):
                self._judge(Rule.OUTAGE, failure)

    def _judge(self, rule: Rule, failure: str) -> None:
        with self._week_lock:
            self._week.checked[rule] += 1
            self._week.passed[rule] += not failure
            if failure:
                self._fail(f"{rule}: {failure}")

    def _fail(self, fault: str) -> None:
        self._week.faults.append(fault)
        self._log(f"  FAULT: {fault}")

    def _log(self, text: str) -> None:
        """Add a line to the history, with the time of day as in the nodes' logs."""
        line = f"{time.strftime('%H:%M:%S')}  {text}".replace("\n", "\n" + " " * 14)
        with self._week_lock, (self._site.base / "history.txt").open("a") as file:
            self._week.history.append(line)
            print(line, file=file)
