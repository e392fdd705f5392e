"""Simulate an office for a month, and count the builds that would succeed if the upstream were down.

Run `python -m simulations.placement`. Each laptop is in the office on three days of five, for eight hours. There are
as many projects as laptops. Each has two developers and 200 modules, and gets four new module versions a day. Every
half hour, a laptop that is online tries to build every project from what the online laptops have. Copying takes no
time, and the first week is not counted.

With `real`, the product's `choose` decides what each laptop keeps, from the sets that it has heard of. It hears of a
set only while it is online with a laptop that knows it, and it copies only files that an online laptop has. With
`everywhere`, every online laptop gets every project at once, as long as one of them can build it.
"""

from __future__ import annotations

import argparse
import itertools
import math
import random
from dataclasses import dataclass, field
from statistics import mean
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.replication.catalogs import FILE_OVERHEAD, disk_space
from p2pmods.protocol.replication.needs import Need
from p2pmods.protocol.replication.placement import Candidate, choose

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

MODULE_SIZE: Final = 900_000  # Bytes. That is the mean of Caddy's zips.
WARM_UP_DAYS: Final = 7


@dataclass(frozen=True, slots=True)
class Office:
    """The size of a simulation. Each laptop has room for the share `room` of all projects."""

    laptops: int
    room: float = math.inf
    days: int = 30
    modules: int = 200


@dataclass(frozen=True, slots=True)
class Result:
    """The share of builds that succeeded, and the bytes that a laptop copied for others.

    `first_bytes` is for the first week, in total. `daily_bytes` is for each later day.
    """

    built: float
    first_bytes: float
    daily_bytes: float


@dataclass(slots=True)
class _Laptop:
    name: str
    has: set[Need] = field(default_factory=set)
    own: dict[int, frozenset[Need]] = field(default_factory=dict)  # By project.
    known: dict[tuple[str, int], tuple[int, Candidate]] = field(default_factory=dict)  # With their serials.
    kept: frozenset[Need] = frozenset()


def simulate(office: Office, way: str, seed: int) -> Result:
    """Simulate one month. `way` is `none`, `everywhere` or `real`, and does not affect the random events."""
    rng, everyone = random.Random(seed), range(office.laptops)
    versions = (Need(f"example.org/m@v1.{n}.0.zip", size=MODULE_SIZE - FILE_OVERHEAD) for n in itertools.count())
    laptops = [_Laptop(f"laptop{seed}-{number}") for number in everyone]
    projects = [frozenset(itertools.islice(versions, office.modules)) for _ in everyone]
    developers = [rng.sample(laptops, 2) for _ in everyone]
    for number, needs in enumerate(projects):
        for laptop in developers[number]:
            laptop.has |= needs
            laptop.own[number] = needs
    built, copied = list[bool](), [0, 0]
    for step, (day, online) in enumerate(_half_hours(office, laptops, rng)):
        available = set[Need]().union(*(laptop.has for laptop in online))
        if online and day >= WARM_UP_DAYS:
            built += [needs <= available for needs in projects]
        for number, needs in enumerate(projects):
            present = [laptop for laptop in developers[number] if any(laptop is other for other in online)]
            if present and rng.random() < 1 / 20:
                needs = needs.difference(rng.sample(sorted(needs), 4)).union(itertools.islice(versions, 4))
                projects[number] = needs
                present[0].has |= needs
                available |= needs
            for laptop in online if way == "everywhere" and (present or needs <= available) else ():
                laptop.has |= needs
            for laptop in present if way == "real" else ():  # It fetches the commit, and then its modules.
                laptop.has |= needs
                laptop.own[number] = needs
                available |= needs
        if way == "real":
            copied[day >= WARM_UP_DAYS] += _replicate(office, online, available, step)
    first, later = (size / office.laptops for size in copied)
    return Result(mean(built), first, later / (office.days - WARM_UP_DAYS))


def _half_hours(
    office: Office, laptops: Sequence[_Laptop], rng: random.Random
) -> Iterator[tuple[int, list[_Laptop]]]:
    for day in range(office.days):
        arrivals = [(laptop, rng.randrange(16, 22)) for laptop in laptops if rng.random() < 0.6]
        for half_hour in range(16, 38):
            yield day, [laptop for laptop, arrival in arrivals if arrival <= half_hour < arrival + 16]


def _replicate(office: Office, online: Sequence[_Laptop], available: set[Need], step: int) -> int:
    """Let the online laptops exchange their sets and copy files. Return the bytes copied."""
    known: dict[tuple[str, int], tuple[int, Candidate]] = {}
    for table in {id(laptop.known): laptop.known for laptop in online}.values():
        known |= {name: item for name, item in table.items() if name not in known or item[0] > known[name][0]}
    for laptop in online:
        for number, needs in laptop.own.items():
            if (old := known.get((laptop.name, number))) is None or old[1].needs != needs:
                known[laptop.name, number] = step, Candidate(laptop.name, number.to_bytes(8), needs)
    copied = 0
    for laptop in online:
        if laptop.known != known:
            own = frozenset[Need]().union(*laptop.own.values())
            budget = office.room * office.laptops * office.modules * MODULE_SIZE - disk_space(own)
            candidates = [candidate for _, candidate in known.values() if candidate.node != laptop.name]
            chosen = choose(laptop.name, candidates, own, budget)
            laptop.kept = own.union(*(candidate.needs for candidate in chosen))
            if office.room != math.inf:  # A real node evicts the rest only when it needs the space.
                laptop.has &= laptop.kept
        laptop.known = known
        new = (laptop.kept - laptop.has) & available
        laptop.has |= new
        copied += disk_space(new)
    return copied


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m simulations.placement", description=__doc__)
    parser.add_argument("--laptops", type=int, default=12, metavar="N", help="simulate N laptops (default: 12)")
    parser.add_argument("--room", type=float, default=math.inf, help="give each room for this share of the projects")
    parser.add_argument("--seeds", type=int, default=10, metavar="N", help="average over N months (default: 10)")
    parser.add_argument("--modules", type=int, default=200, metavar="N", help="give each project N (default: 200)")
    options = parser.parse_args()
    office = Office(options.laptops, options.room, modules=options.modules)
    for way in ("none", "everywhere", "real") if options.room == math.inf else ("none", "real"):
        results = [simulate(office, way, seed) for seed in range(options.seeds)]
        first, daily = mean(item.first_bytes for item in results), mean(item.daily_bytes for item in results)
        moved = f"; a laptop copies {first / 1e6:,.0f} MB in the first week, then {daily / 1e6:,.0f} MB a day"
        print(f"{way:10} {mean(item.built for item in results):6.1%} of builds{moved * (way == 'real')}", flush=True)


if __name__ == "__main__":
    main()
