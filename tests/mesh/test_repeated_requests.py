"""Whatever a member asks or says again and again costs this node once."""

from __future__ import annotations

import base64
import math
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.errors import PeerRefused
from p2pmods.gomod.h1 import h1_digest
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.protocol.identity.key import format_key, parse_key
from p2pmods.protocol.transfer.messages import ZIP, GetByHash, GetFile, GetManifest, ManifestConflict, ManifestReply
from p2pmods.sharing.conflict_reports import ACCEPT_RATE_PER_PEER
from p2pmods.store import pinned
from p2pmods.trust.manifest import Manifest, sign_manifest
from tests.mesh.test_manifests import LIB, TEAM, start, take
from tests.mesh.test_private_swarms import join, wait_members
from tests.mesh.transfer.test_by_hash import fill_module_cache
from tests.world import WIDGET, Client, Room, World, noise, wait_met, zip_h1

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

ASKED = 12


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[FileKey]:
    """The zips of a module cache that were read whole."""
    found: list[FileKey] = []
    check = pinned.check_file

    def checked(key: FileKey, size: int, descriptor: int) -> object:
        if key.kind is FileKind.ZIP:
            found.append(key)
        return check(key, size, descriptor)

    monkeypatch.setattr(pinned, "check_file", checked)
    return found


def damage(cache: Path) -> None:
    """Change a byte near the end of the only zip, as a bad disk does."""
    (path,) = cache.rglob("*.zip")
    data = bytearray(path.read_bytes())
    data[-3000] ^= 1
    path.write_bytes(data)


async def ask(client: Client, other: Client, module: ModuleVersion, question: type) -> None:
    """Put one question ASKED times at once, and then as often one after the other."""
    [mesh, *_] = [*client.node.swarms.meshes()[1:], client.node.mesh]
    assert mesh is not None

    async def once(number: int) -> None:
        wanted = {
            GetByHash: lambda: GetByHash(module.path, module.version, ZIP, bytes([number]) * 32),
            GetFile: lambda: GetFile(module.path, module.version, ZIP, 0),
            GetManifest: lambda: GetManifest(module.path, module.version),
        }[question]()
        with suppress(PeerRefused):
            await mesh.links.request(other.node_id, wanted, deadline=trio.current_time() + 20)

    async with trio.open_nursery() as nursery:
        for number in range(ASKED):
            nursery.start_soon(once, number)
    for number in range(ASKED):
        await once(number)


@pytest.mark.parametrize("is_noted", [True, False], ids=["with go's note of its hash", "without"])
@pytest.mark.parametrize("is_damaged", [False, True], ids=["whole", "damaged"])
async def test_a_zip_is_read_once_at_most_for_all_who_ask_by_other_hashes(
    world: World, room: Room, reads: list[FileKey], is_damaged: bool, is_noted: bool
) -> None:
    world.publish(text=noise(1 << 20))
    cache = fill_module_cache(world, world.directory / "cache")
    if is_damaged:
        damage(cache)
    if not is_noted:
        next(cache.rglob("*.ziphash")).unlink()
    ann = await room.start("ann", module_cache=str(cache))
    eve = await room.start("eve", ann)
    await wait_met(ann, eve)
    await ask(eve, ann, WIDGET, GetByHash)
    assert len(reads) == (0 if is_noted else 1)


async def test_a_proven_zip_that_was_damaged_is_read_once_for_all_who_ask_by_name(
    world: World, room: Room, reads: list[FileKey]
) -> None:
    world.publish(text=noise(1 << 20))
    cache = fill_module_cache(world, world.directory / "cache")
    ann = await room.start("ann", module_cache=str(cache))
    eve = await room.start("eve", ann)
    await wait_met(ann, eve)
    with trio.fail_after(20):
        while len((await ann.control("GET", "offered"))["files"]) < 2:  # noqa: ASYNC110 - HTTP brings no event
            await trio.sleep(0.02)
    damage(cache)
    await ask(eve, ann, WIDGET, GetFile)
    assert len(reads) == 1
    assert len((await ann.why(WIDGET))["refused"]) == 1


async def test_a_damaged_private_zip_is_read_once_for_all_who_ask_who_vouches(
    world: World, room: Room, reads: list[FileKey]
) -> None:
    world.publish(LIB, noise(1 << 20), recorded=False)
    cache = fill_module_cache(world, world.directory / "cache", LIB)
    (info,) = cache.rglob("*.info")
    info.write_text(f'{{"Version":"{LIB.version}","Origin":{{"VCS":"git"}}}}')  # go had it from its repository
    damage(cache)
    ann = await start(room, "ann", module_cache=str(cache), offline=True)
    eve = await start(room, "eve", ann, offline=True)
    await ask(eve, ann, LIB, GetManifest)
    assert len(reads) == 1
    log = (ann.node.config.data / "audit.jsonl").read_text()
    assert log.count('"refused"') <= 2, "by the scan, and for the first question"
    assert (await ann.status())["failures"] == [], "its user misses nothing"


