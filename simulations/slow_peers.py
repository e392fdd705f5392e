"""Simulate how slow uplinks and slow peers affect a LAN, to evaluate the rule that detects slow peers.

For each scenario, the table shows how many copies of each zip the upstream sent, and the time until every node had
all zips, as the mean and the worst of SEEDS runs. The time excludes the node that is faulty or has a bad connection.
"""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from statistics import mean
from typing import TYPE_CHECKING, Final

from simulations.virtual.bandwidth import KBIT, MBIT
from simulations.virtual.directory_cluster import DirectoryCluster
from simulations.virtual.directory_node import Misbehavior

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
    from simulations.virtual.directory_node import ClusterMember

SEEDS: Final = 8
RUN_TIMEOUT: Final = 4000.0  # Seconds.
SMALL: Final = 500_000  # Bytes of a zip that is transferred whole.
BIG: Final = 2 << 20  # Bytes of a zip that is transferred in pieces.
FAST: Final = 100 * MBIT


@dataclass(frozen=True, slots=True)
class SlowPeerScenario:
    """A scenario in which `nodes` request `zips` of `size` bytes within one second. Rates are in bytes per second.

    One node requests the first zip before the others, and has all of it by then if `is_held`. `impair_first` is
    applied to that node. `fault` is applied to the cluster after one second.
    """

    nodes: int = 8
    zips: int = 1
    size: int = BIG
    uplink: float = FAST
    lan: float = 10 * FAST
    upstream_duration: float = 2.0  # Seconds that the upstream needs for a zip.
    only_whole: bool = False
    is_held: bool = False
    slow_peer_limits: SlowPeerLimits | None = None
    impair_first: Callable[[ClusterMember], None] | None = None
    fault: Callable[[DirectoryCluster], None] | None = None


def uploads_at(rate: float, misbehavior: Misbehavior | None = None) -> Callable[[ClusterMember], None]:
    def apply(member: ClusterMember) -> None:
        member.upload.rate, member.misbehavior = rate, misbehavior

    return apply


def downloads_at(rate: float, misbehavior: Misbehavior | None = None) -> Callable[[ClusterMember], None]:
    def apply(member: ClusterMember) -> None:
        member.download.rate, member.misbehavior = rate, misbehavior

    return apply


def refuses(seconds: float) -> Callable[[DirectoryCluster], None]:
    return lambda cluster: setattr(cluster, "refuses_until", cluster.network.now + seconds)


def is_silent(seconds: float) -> Callable[[DirectoryCluster], None]:
    return lambda cluster: setattr(cluster, "silent_until", cluster.network.now + seconds)


def loses_power(cluster: DirectoryCluster) -> None:
    cluster.link_breaks_after = RUN_TIMEOUT
    cluster.kill(cluster.fetchers(module_name(0))[0])


