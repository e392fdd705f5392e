"""A private module, and the teammates that download it from a corporate proxy."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from tests.mesh.private_swarms import join, wait_members
from tests.polling import wait_until
from tests.store.module_caches import fill_module_cache

if TYPE_CHECKING:
    from tests.world import Client, Cluster

LIB = ModuleVersion("corp.example/lib", "v1.2.0")
TEAM = PrivateSwarm("team", b"\x0e" * 32, patterns=Patterns("corp.example"))
INFO = b'{"Version":"v1.2.0","Time":"2024-01-02T03:04:05Z","Origin":{"VCS":"git","Ref":"refs/tags/v1.2.0"}}'


async def start(room: Cluster, name: str, *others: Client, **settings: Any) -> Client:
    """Start a teammate, which downloads private modules from a corporate proxy."""
    settings = {"swarm": f"{name}:{TEAM.secret.hex()}", "no_proxy": "", "no_sumdb": "corp.example", **settings}
    client = await room.start(name, **settings)
    await join(client, *others, swarm=TEAM)
    await wait_members(client, len(others), TEAM.name)
    return client


async def fetch_statuses(client: Client, module: ModuleVersion = LIB) -> set[int]:
    """Request all files of a module as the `go` command would, and return the set of status codes."""
    return {(await client.file(module, kind)).status_code for kind in ("info", "mod", "zip")}


def team_mesh(client):
    return next(mesh for mesh in client.node.swarms.meshes() if mesh.swarm.name == TEAM.name)


async def start_behind(cluster, name, director, **settings):
    client = await start(cluster, name, director, **settings)
    await wait_until(lambda: director.node_id in team_mesh(client).lookups.other_directors)
    return client


async def start_author(world, cluster, name, *others):
    """Start a teammate whose `go` has fetched its own variant of LIB from Git."""
    world.publish(LIB, f"package lib // {name}\n".encode(), recorded=False)
    cache = fill_module_cache(world, world.directory / f"cache-{name}", LIB)
    next(cache.rglob("*.info")).write_bytes(INFO)
    return await start(cluster, name, *others, module_cache=str(cache), offline=True)
