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
from simulations import upstream_faults as faults
from tests.mesh.file_requests import body, get, refused
from tests.mesh.hostile_peer import digest, sending, versions_at
from tests.polling import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.store.trust.evidence import Source
    from tests.mesh.hostile_pair import HostilePair
    from tests.world import World


@pytest.fixture
def homed_version(pair: HostilePair) -> Callable[..., ModuleVersion]:
    """A function that publishes a new module version whose first home is Ann."""
    versions = versions_at(pair.ann.node.node_id, pair.eve.node_id)
    return lambda **settings: pair.world.publish(versions(), **settings)


def metadata_request(module: ModuleVersion, kind: int = MOD) -> GetMetadata:
    return GetMetadata(module.path, module.version, kind, cached_only=False, tree=0, levels=8)


async def get_metadata(pair: HostilePair, module: ModuleVersion, kind: int = MOD) -> MetadataFiles:
    """Return the metadata files that Eve gets from Ann."""
    return unpack_metadata((await body(pair.eve, pair.ann, metadata_request(module, kind)))[1]).files


def on_disk(pair: HostilePair) -> dict[Path, int]:
    """Return the size of each of Ann's files, except the index's write-ahead log and the team's roster."""
    data = pair.ann.node.config.data
    files = [path for path in data.rglob("*") if path.is_file() and path.parent.name != "rosters"]
    return {path: path.stat().st_size for path in files if not path.name.endswith(("-wal", "-shm"))}


def go_mod_for(module: ModuleVersion) -> bytes:
    return f"module {module.path}\n".encode()


# Credentials.


@pytest.mark.parametrize("kind", [INFO, MOD], ids=["info", "mod"])
async def test_credentials_are_never_used_for_peers(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion], monkeypatch: pytest.MonkeyPatch, kind: int
) -> None:
    """They are used neither for the file nor for its proof, and not later either."""
    monkeypatch.setattr(ProxyClient, "is_anonymous", lambda _client, _base: False)  # As if it needed a password.
    module = homed_version()
    request_count = len(pair.world.upstream.requests)
    with pytest.raises(PeerError):
        await body(pair.eve, pair.ann, metadata_request(module, kind))
    await trio.sleep(0.7)  # Longer than the verification queue takes.
    assert pair.world.upstream.requests[request_count:] == []
    assert (await pair.ann.file(module, "mod")).status_code == 200  # The user's own `go` is still served.


@pytest.mark.slow
async def test_relay_needs_a_proof_without_credentials(pair: HostilePair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ProxyClient, "is_anonymous", lambda _client, _base: False)
    module = pair.next_version()
    with pytest.raises(Unavailable, match="cannot verify"):
        await relay(pair, module)
    assert pair.world.request_count(module.version) == 0
    assert (await pair.ann.status())["held"]["files"] == 0


# The store.


@pytest.mark.slow
async def test_files_fetched_for_peers_are_not_written_to_disk(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion]
) -> None:
    first = homed_version()
    assert (await pair.ann.file(first, "mod")).status_code == 200
    await pair.ann.wait_proven()
    before, held = on_disk(pair), (await pair.ann.status())["held"]
    pair.world.log.grow(1000)  # Other tiles and a newer head are now needed.
    unknown = homed_version(recorded=False)
    for kind in (INFO, MOD):
        for module in [homed_version() for _ in range(5)]:
            await get_metadata(pair, module, kind)
        await refused(pair.eve, pair.ann, metadata_request(unknown, kind))
    status = await pair.ann.status()
    assert (status["held"], status["failures"], status["alarms"]) == (held, [], [])
    assert on_disk(pair) == before


