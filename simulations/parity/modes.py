"""A case's commands, run in one of the ways in which go comes to its modules."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from simulations.bench.children import BenchFailed, Child
from simulations.bench.workspace import ROOT, python
from simulations.parity.world import ParityWorld

if TYPE_CHECKING:
    import trustme

DEADLINE: Final = 300.0  # seconds for one command
_KEPT: Final = ("LANG", "TMPDIR", "SYSTEMROOT")
_PROXY: Final = re.compile(r"http://127\.0\.0\.1:[0-9]+(/[0-9a-f]{32})?")

_ports: Final = count(20_000)  # of nodes; below those that the system hands out

Step = str | Callable[[ParityWorld], None]


@dataclass(frozen=True, slots=True, eq=False)
class ParityCase:
    """`steps` are shell commands in the project's directory, and what happens to the world between them.

    `go` is what go's env file says, `shell` are variables of the shell, `files` lie in the home directory. What is in
    braces in all of them is filled in: see World.fill_in. What is `denied` to go alone must fail everywhere.
    """

    name: str
    steps: tuple[Step, ...]
    go: Mapping[str, str] = field(default_factory=dict)
    shell: Mapping[str, str] = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict)
    alone: str = ""  # what go alone does instead of the last step
    slow: bool = False
    denied: bool = False


@dataclass(frozen=True, slots=True)
class Way:
    """`prefix` stands before every command; `setup` are the arguments with which the node is put in front of go."""

    name: str
    prefix: tuple[str, ...] = ()
    setup: tuple[str, ...] = ()
    is_goproxy: bool = False  # the variable GOPROXY names the node


ALONE: Final = Way("go alone")
WAYS: Final = (
    ALONE,
    Way("run", prefix=(*python("-m", "p2pmods"), "run", "--")),
    Way("setup", setup=("setup",)),
    Way("setup --strict", setup=("setup", "--strict")),
    Way("GOPROXY=node", is_goproxy=True),
)


@dataclass(frozen=True, slots=True)
class Result:
    """Of the last command: exit status, standard output, and the end of what it complained of."""

    status: int
    output: str
    complaint: str
    seconds: float


async def try_case(case: ParityCase, way: Way, home: Path, authority: trustme.CA) -> Result:
    """In a world of its own below `home`, with nothing in any cache."""
    world = ParityWorld(home, authority)
    async with world.running():
        try:
            return await trio.to_thread.run_sync(_run, case, way, world)
        except BenchFailed as error:
            return Result(1, "", str(error), 0)


def _run(case: ParityCase, way: Way, world: ParityWorld) -> Result:
    environ = _environ(case, world, port := next(_ports))
    for name, text in case.files.items():
        file = world.home / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(world.fill_in(text))
        file.chmod(0o700)
    outcome = Result(0, "", "", 0)
    with ExitStack() as stack:
        if way.setup:
            _command([*python("-m", "p2pmods"), *way.setup], world.project, environ)
        if way.setup or way.is_goproxy:
            up = python("-m", "p2pmods", "up")
            node = Child(up, directory=world.home, environ=environ, deadline=2 * DEADLINE)
            stack.enter_context(node).read_line("ready ")
        if way.is_goproxy:
            environ["GOPROXY"] = f"http://127.0.0.1:{port}"
        for step in (*case.steps[:-1], case.alone) if case.alone and way is ALONE else case.steps:
            if isinstance(step, str):
                outcome = _command([*way.prefix, "sh", "-c", world.fill_in(step)], world.project, environ)
            else:
                trio.from_thread.run_sync(step, world)
    return outcome


def _environ(case: ParityCase, world: ParityWorld, port: int) -> dict[str, str]:
    """A shell that knows nothing of whoever runs this; go's settings are where `go env -w` puts them."""
    settings = {"GOPROXY": "{proxy}", "GOSUMDB": "{sumdb}", "GOTELEMETRY": "off", "GOVCS": "*:off", **case.go}
    file = world.home / ".config" / "go" / "env"
    file.parent.mkdir(parents=True)
    file.write_text("".join(f"{name}={world.fill_in(value)}\n" for name, value in settings.items()))
    trusted = str(world.home / "certificates" / "authority.pem")
    environ = {
        **{name: os.environ[name] for name in _KEPT if name in os.environ},
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "HOME": str(world.home),
        "SSL_CERT_FILE": trusted,
        "GIT_SSL_CAINFO": trusted,
        "PYTHONPATH": str(ROOT),
        "GOTOOLCHAIN": "local",
        "P2PMODS_LISTEN": f"127.0.0.1:{port}",
        "P2PMODS_MESH": "off",
        **{name: world.fill_in(value) for name, value in case.shell.items()},
    }
    return {name: value for name, value in environ.items() if value}


def _command(command: list[str], directory: Path, environ: Mapping[str, str]) -> Result:
    started = time.monotonic()
    try:
        done = subprocess.run(
            command,
            cwd=directory,
            env=dict(environ),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return Result(124, "", f"timed out after {DEADLINE:.0f} s", DEADLINE)
    return Result(done.returncode, _PROXY.sub("PROXY", done.stdout), done.stderr, time.monotonic() - started)
