"""Plays a history on both laptops, and finds the differences that break a promise."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

import trio

from simulations.go_settings.laptop import CommandFailed, Laptop
from simulations.go_settings.servers import Servers

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

P2PMODS: Final = Path(os.environ.get("P2PMODS") or Path(sys.executable).with_name("p2pmods")).absolute()
PAUSE_DURATION: Final = 40  # seconds on the node's clock after each step; it checks the projects every 15
HISTORY_TIMEOUT: Final = 280


@dataclass(slots=True)
class Outcome:
    """The requests with private paths during each step, and the output of each failed step by its index.

    `needed` has each server and private path of a download with the project's settings and an empty cache.
    """

    requests: list[dict[tuple[str, str], str]] = field(default_factory=list)
    needed: set[tuple[str, str]] = field(default_factory=set)
    failures: dict[int, str] = field(default_factory=dict)


@asynccontextmanager
async def open_laptop(p2pmods: Path | None) -> AsyncIterator[tuple[Laptop, Servers]]:
    """Yield a new laptop with servers of its own."""
    with TemporaryDirectory() as root, trio.fail_after(HISTORY_TIMEOUT):
        servers = Servers(Path(root))
        async with trio.open_nursery() as nursery:
            for server in servers.http.values():
                await nursery.start(server.serve)
            async with aclosing(Laptop(Path(root, "home"), servers, _goroot(), p2pmods)) as laptop:
                yield laptop, servers
            nursery.cancel_scope.cancel()


async def find_faults(history: Sequence[str]) -> dict[str, str]:
    """Return each kind of fault that p2pmods adds to this history, with its first example."""
    expected = await _play(history, None)
    actual = await _play(history, P2PMODS)
    faults: dict[str, str] = {}
    allowed = set(expected.needed)
    for index, step in enumerate(history):
        allowed.update(expected.requests[index])  # What `go` itself has sent so far is no longer a secret.
        for (server, path), request in actual.requests[index].items():
            if (server, path) not in allowed:
                faults.setdefault(f"leak to {server}", f"{request} at step {index + 1} ({step})")
        if index in actual.failures and index not in expected.failures:
            faults.setdefault(f"{step} fails", actual.failures[index])
    return faults


async def _play(history: Sequence[str], p2pmods: Path | None) -> Outcome:
    outcome = Outcome()
    async with open_laptop(p2pmods) as (laptop, servers):
        for index, step in enumerate(history):
            try:
                await laptop.play(step, history)
            except CommandFailed as error:
                outcome.failures[index] = str(error)
            await laptop.pass_time(PAUSE_DURATION)
            outcome.requests.append(servers.take_private_paths())
        if p2pmods is None:
            with suppress(CommandFailed):
                await laptop.download_everything()
            outcome.needed = set(servers.take_private_paths())
    return outcome


def _goroot() -> Path:
    path = f"{os.environ['PATH']}:{Path(sys.executable).parent}"
    return Path(subprocess.check_output(["go", "env", "GOROOT"], env=os.environ | {"PATH": path}, text=True).strip())
