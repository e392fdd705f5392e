"""Download modules through the nodes of a mesh, and report where each file came from."""

from __future__ import annotations

from contextlib import suppress

import httpx
import trio

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.world import WIDGET, Client, World, noise

KINDS = ("info", "mod", "zip")
FROM_PEERS = dict.fromkeys(KINDS, "peer")
SIZE = 6 << 20  # approximate size of the zip in bytes


async def download(client: Client, module: ModuleVersion = WIDGET) -> dict[str, str]:
    """Download all three files as `go` does, and return the source of each."""
    found = {}
    for kind in KINDS:
        response = await client.file(module, kind)
        assert response.status_code == 200, response.text
        found[kind] = response.headers["P2pmods-Source"]
    return found


def files_asked(world: World, module: ModuleVersion = WIDGET) -> list[str]:
    """Return the upstream's requests for the files of this module version."""
    stem = f"/{FileKey(module, FileKind.ZIP).url_path}".removesuffix("zip")
    return [path for path in world.upstream.requests if path.startswith(stem)]


async def fetch_all(nodes: list[Client], module: ModuleVersion = WIDGET) -> list[str]:
    """Make all nodes request the zip at once, and return the source of each."""
    sources: dict[int, str] = {}

    async def fetch(number: int, node: Client) -> None:
        response = await node.file(module, "zip")
        assert response.status_code == 200, response.text
        sources[number] = response.headers["P2pmods-Source"]

    async with trio.open_nursery() as nursery:
        for number, node in enumerate(nodes):
            nursery.start_soon(fetch, number, node)
    return [sources[number] for number in range(len(nodes))]


async def request_until_stopped(node: Client) -> None:
    """Make a request that fails because the node stops."""
    with suppress(httpx.TransportError):
        await node.file(WIDGET, "zip")


def publish_large(world: World) -> int:
    """Publish WIDGET with a large zip, and return the zip's size."""
    return len(world.zips[world.publish(text=noise(2 * SIZE))])


def received(client: Client) -> int:
    """Return the number of bytes that `client` has received from peers."""
    assert client.node.mesh is not None
    return client.node.mesh.receiver.by_peer.total.bytes
