"""Generates the moves of one week."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from simulations.lab.commute.oracle import Lan, Oracle, Position, Vpn

Moves = Mapping[str, Position | None]  # The new position of each member that moves, or None if it goes to sleep.

RANDOM_STEPS: Final = 7
MAX_HOTSPOT_VISITS: Final = 3
# ada invites the others. She and bob set p2pmods up with the web proxy, and cy without it.
FOUNDING: Final[Moves] = {
    "ada": Position(Lan.OFFICE, 31),
    "bob": Position(Lan.OFFICE, 32),
    "cy": Position(Lan.HOME, 33, Vpn.NAT, 33),
}
# The only address in the invite is gone when cy's VPN reconnects.
RECONNECTION: Final[Moves] = {"ada": None, "cy": Position(Lan.HOME, 33, Vpn.NAT, 35)}
_FOURTH_MEMBER: Final[Moves] = {"dan": Position(Lan.COTTAGE, 33, Vpn.ROUTED, 34)}
_LEASES: Final = range(31, 37)  # So few that a member often gets an address that another had.
_LAN_WEIGHTS: Final = {Lan.OFFICE: 5, Lan.HOME: 3, Lan.COTTAGE: 2, Lan.HOTSPOT: 2}
_SLEEP_CHANCE: Final = 0.15
_RECONNECT_CHANCE: Final = 0.3
_SAME_LEASE_CHANCE: Final = 0.6


def random_itinerary(seed: int) -> list[Moves]:
    """Return the steps of a week that has every kind of network. An even seed has four members."""
    rng = random.Random(seed)
    opening = [FOUNDING if seed % 2 else {**FOUNDING, **_FOURTH_MEMBER}, RECONNECTION]
    while True:
        planner = _Planner(rng, opening)
        steps = [planner.next_step() for _ in range(RANDOM_STEPS)]
        if _has_everything(steps):
            return opening + steps


def _has_everything(steps: Sequence[Moves]) -> bool:
    visits = [(name, position) for moves in steps for name, position in moves.items() if position]
    hotspots = [position for _, position in visits if position.is_metered]
    return (
        {position.lan for _, position in visits} == set(Lan)
        and {position.vpn for _, position in visits} == {*Vpn, None}
        and {position.vpn is None for position in hotspots} == {True, False}
        and len(hotspots) <= MAX_HOTSPOT_VISITS
        and any(name == "cy" and position.lan is Lan.OFFICE for name, position in visits)
        and any(name == "ada" and position.lan is not Lan.OFFICE and not position.vpn for name, position in visits)
    )


class _Planner:
    def __init__(self, rng: random.Random, opening: Sequence[Moves]) -> None:
        self._rng = rng
        self._names = list(opening[0])
        self._topology = Oracle()
        self._last_leases: dict[tuple[str, Lan | Vpn | None], int] = {}
        for moves in opening:
            for name, position in moves.items():
                self._move(name, position)

    def next_step(self) -> Moves:
        """Move one or two members, and everyone who is on a hotspot."""
        names = set(self._rng.sample(self._names, self._rng.randint(1, 2)))
        names |= {name for name, position in self._topology.positions.items() if position.is_metered}
        moves = {}
        for name in sorted(names):
            moves[name] = self._destination(name)
            self._move(name, moves[name])
        return moves

    def _move(self, name: str, position: Position | None) -> None:
        self._topology.move({name: position})
        if position:
            self._last_leases[name, position.lan] = position.lease
            self._last_leases[name, position.vpn] = position.vpn_lease

    def _destination(self, name: str) -> Position | None:
        rng, current = self._rng, self._topology.positions.get(name)
        if current and rng.random() < _SLEEP_CHANCE:
            return None
        if current and current.vpn and rng.random() < _RECONNECT_CHANCE:
            return replace(current, vpn_lease=self._lease(name, current.vpn))
        (lan,) = rng.choices(list(_LAN_WEIGHTS), list(_LAN_WEIGHTS.values()))
        vpn = None if lan is Lan.OFFICE else rng.choice([*Vpn, None])
        return Position(lan, self._lease(name, lan), vpn, self._lease(name, vpn) if vpn else 0)

    def _lease(self, name: str, network: Lan | Vpn) -> int:
        others = [position for other, position in self._topology.positions.items() if other != name]
        taken = {it.lease for it in others if it.lan is network} | {
            it.vpn_lease for it in others if it.vpn is network
        }
        last = self._last_leases.get((name, network))
        if last and last not in taken and self._rng.random() < _SAME_LEASE_CHANCE:
            return last
        return self._rng.choice([lease for lease in _LEASES if lease not in taken])
