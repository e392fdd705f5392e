"""A helper process that runs a node with its own upstream in a network namespace.

Usage: `python -m tests.mesh.node_process DIRECTORY LISTEN [PEER]`. It prints `ready NODE-ID` once it has started, and
`knows NODE-ID…` whenever its known directors change. It exits at the end of its input or after TIMEOUT.

Each line of input is a command:

- `get` downloads the widget's zip, with retries, and prints `got SOURCE PROVIDER` and then `proven`.
- `offline` makes its upstream fail.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import trio

from simulations import upstream_faults as faults
from tests.world import SWARM, WIDGET, Client, World, open_world

TIMEOUT = 60.0  # seconds until the process exits


def print_line(*words: object) -> None:
    sys.stdout.write(" ".join(map(str, words)) + "\n")
    sys.stdout.flush()


async def main(directory: str, listen: str, *peers: str) -> None:
    async with open_world(Path(directory)) as world:
        world.publish()
        settings: dict[str, Any] = {
            "mesh": True,
            "swarm": f"{SWARM.name}:{SWARM.secret.hex()}",
            "peer_listen": listen,
            "peers": list(peers),
            "mdns": False,
        }
        async with world.node(**settings) as client, trio.open_nursery() as nursery:
            print_line("ready", client.node.node_id)
            nursery.start_soon(print_known_directors, client)
            await run_commands(world, client)
            nursery.cancel_scope.cancel()


async def main_with_timeout(*arguments: str) -> None:
    with trio.move_on_after(TIMEOUT):
        await main(*arguments)


async def print_known_directors(client: Client) -> None:
    assert client.node.mesh is not None
    known: frozenset[str] = frozenset()
    while True:
        current = client.node.mesh.lookups.other_directors
        if current != known:
            known = current
            print_line("knows", *sorted(known))
        await trio.sleep(0.1)


async def run_commands(world: World, client: Client) -> None:
    while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        if line == "offline\n":
            world.upstream.fault("", faults.status(503))
        else:
            while (response := await client.file(WIDGET, "zip")).status_code != 200:
                print_line("failed", response.text.replace("\n", " "))
                await trio.sleep(0.5)
            found = [file for file in (await client.why(WIDGET))["files"] if file["name"] == "zip"]
            print_line("got", response.headers["P2pmods-Source"], found[0]["source"]["id"])
            await client.wait_proven()
            print_line("proven")


if __name__ == "__main__":
    trio.run(main_with_timeout, *sys.argv[1:])
