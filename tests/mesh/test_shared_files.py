"""Tests that peers get only verified files with public paths, whatever they request."""

from __future__ import annotations

from typing import TYPE_CHECKING
from unittest.mock import patch

import msgpack
import pytest
import trio

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.base.system.files import unlink
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.limits import MeshLimits
from p2pmods.protocol.transfer.limits import UploadLimits
from p2pmods.protocol.transfer.messages import (
    BUSY,
    FETCH_YOURSELF,
    INFO,
    MOD,
    NOT_HELD,
    READY,
    ZIP,
    FileHead,
    Follow,
    FollowAck,
    GetFile,
    GetMetadata,
    MetadataFiles,
    MetadataHead,
    ZipName,
    unpack_metadata,
)
from p2pmods.protocol.wire.sumdb_messages import AskRecord, NotHeld
from p2pmods.proxy.ingest.limits import PeerFetchLimits
from simulations import upstream_faults as faults
from tests.mesh.file_requests import body, cache_module, get, refused
from tests.mesh.hostile_peer import TOKEN, Eve, digest, open_eve, versions_at
from tests.polling import wait_until
from tests.world import SWARM, WIDGET, Cluster, World, noise

if TYPE_CHECKING:
    from pathlib import Path

    from tests.mesh.hostile_pair import HostilePair

pytestmark = pytest.mark.slow

SECRET = ModuleVersion("corp.example/secret/widget", "v1.0.0")


def get_metadata(module: ModuleVersion, *, held_only: bool = True) -> GetMetadata:
    return GetMetadata(module.path, module.version, MOD, held_only, 0, 8)


async def test_verified_file_is_served_from_any_offset(pair: HostilePair) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    data = pair.world.zips[module]
    head = FileHead(len(data), digest(data))
    for request in (get(module), get(module, sha256=digest(data))):
        assert await body(pair.eve, pair.ann, request) == (head, data)
    assert await body(pair.eve, pair.ann, get(module, offset=100)) == (head, data[100:])
    assert await body(pair.eve, pair.ann, get(module, offset=len(data))) == (head, b"")
    await pair.mesh.sender.wait_for_uploads()
    assert pair.mesh.sender.statistics().files == 4
    assert pair.mesh.sender.statistics().in_flight == 0


async def test_metadata_is_sent_with_its_checksum_record(pair: HostilePair) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    head, data = await body(pair.eve, pair.ann, get_metadata(module))
    metadata = unpack_metadata(data)
    assert head == MetadataHead(READY)
    mod = pair.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"]
    info = f'{{"Version":"{module.version}","Time":"2024-01-02T03:04:05Z"}}'.encode()
    assert metadata.files == MetadataFiles(info, mod)
    assert metadata.record is not None
    assert f"{module.path} {module.version}/go.mod h1:".encode() in metadata.record.text


async def test_unsatisfiable_requests_are_refused(pair: HostilePair) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    size = len(pair.world.zips[module])
    for request in (
        get(module, offset=size + 1),
        get(module, sha256=bytes(32)),
        get(module, INFO),  # An `.info` cannot be verified, so it is sent only along with a `.mod`.
        get(ModuleVersion(module.path, "v1.9.9")),
        get(ModuleVersion(module.path, "v1.9.9"), token=TOKEN),
    ):
        assert await refused(pair.eve, pair.ann, request) == NOT_HELD


async def test_request_with_an_expired_lease_token_gets_the_cached_file(pair: HostilePair) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    response = await pair.eve.ask(pair.ann, get(module, token=TOKEN))
    assert b"".join([piece async for piece in response]) == pair.world.zips[module]


async def test_module_missing_from_the_sumdb_is_refused(pair: HostilePair) -> None:
    module = pair.world.publish(pair.versions(), recorded=False)
    await cache_module(pair, module, proven=False)
    for kind in (MOD, ZIP):
        assert await refused(pair.eve, pair.ann, get(module, kind)) == NOT_HELD
    assert (await pair.eve.ask(pair.ann, get_metadata(module))).message == MetadataHead(FETCH_YOURSELF)
    assert pair.mesh.store_advertiser.offered() == {}


