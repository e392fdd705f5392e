"""The real machine: the programs that the test needs there, and how it runs them."""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
from pathlib import Path
from typing import Final

from simulations.bench.children import BenchFailed

_PACKAGES: Final = {
    "curl": "curl",
    "git": "git",
    "ip": "iproute2",
    "mke2fs": "e2fsprogs",
    "mmdebstrap": "mmdebstrap",
    "qemu-system-x86_64": "qemu-system-x86",
    "ssh": "openssh-client",
}
_COMMAND_TIMEOUT: Final = 3600.0  # Seconds. The longest command installs Debian.
_MAX_ERROR_LENGTH: Final = 2000


def install_requirements() -> None:
    """Install the Debian packages that are missing. Raises BenchFailed if the test cannot run on this machine."""
    if not Path("/etc/debian_version").exists() or platform.machine() != "x86_64" or os.geteuid() != 0:
        raise BenchFailed("this test needs root on Debian for x86-64")
    for program in ("go", "micromamba"):
        if shutil.which(program) is None:
            raise BenchFailed(f"this test needs `{program}` on PATH")
    missing = [package for program, package in _PACKAGES.items() if shutil.which(program) is None]
    if missing:
        run("apt-get", "update")
        run("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "-y", "--no-install-recommends", *missing)


def run(*arguments: str | Path) -> str:
    """Run a command, and return its standard output. Raises BenchFailed if it fails."""
    try:
        done = subprocess.run(
            arguments, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=_COMMAND_TIMEOUT, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise BenchFailed(f"{arguments[0]}: {error}") from error
    if done.returncode:
        output = (done.stdout + done.stderr).strip()[-_MAX_ERROR_LENGTH:]
        raise BenchFailed(f"{' '.join(map(str, arguments))}: {output}")
    return done.stdout
