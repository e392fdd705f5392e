"""The users of the smoke test, who run each command in a new process, and the module proxy that serves them."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import threading
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.go.gocmd.run_go import find_go
from simulations.ports import free_port
from tests.mac import IS_SIMULATED, SITE, python_path
from tests.scripts import script
from tests.service_managers import disable_service_managers, fake_schtasks
from tests.smoke.report import SmokeFailure

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion
    from simulations.fake_upstream import FakeUpstream
    from tests.cli.sandbox import Sandbox

COMMAND_TIMEOUT: Final = 180.0  # seconds
UNREACHABLE_PROXY: Final = "http://127.0.0.1:9"
IGNORED_VARIABLES: Final = re.compile(r"CI|GO(?!ROOT$)[A-Z0-9]+|GIT_\w+|SSL_CERT_\w+|(?i:\w+_PROXY)")


@dataclass(frozen=True)
class User:
    """Someone who runs commands in `directory`, with `program` as their p2pmods. A failure raises SmokeFailure."""

    name: str
    env: dict[str, str]
    directory: Path
    program: tuple[str, ...] = (sys.executable, "-m", "p2pmods")

    def having(self, **variables: str) -> User:
        return replace(self, env=self.env | variables)

    def working_in(self, directory: Path) -> User:
        return replace(self, directory=directory)

    def with_installation(self, python: Path) -> User:
        """Return this user with the p2pmods that is installed for `python`, instead of the checkout."""
        return self.with_program(str(python), "-m", "p2pmods")

    def with_program(self, *program: str) -> User:
        return replace(self, program=program).having(PYTHONPATH=str(SITE) if IS_SIMULATED else "")

    def p2pmods(self, *arguments: str) -> str:
        return _output_of(f"p2pmods {arguments[0]}", self.try_p2pmods(*arguments))

    def try_p2pmods(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command that may fail."""
        return self._run("p2pmods", list(self.program), arguments)

    def go(self, *arguments: str) -> str:
        return _output_of(f"go {arguments[0]}", self._run("go", [str(find_go(self.env) or "go")], arguments))

    def git(self, *arguments: str) -> str:
        return _output_of(f"git {arguments[0]}", self._run("git", ["git"], arguments))

    def query(self, *arguments: str) -> Any:
        """Return the JSON of a command, whose exit status may only say that something needs attention."""
        done = self.try_p2pmods(*arguments, "--json")
        return json.loads(done.stdout or _output_of(f"p2pmods {arguments[0]}", done))

    def expect_source(self, module: ModuleVersion, kind: str) -> None:
        """Fail unless the node got the module's zip from this kind of source. `go` can succeed without the node."""
        files = self.query("why", str(module)).get("files", [])
        found = next((file["source"]["kind"] for file in files if file["name"] == "zip"), "none")
        if found != kind:
            raise SmokeFailure(f'the source of the {self.name}\'s zip is "{found}" instead of "{kind}"')

    def _run(self, name: str, program: list[str], arguments: tuple[str, ...]) -> subprocess.CompletedProcess[str]:
        print(f"{self.name}$", name, *arguments, flush=True)
        try:
            done = subprocess.run(
                [*program, *arguments],
                env=self.env,
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                timeout=COMMAND_TIMEOUT,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise SmokeFailure(f"`{name} {arguments[0]}` timed out after {COMMAND_TIMEOUT:.0f} s") from error
        except OSError as error:
            raise SmokeFailure(f"cannot run `{name}`: {error.strerror}") from error
        print(done.stderr if "--json" in arguments else done.stdout + done.stderr, flush=True)
        return done


def _output_of(command: str, done: subprocess.CompletedProcess[str]) -> str:
    if done.returncode == 0:
        return done.stdout
    # Standard output may have an invite, so it stays out of the report.
    errors = [line for line in done.stderr.splitlines() if line.strip() and "hint:" not in line]
    raise SmokeFailure(": ".join([f"`{command}` exited with status {done.returncode}", *errors[-2:]]))


def make_founder(sandbox: Sandbox) -> User:
    """Return the current user, with the real service manager, data directory and Go settings."""
    return User("founder", _environment(sandbox, "founder"), sandbox.home)


def make_guest(sandbox: Sandbox, name: str) -> User:
    """Return a user with a temporary home directory, who cannot reach the founder's service manager."""
    home = sandbox.home / name
    programs = home / "bin"
    if os.name == "nt":
        fake_schtasks(programs)
    else:
        disable_service_managers(programs)
        script(programs / "loginctl", "sys.exit(1)")
    env = {key: text for key, text in _environment(sandbox, name).items() if not key.startswith("XDG_")}
    env |= dict.fromkeys(("HOME", "USERPROFILE"), str(home))
    env |= dict.fromkeys(("APPDATA", "LOCALAPPDATA", "WIN_PD_OVERRIDE_LOCAL_APPDATA"), str(home / "appdata"))
    env["GOENV"] = str(home / "goenv")
    env["PATH"] = f"{programs}{os.pathsep}{env['PATH']}"
    return User(name, env, sandbox.home)


def _environment(sandbox: Sandbox, user: str) -> dict[str, str]:
    inherited = {name: text for name, text in os.environ.items() if not IGNORED_VARIABLES.fullmatch(name)}
    return inherited | {
        "PYTHONPATH": python_path(),
        "P2PMODS_NAME": user,
        "P2PMODS_UPSTREAM": sandbox.upstream.url,
        "P2PMODS_LISTEN": _free_address(),
        "P2PMODS_PEER_LISTEN": _free_address(),
        "P2PMODS_MDNS": "off",
        "P2PMODS_METERED": "no",  # A node on a phone's hotspot would not upload.
        "P2PMODS_REPLICATE": "off",  # The teammate must have nothing cached when the outage begins.
        "GOSUMDB": sandbox.log.verifier_key,
        "GOPATH": str(sandbox.home / user / "go"),
        "GOMODCACHE": str(sandbox.home / user / "modules"),
        "GOCACHE": str(sandbox.home / user / "go-build"),
        "GOFLAGS": "-modcacherw",
        "GOTOOLCHAIN": "local",
        "GOWORK": "off",
        "GIT_ALLOW_PROTOCOL": "https:file",
        "GIT_SSH_COMMAND": "false",  # Unlike the previous variable, this one reaches the service.
        "HTTP_PROXY": UNREACHABLE_PROXY,
        "HTTPS_PROXY": UNREACHABLE_PROXY,
    }


def _free_address() -> str:
    return f"127.0.0.1:{free_port()}"


@contextmanager
def serving(upstream: FakeUpstream) -> Iterator[None]:
    started = threading.Event()
    finished = threading.Event()

    async def serve() -> None:
        async with upstream.running():
            started.set()
            await trio.to_thread.run_sync(finished.wait)

    thread = threading.Thread(target=trio.run, args=[serve], daemon=True)
    thread.start()
    try:
        if not started.wait(30):
            raise SmokeFailure("the fake upstream did not start")
        yield
    finally:
        finished.set()
        thread.join()
