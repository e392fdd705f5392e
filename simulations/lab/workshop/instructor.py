"""The instructor's p2pmods commands, and the lines that they print for students."""

from __future__ import annotations

import re
import shlex
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed, Child
from simulations.bench.workspace import python
from simulations.lab.machines import PROCESS_TIMEOUT, wait_until
from simulations.lab.workshop.course import Step

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from simulations.lab.workstation import Workstation

_START_TIMEOUT: Final = 300.0  # Seconds.
_SHARE_LINE: Final = re.compile(r"^ {4}(\S.*)\n", re.MULTILINE)
_DRIVE_LINE: Final = re.compile(r"\bexport [A-Z]+=.*")


def run_in_course(laptop: Workstation, *arguments: str) -> str:
    """Run p2pmods in the course's repository, and stop its node. Return the output if it failed, and otherwise ""."""
    command = shlex.join(python("-m", "p2pmods", *arguments))
    done = laptop.shell(command, laptop.directory / "course", check=False)
    with laptop.transcript.open("a") as file:
        file.write(f"{laptop.name}$ p2pmods {shlex.join(arguments)}\n{done.stdout}\n")
    laptop.p2pmods("stop", check=False)
    return f"exit status {done.returncode}: {done.stdout.strip()[-1500:]}" if done.returncode else ""


def drive_line(drive: Path) -> Step:
    """Return the step that the drive's instructions give for bash."""
    instructions = drive / "HOW-TO-BUILD.txt"
    found = _DRIVE_LINE.search(instructions.read_text()) if instructions.exists() else None
    if found is None:
        raise BenchFailed(f"the drive has no {instructions.name} with a line for bash")
    return Step(str(drive), found[0])


@contextmanager
def sharing(laptop: Workstation, screen: Path) -> Iterator[Step]:
    """Run `p2pmods share` with its output in `screen`, and yield the step that it gives to students."""
    screen.touch()
    command = laptop.host.command("sh", "-c", 'exec "$@" >"$0" 2>&1', str(screen), *python("-m", "p2pmods", "share"))
    with Child(command, directory=laptop.directory, environ=laptop.settings(), deadline=PROCESS_TIMEOUT) as share:
        wait_until(lambda: bool(_SHARE_LINE.search(screen.read_text())) or share.usage() is None, _START_TIMEOUT)
        lines = _SHARE_LINE.findall(screen.read_text())
        if len(lines) != 1:
            raise BenchFailed(f"`p2pmods share` did not print exactly one indented line: {screen.read_text()}")
        yield Step(".", lines[0])
    laptop.p2pmods("stop", check=False)
