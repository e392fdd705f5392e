"""A stand-in for SSH whose host fails."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path


def ssh_that_says(directory: Path, message: str) -> dict[str, str]:
    """Return the variables for an SSH that fails with `message`, and adds a line to `directory`/attempts."""
    log = directory / "attempts"
    log.touch()
    script = f"echo >> {shlex.quote(str(log))}; echo {shlex.quote(message)} >&2; exit 255"
    return {"GIT_SSH_COMMAND": f"sh -c {shlex.quote(script)} ssh"}
