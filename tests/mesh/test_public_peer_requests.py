"""Tests that a public peer's requests make a home send only anonymous upstream requests, and store nothing
lasting.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import PeerError, Refused, Unavailable
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.transfer.relay import RelayJob
from p2pmods.protocol.transfer.messages import (
    INFO,
    MOD,
    FileHead,
    GetFile,
    GetMetadata,
    MetadataBody,
    MetadataFiles,
    unpack_metadata,
)
from p2pmods.protocol.wire.sumdb_messages import AskRecord, RecordBundle
from p2pmods.proxy.fetch.peers import metadata_for_peers
from p2pmods.proxy.ingest.limits import PeerFetchLimits
from p2pmods.proxy.maintenance.limits import MaintenanceLimits
from p2pmods.sources.sumdb_client.fork_detection import PeerHeadResult
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.testing import upstream_faults as faults
from tests.mesh.hostile_peer import digest, sending, versions_at
from tests.mesh.test_shared_files import body, get, refused
from tests.polling import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.store.trust.evidence import Source
    from tests.mesh.hostile_setup import Scene
    from tests.world import World


@pytest.fixture
def homed_version(scene: Scene) -> Callable[..., ModuleVersion]:
    """A function that publishes a new module version whose first home is Ann."""
    versions = versions_at(scene.ann.node.node_id, scene.eve.node_id)
    return lambda **settings: scene.world.publish(versions(), **settings)


def metadata_request(module: ModuleVersion, kind: int = MOD) -> GetMetadata:
    return GetMetadata(module.path, module.version, kind, cached_only=False, tree=0, levels=8)


async def get_metadata(scene: Scene, module: ModuleVersion, kind: int = MOD) -> MetadataFiles:
    """Return the metadata files that Eve gets from Ann."""
    return unpack_metadata((await body(scene.eve, scene.ann, metadata_request(module, kind)))[1]).files


def on_disk(scene: Scene) -> dict[Path, int]:
    """Return the size of each of Ann's files, except the index's write-ahead log and the team's roster."""
    data = scene.ann.node.config.data
    files = [path for path in data.rglob("*") if path.is_file() and path.parent.name != "rosters"]
    return {path: path.stat().st_size for path in files if not path.name.endswith(("-wal", "-shm"))}


def go_mod_for(module: ModuleVersion) -> bytes:
    return f"module {module.path}\n".encode()


# Credentials.


@pytest.mark.parametrize("kind", [INFO, MOD], ids=["info", "mod"])
async def test_credentials_are_never_used_for_peers(
    scene: Scene, homed_version: Callable[..., ModuleVersion], monkeypatch: pytest.MonkeyPatch, kind: int
) -> None:
    """They are used neither for the file nor for its proof, and not later either."""
    monkeypatch.setattr(ProxyClient, "is_anonymous", lambda _client, _base: False)  # As if it needed a password.
    module = homed_version()
    request_count = len(scene.world.upstream.requests)
    with pytest.raises(PeerError):
        await body(scene.eve, scene.ann, metadata_request(module, kind))
    await trio.sleep(0.7)  # Longer than the verification queue takes.
    assert scene.world.upstream.requests[request_count:] == []
    assert (await scene.ann.file(module, "mod")).status_code == 200  # The user's own `go` is still served.


async def test_relay_needs_a_proof_without_credentials(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ProxyClient, "is_anonymous", lambda _client, _base: False)
    module = scene.next_version()
    with pytest.raises(Unavailable, match="cannot verify"):
        await relay(scene, module)
    assert scene.world.request_count(module.version) == 0
    assert (await scene.ann.status())["held"]["files"] == 0


# The store.


async def test_files_fetched_for_peers_are_not_written_to_disk(
    scene: Scene, homed_version: Callable[..., ModuleVersion]
) -> None:
    first = homed_version()
    assert (await scene.ann.file(first, "mod")).status_code == 200
    await scene.ann.wait_proven()
    before, held = on_disk(scene), (await scene.ann.status())["held"]
    scene.world.log.grow(1000)  # Other tiles and a newer head are now needed.
    unknown = homed_version(recorded=False)
    for kind in (INFO, MOD):
        for module in [homed_version() for _ in range(5)]:
            await get_metadata(scene, module, kind)
        await refused(scene.eve, scene.ann, metadata_request(unknown, kind))
    status = await scene.ann.status()
    assert (status["held"], status["failures"], status["alarms"]) == (held, [], [])
    assert on_disk(scene) == before


