"""Join nodes to a team that has only a shared secret, and wait for its members."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import Any

from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.go.gomod.patterns import Patterns
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.world import WIDGET, Client, World

OFFICE = PrivateSwarm("office", b"\x0f" * 32)
TEAM = replace(OFFICE, patterns=Patterns("example.org/acme"))


async def join(client: Client, *others: Client, swarm: PrivateSwarm = OFFICE) -> Any:
    """Join `swarm` as `p2pmods swarm join` does, with an invite that lists the addresses of `others`."""
    peers = [await address(other, swarm.name) for other in others]
    return await client.control("POST", "swarms", {**swarm.to_json(), "peers": peers})


async def members(client: Client, name: str = OFFICE.name) -> int:
    swarms = (await client.control("GET", "peers"))["swarms"]
    return int({entry["name"]: entry["members"] for entry in swarms}.get(name, -1))


async def address(client: Client, name: str) -> str:
    swarms = (await client.control("GET", "peers"))["swarms"]
    return str({entry["name"]: entry["address"] for entry in swarms}[name])


async def wait_members(client: Client, count: int = 1, name: str = OFFICE.name) -> None:
    """Wait until the swarm has at least `count` other members, or none if `count` is 0.

    There may be more, because the members in the invite introduce others.
    """
    wanted = range(count, sys.maxsize) if count else [0]

    async def has_members() -> bool:
        return await members(client, name) in wanted

    await wait_until(has_members, interval=0.02)


async def get_zip(client: Client, world: World) -> int:
    response = await (await command(client, go_sum(world)))(WIDGET, "zip")
    assert response.status_code != 200 or response.content == world.zips[WIDGET]
    return response.status_code
