"""A copy gets its metadata although the first attempt fails, and again after damage."""

from __future__ import annotations

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.store.trust.evidence import Source, SourceKind
from tests.builds.projects.samples import add_project
from tests.builds.replication.replicas import has, start, wait_kept
from tests.mesh.private_modules import INFO, LIB, fetch_statuses
from tests.polling import wait_until
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, zip_h1

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", ["signed", "unsigned"])
async def test_private_copy_gets_its_evidence_and_commit_time(world, cluster, kind):
    world.publish(LIB, recorded=False)
    cache = fill_module_cache(world, world.directory / "cache", LIB)
    next(cache.rglob("*.info")).write_bytes(INFO)
    ann = await start(cluster, "ann", module_cache="off" if kind == "signed" else str(cache))
    assert await fetch_statuses(ann) == {200}
    time = (await ann.file(LIB, "info")).json()["Time"]
    bob = await start(cluster, "bob", ann, offline=True)
    store, key, h1 = bob.node.store, FileKey(LIB, FileKind.ZIP), zip_h1(LIB, world.zips[LIB])
    info = store.modules / FileKey(LIB, FileKind.INFO).url_path

    def is_complete():
        has_evidence = store.signed_h1(key) or store.witnesses.read(key, h1)
        return has_evidence and info.exists() and time in info.read_text()

    # This is all that an interrupted copy leaves.
    await bob.node.fetcher._ingester.ingest_pinned(key, world.zips[LIB], Source(SourceKind.PEER, ann.node_id, 0.0))
    await wait_until(is_complete)
    await bob.node.commands.wait_written()
    for file in (*info.parent.glob("v1.*"), store.witnesses.path(LIB)):
        file.write_bytes(b"")
    await wait_until(is_complete)
    await cluster.stop(ann)
    assert (await bob.file(LIB, "zip")).content == world.zips[LIB]


async def test_vanished_zip_gets_its_metadata_although_the_database_refuses_it(world, cluster):
    world.publish()
    ann = await start(cluster, "ann")
    await add_project(world, ann, WIDGET)
    bob = await start(cluster, "bob", ann)
    await wait_kept(bob, WIDGET)
    await cluster.stop(bob)
    world.upstream.remove(WIDGET)
    world.log.omit("lookup/")
    data = bob.node.config.data
    [record] = data.glob(f"modules/sumdb/*/lookup/{WIDGET}")
    for file in (record, *data.rglob("*.info")):
        file.unlink()

    bob = await start(cluster, "bob", ann)
    bob.node.store.vanished.add([f"{WIDGET}.zip"])
    await wait_until(lambda: record.exists() and has(bob, WIDGET, "info"))
    await cluster.stop(ann)
    assert "Time" in (await bob.file(WIDGET, "info")).json()