async def test_peers_and_local_go_share_one_upstream_request(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion]
) -> None:
    """Once this machine's own `go` command uses the file too, it is stored with its record."""
    module = homed_version()
    for _ in range(3):
        assert (await get_metadata(pair, module)).mod == go_mod_for(module)
    record_request = AskRecord(pair.world.log.name, module.path, module.version, 0, 8)
    record = (await pair.eve.ask(pair.ann, record_request)).message
    assert isinstance(record, RecordBundle)
    requests = list(pair.world.upstream.requests)
    assert sum(path.endswith(f"{module.version}.mod") for path in requests) == 1
    assert sum("/lookup/" in path for path in requests) == 1
    assert (await pair.ann.file(module, "mod")).content == go_mod_for(module)
    await pair.ann.wait_proven()
    assert pair.world.upstream.requests == requests
    [stored] = [file for file in (await pair.ann.why(module))["files"] if file["name"] == "mod"]
    assert stored["proven"]
    assert list((pair.ann.node.config.data / "modules" / "sumdb").rglob(f"*@{module.version}"))


async def test_a_probe_for_a_missing_version_never_reaches_the_checksum_database(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion]
) -> None:
    probed, existing = homed_version(recorded=False), homed_version()
    pair.world.upstream.fault(f"{probed.version}.info", faults.status(404))
    await refused(pair.eve, pair.ann, metadata_request(probed, INFO))
    await get_metadata(pair, existing, INFO)
    lookups = [path.rpartition("@")[2] for path in pair.world.upstream.requests if "/lookup/" in path]
    assert lookups == [existing.version]


async def test_stored_files_are_not_fetched_again_for_peers(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion]
) -> None:
    """This holds even if the checksum database was unreachable when the file was downloaded."""
    module = homed_version()
    pair.world.upstream.fault("/sumdb/", faults.status(500))
    assert (await pair.ann.file(module, "mod")).status_code == 200
    await pair.ann.status()
    pair.world.upstream.clear_faults()
    assert (await get_metadata(pair, module)).mod == go_mod_for(module)
    assert pair.world.request_count(f"{module.version}.mod") == 1


@pytest.mark.limits(for_peers=PeerFetchLimits(max_cache_bytes=4 * metadata_for_peers.ENTRY_OVERHEAD))
async def test_metadata_cache_for_peers_is_bounded(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion]
) -> None:
    modules = [homed_version() for _ in range(8)]
    for module in modules:
        assert (await get_metadata(pair, module)).mod == go_mod_for(module)
    request_count = len(pair.world.upstream.requests)
    assert (await get_metadata(pair, modules[-1])).mod is not None
    assert len(pair.world.upstream.requests) == request_count
    assert (await get_metadata(pair, modules[0])).mod is not None  # Evicted, so it is downloaded again.
    assert len(pair.world.upstream.requests) == request_count + 1


@pytest.mark.limits(for_peers=PeerFetchLimits(max_in_flight=1))
async def test_concurrent_requests_from_public_peers_are_limited(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion]
) -> None:
    first, second = homed_version(), homed_version()
    pair.world.upstream.fault(first.version, faults.hang())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(refused, pair.eve, pair.ann, metadata_request(first))
        await wait_until(lambda: pair.world.request_count(first.version))
        with trio.fail_after(5):
            await refused(pair.eve, pair.ann, metadata_request(second))
        assert pair.world.request_count(second.version) == 0
        nursery.cancel_scope.cancel()


async def test_oversized_go_mod_is_cut_off(pair: HostilePair, homed_version: Callable[..., ModuleVersion]) -> None:
    module = homed_version()
    pair.world.upstream.fault(".mod", faults.endless(b"module x\n"))
    with trio.fail_after(5):
        await refused(pair.eve, pair.ann, metadata_request(module))
    [host] = pair.ann.node.upstream.statistics().hosts
    assert host.received < 1 << 20


