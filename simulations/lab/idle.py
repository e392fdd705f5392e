"""Start nodes one after another and leave them idle, to measure how fast each joins and what it costs."""

from __future__ import annotations

import itertools
import struct
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Final

from p2pmods.config.state.build_cache_switch import enable
from p2pmods.config.state.joined_swarms import Memberships
from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from simulations.bench.children import BenchFailed, Child
from simulations.bench.workspace import ROOT
from simulations.lab.flash_crowd import LOCAL_URL, common_flags
from simulations.lab.machines import SECRET, capturing, control, download_all, wait_until
from simulations.lab.public_sumdb_node import PUBLIC_VARIABLE

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from simulations.lab.machines import Machine, Project
    from simulations.lab.plan import LabPlan

JOIN_TIMEOUT: Final = 30.0  # Seconds to wait for a node to join.
WORK_TIMEOUT: Final = 900.0  # Seconds to wait for the nodes to verify and replicate the download.
JOIN_TARGET: Final = 3.0  # Seconds.
TRAFFIC_TARGET: Final = 500.0  # Bytes per second.
MEMORY_TARGET: Final = 110e6  # Bytes.
CPU_TARGET: Final = 0.1  # CPU seconds per minute.
# The machines take these roles in turn. The second and third download the project before the measurement.
ROLES: Final = ("empty", "module cache", "module and build cache", "seed with a bucket")
SWARMS: Final = ("own", "public", "both")
_MDNS_PORT: Final = 5353


@dataclass(frozen=True, slots=True)
class IdleNode:
    """What one idle node has used.

    - `cpu` is the CPU time of all its threads, in seconds per minute.
    - `written` is the bytes that it has written to disk per minute, as the kernel counts them.
    - `changed` lists the files and directories of its machine that were created, modified or deleted.
    """

    role: str
    cpu: float
    written: float
    changed: tuple[str, ...]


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
    nodes: tuple[IdleNode, ...]


def measure_idle(
    machines: Sequence[Machine], project: Project, base: Path, environ: Mapping[str, str], swarm: str, plan: LabPlan
) -> IdleResult:
    """Start each node once the previous one has joined, and measure them while they are idle.

    `swarm` is one of SWARMS: a team, the lab's isolated public swarm, or both. The upstream must be running.
    """
    joins: list[float] = []
    nodes: list[Child] = []
    roles = dict(zip(machines, itertools.cycle(ROLES)))
    with ExitStack() as stack:
        for machine, role in roles.items():
            start = time.monotonic()
            nodes.append(stack.enter_context(_start_node(machine, project, role, swarm)))
            nodes[-1].read_line("ready ")
            if machine is not machines[0]:
                _wait_known(machines[0], machine)
                joins.append(time.monotonic() - start)
        users = [machine for machine, role in roles.items() if "cache" in role]
        for download in download_all(users, project, [LOCAL_URL] * len(users)):
            if download.failure:
                raise BenchFailed(download.failure)
        wait_until(lambda: have_no_work(nodes, plan), WORK_TIMEOUT)
        time.sleep(plan.settle_delay)
        before = [interface_counters(machine) for machine in machines]
        files = [_change_times(machine.directory) for machine in machines]
        with capturing(machines[0].host, base / "frames", environ):
            first = [process_counters(node.pid) for node in nodes]
            time.sleep(plan.quiet_duration)
            last = [process_counters(node.pid) for node in nodes]
        after = [interface_counters(machine) for machine in machines]
        usages = [node.usage() for node in nodes]
        minutes, costs = plan.quiet_duration / 60, []
        for machine, old_files, old, new in zip(machines, files, first, last, strict=True):
            changed = tuple(sorted({name for name, _ in old_files ^ _change_times(machine.directory)}))
            costs.append(IdleNode(roles[machine], (new[0] - old[0]) / minutes, (new[1] - old[1]) / minutes, changed))
    rates = [
        [(b - a) / plan.quiet_duration for a, b in zip(old, new, strict=True)]
        for old, new in zip(before, after, strict=True)
    ]
    return IdleResult(
        tuple(joins),
        tuple(sent for sent, _ in rates),
        tuple(received for _, received in rates),
        {kind: count / plan.quiet_duration for kind, count in _count(base / "frames").items()},
        tuple(usage.resident for usage in usages if usage is not None),
        tuple(costs),
    )


def _start_node(machine: Machine, project: Project, role: str, swarm: str) -> Child:
    """Start a node with the default log level, and with a temporary directory that no other machine uses."""
    flags = [*common_flags(project), "--swarm", "public" if swarm == "public" else f"lab:{SECRET}"]
    (temporary := machine.directory / "tmp").mkdir()
    environ = {"P2PMODS_LOG": "info", "TMPDIR": str(temporary)}
    if swarm == "both":
        Memberships(public_choice=True).write(machine.data)
    if "build" in role:
        enable(machine.data, trimpath=False)
    if "seed" in role:
        (bucket := machine.directory / "bucket").mkdir()
        flags += ["--seed", "--bucket", bucket.as_uri()]
    if project.sumdb == PUBLIC_NAME:
        return machine.start_node(*flags, environ=environ)
    environ[PUBLIC_VARIABLE] = project.sumdb
    return machine.start_node(*flags, environ=environ, module="simulations.lab.public_sumdb_node")


def have_no_work(nodes: Sequence[Child], plan: LabPlan) -> bool:
    """Return whether each node uses less than half a second of CPU time while this function waits."""
    before = [process_counters(node.pid)[0] for node in nodes]
    time.sleep(plan.no_work_duration)
    return all(process_counters(node.pid)[0] < cpu + 0.5 for node, cpu in zip(nodes, before, strict=True))


def process_counters(pid: int) -> tuple[float, int]:
    """Return the CPU seconds that a process has used, and the bytes that it has written to disk."""
    cpu_clock = ~pid << 3 | 2  # The result of clock_getcpuclockid(3). It counts nanoseconds, and /proc only ticks.
    io = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text(encoding="ascii").splitlines())
    return time.clock_gettime(cpu_clock), int(io["write_bytes"])


def _change_times(directory: Path) -> set[tuple[str, int]]:
    return {(str(path.relative_to(directory)), path.lstat().st_ctime_ns) for path in directory.rglob("*")}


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


def node_table(found: IdleResult) -> list[tuple[str, ...]]:
    """Return the rows of the table of each node's CPU time and disk writes, starting with the header."""
    return [
        ("idle node", "CPU per minute", "target", "written per minute", "target", "changed files"),
        *(
            (node.role, f"{node.cpu:.3f} s", f"{CPU_TARGET} s", f"{node.written:.0f} B", "0 B", _few(node.changed))
            for node in found.nodes
        ),
    ]


def _few(names: Sequence[str]) -> str:
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "") or "none"