async def test_peers_and_local_go_share_one_upstream_request(
    scene: Scene, homed_version: Callable[..., ModuleVersion]
) -> None:
    """Once this machine's own `go` command uses the file too, it is stored with its record."""
    module = homed_version()
    for _ in range(3):
        assert (await get_metadata(scene, module)).mod == go_mod_for(module)
    record_request = AskRecord(scene.world.log.name, module.path, module.version, 0, 8)
    record = (await scene.eve.ask(scene.ann, record_request)).message
    assert isinstance(record, RecordBundle)
    requests = list(scene.world.upstream.requests)
    assert sum(path.endswith(f"{module.version}.mod") for path in requests) == 1
    assert sum("/lookup/" in path for path in requests) == 1
    assert (await scene.ann.file(module, "mod")).content == go_mod_for(module)
    await scene.ann.wait_proven()
    assert scene.world.upstream.requests == requests
    [stored] = [file for file in (await scene.ann.why(module))["files"] if file["name"] == "mod"]
    assert stored["proven"]
    assert list((scene.ann.node.config.data / "modules" / "sumdb").rglob(f"*@{module.version}"))


async def test_stored_files_are_not_fetched_again_for_peers(
    scene: Scene, homed_version: Callable[..., ModuleVersion]
) -> None:
    """This holds even if the checksum database was unreachable when the file was downloaded."""
    module = homed_version()
    scene.world.upstream.fault("/sumdb/", faults.status(500))
    assert (await scene.ann.file(module, "mod")).status_code == 200
    await scene.ann.status()
    scene.world.upstream.clear_faults()
    assert (await get_metadata(scene, module)).mod == go_mod_for(module)
    assert scene.world.request_count(f"{module.version}.mod") == 1


@pytest.mark.limits(for_peers=PeerFetchLimits(max_cache_bytes=4 * metadata_for_peers.ENTRY_OVERHEAD))
async def test_metadata_cache_for_peers_is_bounded(scene: Scene, homed_version: Callable[..., ModuleVersion]) -> None:
    modules = [homed_version() for _ in range(8)]
    for module in modules:
        assert (await get_metadata(scene, module)).mod == go_mod_for(module)
    request_count = len(scene.world.upstream.requests)
    assert (await get_metadata(scene, modules[-1])).mod is not None
    assert len(scene.world.upstream.requests) == request_count
    assert (await get_metadata(scene, modules[0])).mod is not None  # Evicted, so it is downloaded again.
    assert len(scene.world.upstream.requests) == request_count + 1


@pytest.mark.limits(for_peers=PeerFetchLimits(max_in_flight=1))
async def test_concurrent_requests_from_public_peers_are_limited(
    scene: Scene, homed_version: Callable[..., ModuleVersion]
) -> None:
    first, second = homed_version(), homed_version()
    scene.world.upstream.fault(first.version, faults.hang())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(refused, scene.eve, scene.ann, metadata_request(first))
        await wait_until(lambda: scene.world.request_count(first.version))
        with trio.fail_after(5):
            await refused(scene.eve, scene.ann, metadata_request(second))
        assert scene.world.request_count(second.version) == 0
        nursery.cancel_scope.cancel()


async def test_oversized_go_mod_is_cut_off(scene: Scene, homed_version: Callable[..., ModuleVersion]) -> None:
    module = homed_version()
    scene.world.upstream.fault(".mod", faults.endless(b"module x\n"))
    with trio.fail_after(5):
        await refused(scene.eve, scene.ann, metadata_request(module))
    [host] = scene.ann.node.upstream.statistics().hosts
    assert host.received < 1 << 20


