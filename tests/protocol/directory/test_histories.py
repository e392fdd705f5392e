"""Checks the directory's invariants over random event histories.

Duplicate leases are resolved quickly, every claim ends, and every table stays within its limit.
"""

from __future__ import annotations

import math
from collections import Counter
from random import Random
from typing import TYPE_CHECKING

import pytest

from p2pmods.protocol.directory.claimant import Claimant, ClaimState
from p2pmods.protocol.directory.key_state import KeyState, KeyStates
from p2pmods.protocol.directory.lease import RENEW_INTERVAL
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.renewals import Renewals
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from simulations.virtual.conditions import Conditions
from simulations.virtual.directory_cluster import DirectoryCluster
from tests.seeds import seeds

if TYPE_CHECKING:
    from simulations.virtual.directory_node import SimulatedDownload
    from simulations.virtual.network import Network

pytestmark = pytest.mark.slow

MODULES = [f"example.com/m{number}@v1.0.0" for number in range(3)]
SLOW_PEER_LIMITS = SlowPeerLimits(claim_budget=25.0)
HOME_CHANGE_GRACE = 10.0  # seconds after a change of homes during which two leases are allowed
DUPLICATE_LEASE_TIMEOUT = 2 * RENEW_INTERVAL  # seconds within which one of two leases must end
FETCHING = ClaimState.FETCHING
DECIDED = (FETCHING, ClaimState.ALONE, ClaimState.ENDED)
BOUND = 3


def check_not_overdue(download: SimulatedDownload, now: float) -> None:
    """Check that an undecided claim is within its budget, or within the time that its data has earned."""
    deadline = download.started_at + SLOW_PEER_LIMITS.claim_budget + 0.001
    if now > deadline:
        assert now <= deadline + download.received / SLOW_PEER_LIMITS.min_claim_rate
        assert now <= download.last_data_at + SLOW_PEER_LIMITS.claim_budget + 0.001


class InvariantChecker:
    """Checks the invariants after every event. `changed` is when the homes last changed in any node's view."""

    def __init__(self, cluster: DirectoryCluster) -> None:
        self.cluster = cluster
        self.sides: tuple[set[str], ...] = ()
        self.changed = -HOME_CHANGE_GRACE
        self.frozen: dict[str, float] = {}  # nodes that are stalled or asleep, and until when
        self.doubled: dict[tuple[bytes, int], float] = {}  # keys that have two fetchers, and since when
        cluster.network.invariant(self)

    def __call__(self, network: Network) -> None:
        fetchers: list[tuple[bytes, str]] = []
        for name, node in network.nodes.items():
            program = node.program
            if program is None or self.frozen.get(name, -1.0) + 1 >= network.now:
                continue
            assert len(program.home._key_states) <= BOUND
            assert len(program.providers.table) <= BOUND
            for key, download in program.downloads.items():
                state = download.claimant.state
                if state not in DECIDED:
                    check_not_overdue(download, network.clock(name))
                elif state is FETCHING:
                    fetchers.append((key, name))
        is_contested = len(dict(fetchers)) < len(fetchers)
        if is_contested and network.now > self.changed + HOME_CHANGE_GRACE:
            self.check_single_lease(fetchers)
        else:
            self.doubled = {}

    def check_single_lease(self, fetchers: list[tuple[bytes, str]]) -> None:
        leases = Counter((key, self.side_of(name)) for key, name in fetchers if self.is_live(name, key))
        now = self.cluster.network.now
        self.doubled = {key: self.doubled.get(key, now) for key, count in leases.items() if count > 1}
        assert all(now <= since + DUPLICATE_LEASE_TIMEOUT for since in self.doubled.values()), f"two leases at {now}"

    def is_live(self, name: str, key: bytes) -> bool:
        """Return whether any home still knows this lease. A replaced fetcher finds out only at its next renewal."""
        owned_lease = self.cluster[name].downloads[key].claimant.owned_lease
        leases = (self.cluster[home].home.find_lease(key) for home in self.cluster.up())
        return any(
            lease is not None and owned_lease is not None and lease.terms == owned_lease.terms for lease in leases
        )

    def side_of(self, name: str) -> int:
        return next((number for number, side in enumerate(self.sides) if name in side), -1)


