"""Run commands in a real shell, as a student who has only `go`."""

from __future__ import annotations

import json
import os
import shutil
from typing import TYPE_CHECKING

import pytest
import trio

if TYPE_CHECKING:
    from pathlib import Path

SHELLS = {"sh": [], "bash": [], "zsh": ["-f"], "fish": ["--no-config"], "pwsh": ["-NoProfile"]}


class Student:
    """A home directory with a space in its name. `saved` are the settings of `go env -w`."""

    def __init__(self, directory: Path, shell: str = "sh", **saved: str) -> None:
        if shutil.which(shell) is None:
            pytest.skip(f"{shell} is not installed")
        self.shell = shell
        self.home = directory / "José Smith"
        self.home.mkdir()
        self.env_file = self.home / "env"
        settings = {"GOPROXY": "off", "GOTOOLCHAIN": "auto", "GOFLAGS": "-modcacherw", **saved}
        self.env_file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        self.env = {
            "HOME": str(self.home),
            "GOENV": str(self.env_file),
            "PATH": os.environ["PATH"],
            "LANG": "C.UTF-8",
            "POWERSHELL_TELEMETRY_OPTOUT": "1",
            "POWERSHELL_UPDATECHECK": "Off",
        }

    async def run(self, *lines: str, cwd: Path | None = None) -> str:
        """Run `lines` in a new terminal, and return their output. The last one must succeed."""
        command = [self.shell, *SHELLS[self.shell], "-c", "\n".join(lines)]
        done = await trio.run_process(
            command, cwd=cwd or self.home, env=self.env, capture_stdout=True, capture_stderr=True, check=False
        )
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.decode()

    async def settings(self, *lines: str) -> dict[str, str]:
        """Return Go's settings after `lines`."""
        return dict(json.loads(await self.run(*lines, "go env -C / -json")))
