"""Simulate how many copies of a zip the upstream sends when all nodes on a LAN request it in the same second.

Ideally one node, the fetcher, downloads the zip under a lease from its homes, the nodes that coordinate that zip.

For several swarm sizes and failures, the table shows how many upstream downloads were started, how many copies the
upstream sent (the mean and the worst of SEEDS runs), and the time until 99% and 100% of the nodes had the zip.
"""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from statistics import mean
from typing import TYPE_CHECKING, Final

from simulations.virtual.conditions import LAN, Conditions
from simulations.virtual.directory_cluster import DirectoryCluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from random import Random

SIZES: Final = (8, 12, 64, 200)
SEEDS: Final = 20
RUN_DURATION: Final = 120.0  # Seconds.
_KILL_AT: Final = 2.0


@dataclass(frozen=True, slots=True)
class Outliers(Conditions):
    """Conditions in which one link message in twenty arrives up to 2 s late, delaying those behind it too."""

    share: float = 0.05
    max_late: float = 2.0

    def link_delay(self, rng: Random) -> float | None:
        late = rng.uniform(0.1, self.max_late) if rng.random() < self.share else 0.0
        return late + rng.uniform(self.min_delay, self.max_delay)


@dataclass(frozen=True, slots=True)
class LeaseOutcome:
    """The outcome of one run."""

    started: int
    sent: float
    kills: int
    p99_time: float
    max_time: float


def undisturbed(cluster: DirectoryCluster) -> int:
    """Do nothing. Like the other faults, return the number of killed nodes."""
    return 0


def kill_fetcher(cluster: DirectoryCluster) -> int:
    """Kill the fetcher halfway through its download."""
    fetchers = cluster.fetchers()
    for name in fetchers[:1]:
        cluster.kill(name)
    return len(fetchers[:1])


def kill_silently(cluster: DirectoryCluster) -> int:
    """Kill the fetcher without breaking its links, as if the machine had lost power."""
    cluster.link_breaks_after = 60.0
    return kill_fetcher(cluster)


def kill_home(cluster: DirectoryCluster) -> int:
    """Kill the zip's first home."""
    cluster.kill(cluster.homes()[0])
    return 1


def avoid_the_first_home(cluster: DirectoryCluster) -> None:
    """Make every third node ban the zip's first home."""
    for name in cluster.up()[::3]:
        cluster[name].bans.ban(cluster.homes()[0], now=0)


def hide_the_first_home(cluster: DirectoryCluster) -> None:
    """Make every third node unaware of the zip's first home."""
    cluster.views = dict.fromkeys(cluster.up()[::3], cluster.directors - {cluster.homes()[0]})
    cluster.publish_views()


@dataclass(frozen=True, slots=True)
class LeaseScenario:
    """One scenario.

    `before` is called first. Then all nodes request the zip within `spread` seconds, and `fault` is called after 2 s.
    """

    name: str
    fault: Callable[[DirectoryCluster], int] = undisturbed
    before: Callable[[DirectoryCluster], object] = undisturbed
    conditions: Conditions = LAN
    spread: float = 1.0


SCENARIOS: Final = (
    LeaseScenario("undisturbed"),
    LeaseScenario("5% of messages up to 2 s late", conditions=Outliers()),
    LeaseScenario("fetcher killed", kill_fetcher),
    LeaseScenario("fetcher loses power", kill_silently),
    LeaseScenario("home killed", kill_home),
    LeaseScenario("home killed just before", before=kill_home),
    LeaseScenario("some avoid the first home, all claim at once", before=avoid_the_first_home, spread=0.01),
    LeaseScenario("some do not know the first home", before=hide_the_first_home),
)


def play(size: int, seed: int, scenario: LeaseScenario) -> LeaseOutcome:
    """Run one cluster until all surviving nodes have the zip."""
    cluster = DirectoryCluster(size, seed=seed, conditions=scenario.conditions)
    scenario.before(cluster)
    for name in cluster.up():
        at = cluster.network.rng.uniform(0, scenario.spread)
        cluster.network.at(at, lambda name=name: cluster.want([name]))  # type: ignore[misc]
    cluster.network.run(_KILL_AT)
    kills = scenario.fault(cluster)
    cluster.network.run(RUN_DURATION - _KILL_AT)
    ended = sorted(download.ended_at - download.started_at for download in cluster.downloads().values())
    return LeaseOutcome(cluster.copies(), cluster.sent(), kills, ended[len(ended) * 99 // 100 - 1], ended[-1])


def rows(seeds: int) -> Iterator[str]:
    """Yield the rows of the Markdown table."""
    copies = "downloads started, mean | copies, mean | copies, max | copies allowed"
    yield f"| nodes | scenario | {copies} | p99 time, mean (s) | time, max (s) |"
    yield "| --- | --- | --- | --- | --- | --- | --- | --- |"
    for scenario in SCENARIOS:
        for size in SIZES:
            outcomes = [play(size, seed, scenario) for seed in range(seeds)]
            started, sent = mean(o.started for o in outcomes), [o.sent for o in outcomes]
            allowed = "1.02" if scenario.fault is undisturbed else f"{1 + max(o.kills for o in outcomes)}"
            times = f"{mean(o.p99_time for o in outcomes):.1f} | {max(o.max_time for o in outcomes):.1f}"
            row = (
                f"{size} | {scenario.name} | {started:.2f} | {mean(sent):.3f} | {max(sent):.2f} | {allowed} | {times}"
            )
            yield f"| {row} |"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m simulations.leases", description=__doc__)
    parser.add_argument(
        "seeds", type=int, nargs="?", default=SEEDS, metavar="SEEDS", help="run with this many seeds (default: 20)"
    )
    for row in rows(parser.parse_args().seeds):
        print(row, flush=True)
