"""What the sandbox looks like from the inside, and the check that a process is in it."""

from __future__ import annotations

import os
import socket
from pathlib import Path
from typing import Final

TEMPORARY: Final = Path("/tmp")
EMPTIED: Final = (TEMPORARY, Path("/dev/shm"), Path("/run"))  # Each run gets new ones, without the machine's sockets.
HOME: Final = TEMPORARY / "sandbox-home"  # It keeps caches from run to run.
PLAN: Final = HOME / "plan.json"
RUNS: Final = HOME / "runs.jsonl"


def mount_points() -> set[Path]:
    lines = Path("/proc/self/mounts").read_text("utf-8").splitlines()
    return {Path(line.split()[1].encode().decode("unicode_escape")) for line in lines}


def find_openings() -> list[str]:
    """Return the ways in which this process could affect the machine."""
    openings = [f"the network interface {name}" for _, name in socket.if_nameindex() if name != "lo"]
    if os.geteuid() == 0:
        openings.append("the rights of root")
    reachable = filter(os.path.exists, mount_points() - {*EMPTIED, HOME})
    writable = (path for path in reachable if not os.statvfs(path).f_flag & os.ST_RDONLY)
    return openings + [f"the writable file system {path}" for path in sorted(writable)]
