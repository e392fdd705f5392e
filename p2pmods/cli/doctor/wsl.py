"""Detect WSL 2's default network, in which other machines can neither find nor reach the node."""

from __future__ import annotations

import os
import platform
import subprocess
from typing import Final

from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest

TIMEOUT: Final = 5.0  # seconds


def nat_problem() -> Problem | None:
    """Return the problem if this system is behind WSL's NAT, or else None."""
    is_wsl2_kernel = "microsoft-standard" in platform.release()
    if not is_wsl2_kernel and "WSL_DISTRO_NAME" not in os.environ:
        return None
    try:
        command = ["wslinfo", "--networking-mode"]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT, check=True)
        is_behind_nat = done.stdout.strip() == b"nat"
    except (OSError, subprocess.SubprocessError):  # Releases without `wslinfo` have no mirrored mode either.
        is_behind_nat = is_wsl2_kernel
    if not is_behind_nat:
        return None
    return Problem(
        "teammates cannot connect to this machine, because it is behind WSL's NAT",
        f"connect to one of them with `{suggest('team invite --address TEAMMATE_IP')}`, "
        "or switch WSL to mirrored networking",
    )