async def test_unverified_file_is_refused_until_it_is_verified(pair: HostilePair) -> None:
    module = pair.next_version()
    pair.world.upstream.fault("/sumdb/", faults.status(503))
    await cache_module(pair, module, proven=False)
    assert await refused(pair.eve, pair.ann, get(module)) == NOT_HELD
    assert (await pair.eve.ask(pair.ann, get_metadata(module))).message == MetadataHead(FETCH_YOURSELF)
    pair.world.upstream.clear_faults()
    assert (await pair.ann.get(f"/sumdb/{pair.world.log.name}/lookup/{module}")).status_code == 200
    await trio.to_thread.run_sync(lambda: pair.ann.node.store.postpone_proofs({module: -1}))
    pair.ann.node.prover.wake()
    await pair.ann.wait_proven()
    assert (await body(pair.eve, pair.ann, get(module)))[1] == pair.world.zips[module]


async def test_paused_node_shares_and_advertises_nothing(pair: HostilePair) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    await pair.ann.control("POST", "pause", {"paused": True})
    assert await refused(pair.eve, pair.ann, get(module)) == BUSY
    assert (await pair.eve.ask(pair.ann, get_metadata(module, held_only=False))).message == MetadataHead(
        FETCH_YOURSELF
    )


# Private paths.


async def test_private_modules_leak_nothing(world: World, cluster: Cluster, tmp_path: Path) -> None:
    """Neither its bytes, its name nor the hash of its name leak, even if it is in the checksum database."""
    world.publish(SECRET)
    world.publish()
    ann = await cluster.start("ann")
    for kind in FileKind:
        assert (await ann.get(FileKey(SECRET, kind))).status_code == 200
    await ann.wait_proven()
    await cluster.stop(ann)
    ann = await cluster.start("ann", private="corp.example/*", no_sumdb="", no_proxy="")
    async with open_eve(tmp_path / "eve", ann) as eve:
        for number in (MOD, ZIP):
            assert await refused(eve, ann, get(SECRET, number)) == NOT_HELD
        assert (await eve.ask(ann, get_metadata(SECRET))).message == MetadataHead(FETCH_YOURSELF)
        unknown = ModuleVersion("example.org/unknown", "v1.0.0")
        assert (await eve.ask(ann, get_metadata(unknown))).message == MetadataHead(FETCH_YOURSELF)
        world.upstream.fault(unknown.path, faults.pause(0, 0.3))
        outcomes = []
        for module in (unknown, SECRET):
            started_at = trio.current_time()
            response = await eve.ask(ann, get_metadata(module, held_only=False))
            with pytest.raises(PeerRefused) as caught:
                _ = [piece async for piece in response]
            outcomes.append((response.message, caught.value.code, caught.value.text))
            assert trio.current_time() - started_at > 0.25, "a quick response would reveal that it is private"
        assert outcomes[0] == outcomes[1]
        record_request = AskRecord(world.log.name, SECRET.path, SECRET.version, 0, 8)
        assert (await eve.ask(ann, record_request)).message == NotHeld()
        for version in ("v1.0.0", "v1.0.1", "v1.0.2"):
            other = world.publish(ModuleVersion(SECRET.path, version))
            for kind in FileKind:
                await ann.get(FileKey(other, kind))
            await ann.get(f"/{other.path}/@v/list")
            check_not_leaked(eve, other)
        await ann.get(FileKey(WIDGET, FileKind.ZIP))  # Make sure that Eve receives some message.
        assert eve.received
        check_not_leaked(eve, SECRET)


def check_not_leaked(eve: Eve, module: ModuleVersion) -> None:
    received = eve.received_bytes()
    assert b"secret" not in received
    for name in (str(module), f"{module}/go.mod"):
        assert SWARM.directory_key(name) not in received


# Invalid names.


BAD_NAMES = [
    ("../../etc/passwd", "v1.0.0"),
    ("example.org/../secret", "v1.0.0"),
    ("/etc/passwd", "v1.0.0"),
    ("example.org/a\0b", "v1.0.0"),
    ("example.org/a\nb", "v1.0.0"),
    ("", ""),
    ("example.org/acme/widget", "../v1.0.0"),
    ("example.org/acme/widget", "v1.0.0/../../x"),
    ("example.org/acme/widget", "latest"),
    ("example.org/acme/widget", ""),
    ("C:\\windows", "v1.0.0"),
    ("example.org/acme/widget.zip", "v1.0.0\0"),
]


