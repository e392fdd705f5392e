"""Measure what it costs when all nodes of a LAN start at once, and compare that with the simulator."""

from __future__ import annotations

import sys
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import TYPE_CHECKING, Final

import psutil

from simulations.lab.flash_crowd import common_flags
from simulations.lab.idle import interface_counters
from simulations.lab.machines import SECRET, control, wait_until
from simulations.virtual.bandwidth import Channel
from simulations.virtual.mesh_cluster import MeshCluster
from simulations.virtual.topology import CABLE, Location, Site

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from simulations.lab.machines import Machine, Project
    from simulations.lab.netns import Lab

CONVERGENCE_TIMEOUT: Final = 300.0  # Seconds to wait for convergence.
SETTLE_DELAY: Final = 10.0  # Seconds for the last gossip to die down.


@dataclass(frozen=True, slots=True)
class StartupResult:
    """The cost of a simultaneous start.

    `ready` and `settled` are the seconds until the last node is ready, and until all see each other as alive. `sent`
    (bytes) and `links` are averages per node. `spent` is the CPU time in seconds that each node spent on its peers.
    """

    ready: float
    settled: float
    sent: float
    links: float
    spent: tuple[float, ...] = ()


def compare(
    lab: Lab, alone: Sequence[Machine], together: Sequence[Machine], project: Project
) -> tuple[StartupResult, StartupResult]:
    """Return the real and the simulated result.

    `alone` and `together` are the same hosts with different directories.
    """
    started_at, before = time.time(), [interface_counters(machine)[0] for machine in together]
    with _started(together, project) as nodes:
        for machine in together:
            wait_until(partial(_knows_all, machine, len(together)), CONVERGENCE_TIMEOUT, 0.5)
        settled = time.time() - started_at
        print(f"lab: converged after {settled:.0f} s; measuring isolated nodes …", file=sys.stderr, flush=True)
        time.sleep(SETTLE_DELAY)
        used = list(map(_cpu_time, nodes))
        sent = fmean(
            interface_counters(machine)[0] - at_first for machine, at_first in zip(together, before, strict=True)
        )
        links = fmean(sum(peer["linked"] for peer in control(machine, "peers")["peers"]) for machine in together)
        ready = [(machine.data / "node.json").stat().st_mtime - started_at for machine in together]
    lab.set_client_isolation(is_enabled=True)
    with _started(alone, project) as nodes:
        for machine in alone:
            control(machine, "peers")
        time.sleep(max(0.0, settled - max(ready)) + SETTLE_DELAY)
        baseline = fmean(map(_cpu_time, nodes))
    real = StartupResult(max(ready), settled, sent, links, tuple(seconds - baseline for seconds in used))
    return real, _simulated(ready, settled + SETTLE_DELAY)


@contextmanager
def _started(machines: Sequence[Machine], project: Project) -> Iterator[list[psutil.Process]]:
    settings = *common_flags(project), "--module-cache", "off", "--swarm", f"lab:{SECRET}"
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(machine.start_node(*settings, environ={"P2PMODS_LOG": "info"}))
            for machine in machines
        ]
        for node in nodes:
            node.read_line("ready ")
        yield [psutil.Process(node.pid) for node in nodes]
        for node in nodes:
            node.kill()  # Otherwise each would wait for its peers during a graceful shutdown.


def _cpu_time(node: psutil.Process) -> float:
    return float(sum(node.cpu_times()[:2]))


def _knows_all(machine: Machine, count: int) -> bool:
    return sum(peer["state"] == "alive" for peer in control(machine, "peers")["peers"]) == count - 1


def _simulated(starts: Sequence[float], until: float) -> StartupResult:
    cluster, site = MeshCluster(1), Site(Channel())
    network, names = cluster.network, [cluster.add(Location(site, Channel(CABLE))).id for _ in starts]
    for name, at in zip(names, starts, strict=True):
        network.at(at, partial(network.restart, name))
    network.run(max(starts))
    while network.now < CONVERGENCE_TIMEOUT and any(
        len(cluster.node(name).roles.directors) < len(names) for name in names
    ):
        network.run(0.05)
    settled = network.now
    network.run(max(until - settled, 0.0))
    links = fmean(len(cluster.node(name).links) for name in names)
    return StartupResult(max(starts), settled, fmean(map(cluster.sent, names)), links)


def table(real: StartupResult, simulated: StartupResult) -> list[tuple[str, ...]]:
    """Return the table's rows, starting with the header."""
    both = real, simulated
    return [
        ("", "real", "simulated"),
        ("last node ready", *(f"{result.ready:.1f} s" for result in both)),
        ("all nodes know each other", *(f"{result.settled:.1f} s" for result in both)),
        ("data sent per node", *(f"{result.sent / 1e3:.0f} kB" for result in both)),
        ("links per node", *(f"{result.links:.1f}" for result in both)),
        ("CPU time spent on peers, mean", f"{fmean(real.spent):.2f} s", ""),
        ("CPU time spent on peers, max", f"{max(real.spent):.2f} s", ""),
    ]
