"""Tests that a request or report which a member repeats costs the node its work only once."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.base.errors import PeerRefused
from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.protocol.transfer.messages import ZIP, GetByHash, GetFile, GetManifest, ManifestReply
from p2pmods.proxy.sharing.conflict_reports import ACCEPT_RATE_PER_PEER
from p2pmods.store import pinned
from tests.mesh.conflict_reports import report_conflicts, signed, wait_alarms
from tests.mesh.private_modules import LIB, TEAM, fetch_statuses, start
from tests.mesh.private_swarms import join, wait_members
from tests.polling import wait_until
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, Client, Cluster, World, noise, wait_until_connected, zip_h1

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow

REPEATS = 12


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[FileKey]:
    """The zips in a module cache that were read in full."""
    found: list[FileKey] = []
    check = pinned.check_file

    def checked(key: FileKey, size: int, descriptor: int) -> object:
        if key.kind is FileKind.ZIP:
            found.append(key)
        return check(key, size, descriptor)

    monkeypatch.setattr(pinned, "check_file", checked)
    return found


def damage(cache: Path) -> None:
    """Flip a bit near the end of the only zip, as a failing disk would."""
    (path,) = cache.rglob("*.zip")
    data = bytearray(path.read_bytes())
    data[-3000] ^= 1
    path.write_bytes(data)


async def request_repeatedly(client: Client, other: Client, module: ModuleVersion, request_type: type) -> None:
    """Send a request of this type REPEATS times concurrently, and then REPEATS times in sequence."""
    [mesh, *_] = [*client.node.swarms.meshes()[1:], client.node.mesh]
    assert mesh is not None

    async def once(number: int) -> None:
        message = {
            GetByHash: lambda: GetByHash(module.path, module.version, ZIP, bytes([number]) * 32),
            GetFile: lambda: GetFile(module.path, module.version, ZIP, 0),
            GetManifest: lambda: GetManifest(module.path, module.version),
        }[request_type]()
        with suppress(PeerRefused):
            await mesh.links.request(other.node_id, message, deadline=trio.current_time() + 20)

    async with trio.open_nursery() as nursery:
        for number in range(REPEATS):
            nursery.start_soon(once, number)
    for number in range(REPEATS):
        await once(number)


@pytest.mark.parametrize("has_ziphash", [True, False], ids=["with a .ziphash", "without"])
@pytest.mark.parametrize("is_damaged", [False, True], ids=["whole", "damaged"])
async def test_zip_is_read_at_most_once_for_requests_with_other_hashes(
    world: World, cluster: Cluster, reads: list[FileKey], is_damaged: bool, has_ziphash: bool
) -> None:
    world.publish(text=noise(1 << 20))
    cache = fill_module_cache(world, world.directory / "cache")
    if is_damaged:
        damage(cache)
    if not has_ziphash:
        next(cache.rglob("*.ziphash")).unlink()
    ann = await cluster.start("ann", module_cache=str(cache))
    eve = await cluster.start("eve", ann)
    await wait_until_connected(ann, eve)
    await request_repeatedly(eve, ann, WIDGET, GetByHash)
    assert len(reads) == (0 if has_ziphash else 1)


async def test_damaged_verified_zip_is_read_once_for_requests_by_name(
    world: World, cluster: Cluster, reads: list[FileKey]
) -> None:
    world.publish(text=noise(1 << 20))
    cache = fill_module_cache(world, world.directory / "cache")
    ann = await cluster.start("ann", module_cache=str(cache))
    eve = await cluster.start("eve", ann)
    await wait_until_connected(ann, eve)
    assert (await ann.file(WIDGET, "mod")).status_code == 200  # This shows that the path is public.

    async def is_offered() -> bool:
        return len((await ann.control("GET", "offered"))["files"]) >= 2

    await wait_until(is_offered, interval=0.02)
    damage(cache)
    await request_repeatedly(eve, ann, WIDGET, GetFile)
    assert len(reads) == 1
    assert len((await ann.why(WIDGET))["refused"]) == 1


async def test_damaged_private_zip_is_read_once_for_manifest_requests(
    world: World, cluster: Cluster, reads: list[FileKey]
) -> None:
    world.publish(LIB, noise(1 << 20), recorded=False)
    cache = fill_module_cache(world, world.directory / "cache", LIB)
    (info,) = cache.rglob("*.info")
    # `go` downloaded it from its repository.
    info.write_text(f'{{"Version":"{LIB.version}","Origin":{{"VCS":"git"}}}}')
    damage(cache)
    ann = await start(cluster, "ann", module_cache=str(cache), offline=True)
    eve = await start(cluster, "eve", ann, offline=True)
    await request_repeatedly(eve, ann, LIB, GetManifest)
    assert len(reads) == 1
    log = (ann.node.config.data / "audit.jsonl").read_text()
    assert log.count('"refused"') <= 2, "once by the scan, and once for the first request"
    assert (await ann.status())["failures"] == [], "no local request has failed"


async def test_why_lists_a_teammate_that_downloaded_part_of_a_private_zip(world: World, cluster: Cluster) -> None:
    """A partial download counts, because each file in a zip can be read without the others."""
    world.publish(LIB, noise(2 << 20), recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    eve = await start(cluster, "eve", ann, offline=True)
    digest = h1_digest(zip_h1(LIB, world.zips[LIB]))
    assert digest is not None
    [mesh] = eve.node.swarms.meshes()[1:]
    request = GetByHash(LIB.path, LIB.version, ZIP, digest)
    for _ in range(REPEATS):
        response = await mesh.links.request(ann.node_id, request, deadline=trio.current_time() + 20)
        async for piece in response:
            assert world.zips[LIB].startswith(piece)
            break
        assert [upload["to"] for upload in (await ann.why(LIB))["given"]] == [eve.node_id], "during the download"
        await response.discard()
    assert (ann.node.config.data / "audit.jsonl").read_text().count('"given"') == 1


async def test_fabricated_conflicts_raise_no_alarm_and_do_not_suppress_a_real_one(
    world: World, cluster: Cluster
) -> None:
    """This also holds at a member that does not use the module and only forwards the report."""
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    eve = await start(cluster, "eve", ann, offline=True)
    await report_conflicts(eve, ann, (ModuleVersion(LIB.path, f"v1.9.{number}") for number in range(100)))
    assert (await ann.status())["alarms"] == []
    assert not list((ann.node.config.data / "evidence").iterdir())
    world.publish(LIB, b"package lib // moved\n", recorded=False)
    bob = await start(cluster, "bob")
    assert await fetch_statuses(bob) == {200}
    await join(bob, ann, eve, swarm=TEAM)
    await wait_members(bob, 2, TEAM.name)
    cid = await start(cluster, "cid", ann, bob, offline=True)
    assert (await cid.file(LIB, "zip")).status_code == 403
    for client in (ann, bob, cid):
        assert await wait_alarms(client, 1) == [f"signed:{LIB}"]


async def test_alarms_from_one_member_are_rate_limited(world: World, cluster: Cluster) -> None:
    ann = await start(cluster, "ann")
    modules = [ModuleVersion(LIB.path, f"v1.0.{number}") for number in range(int(ACCEPT_RATE_PER_PEER[1]) + 10)]
    for module in modules:
        world.publish(module, recorded=False)
        assert (await ann.file(module, "mod")).status_code == 200
    eve, dan = await start(cluster, "eve", ann, offline=True), await start(cluster, "dan", ann, offline=True)
    await report_conflicts(eve, ann, modules)
    assert len(await wait_alarms(ann, int(ACCEPT_RATE_PER_PEER[1]))) == ACCEPT_RATE_PER_PEER[1]
    await report_conflicts(dan, ann, modules)
    assert set(await wait_alarms(ann, len(modules))) == {f"signed:{module}" for module in modules}


async def test_false_alarm_does_not_suppress_a_real_one(world: World, cluster: Cluster) -> None:
    """This holds for the same version, and even after the false alarm was cleared."""
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    assert await fetch_statuses(ann) == {200}
    eve = await start(cluster, "eve", ann, offline=True)
    await report_conflicts(eve, ann, [LIB])
    await ann.control("POST", "clear", {"alarms": await wait_alarms(ann, 1)})
    world.publish(LIB, b"package lib // moved\n", recorded=False)
    bob = await start(cluster, "bob")
    assert await fetch_statuses(bob) == {200}
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob, 1, TEAM.name)
    cid = await start(cluster, "cid", ann, bob, offline=True)
    assert (await cid.file(LIB, "zip")).status_code == 403
    assert await wait_alarms(ann, 1) == [f"signed:{LIB}"]
    [alarm] = (await ann.control("GET", "alarms"))["alarms"]
    signers = {node for content in alarm["facts"]["signed"] for node in content["by"]}
    assert {ann.node_id, bob.node_id} < signers


async def test_fabricated_versions_in_a_list_raise_no_alarm(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two members sign each of the versions with different contents."""
    ann = await start(cluster, "ann", offline=True)
    eve, dan = await start(cluster, "eve", ann, offline=True), await start(cluster, "dan", ann, offline=True)
    fabricated = [f"v1.9.{number}" for number in range(20)]
    for seed, client in enumerate((eve, dan), 1):
        [mesh] = client.node.swarms.meshes()[1:]

        async def signed_manifest(module: ModuleVersion, seed: int = seed, **_options: bool) -> ManifestReply:
            return ManifestReply(signed(module, seed), b"{}")

        monkeypatch.setattr(mesh.version_lists, "_shareable_versions", lambda _path: fabricated)
        monkeypatch.setattr(mesh.context.peer_files, "signed_manifest", signed_manifest)
    await ann.get(f"/{LIB.path}/@v/list")
    assert (await ann.status())["alarms"] == []
    assert not list((ann.node.config.data / "modules").rglob("*.manifest"))
    assert (await ann.file(ModuleVersion(LIB.path, fabricated[0]), "zip")).status_code == 403
    assert len(await wait_alarms(ann, 1)) == 1, "only for the version that was requested"
