"""The servers, the project and the laptops of one run."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

import trio

from simulations.go_settings import node_clock
from simulations.go_settings.laptop import Laptop
from simulations.go_settings.project import Layout, Project
from simulations.go_settings.servers import Servers
from simulations.internal_errors import fail_on_internal_errors

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

P2PMODS: Final = Path(os.environ.get("P2PMODS") or Path(sys.executable).with_name("p2pmods")).absolute()
PAUSE_DURATION: Final = 40  # seconds on the nodes' clocks; they check the projects every 15
HISTORY_TIMEOUT: Final = 280


class Office:
    """Use `open_office`, which runs the servers and stops the nodes."""

    def __init__(self, root: Path, layout: Layout) -> None:
        self.servers = Servers(root)
        self.project = Project(layout, self.servers)
        self.laptops: list[Laptop] = []
        self._root = root

    def add_laptop(self, name: str, p2pmods: Path | None = P2PMODS) -> Laptop:
        self.laptops.append(Laptop(self._root / name, self.servers, self.project, _goroot(), p2pmods))
        return self.laptops[-1]

    async def pause(self, seconds: int = PAUSE_DURATION) -> None:
        """Let all nodes do the background work of this many seconds."""
        await node_clock.advance([pid for laptop in self.laptops for pid in laptop.node_pids], seconds)


@asynccontextmanager
async def open_office(layout: Layout) -> AsyncIterator[Office]:
    with fail_on_internal_errors(), TemporaryDirectory() as root, trio.fail_after(HISTORY_TIMEOUT):
        office = Office(Path(root), layout)
        async with trio.open_nursery() as nursery:
            for server in office.servers.http.values():
                await nursery.start(server.serve)
            try:
                yield office
            finally:
                for laptop in office.laptops:
                    await laptop.aclose()
            nursery.cancel_scope.cancel()


@cache
def _goroot() -> Path:
    path = f"{os.environ['PATH']}:{Path(sys.executable).parent}"
    return Path(subprocess.check_output(["go", "env", "GOROOT"], env=os.environ | {"PATH": path}, text=True).strip())
