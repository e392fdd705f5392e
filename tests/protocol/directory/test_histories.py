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
from simulations.virtual.directory_cluster import VirtualRoom

if TYPE_CHECKING:
    from simulations.virtual.network import Network

MODULES = [f"example.com/m{number}@v1.0.0" for number in range(3)]
PATIENCE = SlowPeerLimits(claim_budget=25.0)
CHANGE = 10.0  # seconds after a change of homes during which two leases are allowed
SETTLED = 2 * RENEW_INTERVAL  # seconds within which one of two leases must end
DECIDED = (ClaimState.FETCHING, ClaimState.ALONE, ClaimState.ENDED)
BOUND = 3


class Watch:
    """Checks the invariants after every event. `changed` is when the homes last changed in any node's view."""

    def __init__(self, room: VirtualRoom) -> None:
        self.room = room
        self.sides: tuple[set[str], ...] = ()
        self.changed = -CHANGE
        self.frozen: dict[str, float] = {}  # nodes that are stalled or asleep, and until when
        self.doubled: dict[tuple[bytes, int], float] = {}  # keys that have two fetchers, and since when
        room.network.invariant(self)

    def __call__(self, network: Network) -> None:
        awake = [name for name in self.room.up() if self.frozen.get(name, -1.0) + 1 < network.now]
        if network.now > self.changed + CHANGE:
            self.one_lease(awake)
        else:
            self.doubled = {}
        self.no_claim_without_end(awake, network)
        for name in awake:
            assert len(self.room[name].home._key_states) <= BOUND
            assert len(self.room[name].providers.table) <= BOUND

    def one_lease(self, awake: list[str]) -> None:
        leases = Counter(
            (key, self.side_of(name)) for name in awake for key in self.room[name].fetching if self.is_live(name, key)
        )
        now = self.room.network.now
        self.doubled = {key: self.doubled.get(key, now) for key, count in leases.items() if count > 1}
        assert all(now <= since + SETTLED for since in self.doubled.values()), f"two leases at {now}"

    def is_live(self, name: str, key: bytes) -> bool:
        """Return whether any home still knows this lease. A replaced fetcher finds out only at its next renewal."""
        owned_lease = self.room[name].downloads[key].claimant.owned_lease
        leases = [self.room[home].home.find_lease(key) for home in self.room.up()]
        return any(
            lease is not None and owned_lease is not None and lease.terms == owned_lease.terms for lease in leases
        )

    def no_claim_without_end(self, awake: list[str], network: Network) -> None:
        for name in awake:
            for download in self.room[name].downloads.values():
                deadline = download.began + PATIENCE.claim_budget
                earned = download.received / PATIENCE.min_claim_rate
                deadline = max(deadline, min(deadline + earned, download.last + PATIENCE.claim_budget))
                overdue = network.clock(name) > deadline + 0.001
                assert not overdue or download.claimant.state in DECIDED

    def side_of(self, name: str) -> int:
        return next((number for number, side in enumerate(self.sides) if name in side), -1)


class History:
    """One seeded sequence of events in a cluster of ten nodes."""

    def __init__(self, seed: int, *, troubles: bool) -> None:
        self.rng = Random(seed)
        self.room = VirtualRoom(
            10,
            seed=seed,
            directors=8,
            conditions=Conditions(most_delay=0.03),
            patience=PATIENCE,
            limits=DirectoryLimits(max_leases=BOUND, max_keys=BOUND),
        )
        self.room.upstream_takes = self.rng.choice([2.0, 8.0, 30.0])
        self.watch = Watch(self.room)
        self.distrust()
        at = 0.0
        while at < 60:
            at += self.rng.expovariate(1 / 6)
            self.room.network.at(at, self.trouble if troubles and self.rng.random() < 0.3 else self.burst)

    def run(self) -> None:
        self.room.network.run(95)

    def distrust(self) -> None:
        """Make some nodes ban one randomly chosen director each."""
        for name in self.room.up():
            if self.rng.random() < 0.4:
                banned = self.rng.choice(sorted(self.room.directors))
                self.room[name].strikes.ban(banned, now=0)

    def burst(self) -> None:
        module = self.rng.choice(MODULES)
        free = [name for name in self.room.up() if self.room.key_of(module) not in self.room[name].downloads]
        who = self.rng.sample(free, self.rng.randint(0, len(free)))
        self.room.want(who, module)

    def trouble(self) -> None:
        cluster, now = self.room, self.room.network.now
        match self.rng.choice(["kill", "partition", "heal", "stall", "sleep"]):
            case "kill" if len(cluster.up()) > 6:
                cluster.kill(self.rng.choice(cluster.up()))
                self.homes_change(now)
            case "partition" if not self.watch.sides:
                names = cluster.up()
                self.rng.shuffle(names)
                self.watch.sides = (set(names[:4]), set(names[4:]))
                cluster.partition(*self.watch.sides)
                self.homes_change(now)
            case "heal" if self.watch.sides:
                self.watch.sides = ()
                cluster.heal()
                self.homes_change(now)
            case "stall":
                self.freeze(now, sleep=False)
            case "sleep":
                self.freeze(now, sleep=True)

    def freeze(self, now: float, *, sleep: bool) -> None:
        name, seconds = self.rng.choice(self.room.up()), self.rng.uniform(1, 8)
        if self.watch.frozen.get(name, -1.0) > now:
            return
        self.watch.frozen[name] = now + seconds
        (self.room.network.sleep if sleep else self.room.network.stall)(name, seconds)
        self.watch.changed = max(self.watch.changed, now + seconds)  # while frozen, it is a missing home

    def homes_change(self, now: float) -> None:
        self.watch.changed = max(self.watch.changed, now + self.room.detection)


@pytest.mark.parametrize("seed", range(10))
def test_the_invariants_hold_without_faults(seed: int) -> None:
    History(seed, troubles=False).run()


@pytest.mark.parametrize("seed", range(20))
def test_the_invariants_hold_with_faults(seed: int) -> None:
    History(seed, troubles=True).run()


def broken_within(seeds: int, *, troubles: bool = False) -> bool:
    for seed in range(seeds):
        try:
            History(seed, troubles=troubles).run()
        except AssertionError:
            return True
    return False


def test_the_invariants_catch_homes_that_stop_no_second_fetcher(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Renewals, "_resolve_conflict", lambda self, case, now: [])
    assert broken_within(40)


def test_the_invariants_catch_leases_that_end_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    def lapse(self: KeyStates, case: KeyState, *, now: float) -> None:
        case.lease = None

    monkeypatch.setattr(KeyStates, "expire_lease", lapse)
    assert broken_within(40)


def test_the_invariants_catch_a_claim_that_ignores_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Claimant, "next_timer", lambda self, *, now: math.inf)
    assert broken_within(20, troubles=True)
