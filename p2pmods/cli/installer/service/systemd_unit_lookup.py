"""Find out which systemd service runs a process, and whether systemd would restart it."""

from __future__ import annotations

import re
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from p2pmods.base.errors import UserError, printable
from p2pmods.base.system.files import read_regular
from p2pmods.base.system.onefile import launcher_pid
from p2pmods.config.state.data_directory import read_node_json
from p2pmods.store.datadir.lifecycle import is_locked

SYSTEM_UNITS: Final = Path("/etc/systemd/system")
MAX_UNIT_SIZE: Final = 64 << 10  # bytes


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

    def command(self, action: str) -> str:
        """Return the command that a user types for an action such as `restart`."""
        return f"{'' if self.is_user_unit else 'sudo '}{self.control} {action} {printable(self.name)}"

    @property
    def restarts(self) -> bool:
        """Whether systemd restarts the process after a clean exit."""
        return self.restart in ("always", "on-success")


def restart_unit(unit: SystemdUnit) -> None:
    """Restart `unit`, and wait until its old process has exited. Raises UserError."""
    command = [*unit.control.split(), "--no-ask-password", "restart", unit.name]
    result = subprocess.run(command, capture_output=True, text=True, check=False)  # systemd limits the wait.
    if result.returncode:
        raise UserError(
            f"cannot restart {printable(unit.name)}: {printable(result.stderr.strip(), 500)}\n"
            f"hint: run `{unit.command('restart')}`"
        )


def running_unit(data: Path) -> SystemdUnit | None:
    """Return the service that is running the node of `data`, without asking that node."""
    with suppress(UserError):
        pid = read_node_json(data, lambda fields: int(fields["pid"]))
        # After a crash and a reboot, that PID may belong to any service.
        if pid and is_locked(data):
            return find_systemd_unit(pid)
    return None


def unit_of(data: Path) -> SystemdUnit | None:
    """Return the service that runs the node of `data` or, failing that, a system unit that runs `up` on `data`."""
    if unit := running_unit(data):
        return unit
    setting = re.compile(rf"""(?m)^[^#;\n]*(P2PMODS_DATA=|--data[= ])["']?{re.escape(str(data))}/?(["'\s]|$)""")
    for file in sorted(SYSTEM_UNITS.glob("*.service")):
        with suppress(OSError):
            text = read_regular(file, MAX_UNIT_SIZE).decode("utf-8", "replace")
            if setting.search(text) and re.search(r"(?m)^\s*ExecStart=.* up\b", text):
                return SystemdUnit(file.name, "systemctl", "")
    return None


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
