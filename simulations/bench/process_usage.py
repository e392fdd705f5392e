"""A process's CPU time and resident memory, read from /proc on Linux."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class ProcessUsage:
    """CPU seconds of all threads since the process started, and its current and peak resident memory in bytes."""

    cpu: float
    resident: int
    peak: int
    children_cpu: float  # CPU seconds of the children that it has waited for.


def read_usage(pid: int) -> ProcessUsage | None:
    """Return the usage of a process, or None if there is no /proc or the process is gone."""
    directory = Path("/proc") / str(pid)
    try:
        stat = (directory / "stat").read_text(encoding="utf-8", errors="replace")
        status = (directory / "status").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    return parse_usage(stat, status, os.sysconf("SC_CLK_TCK"))


def parse_usage(stat: str, status: str, ticks_per_second: int) -> ProcessUsage | None:
    """Parse the text of /proc/PID/stat and /proc/PID/status. Return None for a zombie, which has no memory."""
    after_name = stat.rpartition(")")[2].split()  # The name may contain spaces and parentheses.
    user, system, *children = map(int, after_name[11:15])  # Fields 14 to 17 in proc(5).
    sizes = dict(line.split(":", 1) for line in status.splitlines() if ":" in line)
    if "VmRSS" not in sizes or "VmHWM" not in sizes:
        return None
    resident, peak = (int(sizes[name].split()[0]) * 1024 for name in ("VmRSS", "VmHWM"))
    return ProcessUsage((user + system) / ticks_per_second, resident, peak, sum(children) / ticks_per_second)
