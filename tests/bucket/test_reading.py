"""A node reads modules and checksum records from the bucket, and trusts none of it."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.sumdb.records import lookup_path
from p2pmods.sumdb.tiles import chain, right_edge
from tests.world import WIDGET, noise, quick_zip

ZIP, MOD, INFO = (FileKey(WIDGET, kind) for kind in (FileKind.ZIP, FileKind.MOD, FileKind.INFO))


def objects_of(world, module: ModuleVersion) -> dict[str, bytes]:
    """Return what a writer uploads for a published version at the log's current size."""
    log, lookup = world.log, f"lookup/{lookup_path(module)}"
    response = log.respond(f"/{lookup}")[1]
    tiles = {*chain(int(response.split()[0]), log.size), *right_edge(log.size)}
    sumdb = {lookup: response, "latest": log.head(), **{f"tile/{tile.path}": log.tile(tile) for tile in tiles}}
    files = (FileKey(module, kind).url_path for kind in FileKind)
    return {f"sumdb/{log.name}/{name}": data for name, data in sumdb.items()} | {
        name: world.upstream.files[f"/{name}"] for name in files
    }


async def fill(bucket, world, module: ModuleVersion = WIDGET, text: bytes = b"package widget\n") -> None:
    for key, data in objects_of(world, world.publish(module, text)).items():
        await bucket.put(key, data)


def warnings(logs) -> list[str]:
    return [entry["event"] for entry in logs if entry["log_level"] == "warning"]


@pytest.mark.parametrize("settings", [{}, {"offline": True}])
async def test_a_new_node_gets_and_verifies_a_version_from_the_bucket_alone(world, bucket, settings):
    world.log.grow(300)
    await fill(bucket, world, text=noise(700_000))
    async with world.node(bucket=bucket.url, **settings) as client:
        for key in (INFO, MOD, ZIP):
            response = await client.get(key)
            assert response.headers["P2pmods-Source"] == "bucket"
            assert response.content == world.upstream.files[f"/{key.url_path}"]
        for endpoint in ("supported", "latest", f"lookup/{WIDGET}", "tile/8/0/001.p/45"):
            assert (await client.get(f"/sumdb/{world.log.name}/{endpoint}")).status_code == 200
        assert (await client.status())["held"]["unproven"] == 0
        assert 'source="bucket"} 3' in (await client.get("/-/metrics")).text
    assert world.upstream.requests == []


@pytest.mark.parametrize(
    ("key", "content"),
    [
        (ZIP, quick_zip(WIDGET, {"go.mod": b"module example.org/acme/widget\n", "widget.go": b"package evil\n"})),
        (ZIP, b"PK\x03\x04 truncated"),
        (MOD, b"module example.org/acme/widget\nrequire evil.example/x v1.0.0\n"),
        (INFO, b'{"Version":"v9.0.0","Time":"2020-01-01T00:00:00Z"}'),
        (INFO, b" " * (2 << 20)),
    ],
    ids=["other zip", "truncated zip", "other go.mod", "other version", "oversized"],
)
async def test_a_tampered_file_is_rejected_and_the_upstream_delivers(world, bucket, key, content):
    await fill(bucket, world)
    await bucket.put(key.url_path, content)
    with capture_logs() as logs:
        async with world.node(bucket=bucket.url) as client:
            response = await client.get(key)
            assert await client.control("GET", "alarms") in ([], {"alarms": []})
    assert response.content == world.upstream.files[f"/{key.url_path}"]
    assert warnings(logs) == ["rejected an object from the bucket; using other sources"]
