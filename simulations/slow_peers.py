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
from simulations.virtual.directory_cluster import VirtualRoom
from simulations.virtual.directory_node import Lie

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
    from simulations.virtual.directory_node import RoomMember

SEEDS: Final = 8
WITHIN: Final = 4000.0  # Seconds.
SMALL: Final = 500_000  # Bytes of a zip that is transferred whole.
BIG: Final = 2 << 20  # Bytes of a zip that is transferred in pieces.
FAST: Final = 100 * MBIT


@dataclass(frozen=True, slots=True)
class Story:
    """A scenario in which `nodes` request `zips` of `size` bytes within one second. Rates are in bytes per second.

    One node requests the first zip before the others, and has all of it by then if `is_held`. `impair_first` is
    applied to that node. `fault` is applied to the cluster after one second.
    """

    nodes: int = 8
    zips: int = 1
    size: int = BIG
    uplink: float = FAST
    lan: float = 10 * FAST
    takes: float = 2.0  # Seconds that the upstream needs for a zip.
    only_whole: bool = False
    is_held: bool = False
    patience: SlowPeerLimits | None = None
    odd: Callable[[RoomMember], None] | None = None
    pause: Callable[[VirtualRoom], None] | None = None


def gives(rate: float, lie: Lie | None = None) -> Callable[[RoomMember], None]:
    def apply(member: RoomMember) -> None:
        member.upload.rate, member.lie = rate, lie

    return apply


def fetches(rate: float, lie: Lie | None = None) -> Callable[[RoomMember], None]:
    def apply(member: RoomMember) -> None:
        member.download.rate, member.lie = rate, lie

    return apply


def refuses(seconds: float) -> Callable[[VirtualRoom], None]:
    return lambda cluster: setattr(cluster, "refuses_until", cluster.network.now + seconds)


def is_silent(seconds: float) -> Callable[[VirtualRoom], None]:
    return lambda cluster: setattr(cluster, "silent_until", cluster.network.now + seconds)


def loses_power(room: VirtualRoom) -> None:
    room.link_breaks_after = WITHIN
    room.kill(room.fetchers(module_of(0))[0])