SCENARIOS: Final = {
    "256 kbit/s, a small zip": SlowPeerScenario(uplink=256 * KBIT, size=SMALL),
    "256 kbit/s, a big zip": SlowPeerScenario(uplink=256 * KBIT),
    "256 kbit/s, a big zip, two nodes": SlowPeerScenario(uplink=256 * KBIT, nodes=2),
    "256 kbit/s, 3 small zips": SlowPeerScenario(uplink=256 * KBIT, zips=3, size=SMALL),
    "256 kbit/s, 12 tiny zips": SlowPeerScenario(uplink=256 * KBIT, zips=12, size=SMALL // 5),
    "256 kbit/s, 3 big zips": SlowPeerScenario(uplink=256 * KBIT, zips=3),
    "1 Mbit/s, a big zip": SlowPeerScenario(uplink=MBIT),
    "1 Mbit/s, 12 small zips": SlowPeerScenario(uplink=MBIT, zips=12, size=SMALL),
    "1 Mbit/s, 6 big zips": SlowPeerScenario(uplink=MBIT, zips=6),
    "5 Mbit/s, 24 small zips": SlowPeerScenario(uplink=5 * MBIT, zips=24, size=SMALL),
    "5 Mbit/s, 10 big zips": SlowPeerScenario(uplink=5 * MBIT, zips=10),
    "Wi-Fi of 5 Mbit/s, 4 big zips": SlowPeerScenario(lan=5 * MBIT, zips=4),
    "Wi-Fi of 5 Mbit/s, 8 small zips": SlowPeerScenario(lan=5 * MBIT, zips=8, size=SMALL),
    "Wi-Fi of 2 Mbit/s, a small zip": SlowPeerScenario(lan=2 * MBIT, size=SMALL),
    "Wi-Fi of 2 Mbit/s, a big zip": SlowPeerScenario(lan=2 * MBIT),
    "fetcher capped at 1 Mbit/s": SlowPeerScenario(impair_first=uploads_at(MBIT)),
    "fetcher capped at 1 Mbit/s, a small zip": SlowPeerScenario(impair_first=uploads_at(MBIT), size=SMALL),
    "provider capped at 1 Mbit/s": SlowPeerScenario(impair_first=uploads_at(MBIT), is_held=True),
    "mirror with a password, 256 kbit/s": SlowPeerScenario(only_whole=True, uplink=256 * KBIT),
    "mirror with a password, 1 Mbit/s, 4 zips": SlowPeerScenario(only_whole=True, uplink=MBIT, zips=4),
    "429 for 40 s": SlowPeerScenario(fault=refuses(40)),
    "429 for 200 s, 2 zips": SlowPeerScenario(fault=refuses(200), zips=2),
    "upstream silent for 6 s": SlowPeerScenario(fault=is_silent(6)),
    "upstream silent for 30 s": SlowPeerScenario(fault=is_silent(30)),
    "fetcher's uplink has 256 kbit/s": SlowPeerScenario(impair_first=downloads_at(256 * KBIT)),
    "fetcher's uplink has 8 kbit/s": SlowPeerScenario(impair_first=downloads_at(8 * KBIT)),
    "fetcher's uplink is dead": SlowPeerScenario(impair_first=downloads_at(0)),
    "fetcher loses power": SlowPeerScenario(fault=loses_power),
    "fetcher loses power, 10 zips at 5 Mbit/s": SlowPeerScenario(fault=loses_power, zips=10, uplink=5 * MBIT),
    "fetcher uploads nothing": SlowPeerScenario(impair_first=uploads_at(0), upstream_duration=20),
    "fetcher trickles": SlowPeerScenario(impair_first=uploads_at(56 * KBIT), size=SMALL, upstream_duration=20),
    "fetcher trickles pieces": SlowPeerScenario(impair_first=uploads_at(256 * KBIT), upstream_duration=20),
    "fetcher trickles, 10 zips at 5 Mbit/s": SlowPeerScenario(
        impair_first=downloads_at(8 * KBIT), zips=10, uplink=5 * MBIT
    ),
    "fetcher fakes progress and uploads nothing": SlowPeerScenario(
        impair_first=downloads_at(0, Misbehavior.FAKES_PROGRESS)
    ),
    "fetcher fakes progress and trickles": SlowPeerScenario(
        impair_first=downloads_at(100, Misbehavior.FAKES_PROGRESS)
    ),
    "provider uploads nothing": SlowPeerScenario(impair_first=uploads_at(0), is_held=True),
    "provider trickles": SlowPeerScenario(impair_first=uploads_at(56 * KBIT), size=SMALL, is_held=True),
    "provider trickles pieces": SlowPeerScenario(impair_first=uploads_at(256 * KBIT), is_held=True),
}


def module_name(number: int) -> str:
    return f"example.com/m{number}@v1.0.0"


def play(scenario: SlowPeerScenario, seed: int) -> tuple[float, float]:
    """Run one scenario. Return the upstream copies per zip, and the seconds until all nodes have all zips."""
    cluster = DirectoryCluster(scenario.nodes, seed=seed, slow_peer_limits=scenario.slow_peer_limits)
    cluster.size, cluster.upstream_duration, cluster.only_whole = (
        scenario.size,
        scenario.upstream_duration,
        scenario.only_whole,
    )
    cluster.uplink.rate, cluster.lan.rate = scenario.uplink, scenario.lan
    network, first = cluster.network, cluster.members[seed % scenario.nodes]
    if scenario.impair_first is not None:
        scenario.impair_first(first)
    cluster.want([first.id], module_name(0))
    network.run(scenario.upstream_duration + 1 if scenario.is_held else 0.05)
    started_at = network.now
    for name in cluster.up():
        for number in range(name == first.id, 1 if name == first.id and scenario.impair_first else scenario.zips):
            network.at(
                started_at + network.rng.random(),
                lambda who=name, n=number: cluster.want([who], module_name(n)),  # type: ignore[misc]
            )
    network.run(1)
    if scenario.fault is not None:
        scenario.fault(cluster)
    waited_for = [name for name in cluster.up() if scenario.impair_first is None or name != first.id]
    downloads = [download for name in waited_for for download in cluster[name].downloads.values()]
    while network.now < RUN_TIMEOUT and any(download.ended_at > network.now for download in downloads):
        network.run(1)
    for name in cluster.up():
        for download in cluster[name].downloads.values():
            cluster[name].end_upstream(download, network.now)
    return cluster.sent() / scenario.zips, max(download.ended_at for download in downloads) - started_at


def rows(seeds: int, part: str) -> Iterator[str]:
    """Yield the rows of the Markdown table."""
    yield "| scenario | upstream copies, mean | upstream copies, max | time, mean (s) | time, max (s) |"
    yield "| --- | --- | --- | --- | --- |"
    for name, scenario in [item for item in SCENARIOS.items() if part in item[0]]:
        copies, seconds = zip(*(play(scenario, seed) for seed in range(seeds)), strict=True)
        yield f"| {name} | {mean(copies):.2f} | {max(copies):.2f} | {mean(seconds):.1f} | {max(seconds):.1f} |"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m simulations.slow_peers", description=__doc__)
    parser.add_argument(
        "seeds", type=int, nargs="?", default=SEEDS, metavar="SEEDS", help="run with this many seeds (default: 8)"
    )
    parser.add_argument("part", nargs="?", default="", metavar="TEXT", help="run only scenarios that contain TEXT")
    options = parser.parse_args()
    for row in rows(options.seeds, options.part):
        print(row, flush=True)
