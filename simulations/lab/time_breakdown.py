"""Explains a storm's duration by sampling the uplink and the CPUs, which all of the lab's machines share."""

from __future__ import annotations

import os
import resource
import time
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from simulations.bench.process_usage import read_usage

if TYPE_CHECKING:
    from collections.abc import Sequence

SAMPLE_INTERVAL: Final = 0.1  # Seconds: ten of the kernel's CPU accounting ticks.
_BUSY_UPLINK: Final = 0.9  # The utilization above which the uplink is saturated. The rest goes to packet headers.


@dataclass(frozen=True, slots=True)
class TimeBreakdown:
    """Where the time went, in seconds.

    The first three fields add up to the duration. `uplink` is the time for which the uplink was busy. The remainder
    counts as `cpu` in proportion to the CPU utilization at that moment, and otherwise as `waiting`. A single busy
    thread leaves the other cores idle, so `waiting` is an upper bound.

    The other fields are the CPU time of the nodes, of the `go` commands, and of everything else: the upstream, the
    emulated network and unrelated programs.
    """

    uplink: float
    cpu: float
    waiting: float
    nodes: float
    go: float
    other: float

    @property
    def utilization(self) -> float:
        """The mean CPU utilization, from 0 to 1."""
        return (self.nodes + self.go + self.other) / (self.uplink + self.cpu + self.waiting) / _cores()


class _Sample(NamedTuple):
    at: float
    sent: int  # Bytes that the upstream's interface has sent.
    busy: float  # CPU seconds of the whole machine.


class Sampler:
    """Measures from its creation until `finish`. Call `sample` at least every SAMPLE_INTERVAL in between.

    `upstream` and `nodes` are process IDs. The `go` commands must be the only children that exit meanwhile.
    """

    def __init__(self, upstream: int, uplink_mbit: float, nodes: Sequence[int]) -> None:
        self._upstream = upstream
        self._rate = uplink_mbit * 1e6 / 8
        self._nodes = nodes
        self._before = self._cpu_times()
        self._samples = [self._read()]

    def sample(self) -> None:
        if time.monotonic() >= self._samples[-1].at + SAMPLE_INTERVAL:
            self._samples.append(self._read())

    def finish(self) -> TimeBreakdown:
        samples = [*self._samples, self._read()]
        uplink = cpu = 0.0
        for before, after in pairwise(samples):
            seconds = after.at - before.at
            sending = (after.sent - before.sent) / self._rate
            sending = seconds if sending >= _BUSY_UPLINK * seconds else sending
            uplink += sending
            cpu += (seconds - sending) * min(1.0, (after.busy - before.busy) / seconds / _cores())
        nodes, go = (now - then for now, then in zip(self._cpu_times(), self._before, strict=True))
        waiting = samples[-1].at - samples[0].at - uplink - cpu
        return TimeBreakdown(uplink, cpu, waiting, nodes, go, max(0, samples[-1].busy - samples[0].busy - nodes - go))

    def _cpu_times(self) -> tuple[float, float]:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        nodes = sum(usage.cpu for usage in map(read_usage, self._nodes) if usage is not None)
        return nodes, children.ru_utime + children.ru_stime

    def _read(self) -> _Sample:
        interfaces = Path(f"/proc/{self._upstream}/net/dev").read_text()
        sent = int(interfaces.partition("eth0:")[2].split()[8])
        user, nice, system, _idle, _iowait, *rest = map(int, Path("/proc/stat").read_text().split(maxsplit=9)[1:9])
        return _Sample(time.monotonic(), sent, (user + nice + system + sum(rest)) / os.sysconf("SC_CLK_TCK"))


def _cores() -> int:
    return os.cpu_count() or 1
