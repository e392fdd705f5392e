"""Start nodes one after another and leave them idle, to measure how fast each joins and what the mesh costs."""

from __future__ import annotations

import struct
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from statistics import median
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed, Child
from simulations.bench.workspace import ROOT
from simulations.lab.flash_crowd import common_flags, measuring_cpu
from simulations.lab.machines import SECRET, capturing, control, wait_until

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from simulations.lab.machines import Machine, Project

JOIN_TIMEOUT: Final = 30.0  # Seconds to wait for a node to join.
SETTLE_DELAY: Final = 90.0  # Seconds for idle nodes to back off their periodic work.
MEASUREMENT_DURATION: Final = 60.0  # Seconds of idle time that are measured.
JOIN_TARGET: Final = 3.0  # Seconds.
TRAFFIC_TARGET: Final = 500.0  # Bytes per second.
MEMORY_TARGET: Final = 110e6  # Bytes.
_MDNS_PORT: Final = 5353


@dataclass(frozen=True, slots=True)
class IdleResult:
    """The measurements of idle nodes.

    - `joins` are the seconds from the start of each process until an existing node saw it as alive.
    - `sent` and `received` are each machine's bytes per second, including Ethernet headers.
    - `kinds` breaks down the first machine's traffic, in both directions, by protocol.
    - `memory` is each node's resident size in bytes.
    """

    joins: tuple[float, ...]
    sent: tuple[float, ...]
    received: tuple[float, ...]
    kinds: Mapping[str, float]
    memory: tuple[int, ...]
    cpu: float


def measure_idle(machines: Sequence[Machine], project: Project, base: Path, environ: Mapping[str, str]) -> IdleResult:
    """Start each node once the previous one has joined, and measure them while they are idle."""
    joins: list[float] = []
    nodes: list[Child] = []
    with ExitStack() as stack:
        for machine in machines:
            start = time.monotonic()
            nodes.append(
                stack.enter_context(
                    machine.node(*common_flags(project), "--module-cache", "off", "--swarm", f"lab:{SECRET}")
                )
            )
            if machine is not machines[0]:
                _wait_known(machines[0], machine)
                joins.append(time.monotonic() - start)
        time.sleep(SETTLE_DELAY)
        before = [interface_counters(machine) for machine in machines]
        with measuring_cpu() as cpu, capturing(machines[0].host, base / "frames", environ):
            time.sleep(MEASUREMENT_DURATION)
        after = [interface_counters(machine) for machine in machines]
        usages = [node.usage() for node in nodes]
    rates = [
        [(b - a) / MEASUREMENT_DURATION for a, b in zip(old, new, strict=True)]
        for old, new in zip(before, after, strict=True)
    ]
    return IdleResult(
        tuple(joins),
        tuple(sent for sent, _ in rates),
        tuple(received for _, received in rates),
        {kind: count / MEASUREMENT_DURATION for kind, count in _count(base / "frames").items()},
        tuple(usage.resident for usage in usages if usage is not None),
        cpu[0],
    )


def _wait_known(observer: Machine, machine: Machine) -> None:
    node = control(machine, "status")["node_id"]
    known = lambda: any(p["node_id"] == node and p["state"] == "alive" for p in control(observer, "peers")["peers"])  # noqa: E731
    wait_until(known, JOIN_TIMEOUT, 0.02)


def interface_counters(machine: Machine) -> tuple[int, int]:
    """Return the bytes that a machine's interface has sent and received."""
    names = [f"/sys/class/net/eth0/statistics/{name}_bytes" for name in ("tx", "rx")]
    with Child(machine.host.command("cat", *names), directory=ROOT, environ={}, deadline=20.0) as child:
        sent, received = map(int, child.finish().split())
    return sent, received


def _count(file: Path) -> Counter[str]:
    """Return the bytes of the captured frames, by protocol."""
    data, at = file.read_bytes(), 0
    found: Counter[str] = Counter()
    while at < len(data):
        (size,) = struct.unpack_from(">I", data, at)
        found[_kind(data[at + 4 : at + 4 + size])] += size
        at += 4 + size
    return found


def _kind(frame: bytes) -> str:
    if len(frame) < 34 or frame[12:14] != b"\x08\x00":
        return "other"
    start = 14 + 4 * (frame[14] & 15)
    if frame[23] == 6:
        return "links"
    if frame[23] == 17 and len(frame) >= start + 4:
        ports = struct.unpack_from(">HH", frame, start)
        return "mDNS" if _MDNS_PORT in ports else "membership"
    return "other"


def table(found: IdleResult) -> list[tuple[str, ...]]:
    """Return the table's rows, starting with the header."""
    both = [sent + received for sent, received in zip(found.sent, found.received, strict=True)]
    if not found.memory:
        raise BenchFailed("measuring memory needs Linux's /proc")
    return [
        ("measure", "median", "worst", "target"),
        ("time to join", f"{median(found.joins):.2f} s", f"{max(found.joins):.2f} s", f"{JOIN_TARGET:.0f} s"),
        ("idle, sent", f"{median(found.sent):.0f} B/s", f"{max(found.sent):.0f} B/s", f"{TRAFFIC_TARGET:.0f} B/s"),
        ("idle, sent and received", f"{median(both):.0f} B/s", f"{max(both):.0f} B/s", ""),
        *((f"  {kind}", f"{rate:.0f} B/s", "", "") for kind, rate in sorted(found.kinds.items())),
        (
            "memory",
            f"{median(found.memory) / 1e6:.0f} MB",
            f"{max(found.memory) / 1e6:.0f} MB",
            f"{MEMORY_TARGET / 1e6:.0f} MB",
        ),
    ]
