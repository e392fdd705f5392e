"""Simulate wired rooms in which every node requests the same large zip within one second.

Run `python -m simulations.large_zip`. Each room has gigabit ports behind an uplink of 100 Mbit/s. The exit status is
1 if a download fails, or if a room without faults misses its target for time or needs a second upstream copy.
"""

from __future__ import annotations

import argparse
import gc
import math
import sys
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from itertools import product
from typing import TYPE_CHECKING, Final

from simulations.virtual.bandwidth import MBIT, Channel
from simulations.virtual.mesh_cluster import MeshCluster
from simulations.virtual.topology import CABLE, Location, Site

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from simulations.virtual.directory_node import SimulatedDownload

MODULE: Final = "example.com/sdk@v1.0.0"
UPLINK: Final = 100 * MBIT
SLOW_PORT: Final = 20 * MBIT
ARRIVAL_DURATION: Final = 2.0  # Seconds within which all nodes start.
REQUEST_AT: Final = 15.0  # The start of the second in which they request the zip.
TIMEOUT: Final = 300.0  # Seconds after which a download counts as failed.
LARGE_ROOM: Final = 100  # Above this many nodes, a room may take twice as long as one machine instead of 1.5 times.


class Fault(StrEnum):
    """What goes wrong during the download."""

    LEAVERS = "leavers"  # A tenth of the nodes stop, fall asleep or lose power, each at a random moment.
    SLOW_NODE = "slow-node"  # The second node to request the zip has a port of SLOW_PORT.
    FETCHER_KILLED = "fetcher-killed"  # The fetcher loses power when it has half of the zip.


@dataclass(frozen=True, slots=True)
class RoomResult:
    """The result of one run. `seconds` ends when the last node has the zip, except for the slow one."""

    seconds: float
    copies: float
    failed: int


class Room:
    """One run, with a zip of `size` bytes."""

    def __init__(self, nodes: int, size: int, seed: int, faults: Collection[Fault] = ()) -> None:
        self.cluster = MeshCluster(seed, size=size)
        self._faults = faults
        self._network = self.cluster.network
        self._downloads: dict[str, SimulatedDownload] = {}
        self._lost: set[str] = set()
        site = Site(Channel(UPLINK))
        self._names = [self.cluster.add(Location(site, Channel(CABLE))).id for _ in range(nodes)]
        self._slow = self._names[1] if Fault.SLOW_NODE in faults else None

    def play(self) -> RoomResult:
        """Run until every remaining node has the zip. Raises InvariantViolation."""
        network = self._network
        for name in self._names:
            network.at(network.rng.uniform(0, ARRIVAL_DURATION), partial(network.restart, name))
        moments = sorted(REQUEST_AT + network.rng.random() for _ in self._names)
        for name, moment in zip(self._names, moments, strict=True):
            network.at(moment, partial(self._request, name))
        self._plan_faults()
        network.run(REQUEST_AT + 1)
        while network.now < REQUEST_AT + TIMEOUT and math.inf in self._durations().values():
            network.run(0.1)
        durations = self._durations()
        return RoomResult(
            seconds=max(seconds for name, seconds in durations.items() if name != self._slow),
            copies=sum(download.sent for download in self._downloads.values()),
            failed=list(durations.values()).count(math.inf),
        )

    def _request(self, name: str) -> None:
        if name not in self._lost:
            self.cluster.want(name, MODULE)
            self._downloads[name] = self.cluster.node(name).downloads[self.cluster.key_of(MODULE)]

    def _durations(self) -> dict[str, float]:
        return {name: self._downloads[name].ended_at - REQUEST_AT for name in self._names if name not in self._lost}

    def _plan_faults(self) -> None:
        network, alone = self._network, time_alone(self.cluster.size)
        if self._slow is not None:
            self.cluster.member(self._slow).location.access.rate = SLOW_PORT
        if Fault.LEAVERS in self._faults:
            for name in network.rng.sample(self._names[2:], round(len(self._names) / 10)):
                network.at(REQUEST_AT + network.rng.uniform(0, alone), partial(self._remove, name))
        if Fault.FETCHER_KILLED in self._faults:
            network.at(REQUEST_AT, self._kill_fetcher_halfway)

    def _remove(self, name: str) -> None:
        if name not in self._lost:
            self._lost.add(name)
            ways = self.cluster.stop, self.cluster.kill, partial(self.cluster.sleep, seconds=2 * TIMEOUT)
            self._network.rng.choice(ways)(name)

    def _kill_fetcher_halfway(self) -> None:
        now = self._network.now
        for name, download in self._downloads.items():
            if download.fetch is not None and download.fetch.received(now) >= self.cluster.size / 2:
                self.cluster.node(name).end_upstream(download, now)  # This counts what the upstream has sent.
                self._lost.add(name)
                self.cluster.kill(name)
                return
        self._network.at(now + 0.01, self._kill_fetcher_halfway)


def time_alone(size: int) -> float:
    """Return the seconds that one machine needs for the zip, from its own request."""
    return size / UPLINK


def time_with_proxy(nodes: int, size: int) -> float:
    """Return the seconds that an ideal central proxy on a gigabit port needs to serve the room."""
    return max(time_alone(size), nodes * size / CABLE)


def meets_target(result: RoomResult, nodes: int, size: int) -> bool:
    """Return whether a room without faults was fast enough and needed one upstream copy."""
    factor = 2.0 if nodes > LARGE_ROOM else 1.5
    return result.copies == 1 and result.seconds <= factor * time_alone(size)


def _simulate(nodes: int, size: int, seed: int, faults: Collection[Fault]) -> RoomResult:
    gc.collect()
    gc.disable()  # Nodes live until the end, and scanning them repeatedly would take half the time.
    try:
        return Room(nodes, size, seed, faults).play()
    finally:
        gc.enable()


def main(arguments: Sequence[str]) -> int:
    """Print the worst results of each room, and return the exit status."""
    options = _parser().parse_args(arguments)
    faults = list(Fault) if options.faults == [] else options.faults or []
    is_missed = False
    print("nodes  MiB  seconds  / alone  central proxy  upstream copies  failed")
    for mib, nodes in product(options.mib, options.nodes):
        size = mib << 20
        results = [_simulate(nodes, size, seed, faults) for seed in options.seeds]
        seconds = max(result.seconds for result in results)
        copies = max(result.copies for result in results)
        failed = sum(result.failed for result in results)
        times = f"{seconds:8.2f} {seconds / time_alone(size):8.2f} {time_with_proxy(nodes, size):14.2f}"
        print(f"{nodes:5} {mib:4} {times} {copies:16.2f} {failed:7}", flush=True)
        is_missed |= failed > 0 if faults else not all(meets_target(result, nodes, size) for result in results)
    return int(is_missed)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m simulations.large_zip", description=__doc__)
    for flag, default, purpose in (
        ("--nodes", [12, 20, 30, 50, 200], "simulate rooms with these numbers of nodes"),
        ("--mib", [10, 80], "use zips of these sizes, in MiB"),
        ("--seeds", [1, 2, 3, 4, 5], "use these random seeds"),
    ):
        described = f"{purpose} (default: {' '.join(map(str, default))})"
        parser.add_argument(flag, type=int, nargs="+", default=default, metavar="N", help=described)
    described = "inject these faults, or all of them at once if none is named"
    parser.add_argument("--faults", type=Fault, choices=list(Fault), nargs="*", help=described)
    return parser


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
