"""A room whose nodes all start at once: what they spend on each other, for real and on the virtual network."""

from __future__ import annotations

import sys
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import TYPE_CHECKING, Final

import psutil

from simulations.lab.flash_crowd import common
from simulations.lab.idle import counters
from simulations.lab.machines import SECRET, control, wait_until
from simulations.virtual.bandwidth import Line
from simulations.virtual.mesh_cluster import Crowd
from simulations.virtual.topology import CABLE, Place, Site

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from simulations.lab.machines import Machine, Project
    from simulations.lab.netns import Lab

GIVEN_UP: Final = 300.0  # seconds
AFTER: Final = 10.0  # seconds in which the last gossip dies down


@dataclass(frozen=True, slots=True)
class Arrival:
    """Seconds since the common start until the last node is `ready`, and until all know all as alive. Bytes that a
    node has `sent`, and its `links`, on average. `spent`: each one's seconds of processor time on the others."""

    ready: float
    settled: float
    sent: float
    links: float
    spent: tuple[float, ...] = ()


def compare(
    lab: Lab, alone: Sequence[Machine], together: Sequence[Machine], project: Project
) -> tuple[Arrival, Arrival]:
    """Both are the lab's hosts, with other directories. Returns the real arrival, and the simulated one."""
    began, before = time.time(), [counters(machine)[0] for machine in together]
    with _started(together, project) as nodes:
        for machine in together:
            wait_until(partial(_knows_all, machine, len(together)), GIVEN_UP, 0.5)
        settled = time.time() - began
        print(f"lab: converged after {settled:.0f} s; measuring isolated nodes …", file=sys.stderr, flush=True)
        time.sleep(AFTER)
        used = list(map(_used, nodes))
        sent = fmean(counters(machine)[0] - at_first for machine, at_first in zip(together, before, strict=True))
        links = fmean(sum(peer["linked"] for peer in control(machine, "peers")["peers"]) for machine in together)
        ready = [(machine.data / "node.json").stat().st_mtime - began for machine in together]
    lab.keep_apart(are_apart=True)
    with _started(alone, project) as nodes:
        for machine in alone:
            control(machine, "peers")
        time.sleep(max(0.0, settled - max(ready)) + AFTER)
        usual = fmean(map(_used, nodes))
    real = Arrival(max(ready), settled, sent, links, tuple(one - usual for one in used))
    return real, _simulated(ready, settled + AFTER)


@contextmanager
def _started(machines: Sequence[Machine], project: Project) -> Iterator[list[psutil.Process]]:
    settings = *common(project), "--module-cache", "off", "--swarm", f"lab:{SECRET}"
    with ExitStack() as stack:
        nodes = [stack.enter_context(one.start_node(*settings, environ={"P2PMODS_LOG": "info"})) for one in machines]
        for node in nodes:
            node.read_line("ready ")
        yield [psutil.Process(node.pid) for node in nodes]
        for node in nodes:
            node.kill()  # or each would wait for the goodbyes of the one before


def _used(node: psutil.Process) -> float:
    return float(sum(node.cpu_times()[:2]))


def _knows_all(machine: Machine, count: int) -> bool:
    return sum(peer["state"] == "alive" for peer in control(machine, "peers")["peers"]) == count - 1


def _simulated(starts: Sequence[float], until: float) -> Arrival:
    crowd, site = Crowd(1), Site(Line())
    network, names = crowd.network, [crowd.add(Place(site, Line(CABLE))).id for _ in starts]
    for name, at in zip(names, starts, strict=True):
        network.at(at, partial(network.restart, name))
    network.run(max(starts))
    while network.now < GIVEN_UP and any(len(crowd.node(name).roles.directors) < len(names) for name in names):
        network.run(0.05)
    settled = network.now
    network.run(max(until - settled, 0.0))
    links = fmean(len(crowd.node(name).links) for name in names)
    return Arrival(max(starts), settled, fmean(map(crowd.sent, names)), links)


def table(real: Arrival, simulated: Arrival) -> list[tuple[str, ...]]:
    """Cells, a head first."""
    both = real, simulated
    return [
        ("", "real", "simulated"),
        ("last node ready", *(f"{one.ready:.1f} s" for one in both)),
        ("all nodes know each other", *(f"{one.settled:.1f} s" for one in both)),
        ("data sent per node", *(f"{one.sent / 1e3:.0f} kB" for one in both)),
        ("links per node", *(f"{one.links:.1f}" for one in both)),
        ("CPU time spent on peers, mean", f"{fmean(real.spent):.2f} s", ""),
        ("CPU time spent on peers, max", f"{max(real.spent):.2f} s", ""),
    ]
