"""`p2pmods demo`: show how nodes share modules, using three real nodes on this machine."""

from __future__ import annotations

import logging
import os
import secrets
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import quoted
from p2pmods.base.system.programs import look_path
from p2pmods.cli.client.control_api import read_node_file
from p2pmods.cli.demo.environment import DemoEnvironment, downloader, make_environment
from p2pmods.cli.demo.steps import DemoNode, DemoScript
from p2pmods.cli.signals import cancel_on_signal, interrupted_status, was_signaled
from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.cli.terminal.output import echo
from p2pmods.config import load_config
from p2pmods.go.gocmd.run_go import find_go
from p2pmods.node.run import run_node

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.config import Config
    from p2pmods.node.handle import Node

DEMO_TIMEOUT: Final = 60.0  # Seconds for the whole demo.


def demo() -> int:
    """Starts three nodes and a mock upstream on this machine and shows how they share modules. The demo needs neither
    a network nor Go, and does not touch your settings.

    Examples:
      p2pmods demo
    """
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    with scratch_directory("demo") as root:
        echo("This demo shows how p2pmods nodes share Go modules, reject tampered ones and keep working offline.")
        echo("It runs three nodes on this machine, needs no network and changes none of your settings.")
        echo(f"Its files are in {root} and are removed at the end.")
        trio.run(_run_with_timeout, root)
    if was_signaled():
        return interrupted_status()
    echo("")
    program = invocation(sys.argv[0])
    echo("Next steps:")
    echo(f"  Build a Go project through p2pmods:      {program} run -- go build ./...")
    echo(f"  Share modules with your team:            {program} team create NAME")
    return 0


def invocation(program: str) -> str:
    """Return how to invoke this program from any directory: by its name if it is on PATH, or else by its path."""
    path = Path(program).absolute()
    return "p2pmods" if path.stem != "p2pmods" or look_path("p2pmods", os.environ) else quoted(str(path))


async def _run_with_timeout(root: Path) -> None:
    async with cancel_on_signal():
        try:
            with trio.fail_after(DEMO_TIMEOUT):
                await _run_script(root)
        except trio.TooSlowError as error:
            raise UserError(f"the demo timed out after {DEMO_TIMEOUT:.0f} s") from error


async def _run_script(root: Path) -> None:
    go, world = find_go(os.environ), make_environment()
    swarm = f"demo:{secrets.token_hex(32)}"
    async with trio.open_nursery() as nursery:
        stop_upstream = await nursery.start(_run_upstream, world)

        async def start(name: str, *peers: DemoNode) -> DemoNode:
            config = _config(root / name, world, swarm, peers)
            node, stop = await nursery.start(_run_node, config)
            running = read_node_file(config.data)
            if running is None or running.peer is None:
                raise UserError(f"demo failed: node {name} is not listening for peers")
            return DemoNode(name, node, running, stop)

        client = "`go mod download`" if go else "a built-in client (Go is not installed)"
        script = DemoScript(world, downloader(go, world.log, root), client, start, stop_upstream)
        await script.run(has_go=go is not None)
        nursery.cancel_scope.cancel()


async def _run_upstream(
    world: DemoEnvironment, *, task_status: trio.TaskStatus[Callable[[], Awaitable[None]]]
) -> None:
    """Serve the mock upstream. The start value is a function that stops it and waits until its port is closed."""
    stopped = trio.Event()
    async with trio.open_nursery() as nursery:
        await nursery.start(world.upstream.serve)

        async def stop() -> None:
            nursery.cancel_scope.cancel()
            await stopped.wait()

        task_status.started(stop)
    stopped.set()


async def _run_node(config: Config, *, task_status: trio.TaskStatus[tuple[Node, trio.CancelScope]]) -> None:
    async with trio.open_nursery() as nursery:
        node = await nursery.start(partial(run_node, environ={}), config)
        task_status.started((node, nursery.cancel_scope))


def _config(data: Path, world: DemoEnvironment, swarm: str, peers: tuple[DemoNode, ...]) -> Config:
    """Return the settings of a demo node, which ignore the user's p2pmods and Go settings.

    The node is only in the demo's swarm, which runs on loopback and has a newly generated secret.
    """
    flags = {
        "data": str(data),
        "name": data.name,
        "listen": "127.0.0.1:0",
        "upstream": world.upstream.url,
        "sumdb": world.log.verifier_key,
        "private": "",
        "offline": False,
        "module_cache": "off",
        "mesh": True,
        "mdns": False,
        "peer_listen": "127.0.0.1:0",
        "peers": [str(other.running.peer) for other in peers],
        "swarm": swarm,
    }
    return load_config(flags, {"P2PMODS_GOPATH": str(data / "gopath")}, lambda: None)