class History:
    """One seeded sequence of events in a cluster of ten nodes."""

    def __init__(self, seed: int, *, faults: bool) -> None:
        self.rng = Random(seed)
        self.cluster = DirectoryCluster(
            10,
            seed=seed,
            directors=8,
            conditions=Conditions(max_delay=0.03),
            slow_peer_limits=SLOW_PEER_LIMITS,
            limits=DirectoryLimits(max_leases=BOUND, max_keys=BOUND),
        )
        self.cluster.upstream_duration = self.rng.choice([2.0, 8.0, 30.0])
        self.checker = InvariantChecker(self.cluster)
        self.ban_random_homes()
        at = 0.0
        while at < 60:
            at += self.rng.expovariate(1 / 6)
            self.cluster.network.at(at, self.inject_fault if faults and self.rng.random() < 0.3 else self.burst)

    def run(self) -> None:
        self.cluster.network.run(95)

    def ban_random_homes(self) -> None:
        """Make some nodes ban one randomly chosen director each."""
        for name in self.cluster.up():
            if self.rng.random() < 0.4:
                banned = self.rng.choice(sorted(self.cluster.directors))
                self.cluster[name].bans.ban(banned, now=0)

    def burst(self) -> None:
        module = self.rng.choice(MODULES)
        free = [name for name in self.cluster.up() if self.cluster.key_of(module) not in self.cluster[name].downloads]
        nodes = self.rng.sample(free, self.rng.randint(0, len(free)))
        self.cluster.want(nodes, module)

    def inject_fault(self) -> None:
        cluster, now = self.cluster, self.cluster.network.now
        match self.rng.choice(["kill", "partition", "heal", "stall", "sleep"]):
            case "kill" if len(cluster.up()) > 6:
                cluster.kill(self.rng.choice(cluster.up()))
                self.homes_change(now)
            case "partition" if not self.checker.sides:
                names = cluster.up()
                self.rng.shuffle(names)
                self.checker.sides = (set(names[:4]), set(names[4:]))
                cluster.partition(*self.checker.sides)
                self.homes_change(now)
            case "heal" if self.checker.sides:
                self.checker.sides = ()
                cluster.heal()
                self.homes_change(now)
            case "stall":
                self.freeze(now, sleep=False)
            case "sleep":
                self.freeze(now, sleep=True)

    def freeze(self, now: float, *, sleep: bool) -> None:
        name, seconds = self.rng.choice(self.cluster.up()), self.rng.uniform(1, 8)
        if self.checker.frozen.get(name, -1.0) > now:
            return
        self.checker.frozen[name] = now + seconds
        (self.cluster.network.sleep if sleep else self.cluster.network.stall)(name, seconds)
        self.checker.changed = max(self.checker.changed, now + seconds)  # while frozen, it is a missing home

    def homes_change(self, now: float) -> None:
        self.checker.changed = max(self.checker.changed, now + self.cluster.detection_delay)


@pytest.mark.parametrize("seed", seeds(11))
def test_the_invariants_hold_without_faults(seed: int) -> None:
    History(seed, faults=False).run()


@pytest.mark.parametrize("seed", seeds(20))
def test_the_invariants_hold_with_faults(seed: int) -> None:
    History(seed, faults=True).run()


def is_caught(*, first: int, faults: bool = False) -> bool:
    """Return whether one of 40 histories breaks an invariant. `first` is a seed that is known to, to save time."""
    for seed in range(first, first + 40):
        try:
            History(seed, faults=faults).run()
        except AssertionError:
            return True
    return False


def test_the_invariants_catch_homes_that_stop_no_second_fetcher(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Renewals, "_resolve_conflict", lambda self, case, now: [])
    assert is_caught(first=10)


def test_the_invariants_catch_leases_that_end_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    def lapse(self: KeyStates, case: KeyState, *, now: float) -> None:
        case.lease = None

    monkeypatch.setattr(KeyStates, "expire_lease", lapse)
    assert is_caught(first=0)


def test_the_invariants_catch_a_claim_that_ignores_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Claimant, "next_timer", lambda self, *, now: math.inf)
    assert is_caught(first=10, faults=True)
