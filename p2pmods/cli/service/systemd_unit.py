"""Which systemd service runs a process, and whether it starts it again."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path

from p2pmods.system.onefile import started_process


@dataclass(frozen=True, slots=True)
class Unit:
    """`control`: the command that governs it, `systemctl` or `systemctl --user`."""

    name: str
    control: str
    restart: str

    @property
    def restarts(self) -> bool:
        """Whether systemd starts the process again after it ended by itself."""
        return self.restart in ("always", "on-success")

    @property
    def what_follows(self) -> str:
        """What happens after the process ended by itself."""
        if self.restarts:
            return (
                f"systemd will restart it in a moment.\nhint: keep it stopped with `{self.control} stop {self.name}`"
            )
        return f"hint: start it again with `{self.control} start {self.name}`"


def unit_of(pid: int, proc: Path = Path("/proc")) -> Unit | None:
    """None for a process that no service has as its main one, such as a command in a terminal."""
    try:
        groups = (proc / str(pid) / "cgroup").read_text()
    except OSError:
        return None  # not on Linux, or not here
    for line in groups.splitlines():
        parts = line.split(":", 2)[-1].split("/")
        if not parts[-1].endswith(".service"):
            continue
        is_users = any(part.startswith("user@") for part in parts[:-1])
        control = ["systemctl", *(["--user"] if is_users else [])]
        asked = [*control, "show", "--property=MainPID", "--property=Restart", parts[-1]]
        try:
            said = subprocess.run(asked, capture_output=True, text=True, check=False, timeout=10).stdout
        except (OSError, subprocess.TimeoutExpired):
            return None
        facts = dict(line.split("=", 1) for line in said.splitlines() if "=" in line)
        if facts.get("MainPID") == str(started_process(pid, proc)):
            return Unit(parts[-1], " ".join(control), facts.get("Restart", "no"))
    return None
