"""Start a team, rotate its secret, and inspect the result."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2pmods.config.state.joined_swarms import PrivateSwarm, read_joined_swarms
from p2pmods.protocol.membership.messages import CatchUp, GetRoster, Rotate
from tests.mesh.private_swarms import OFFICE, TEAM, join, wait_members
from tests.store.module_caches import fill_module_cache

if TYPE_CHECKING:
    from p2pmods.mesh.mesh import Mesh
    from tests.world import Client, Cluster, World


def team_mesh(client: Client, name: str = OFFICE.name) -> Mesh:
    """Return the team's mesh under its newest secret."""
    return [mesh for mesh in client.node.swarms.meshes()[1:] if mesh.swarm.name == name][-1]


def saved_team(client: Client, name: str = OFFICE.name) -> PrivateSwarm:
    return read_joined_swarms(client.node.config.data)[name]


async def rotate(client: Client, without: str | None = None, *, online_only: bool = False) -> Any:
    body = {"without": without, "online_only": online_only}
    return (await client.control("POST", f"rotate/{OFFICE.name}", body))["told"]


def make_older(client: Client) -> None:
    """Make the team's mesh understand only NewSecret, like a release that has no rosters."""
    for message_class in (GetRoster, Rotate, CatchUp):
        del team_mesh(client).links._handlers[message_class]


async def start_team(world: World, room: Cluster) -> tuple[Client, Client, Client]:
    """Start Ann, who has WIDGET, Bob and Eve in a team that shares its path. Their configured swarms are separate."""
    world.publish()
    cache = str(fill_module_cache(world, world.directory / "ann-cache"))
    team = []
    for name in ("ann", "bob", "eve"):
        settings = {"module_cache": cache} if name == "ann" else {}
        settings |= {"name": "eves-laptop"} if name == "eve" else {}
        client = await room.start(name, swarm=f"{name}s:{OFFICE.secret.hex()}", offline=True, **settings)
        await join(client, *team, swarm=TEAM)
        team.append(client)
    for client in team:
        await wait_members(client, 2)
    ann, bob, eve = team
    return ann, bob, eve
