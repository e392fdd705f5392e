"""Measure what an idle node spends on looking for teammates that are all away.

The LAN isolates its clients, so that all cases run at the same time without hearing each other.
"""

from __future__ import annotations

import itertools
import math
import os
import struct
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.identity.swarm import Swarm
from simulations.lab.idle import process_counters
from simulations.lab.machines import SECRET, UPSTREAM_URL, Machine
from simulations.lab.netns import in_namespace, open_lab

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from simulations.lab.netns import Host
    from simulations.lab.plan import LabPlan

COUNTS: Final = (3, 200)
SUBNETS: Final = {"LAN": "10.77.0", "VPN": "100.64.0"}  # Where the members were met.
_TUNSETIFF: Final = 0x400454CA
_TUN_FLAGS: Final = 0x1001  # IFF_TUN and IFF_NO_PI.
# The measured checkout saves the members itself, in its own format and up to its own limit.
_SAVE_MEMBERS: Final = """
import os, pathlib, sys
from p2pmods.mesh.discovery.known_peers import Endpoint, KnownPeer, KnownPeers
from p2pmods.protocol.identity.key import id_from_public_key
data, tag, *hosts = sys.argv[1:]
members = [KnownPeer(id_from_public_key(os.urandom(32)), (Endpoint(host, 3072),)) for host in hosts]
KnownPeers(pathlib.Path(data), tag).write(members)
"""


@dataclass(frozen=True, slots=True)
class AbsenceCost:
    """One node's packets until it has settled, and its packets and CPU seconds per minute afterward."""

    place: str
    absent: int
    checkout: str
    first_packets: int
    packets: float
    cpu: float


def measure(
    base: Path, go: Path, environ: Mapping[str, str], checkouts: Sequence[Path], plan: LabPlan
) -> list[AbsenceCost]:
    """Measure each checkout with each number of absent members in each place."""
    cases = list(itertools.product(SUBNETS, COUNTS, checkouts))
    nodes = []
    with ExitStack() as stack:
        lab = stack.enter_context(open_lab(len(cases), uplink_mbit=math.inf))
        lab.set_client_isolation(is_enabled=True)
        for number, (place, count, checkout) in enumerate(cases):
            host = lab.hosts[number]
            tunnel = _open_tunnel(host, stack) if place == "VPN" else None
            machine = Machine(host, base / f"h{number}", go, environ, checkout)
            _save_members(machine, [f"{SUBNETS[place]}.{20 + n}" for n in range(count)])
            flags = "--swarm", f"lab:{SECRET}", "--upstream", UPSTREAM_URL
            stack.enter_context(machine.node(*flags, environ={"P2PMODS_LOG": "info"}))
            nodes.append((machine, tunnel))
        time.sleep(plan.search_duration)
        before = [_counters(*node) for node in nodes]
        time.sleep(plan.quiet_duration)
        after = [_counters(*node) for node in nodes]
    minutes = plan.quiet_duration / 60
    return [
        AbsenceCost(place, count, checkout.name, old[0], (new[0] - old[0]) / minutes, (new[1] - old[1]) / minutes)
        for (place, count, checkout), old, new in zip(cases, before, after, strict=True)
    ]


def _save_members(machine: Machine, hosts: Sequence[str]) -> None:
    machine.data.mkdir(mode=0o700)
    (machine.data / "tmp").mkdir()
    tag = Swarm("lab", bytes.fromhex(SECRET)).discovery_tag
    with machine.start("-c", _SAVE_MEMBERS, str(machine.data), tag, *hosts) as child:
        child.finish()


def _open_tunnel(host: Host, stack: ExitStack) -> int:
    """Give the host a VPN interface that leads nowhere, and return its file descriptor."""
    import fcntl

    with in_namespace(host.namespace):
        tunnel = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    stack.callback(os.close, tunnel)
    fcntl.ioctl(tunnel, _TUNSETIFF, struct.pack("16sH", b"tun0", _TUN_FLAGS))
    host.run("ip", "link", "set", "tun0", "txqueuelen", "20000", "up")
    host.run("ip", "address", "add", f"{SUBNETS['VPN']}.2/24", "dev", "tun0")
    return tunnel


def _counters(machine: Machine, tunnel: int | None) -> tuple[int, float]:
    """Return the packets that the machine has sent, and its node's CPU seconds."""
    names = ["eth0"]
    if tunnel is not None:
        names.append("tun0")
        with suppress(BlockingIOError):
            while os.read(tunnel, 2000):  # A tunnel counts a packet when it is read.
                pass
    sent = machine.host.output("cat", *(f"/sys/class/net/{name}/statistics/tx_packets" for name in names))
    return sum(map(int, sent.split())), process_counters(machine.node_pid)[0]


def table(costs: Sequence[AbsenceCost]) -> list[tuple[str, ...]]:
    """Return the table's rows, starting with the header."""
    return [
        ("met on", "absent", "checkout", "packets at first", "then per minute", "CPU per minute"),
        *(
            (c.place, str(c.absent), c.checkout, str(c.first_packets), f"{c.packets:.0f}", f"{c.cpu:.3f} s")
            for c in costs
        ),
    ]
