"""Start nodes that use a bucket, and wait for their uploads."""

from __future__ import annotations

from dataclasses import replace

from p2pmods.base.concurrency.backoff import Backoff
from p2pmods.features.buckets.limits import UploadLimits
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.polling import wait_until
from tests.world import WIDGET, Client, World

GADGET = ModuleVersion("example.org/Acme/gadget", "v1.1.0")
NEWER = replace(WIDGET, version="v1.2.0")
BRIEFLY = Backoff(0.02, 0.02)
QUICK = UploadLimits(batch_delay=0.01, backoff=BRIEFLY, denial_backoff=BRIEFLY, recheck_interval=0.1)
SECRET = ModuleVersion("corp.example/secret", "v1.0.0")


def key(module: ModuleVersion, kind: str = "zip") -> str:
    return FileKey(module, FileKind(kind)).url_path


def writer(world: World, url: str, name: str = "seed", **settings):
    return world.node(name, bucket=url, bucket_write=True, **settings)


async def download(client: Client, *modules: ModuleVersion) -> None:
    for module in modules:
        for kind in ("info", "mod", "zip"):
            response = await client.file(module, kind)
            assert response.status_code == 200, response.text


async def uploads(client: Client):
    return (await client.status())["bucket"]["uploads"]


async def wait_uploaded(client: Client, *modules: ModuleVersion) -> None:
    """Wait until the node has recorded that the zips are in the bucket."""
    await wait_until(lambda: uploaded(client) >= {f"{module}.zip" for module in modules}, interval=0.02)


def uploaded(client: Client) -> set[str]:
    """Return the names of the files that the node has recorded as uploaded."""
    return {name for (name, _), is_uploaded in client.node.store.bucket_queue.upload_states().items() if is_uploaded}


def private_node(world, name, **settings):
    bucket = (world.directory / "bucket").as_uri()
    defaults = {"bucket": bucket, "bucket_private": True, "private": "corp.example", "no_proxy": ""}
    return world.node(name, **defaults | settings)


async def upload(world, name="lost", **settings) -> str:
    """Run a seed until it has uploaded the module, and return its node ID."""
    async with private_node(world, name, bucket_write=True, **settings) as seed:
        await download(seed, SECRET)
        await wait_uploaded(seed, SECRET)
        return seed.node_id