async def test_why_names_who_took_part_of_a_private_zip_and_hung_up(world: World, room: Room) -> None:
    """Each file in a zip can be read without the others."""
    world.publish(LIB, noise(2 << 20), recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    eve = await start(room, "eve", ann, offline=True)
    digest = h1_digest(zip_h1(LIB, world.zips[LIB]))
    assert digest is not None
    [mesh] = eve.node.swarms.meshes()[1:]
    question = GetByHash(LIB.path, LIB.version, ZIP, digest)
    for _ in range(ASKED):
        answer = await mesh.links.request(ann.node_id, question, deadline=trio.current_time() + 20)
        async for piece in answer:
            assert world.zips[LIB].startswith(piece)
            break
        assert [one["to"] for one in (await ann.why(LIB))["given"]] == [eve.node_id], "while it still reads"
        await answer.discard()
    assert (ann.node.config.data / "audit.jsonl").read_text().count('"given"') == 1


def signed(module: ModuleVersion, seed: int) -> bytes:
    """A manifest of made-up content, by a made-up key."""
    h1 = f"h1:{base64.b64encode(bytes([seed]) * 32).decode()}"
    return sign_manifest(Manifest(module, h1, h1), parse_key(format_key(bytes([seed]) * 32))).note


async def tell(eve: Client, ann: Client, modules: Iterable[ModuleVersion]) -> None:
    """Eve tells Ann that each of these is signed with two contents."""
    [mesh] = eve.node.swarms.meshes()[1:]
    notices = [ManifestConflict(one.path, one.version, signed(one, 1), signed(one, 2)) for one in modules]
    while True:
        link = mesh.links.table.find(ann.node_id)
        for notice in notices:
            await mesh.links.notify(ann.node_id, notice)
        with suppress(PeerRefused):  # The response to a later request on the same link shows that they arrived.
            await mesh.links.request(ann.node_id, GetFile("a.example/b", "v1.0.0", ZIP, 0), deadline=math.inf)
        # Notices are not acknowledged. If both nodes dialed at once, those on the duplicate link may have been lost.
        if mesh.links.table.find(ann.node_id) is link:
            return


async def wait_alarms(client: Client, count: int) -> list[str]:
    """Until there are so many; their ids."""
    with trio.fail_after(20):
        while len(alarms := (await client.status())["alarms"]) < count:  # noqa: ASYNC110 - HTTP brings no event
            await trio.sleep(0.02)
    return [alarm["id"] for alarm in alarms]


async def test_made_up_versions_raise_no_alarm_and_keep_no_true_one_out(world: World, room: Room) -> None:
    """Also not at a member that has no use for it, and passes it on."""
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    eve = await start(room, "eve", ann, offline=True)
    await tell(eve, ann, (ModuleVersion(LIB.path, f"v1.9.{number}") for number in range(100)))
    assert (await ann.status())["alarms"] == []
    assert not list((ann.node.config.data / "evidence").iterdir())
    world.publish(LIB, b"package lib // moved\n", recorded=False)
    bob = await start(room, "bob")
    assert await take(bob) == {200}
    await join(bob, ann, eve, swarm=TEAM)
    await wait_members(bob, 2, TEAM.name)
    cid = await start(room, "cid", ann, bob, offline=True)
    assert (await cid.file(LIB, "zip")).status_code == 403
    for client in (ann, bob, cid):
        assert await wait_alarms(client, 1) == [f"signed:{LIB}"]


async def test_one_member_raises_a_few_alarms_about_what_is_here(world: World, room: Room) -> None:
    ann = await start(room, "ann")
    modules = [ModuleVersion(LIB.path, f"v1.0.{number}") for number in range(int(ACCEPT_RATE_PER_PEER[1]) + 10)]
    for module in modules:
        world.publish(module, recorded=False)
        assert (await ann.file(module, "mod")).status_code == 200
    eve, dan = await start(room, "eve", ann, offline=True), await start(room, "dan", ann, offline=True)
    await tell(eve, ann, modules)
    assert len(await wait_alarms(ann, int(ACCEPT_RATE_PER_PEER[1]))) == ACCEPT_RATE_PER_PEER[1]
    await tell(dan, ann, modules)
    assert set(await wait_alarms(ann, len(modules))) == {f"signed:{module}" for module in modules}


async def test_a_false_alarm_keeps_no_true_one_out(world: World, room: Room) -> None:
    """About the same version, and also once somebody has cleared it."""
    world.publish(LIB, recorded=False)
    ann = await start(room, "ann")
    assert await take(ann) == {200}
    eve = await start(room, "eve", ann, offline=True)
    await tell(eve, ann, [LIB])
    await ann.control("POST", "clear", {"alarms": await wait_alarms(ann, 1)})
    world.publish(LIB, b"package lib // moved\n", recorded=False)
    bob = await start(room, "bob")
    assert await take(bob) == {200}
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob, 1, TEAM.name)
    cid = await start(room, "cid", ann, bob, offline=True)
    assert (await cid.file(LIB, "zip")).status_code == 403
    assert await wait_alarms(ann, 1) == [f"signed:{LIB}"]
    [alarm] = (await ann.control("GET", "alarms"))["alarms"]
    named = {node for content in alarm["facts"]["signed"] for node in content["by"]}
    assert {ann.node_id, bob.node_id} < named


async def test_versions_that_members_made_up_for_a_list_raise_no_alarm(
    world: World, room: Room, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two of them sign each with other content."""
    ann = await start(room, "ann", offline=True)
    eve, dan = await start(room, "eve", ann, offline=True), await start(room, "dan", ann, offline=True)
    made_up = [f"v1.9.{number}" for number in range(20)]
    for seed, client in enumerate((eve, dan), 1):
        [mesh] = client.node.swarms.meshes()[1:]

        async def vouch(module: ModuleVersion, seed: int = seed) -> ManifestReply:
            return ManifestReply(signed(module, seed), b"{}")

        monkeypatch.setattr(mesh.version_lists, "_shareable_versions", lambda _path: made_up)
        monkeypatch.setattr(mesh.context.peer_files, "signed_manifest", vouch)
    await ann.get(f"/{LIB.path}/@v/list")
    assert (await ann.status())["alarms"] == []
    assert not list((ann.node.config.data / "modules").rglob("*.manifest"))
    assert (await ann.file(ModuleVersion(LIB.path, made_up[0]), "zip")).status_code == 403
    assert len(await wait_alarms(ann, 1)) == 1, "about the one that somebody wants"