async def test_malicious_provider_is_banned_and_does_not_hide_a_file(
    scene: Scene, homed_version: Callable[..., ModuleVersion], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The provider sends tampered data to Ann, who is the file's home."""
    module = homed_version()
    bad = MetadataBody(MetadataFiles(None, b"module evil.example/other\n"), None)

    async def from_holder(_key: FileKey) -> tuple[str, MetadataBody]:
        await trio.lowlevel.checkpoint()
        return scene.eve.node_id, bad

    monkeypatch.setattr(scene.mesh.lookups, "metadata_as_home", from_holder)
    assert (await get_metadata(scene, module)).mod == go_mod_for(module)
    assert scene.mesh.bans.is_banned(scene.eve.node_id)


async def test_tampering_upstream_raises_an_alarm_only_for_local_requests(
    scene: Scene, homed_version: Callable[..., ModuleVersion]
) -> None:
    module = homed_version()
    scene.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"] = b"module evil.example/other\n"
    for _ in range(2):
        await refused(scene.eve, scene.ann, metadata_request(module))
    assert (await scene.ann.status())["alarms"] == []  # A peer's request cannot raise an alarm.
    assert (await scene.ann.file(module, "mod")).status_code == 403
    assert len((await scene.ann.status())["alarms"]) == 1


async def test_missing_files_are_cached_for_a_minute(scene: Scene) -> None:
    module = ModuleVersion("example.org/none", "v1.0.0")
    for _ in range(3):
        await refused(scene.eve, scene.ann, metadata_request(module))
    assert scene.world.request_count("/none/@v/") == 1
    assert (await scene.ann.status())["failures"] == []


async def test_only_version_and_time_of_an_info_are_sent(
    scene: Scene, homed_version: Callable[..., ModuleVersion]
) -> None:
    module = homed_version()
    path = f"/{FileKey(module, FileKind.INFO).url_path}"
    full = scene.world.upstream.files[path]
    scene.world.upstream.files[path] = full.removesuffix(b"}") + b',"Origin":{"URL":"https://corp.example"}}'
    assert (await get_metadata(scene, module, INFO)).info == full
    await refused(scene.eve, scene.ann, GetFile(module.path, module.version, INFO, 0))
    await get_metadata(scene, module)
    assert (await body(scene.eve, scene.ann, get(module, MOD)))[1] == go_mod_for(
        module
    )  # Verified now, so it is shared.


# Zips that are relayed for peers.


async def relay(scene: Scene, module: ModuleVersion) -> None:
    """Make Ann relay a zip that Eve has."""
    data = scene.world.zips[module]
    scene.eve.handlers[GetFile] = sending(FileHead(len(data), digest(data)), data, length=len(data))
    download: Any = scene.mesh.relay.download
    await download(FileKey(module, FileKind.ZIP), scene.eve.holder(data, digest(data)), RelayJob(bytes(16)))


async def stored_zips(scene: Scene) -> set[bytes]:
    """Return the zips in Ann's store, after pending commits."""
    await scene.ann.status()
    return {path.read_bytes() for path in (scene.ann.node.config.data / "modules").rglob("*.zip")}


@pytest.mark.limits(maintenance=MaintenanceLimits(max_peer_only_bytes=1))
async def test_relayed_zips_have_their_own_quota(scene: Scene) -> None:
    wanted, *others = [scene.next_version() for _ in range(4)]
    await relay(scene, wanted)
    assert await stored_zips(scene) == {scene.world.zips[wanted]}
    assert (await scene.ann.file(wanted, "zip")).headers["P2pmods-Source"] == "store"
    await scene.ann.wait_proven()
    for module in others:
        await relay(scene, module)
        assert await stored_zips(scene) == {scene.world.zips[wanted], scene.world.zips[module]}
    records = (scene.ann.node.config.data / "modules" / "sumdb").rglob("*@*")
    assert [path.name for path in records] == [f"widget@{wanted.version}"]


@pytest.mark.limits(for_peers=PeerFetchLimits(relay_rate_limit=(0.001, 1)))
async def test_relayed_zips_are_limited(scene: Scene) -> None:
    await relay(scene, scene.next_version())
    with pytest.raises(PeerError, match="limit for relayed downloads"):
        await relay(scene, scene.next_version())


# The public swarm, which no test joins. These nodes are configured for it, but have no mesh.


async def test_local_upstreams_are_not_used_for_public_peers(world: World) -> None:
    """The upstream in this test is on loopback."""
    module = world.publish()
    key = FileKey(module, FileKind.MOD)

    async def accept(_source: Source) -> None:
        raise AssertionError("it was asked")

    async with world.node() as node:
        with pytest.raises(Refused, match="internal hosts"):
            await node.node.upstream.fetch_file(key, BytesSink(), accept, anonymous=True)
        assert await node.node.sumdb.check_peer_head(world.log.head(), "eve") == PeerHeadResult.LATER
        assert world.upstream.requests == []
        assert (await node.get(key)).status_code == 200


async def test_local_upstreams_are_used_for_a_private_swarm(world: World) -> None:
    module = world.publish()
    async with world.node(**{**world.meshed(), "mesh": False}) as node:
        sink = BytesSink()

        async def accept(_source: Source) -> bytes:
            return sink.getvalue()

        key = FileKey(module, FileKind.MOD)
        assert await node.node.upstream.fetch_file(key, sink, accept, anonymous=True) == go_mod_for(module)
        assert await node.node.sumdb.check_peer_head(world.log.head(), "eve") == PeerHeadResult.KNOWN