STORIES: Final = {
    "256 kbit/s, a small zip": Story(uplink=256 * KBIT, size=SMALL),
    "256 kbit/s, a big zip": Story(uplink=256 * KBIT),
    "256 kbit/s, a big zip, two nodes": Story(uplink=256 * KBIT, nodes=2),
    "256 kbit/s, 3 small zips": Story(uplink=256 * KBIT, zips=3, size=SMALL),
    "256 kbit/s, 12 tiny zips": Story(uplink=256 * KBIT, zips=12, size=SMALL // 5),
    "256 kbit/s, 3 big zips": Story(uplink=256 * KBIT, zips=3),
    "1 Mbit/s, a big zip": Story(uplink=MBIT),
    "1 Mbit/s, 12 small zips": Story(uplink=MBIT, zips=12, size=SMALL),
    "1 Mbit/s, 6 big zips": Story(uplink=MBIT, zips=6),
    "5 Mbit/s, 24 small zips": Story(uplink=5 * MBIT, zips=24, size=SMALL),
    "5 Mbit/s, 10 big zips": Story(uplink=5 * MBIT, zips=10),
    "Wi-Fi of 5 Mbit/s, 4 big zips": Story(lan=5 * MBIT, zips=4),
    "Wi-Fi of 5 Mbit/s, 8 small zips": Story(lan=5 * MBIT, zips=8, size=SMALL),
    "Wi-Fi of 2 Mbit/s, a small zip": Story(lan=2 * MBIT, size=SMALL),
    "Wi-Fi of 2 Mbit/s, a big zip": Story(lan=2 * MBIT),
    "fetcher capped at 1 Mbit/s": Story(odd=gives(MBIT)),
    "fetcher capped at 1 Mbit/s, a small zip": Story(odd=gives(MBIT), size=SMALL),
    "provider capped at 1 Mbit/s": Story(odd=gives(MBIT), is_held=True),
    "mirror with a password, 256 kbit/s": Story(only_whole=True, uplink=256 * KBIT),
    "mirror with a password, 1 Mbit/s, 4 zips": Story(only_whole=True, uplink=MBIT, zips=4),
    "429 for 40 s": Story(pause=refuses(40)),
    "429 for 200 s, 2 zips": Story(pause=refuses(200), zips=2),
    "upstream silent for 6 s": Story(pause=is_silent(6)),
    "upstream silent for 30 s": Story(pause=is_silent(30)),
    "fetcher's uplink has 256 kbit/s": Story(odd=fetches(256 * KBIT)),
    "fetcher's uplink has 8 kbit/s": Story(odd=fetches(8 * KBIT)),
    "fetcher's uplink is dead": Story(odd=fetches(0)),
    "fetcher loses power": Story(pause=loses_power),
    "fetcher loses power, 10 zips at 5 Mbit/s": Story(pause=loses_power, zips=10, uplink=5 * MBIT),
    "fetcher uploads nothing": Story(odd=gives(0), takes=20),
    "fetcher trickles": Story(odd=gives(56 * KBIT), size=SMALL, takes=20),
    "fetcher trickles pieces": Story(odd=gives(256 * KBIT), takes=20),
    "fetcher trickles, 10 zips at 5 Mbit/s": Story(odd=fetches(8 * KBIT), zips=10, uplink=5 * MBIT),
    "fetcher fakes progress and uploads nothing": Story(odd=fetches(0, Lie.PROMISES)),
    "fetcher fakes progress and trickles": Story(odd=fetches(100, Lie.PROMISES)),
    "provider uploads nothing": Story(odd=gives(0), is_held=True),
    "provider trickles": Story(odd=gives(56 * KBIT), size=SMALL, is_held=True),
    "provider trickles pieces": Story(odd=gives(256 * KBIT), is_held=True),
}


def module_of(number: int) -> str:
    return f"example.com/m{number}@v1.0.0"


def play(story: Story, seed: int) -> tuple[float, float]:
    """Run one scenario. Return the upstream copies per zip, and the seconds until all nodes have all zips."""
    cluster = VirtualRoom(story.nodes, seed=seed, patience=story.patience)
    cluster.size, cluster.upstream_takes, cluster.only_whole = story.size, story.takes, story.only_whole
    cluster.uplink.rate, cluster.lan.rate = story.uplink, story.lan
    network, first = cluster.network, cluster.members[seed % story.nodes]
    if story.odd is not None:
        story.odd(first)
    cluster.want([first.id], module_of(0))
    network.run(story.takes + 1 if story.is_held else 0.05)
    started_at = network.now
    for name in cluster.up():
        for number in range(name == first.id, 1 if name == first.id and story.odd else story.zips):
            network.at(
                started_at + network.rng.random(),
                lambda who=name, n=number: cluster.want([who], module_of(n)),  # type: ignore[misc]
            )
    network.run(1)
    if story.pause is not None:
        story.pause(cluster)
    waited_for = [name for name in cluster.up() if story.odd is None or name != first.id]
    downloads = [download for name in waited_for for download in cluster[name].downloads.values()]
    while network.now < WITHIN and any(download.ended > network.now for download in downloads):
        network.run(1)
    for name in cluster.up():
        for download in cluster[name].downloads.values():
            cluster[name].end_upstream(download, network.now)
    return cluster.sent() / story.zips, max(download.ended for download in downloads) - started_at


def rows(seeds: int, part: str) -> Iterator[str]:
    """Yield the rows of the Markdown table."""
    yield "| scenario | upstream copies, mean | upstream copies, max | time, mean (s) | time, max (s) |"
    yield "| --- | --- | --- | --- | --- |"
    for name, scenario in [item for item in STORIES.items() if part in item[0]]:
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
