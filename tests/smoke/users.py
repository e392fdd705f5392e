"""The two users of the smoke test. They run each command in a new process, and connect only over loopback."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gocmd.run_go import find_go
from tests.mac import python_path
from tests.ports import free_port
from tests.scripts import script
from tests.service_managers import disable_service_managers, fake_schtasks

if TYPE_CHECKING:
    from pathlib import Path

    from tests.cli.sandbox import Sandbox

COMMAND_TIMEOUT: Final = 180.0  # seconds
UNREACHABLE_PROXY: Final = "http://127.0.0.1:9"
IGNORED_VARIABLES: Final = re.compile(r"CI|GO(?!ROOT$)[A-Z0-9]+|(?i:\w+_PROXY)")


class SmokeFailure(Exception):
    """A step of the smoke test has failed."""


@dataclass(frozen=True)
class User:
    """Someone who runs commands in `project`. A command that fails raises SmokeFailure."""

    name: str
    env: dict[str, str]
    project: Path

    def p2pmods(self, *arguments: str) -> str:
        return self._run("p2pmods", [sys.executable, "-m", "p2pmods"], arguments)

    def go(self, *arguments: str) -> str:
        return self._run("go", [str(find_go(self.env) or "go")], arguments)

    def _run(self, name: str, program: list[str], arguments: tuple[str, ...]) -> str:
        line = " ".join([name, *arguments])
        print(f"{self.name}$ {line}", flush=True)
        try:
            done = subprocess.run(
                [*program, *arguments],
                env=self.env,
                cwd=self.project,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                timeout=COMMAND_TIMEOUT,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise SmokeFailure(f"cannot run `{line}`: {error}") from error
        print(done.stdout + done.stderr, flush=True)
        if done.returncode:
            raise SmokeFailure(f"`{line}` exited with status {done.returncode}")
        return done.stdout


def make_founder(sandbox: Sandbox, project: Path) -> User:
    """Return the current user, with the real service manager, data directory and Go settings."""
    return User("founder", _environment(sandbox, "founder"), project)


def make_teammate(sandbox: Sandbox, project: Path) -> User:
    """Return a user with a temporary home directory, who cannot reach the founder's service manager."""
    home = sandbox.home / "teammate"
    programs = home / "bin"
    if os.name == "nt":
        fake_schtasks(programs)
    else:
        disable_service_managers(programs)
        script(programs / "loginctl", "sys.exit(1)")
    env = {name: text for name, text in _environment(sandbox, "teammate").items() if not name.startswith("XDG_")}
    env |= dict.fromkeys(("HOME", "USERPROFILE"), str(home))
    env |= dict.fromkeys(("APPDATA", "LOCALAPPDATA", "WIN_PD_OVERRIDE_LOCAL_APPDATA"), str(home / "appdata"))
    env["GOENV"] = str(home / "goenv")
    env["PATH"] = f"{programs}{os.pathsep}{env['PATH']}"
    return User("teammate", env, project)


def _environment(sandbox: Sandbox, user: str) -> dict[str, str]:
    inherited = {name: text for name, text in os.environ.items() if not IGNORED_VARIABLES.fullmatch(name)}
    return inherited | {
        "PYTHONPATH": python_path(),
        "P2PMODS_NAME": user,
        "P2PMODS_UPSTREAM": sandbox.upstream.url,
        "P2PMODS_LISTEN": _free_address(),
        "P2PMODS_PEER_LISTEN": _free_address(),
        "P2PMODS_MDNS": "off",
        "P2PMODS_REPLICATE": "off",  # The teammate must have nothing cached when the outage begins.
        "GOSUMDB": sandbox.log.verifier_key,
        "GOPATH": str(sandbox.home / user / "go"),
        "GOMODCACHE": str(sandbox.home / user / "modules"),
        "GOCACHE": str(sandbox.home / user / "go-build"),
        "GOFLAGS": "-modcacherw",
        "GOTOOLCHAIN": "local",
        "GOWORK": "off",
        "HTTP_PROXY": UNREACHABLE_PROXY,
        "HTTPS_PROXY": UNREACHABLE_PROXY,
    }


def _free_address() -> str:
    return f"127.0.0.1:{free_port()}"
