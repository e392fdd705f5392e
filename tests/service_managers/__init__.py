"""Stand-ins for the service managers' commands. An account has one real manager, whatever its HOME is."""

from __future__ import annotations

from pathlib import Path

from tests.scripts import script

SYSTEMCTL = """#!{python}
import shlex, subprocess, sys
if "restart" in sys.argv:
    with open({unit!r}) as unit:
        [command] = [line for line in unit if line.startswith("ExecStart=")]
    quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    subprocess.Popen(shlex.split(command.removeprefix("ExecStart=").lstrip(":")), **quiet, start_new_session=True)
if "show" in sys.argv:
    print("MainPID=17\\nRestart=always")
"""


def disable_service_managers(programs: Path) -> None:
    """Put commands into `programs` that cannot reach systemd or launchd, so that nodes run in the background."""
    programs.mkdir(parents=True, exist_ok=True)
    for name in ("systemctl", "launchctl"):
        (programs / name).write_text("#!/bin/sh\nexit 1\n")
        (programs / name).chmod(0o700)


def fake_launchctl(programs: Path) -> Path:
    """Put a `launchctl` that runs one agent into `programs`, and return its path."""
    return _install(programs / "launchctl")


def fake_schtasks(programs: Path) -> Path:
    """Put a `schtasks` that runs tasks into `programs`, and return its path."""
    return _install(programs / "schtasks")


def _install(program: Path) -> Path:
    source = Path(__file__).with_name(f"{program.name}.py")
    return script(program, source.read_text("utf-8"))
