"""Teammates serve a file by the hash in a go.sum, even without a checksum database proof."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.go.gomod.h1 import h1_digest, hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.messages import FindFor
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from p2pmods.protocol.transfer.limits import DownloadLimits
from p2pmods.protocol.transfer.messages import (
    MAX_PATH,
    MAX_QUERIED_FILES,
    MAX_VERSION,
    MOD,
    NOT_HELD,
    ZIP,
    FileHead,
    GetByHash,
    Have,
    WhichByHash,
)
from p2pmods.protocol.wire.codec import encode, evolve
from p2pmods.sources.upstream.sink import BytesSink
from simulations import upstream_faults as faults
from tests.mesh.downloads import files_asked
from tests.mesh.hostile_peer import never_responding, sending
from tests.mesh.limits import QUICK_FAILURE
from tests.mesh.linked_nodes import start_pair
from tests.polling import wait_until
from tests.sessions import check, command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, Cluster, World, quick_zip, wait_until_connected, zip_h1

if TYPE_CHECKING:
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from tests.mesh.hostile_pair import HostilePair

pytestmark = pytest.mark.slow


async def test_files_in_go_sum_come_from_a_teammates_module_cache(world: World, cluster: Cluster) -> None:
    _ann, bob = await start_pair(world, cluster)
    get = await command(bob, go_sum(world))
    for kind, source in (("mod", "peer"), ("zip", "peer"), ("info", "store")):
        response = await get(WIDGET, kind)
        assert (response.status_code, response.headers.get("P2pmods-Source")) == (200, source), response.text
    assert (await get(WIDGET, "zip")).content == world.zips[WIDGET]


async def test_a_teammate_gets_a_zip_that_was_touched_after_it_was_indexed(world: World, cluster: Cluster) -> None:
    ann, bob = await start_pair(world, cluster)
    key = FileKey(WIDGET, FileKind.ZIP)
    await wait_until(lambda: any(file.h1 for file in ann.node.store.indexed_copies(key)))
    os.utime(ann.node.store.indexed_copies(key)[0].path, (1, 1))
    assert (await (await command(bob, go_sum(world)))(WIDGET, "zip")).content == world.zips[WIDGET]


async def test_upstream_is_tried_before_requesting_by_hash(world: World, cluster: Cluster) -> None:
    world.publish()
    cache = fill_module_cache(world, world.directory / "ann-cache")
    ann = await cluster.start("ann", module_cache=str(cache), offline=True)
    bob = await cluster.start("bob", ann)
    await wait_until_connected(ann, bob)
    world.upstream.fault("", faults.status(404))
    response = await (await command(bob, go_sum(world)))(WIDGET, "zip")
    assert (response.content, response.headers["P2pmods-Source"]) == (world.zips[WIDGET], "peer")
    assert files_asked(world)


async def test_pinned_file_is_served_only_to_commands_whose_go_sum_lists_it(world: World, cluster: Cluster) -> None:
    ann, bob = await start_pair(world, cluster)
    assert (await (await command(bob, go_sum(world)))(WIDGET, "zip")).status_code == 200
    await cluster.stop(ann)
    assert (await bob.file(WIDGET, "zip")).status_code != 200
    assert (await (await command(bob, None))(WIDGET, "zip")).status_code == 503
    again = await (await command(bob, go_sum(world)))(WIDGET, "zip")
    assert (again.content, again.headers["P2pmods-Source"]) == (world.zips[WIDGET], "store")
    assert not list((bob.node.config.data / "modules").rglob("*.zip"))


RUN_ADVICE = "`p2pmods run -- go build ./...`"


@QUICK_FAILURE
async def test_build_without_a_go_sum_is_advised_to_use_run(world: World, cluster: Cluster) -> None:
    ann, bob = await start_pair(world, cluster)
    assert RUN_ADVICE in (await bob.file(WIDGET, "zip")).text.splitlines()[-1]
    assert [RUN_ADVICE in failure["advice"] for failure in (await bob.status())["failures"]] == [True]
    assert RUN_ADVICE not in (await (await command(bob, None))(WIDGET, "zip")).text, "the client already uses `run`"
    assert bob.node.mesh is not None
    bob.node.mesh.policy.is_public = True
    assert RUN_ADVICE not in (await bob.file(WIDGET, "zip")).text
    bob.node.mesh.policy.is_public = False
    await cluster.stop(ann)

    async def has_no_peers() -> bool:
        return not await bob.alive()

    await wait_until(has_no_peers)
    assert RUN_ADVICE not in (await bob.file(WIDGET, "zip")).text, "no teammate is online"


async def test_why_reports_the_provider_of_a_pinned_file(world: World, cluster: Cluster) -> None:
    ann, bob = await start_pair(world, cluster)
    assert (await (await command(bob, go_sum(world)))(WIDGET, "zip")).status_code == 200
    report = await bob.control("GET", f"why?module={WIDGET.path}&version={WIDGET.version}")
    [pinned] = [file for file in report["pinned"] if file["name"] != "mod"]  # The go.mod may have been prefetched.
    assert (report["files"], pinned["name"], pinned["h1"]) == ([], "zip", zip_h1(WIDGET, world.zips[WIDGET]))
    assert (pinned["source"]["kind"], pinned["source"]["id"]) == ("peer", ann.node_id)


@QUICK_FAILURE
async def test_different_hash_in_go_sum_gets_nothing(world: World, cluster: Cluster) -> None:
    _ann, bob = await start_pair(world, cluster)
    wrong = go_sum(world).replace(zip_h1(WIDGET, world.zips[WIDGET]), hash_go_mod(b"other"))
    response = await (await command(bob, wrong))(WIDGET, "zip")
    assert response.status_code == 503


async def test_toolchain_still_requires_a_proof(world: World, cluster: Cluster) -> None:
    toolchain = world.publish(ModuleVersion("golang.org/toolchain", "v0.0.1-go1.25.0.linux-amd64"))
    fill_module_cache(world, world.directory / "ann-cache", toolchain)
    _ann, bob = await start_pair(world, cluster)
    get = await command(bob, go_sum(world) + go_sum(world, toolchain))
    assert (await get(WIDGET, "mod")).status_code == 200
    assert (await get(toolchain, "mod")).status_code == 503


@QUICK_FAILURE
async def test_public_peer_is_asked_only_for_hashes_with_a_proof(world: World, cluster: Cluster) -> None:
    """A cloned project can have any go.sum, and a network operator can block the checksum database."""
    ann, bob = await start_pair(world, cluster)
    assert ann.node.mesh is not None
    assert bob.node.mesh is not None
    bob.node.mesh.policy.is_public = True  # Ann now counts as a public peer, and her copy has no proof.
    get = await command(bob, go_sum(world))
    assert [(await get(WIDGET, kind)).status_code for kind in ("mod", "zip")] == [503, 503]
    assert not list((bob.node.config.data / "pinned").iterdir())
    assert ann.node.mesh.sender.statistics().bytes == 0


@pytest.mark.parametrize("holder", ["ann", "bob"])
async def test_offline_public_peers_serve_a_file_with_a_cached_record(
    world: World, cluster: Cluster, holder: str
) -> None:
    """The record may be on either the requester or the provider."""
    world.publish()
    cache = fill_module_cache(world, world.directory / "ann-cache")
    ann = await cluster.start("ann", module_cache=str(cache))
    bob = await cluster.start("bob")
    if holder == "ann":
        assert (await ann.file(WIDGET, "mod")).status_code == 200
        await ann.wait_proven()
    else:
        assert (await bob.file(WIDGET, "mod")).status_code == 200
        await bob.wait_proven()
    await cluster.stop(bob)
    await cluster.stop(ann)
    ann = await cluster.start("ann", module_cache=str(cache), offline=True)
    bob = await cluster.start("bob", ann, offline=True)
    await wait_until_connected(ann, bob)
    for node in (ann, bob):
        assert node.node.mesh is not None
        node.node.mesh.policy.is_public = True
    response = await (await command(bob, go_sum(world)))(WIDGET, "zip")
    assert response.content == world.zips[WIDGET]


async def test_pinned_file_is_served_to_all_clients_once_verified(world: World, cluster: Cluster) -> None:
    """The node then also offers it to peers."""
    _ann, bob = await start_pair(world, cluster)
    get = await command(bob, go_sum(world))
    assert [(await get(WIDGET, kind)).status_code for kind in ("mod", "zip")] == [200, 200]
    await cluster.stop(bob)
    bob = await cluster.start("bob")  # The checksum database is reachable again.

    async def offers_both() -> bool:
        return len((await bob.control("GET", "offered"))["files"]) >= 2

    await wait_until(offers_both)
    assert (await bob.file(WIDGET, "zip")).headers["P2pmods-Source"] == "store"
    assert not list((bob.node.config.data / "pinned").iterdir())
    assert (await bob.why(WIDGET))["pinned"] == []


async def test_pinned_file_is_deleted_once_the_database_contradicts_it(world: World, cluster: Cluster) -> None:
    world.publish()
    genuine = world.zips[WIDGET]
    world.publish(text=b"package widget // forged\n", recorded=False)
    forged = go_sum(world)
    cache = fill_module_cache(world, world.directory / "ann-cache")
    ann = await cluster.start("ann", module_cache=str(cache), offline=True)
    bob = await cluster.start("bob", ann, offline=True)
    await wait_until_connected(ann, bob)
    assert (await (await command(bob, forged))(WIDGET, "zip")).status_code == 200
    world.upstream.files[f"/{FileKey(WIDGET, FileKind.ZIP).url_path}"] = genuine
    await cluster.stop(bob)
    bob = await cluster.start("bob")
    assert (await (await command(bob, forged))(WIDGET, "zip")).status_code == 403
    await wait_until(lambda: not list((bob.node.config.data / "pinned").iterdir()))
    assert (await bob.file(WIDGET, "zip")).content == genuine


@pytest.mark.usefixtures("no_prefetch")
async def test_public_peer_gets_only_offered_files_by_hash(world: World, cluster: Cluster) -> None:
    """A file whose proof is fetched because of the request becomes offered too."""
    ann, bob = await start_pair(world, cluster)
    assert (await (await command(bob, go_sum(world)))(WIDGET, "zip")).status_code == 200
    await cluster.stop(bob)
    bob = await cluster.start("bob", ann)
    await wait_until_connected(ann, bob)
    assert bob.node.mesh is not None
    bob.node.mesh.policy.is_public = True  # Ann now counts as a public peer.
    digest = h1_digest(zip_h1(WIDGET, world.zips[WIDGET]))
    assert digest is not None
    request = GetByHash(WIDGET.path, WIDGET.version, ZIP, digest)
    assert ann.node.mesh is not None
    response = await ann.node.mesh.links.request(bob.node_id, request, deadline=trio.current_time() + 20)
    assert b"".join([piece async for piece in response]) == world.zips[WIDGET]

    async def offered_files() -> list[Any]:
        return list((await bob.control("GET", "offered"))["files"])

    files = await wait_until(offered_files)
    assert [file["kind"] for file in files] == ["zip"]


async def test_corrupt_pinned_file_is_downloaded_again(world: World, cluster: Cluster) -> None:
    _ann, bob = await start_pair(world, cluster)
    get = await command(bob, go_sum(world))
    await get(WIDGET, "zip")
    (pinned,) = (bob.node.config.data / "pinned").glob("*.zip")
    pinned.write_bytes(pinned.read_bytes()[:-1] + b"x")
    response = await get(WIDGET, "zip")
    assert (response.content, response.headers["P2pmods-Source"]) == (world.zips[WIDGET], "peer")


async def test_check_lists_the_peers_that_have_the_go_sum_hashes(world: World, cluster: Cluster) -> None:
    ann, bob = await start_pair(world, cluster)
    genuine = go_sum(world)
    files = [[WIDGET.path, WIDGET.version, kind, [ann.node_id]] for kind in ("mod", "zip")]
    assert (await check(bob, genuine))["peer"] == files
    wrong = genuine.replace(zip_h1(WIDGET, world.zips[WIDGET]), hash_go_mod(b"other"))
    assert (await check(bob, wrong))["peer"] == files[:1]
    assert (await check(ann, genuine))["here"], "a local file needs no peer"
    assert ann.node.mesh is not None
    ann.node.mesh.policy.is_public = True
    assert (await check(bob, genuine))["peer"] == []


def by_hash(pair: HostilePair, module: ModuleVersion, kind: int = ZIP) -> GetByHash:
    h1 = zip_h1(module, pair.world.zips[module]) if kind == ZIP else hash_go_mod(f"module {module.path}\n".encode())
    digest = h1_digest(h1)
    assert digest is not None
    return GetByHash(module.path, module.version, kind, digest)


async def cache_unproven(pair: HostilePair, module: ModuleVersion) -> ModuleVersion:
    pair.world.publish(module, recorded=False)
    for kind in FileKind:
        assert (await pair.ann.get(FileKey(module, kind))).status_code == 200
    return module


@pytest.mark.parametrize("kind", [MOD, ZIP])
async def test_teammate_gets_only_the_file_with_the_requested_hash(pair: HostilePair, kind: int) -> None:
    module = await cache_unproven(pair, WIDGET)
    response = await pair.eve.ask(pair.ann, by_hash(pair, module, kind))
    body = b"".join([piece async for piece in response])
    assert body == (pair.world.zips[module] if kind == ZIP else f"module {module.path}\n".encode())
    other = GetByHash(module.path, module.version, kind, bytes(32))
    with pytest.raises(PeerRefused) as refusal:
        await pair.eve.ask(pair.ann, other)
    assert refusal.value.code == NOT_HELD


async def test_unverified_file_is_not_served_in_the_public_swarm(pair: HostilePair) -> None:
    module = await cache_unproven(pair, WIDGET)
    assert pair.ann.node.mesh is not None
    pair.ann.node.mesh.policy.is_public = True
    with trio.fail_after(20), pytest.raises(PeerRefused):
        await pair.eve.ask(pair.ann, by_hash(pair, module))


@pytest.mark.limits(mesh=MeshLimits(slow_peer=SlowPeerLimits(max_stall=0.3)))
async def test_neighbor_that_trickles_is_abandoned(pair: HostilePair) -> None:
    async def drip(call: PeerRequest) -> None:
        await call.reply_stream(FileHead(None, None))
        while True:
            await call.send(b"P")
            await trio.sleep(0.01)

    pair.world.publish(recorded=False)
    pair.eve.links.on(GetByHash, drip)
    wanted = by_hash(pair, WIDGET)
    with trio.fail_after(20), pytest.raises(PeerError, match="too slow"):
        await pair.mesh.by_hash.fetch(wanted.key, wanted.h1, BytesSink())


@pytest.mark.limits(mesh=MeshLimits(download=DownloadLimits(by_hash_timeout=0.1)))
async def test_unresponsive_neighbor_is_waited_for_only_once(pair: HostilePair) -> None:
    pair.world.publish(recorded=False)
    for request in (GetByHash, FindFor):
        pair.eve.links.on(request, pair.eve._recorded(request, never_responding))
    wanted = by_hash(pair, WIDGET)
    with trio.fail_after(20):
        for _ in range(2):
            with pytest.raises(PeerError):
                await pair.mesh.by_hash.fetch(wanted.key, wanted.h1, BytesSink())
    assert pair.eve.count(GetByHash) == 1


async def test_invalid_names_in_a_query_are_reported_as_missing(pair: HostilePair) -> None:
    module = await cache_unproven(pair, WIDGET)
    await pair.ann.status()  # Wait until everything is written.
    known = by_hash(pair, module)
    files = [evolve(known, path="../../etc"), known, evolve(known, version="master"), evolve(known, h1=bytes(32))]
    assert (await pair.eve.ask(pair.ann, WhichByHash(tuple(files)))).message == Have(b"\2")
    assert (await pair.eve.ask(pair.ann, WhichByHash(()))).message == Have(b"")


@pytest.mark.parametrize("answer", [Have(b"\xff" * 9), FileHead(None, None)], ids=["more than asked", "another"])
async def test_malformed_response_yields_no_provider(pair: HostilePair, answer: object) -> None:
    pair.world.publish(recorded=False)
    wanted = by_hash(pair, WIDGET)

    async def respond(call: PeerRequest) -> None:
        await call.reply(answer)

    pair.eve.links.on(WhichByHash, respond)
    assert await pair.mesh.by_hash.locate([wanted]) == {}
    answer = Have(b"\1")
    assert await pair.mesh.by_hash.locate([wanted]) == {wanted.key: [pair.eve.node_id]}


def test_largest_query_fits_and_a_larger_one_is_rejected() -> None:
    longest = GetByHash("a" * MAX_PATH, "v" * MAX_VERSION, ZIP, bytes(32))
    encode(WhichByHash((longest,) * MAX_QUERIED_FILES))
    with pytest.raises(ValueError, match="files"):
        WhichByHash((longest,) * (MAX_QUERIED_FILES + 1))


async def test_teammate_that_sends_other_content_is_banned_as_a_provider(pair: HostilePair) -> None:
    pair.world.publish(recorded=False)
    pair.world.upstream.remove(WIDGET)
    wrong = quick_zip(WIDGET, {"widget.go": b"package tampered\n"})
    pair.eve.links.on(GetByHash, sending(FileHead(None, None), wrong))
    get = await command(pair.ann, go_sum(pair.world))
    assert (await get(WIDGET, "zip")).status_code != 200
    assert pair.mesh.bans.is_banned(pair.eve.node_id)
    assert (await pair.ann.status())["alarms"] == []


@pytest.mark.parametrize(
    ("sent_bad_data", "age", "is_asked"), [(True, 0, False), (True, 600, True), (False, 0, True)]
)
async def test_only_a_current_ban_for_bad_data_stops_requests(
    pair: HostilePair, sent_bad_data: bool, age: int, is_asked: bool
) -> None:
    pair.world.publish(recorded=False)
    pair.world.upstream.remove(WIDGET)
    pair.eve.links.on(GetByHash, sending(FileHead(None, None), pair.world.zips[WIDGET]))
    pair.mesh.bans.providers.ban(pair.eve.node_id, now=trio.current_time() - age, sent_bad_data=sent_bad_data)
    assert pair.mesh.bans.is_banned(pair.eve.node_id) == (age == 0)
    get = await command(pair.ann, go_sum(pair.world))
    assert (await get(WIDGET, "zip")).is_success == is_asked
