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

from p2pmods.testing import upstream_faults as faults
from tests.world import SWARM, WIDGET, Client, World, open_world

PATIENCE = 60.0  # seconds until the process exits


def say(*words: object) -> None:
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
            say("ready", client.node.node_id)
            nursery.start_soon(say_whom_it_knows, client)
            await obey(world, client)
            nursery.cancel_scope.cancel()


async def main_for_a_while(*arguments: str) -> None:
    with trio.move_on_after(PATIENCE):
        await main(*arguments)


async def say_whom_it_knows(client: Client) -> None:
    assert client.node.mesh is not None
    known: frozenset[str] = frozenset()
    while True:
        current = client.node.mesh.lookups.other_directors
        if current != known:
            known = current
            say("knows", *sorted(known))
        await trio.sleep(0.1)


async def obey(world: World, client: Client) -> None:
    while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        if line == "offline\n":
            world.upstream.fault("", faults.status(503))
        else:
            while (response := await client.file(WIDGET, "zip")).status_code != 200:
                say("failed", response.text.replace("\n", " "))
                await trio.sleep(0.5)
            found = [file for file in (await client.why(WIDGET))["files"] if file["name"] == "zip"]
            say("got", response.headers["P2pmods-Source"], found[0]["source"]["id"])
            await client.wait_proven()
            say("proven")


if __name__ == "__main__":
    trio.run(main_for_a_while, *sys.argv[1:])