async def test_malicious_provider_is_banned_and_does_not_hide_a_file(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The provider sends tampered data to Ann, who is the file's home."""
    module = homed_version()
    bad = MetadataBody(MetadataFiles(None, b"module evil.example/other\n"), None)

    async def from_holder(_key: FileKey) -> tuple[str, MetadataBody]:
        await trio.lowlevel.checkpoint()
        return pair.eve.node_id, bad

    monkeypatch.setattr(pair.mesh.lookups, "metadata_as_home", from_holder)
    assert (await get_metadata(pair, module)).mod == go_mod_for(module)
    assert pair.mesh.bans.is_banned(pair.eve.node_id)


async def test_tampering_upstream_raises_an_alarm_only_for_local_requests(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion]
) -> None:
    module = homed_version()
    pair.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"] = b"module evil.example/other\n"
    for _ in range(2):
        await refused(pair.eve, pair.ann, metadata_request(module))
    assert (await pair.ann.status())["alarms"] == []  # A peer's request cannot raise an alarm.
    assert (await pair.ann.file(module, "mod")).status_code == 403
    assert len((await pair.ann.status())["alarms"]) == 1


async def test_missing_files_are_cached_for_a_minute(pair: HostilePair) -> None:
    module = ModuleVersion("example.org/none", "v1.0.0")
    for _ in range(3):
        await refused(pair.eve, pair.ann, metadata_request(module))
    assert pair.world.request_count("/none/@v/") == 1
    assert (await pair.ann.status())["failures"] == []


async def test_only_version_and_time_of_an_info_are_sent(
    pair: HostilePair, homed_version: Callable[..., ModuleVersion]
) -> None:
    module = homed_version()
    path = f"/{FileKey(module, FileKind.INFO).url_path}"
    full = pair.world.upstream.files[path]
    pair.ann.node.mesh.policy.is_public = True
    pair.world.upstream.files[path] = full.removesuffix(b"}") + b',"Origin":{"URL":"https://corp.example"}}'
    assert (await get_metadata(pair, module, INFO)).info == full
    await refused(pair.eve, pair.ann, GetFile(module.path, module.version, INFO, 0))
    await get_metadata(pair, module)
    assert (await body(pair.eve, pair.ann, get(module, MOD)))[1] == go_mod_for(
        module
    )  # Verified now, so it is shared.


# Zips that are relayed for peers.


async def relay(pair: HostilePair, module: ModuleVersion) -> None:
    """Make Ann relay a zip that Eve has."""
    data = pair.world.zips[module]
    pair.eve.handlers[GetFile] = sending(FileHead(len(data), digest(data)), data, length=len(data))
    download: Any = pair.mesh.relay.download
    await download(FileKey(module, FileKind.ZIP), pair.eve.holder(data, digest(data)), RelayJob(bytes(16)))


async def stored_zips(pair: HostilePair) -> set[bytes]:
    """Return the zips in Ann's store, after pending commits."""
    await pair.ann.status()
    return {path.read_bytes() for path in (pair.ann.node.config.data / "modules").rglob("*.zip")}


@pytest.mark.limits(maintenance=MaintenanceLimits(max_peer_only_bytes=1))
async def test_relayed_zips_have_their_own_quota(pair: HostilePair) -> None:
    wanted, *others = [pair.next_version() for _ in range(4)]
    await relay(pair, wanted)
    assert await stored_zips(pair) == {pair.world.zips[wanted]}
    assert (await pair.ann.file(wanted, "zip")).headers["P2pmods-Source"] == "store"
    await pair.ann.wait_proven()
    for module in others:
        await relay(pair, module)
        assert await stored_zips(pair) == {pair.world.zips[wanted], pair.world.zips[module]}
    records = (pair.ann.node.config.data / "modules" / "sumdb").rglob("*@*")
    assert [path.name for path in records] == [f"widget@{wanted.version}"]


@pytest.mark.limits(for_peers=PeerFetchLimits(relay_rate_limit=(0.001, 1)))
async def test_relayed_zips_are_limited(pair: HostilePair) -> None:
    await relay(pair, pair.next_version())
    with pytest.raises(PeerError, match="limit for relayed downloads"):
        await relay(pair, pair.next_version())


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