async def test_invalid_name_is_refused(pair: HostilePair) -> None:
    requests = list(pair.world.upstream.requests)
    for path, version in BAD_NAMES:
        for message in (
            GetFile(path, version, ZIP, 0),
            GetFile(path, version, ZIP, 0, token=TOKEN),
            GetMetadata(path, version, MOD, cached_only=True, tree=0, levels=8),
            GetMetadata(path, version, MOD, cached_only=False, tree=0, levels=8),
        ):
            assert await refused(pair.eve, pair.ann, message) == NOT_HELD, message
    assert pair.world.upstream.requests == requests


async def test_paths_are_case_sensitive(pair: HostilePair) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    upper = ModuleVersion("example.org/ACME/widget", module.version)
    assert await refused(pair.eve, pair.ann, get(upper)) == NOT_HELD


OUT_OF_BOUNDS: list[list[object]] = [
    [70, "a" * 60_000, "v1.0.0", 2, 0, None, None, False],
    [70, "example.org/a", "v1.0.0", 3, 0, None, None, False],
    [70, "example.org/a", "v1.0.0", 2, -1, None, None, False],
    [70, "example.org/a", "v1.0.0", 2, 1 << 40, None, None, False],
    [70, "example.org/a", "v1.0.0", 2, 0, b"short", None, False],
    [70, "example.org/a", "v1.0.0", 2, 0, None, None, False, None],
    [70, "example.org/a", "v1.0.0", 2, 0, None, None, 1],
    [72, "example.org/a", "v1.0.0", 2, False, 0, 0],
    [72, "example.org/a", "v1.0.0", 1, 0, 0, 0],
    [74, None, None],
    [999],
]


async def test_out_of_bounds_message_reaches_no_handler(pair: HostilePair) -> None:
    for fields in OUT_OF_BOUNDS:
        await pair.eve.ask(pair.ann, AskRecord(pair.world.log.name, "example.org/a", "v1.0.0", 0, 8))
        link = pair.eve.links.table.find(pair.ann.node.node_id)
        assert link is not None
        with patch.object(link, "encode", msgpack.packb), pytest.raises(PeerError):
            await link.request(fields, deadline=trio.current_time() + 10)
    assert pair.mesh.sender.statistics().files == 0
    await pair.check_served_from_upstream(pair.next_version())


# Concurrency limits.


@pytest.mark.limits(mesh=MeshLimits(upload=UploadLimits(max_files=3)))
async def test_uploads_are_limited(pair: HostilePair) -> None:
    big = pair.world.publish(ModuleVersion("example.org/acme/big", "v1.0.0"), text=noise(8 << 20))
    await cache_module(pair, big)
    responses = [await pair.eve.ask(pair.ann, get(big)) for _ in range(3)]
    assert pair.mesh.sender.statistics().in_flight == 3
    assert await refused(pair.eve, pair.ann, get(big)) == BUSY
    for response in responses:
        await response.discard()
    await wait_until(lambda: not pair.mesh.sender.statistics().in_flight, timeout=10)
    assert (await body(pair.eve, pair.ann, get(big)))[1] == pair.world.zips[big]


@pytest.mark.limits(mesh=MeshLimits(upload=UploadLimits(max_files_per_peer=2)))
async def test_uploads_per_peer_are_limited(pair: HostilePair, tmp_path: Path) -> None:
    big = pair.world.publish(ModuleVersion("example.org/acme/big", "v1.0.0"), text=noise(8 << 20))
    await cache_module(pair, big)
    responses = [await pair.eve.ask(pair.ann, get(big)) for _ in range(2)]  # Eve never reads these responses.
    assert await refused(pair.eve, pair.ann, get(big)) == BUSY
    async with open_eve(tmp_path / "dan", pair.ann, 2) as dan:
        assert (await body(dan, pair.ann, get(big)))[1] == pair.world.zips[big]
    for response in responses:
        await response.discard()


