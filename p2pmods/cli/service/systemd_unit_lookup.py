"""Find out which systemd service runs a process, and whether systemd would restart it."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path

from p2pmods.errors import UserError, printable
from p2pmods.system.onefile import launcher_pid


@dataclass(frozen=True, slots=True)
class SystemdUnit:
    """A systemd service unit.

    `control` is the command that manages it, `systemctl` or `systemctl --user`, and `restart` is its Restart=
    setting.
    """

    name: str
    control: str
    restart: str

    @property
    def is_user_unit(self) -> bool:
        return self.control.endswith("--user")

    @property
    def restarts(self) -> bool:
        """Whether systemd restarts the process after a clean exit."""
        return self.restart in ("always", "on-success")

    @property
    def after_stop_message(self) -> str:
        """The message that tells the user what happens after the process has been stopped."""
        if self.restarts:
            return (
                f"systemd will restart it in a moment.\nhint: keep it stopped with `{self.control} stop {self.name}`"
            )
        return f"hint: start it again with `{self.control} start {self.name}`"


def restart_unit(unit: SystemdUnit) -> None:
    """Restart `unit`, and wait until its old process has exited. Raises UserError."""
    command = [*unit.control.split(), "--no-ask-password", "restart", unit.name]
    result = subprocess.run(command, capture_output=True, text=True, check=False)  # systemd limits the wait.
    if result.returncode:
        raise UserError(
            f"cannot restart {printable(unit.name)}: {printable(result.stderr.strip(), 500)}\n"
            f"hint: run `{'' if unit.is_user_unit else 'sudo '}{unit.control} restart {printable(unit.name)}`"
        )


def find_systemd_unit(pid: int, proc: Path = Path("/proc")) -> SystemdUnit | None:
    """Return the service whose main process is `pid`, or None if there is none, as for a command in a terminal."""
    try:
        groups = (proc / str(pid) / "cgroup").read_text()
    except OSError:
        return None  # Not Linux, or no such process.
    for line in groups.splitlines():
        parts = line.split(":", 2)[-1].split("/")
        if not parts[-1].endswith(".service"):
            continue
        is_user_unit = any(part.startswith("user@") for part in parts[:-1])
        control = ["systemctl", *(["--user"] if is_user_unit else [])]
        command = [*control, "show", "--property=MainPID", "--property=Restart", parts[-1]]
        try:
            output = subprocess.run(command, capture_output=True, text=True, check=False, timeout=10).stdout
        except (OSError, subprocess.TimeoutExpired):
            return None
        properties = dict(line.split("=", 1) for line in output.splitlines() if "=" in line)
        if properties.get("MainPID") == str(launcher_pid(pid, proc)):
            return SystemdUnit(parts[-1], " ".join(control), properties.get("Restart", "no"))
    return None