# As a home.


async def test_home_fetches_metadata_once_for_all_peers(pair: HostilePair) -> None:
    module = pair.world.publish(versions_at(pair.ann.node.node_id, pair.eve.node_id)())
    metadata: list[MetadataFiles] = []

    async def ask() -> None:
        _, data = await body(pair.eve, pair.ann, get_metadata(module, held_only=False))
        metadata.append(unpack_metadata(data).files)

    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(ask)
    mod = pair.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"]
    assert {files.mod for files in metadata} == {mod}
    assert pair.world.request_count(f"{module.version}.mod") == 1


async def test_home_reports_missing_files(pair: HostilePair) -> None:
    module = ModuleVersion("example.org/none", "v1.0.0")
    assert await refused(pair.eve, pair.ann, get_metadata(module, held_only=False)) == NOT_HELD


@pytest.mark.limits(mesh=MeshLimits(upload=UploadLimits(metadata_fetch_timeout=0.2)))
async def test_home_reports_a_slow_upstream(pair: HostilePair) -> None:
    module = pair.next_version()
    pair.world.upstream.fault(".mod", faults.hang())
    with trio.fail_after(10):
        assert await refused(pair.eve, pair.ann, get_metadata(module, held_only=False)) == NOT_HELD


@pytest.mark.limits(for_peers=PeerFetchLimits(proof_timeout=0.2))
async def test_home_waits_for_the_proof_only_briefly(pair: HostilePair) -> None:
    module = pair.next_version()
    pair.world.upstream.fault("/lookup/", faults.hang())
    with trio.fail_after(10):
        assert await refused(pair.eve, pair.ann, get_metadata(module, held_only=False)) == NOT_HELD


async def test_home_sends_nothing_unverified(pair: HostilePair) -> None:
    module = pair.world.publish(pair.versions(), recorded=False)
    assert await refused(pair.eve, pair.ann, get_metadata(module, held_only=False)) == NOT_HELD


async def test_cached_only_request_fetches_nothing(pair: HostilePair) -> None:
    module = pair.next_version()
    assert (await pair.eve.ask(pair.ann, get_metadata(module))).message == MetadataHead(FETCH_YOURSELF)
    assert pair.world.request_count(module.version) == 0


def replace_files(pair: HostilePair, kind: str, data: bytes | None = None) -> None:
    """Replace each file of a kind as a restore would: new inode and time, and new bytes if `data` is given."""
    for path in (pair.ann.node.config.data / "modules").rglob(f"*.{kind}"):
        copy = path.with_suffix(".copy")
        copy.write_bytes(path.read_bytes() if data is None else data)
        unlink(path)  # The node may have it open.
        copy.rename(path)


@pytest.mark.parametrize("large", [False, True], ids=["small", "large"])
async def test_copied_store_is_verified_again_and_shared(pair: HostilePair, *, large: bool) -> None:
    module = pair.world.publish(pair.versions(), text=noise(4 << 20) if large else b"package widget\n")
    await cache_module(pair, module)
    good = pair.world.zips[module]
    for kind in ("zip", "mod", "info"):
        replace_files(pair, kind)
    _, data = await body(pair.eve, pair.ann, get_metadata(module))
    assert unpack_metadata(data).files.mod == f"module {module.path}\n".encode()
    if large:
        name = ZipName(module.path, module.version, digest(good), None)
        response = await pair.eve.ask(pair.ann, Follow(name, 0, pair.eve.record))
        assert isinstance(response.message, FollowAck)
        await response.discard()
        replace_files(pair, "zip")
    head, data = await body(pair.eve, pair.ann, get(module))
    assert (head, data) == (FileHead(len(good), digest(good)), good)


async def test_changed_files_are_not_shared(pair: HostilePair) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    replace_files(pair, "zip", b"PK\3\4 something else")
    replace_files(pair, "mod", b"module evil.example/other\n")
    assert await refused(pair.eve, pair.ann, get(module)) == NOT_HELD
    assert await body(pair.eve, pair.ann, get_metadata(module)) == (MetadataHead(FETCH_YOURSELF), b"")
