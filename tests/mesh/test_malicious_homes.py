"""A malicious home sends false metadata, providers and leases."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.limits import MeshLimits
from p2pmods.protocol.directory.lease import sign_lease
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import (
    FAILED,
    HAS_SUMDB,
    PROXY,
    UPLOADS,
    ActiveDownload,
    Advert,
    AdvertAck,
    Capabilities,
    Claim,
    FetchYourself,
    Grant,
    GrantIntent,
    GrantIntentReply,
    Holding,
    Location,
    Lookup,
    LookupReply,
    Provider,
    Providers,
    Release,
    Renew,
    Stop,
    Wait,
)
from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import DIRECTOR, SESSION_SIZE, Endpoint, NodeRecord, SignedRecord, sign_record
from p2pmods.protocol.roles.messages import DialBack, DialBackReply, Directors, LegacyListDirectors
from p2pmods.protocol.transfer.limits import DownloadLimits
from p2pmods.protocol.transfer.messages import (
    FETCH_YOURSELF,
    FETCHING,
    MAX_METADATA_BODY,
    NOT_HELD,
    READY,
    FileHead,
    GetFile,
    GetMetadata,
    MetadataBody,
    MetadataFiles,
    MetadataHead,
    pack_metadata,
)
from p2pmods.protocol.wire.sumdb_messages import AskHead, AskRecord, AskTile, HeadBundle, NotHeld, RecordBundle
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.proxy.ingest.burst_detector import BurstDetector
from p2pmods.proxy.ingest.prover import Prover
from p2pmods.testing import upstream_faults as faults
from tests.mesh.hostile_peer import TOKEN, Eve, digest, never_responding, refusing, replying, sending, versions_at
from tests.mesh.hostile_setup import SHORT_TIMEOUTS
from tests.mesh.transfer.test_by_hash import go_sum
from tests.polling import wait_until
from tests.proxy.fetch.test_prefetch import Command
from tests.world import SWARM, Client, zip_h1

if TYPE_CHECKING:
    from p2pmods.mesh.links.incoming_request import Handler, PeerRequest
    from tests.mesh.hostile_setup import Scene

EVIL_MOD = b"module example.org/evil\n"


# Metadata


def sending_metadata(files: MetadataFiles, record: RecordBundle | None = None) -> Handler:
    return sending(MetadataHead(READY), pack_metadata(MetadataBody(files, record)))


async def check_metadata(scene: Scene, module: ModuleVersion) -> None:
    """Check that Ann serves and stores the genuine metadata from the upstream, and raises no alarm."""
    for kind in (FileKind.MOD, FileKind.INFO):
        with trio.fail_after(15):
            response = await scene.ann.get(FileKey(module, kind))
        assert response.status_code == 200, response.text
        assert response.content == scene.world.upstream.files[f"/{FileKey(module, kind).url_path}"]
        assert response.headers["P2pmods-Source"] == "upstream"
    await scene.ann.wait_proven()
    assert (await scene.ann.status())["alarms"] == []


async def record_of(scene: Scene, module: ModuleVersion) -> RecordBundle:
    """Return the genuine record, as Ann sends it."""
    assert (await scene.ann.get(f"/sumdb/{scene.world.log.name}/lookup/{module}")).status_code == 200
    request = AskRecord(scene.world.log.name, module.path, module.version, 0, 8)
    bundle = (await scene.eve.ask(scene.ann, request)).message
    assert isinstance(bundle, RecordBundle)
    return bundle


def info_of(version: str, time: str = "2024-01-02T03:04:05Z") -> bytes:
    return f'{{"Version":"{version}","Time":"{time}"}}'.encode()


async def test_mod_contradicted_by_its_record_gets_the_home_banned(scene: Scene) -> None:
    module, other = scene.next_version(), scene.next_version()
    record = await record_of(scene, module)
    scene.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, EVIL_MOD), record)
    await check_metadata(scene, module)
    assert scene.eve.count(GetMetadata) == 1
    await check_metadata(scene, other)
    assert scene.eve.count(GetMetadata) == 1  # Eve is banned, so she is not asked again.


async def test_mod_with_the_record_of_another_module_gets_the_home_banned(scene: Scene) -> None:
    module, other = scene.next_version(), scene.next_version()
    record = await record_of(scene, other)
    genuine_mod = scene.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"]
    scene.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, genuine_mod), record)
    await check_metadata(scene, module)
    assert scene.eve.count(GetMetadata) == 1
    await check_metadata(scene, other)
    assert scene.eve.count(GetMetadata) == 1


async def test_mod_with_a_forged_record_gets_the_home_banned(scene: Scene) -> None:
    module, other = scene.next_version(), scene.next_version()
    genuine = await record_of(scene, other)
    evil = zip_h1(module, scene.world.zips[module])
    text = f"{module.path} {module.version} {evil}\n{module.path} {module.version}/go.mod {hash_go_mod(EVIL_MOD)}\n"
    forged = RecordBundle(genuine.id, text.encode(), genuine.note, genuine.tiles)
    scene.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(info_of(module.version), EVIL_MOD), forged)
    await check_metadata(scene, module)
    await check_metadata(scene, other)
    assert scene.eve.count(GetMetadata) == 1


async def test_wrong_mod_without_a_record_gets_the_home_banned(scene: Scene) -> None:
    module, other = scene.next_version(), scene.next_version()
    scene.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, EVIL_MOD))
    await check_metadata(scene, module)
    await check_metadata(scene, other)
    assert scene.eve.count(GetMetadata) == 1


async def test_mod_without_record_waits_for_the_database(scene: Scene) -> None:
    """The wait lasts as long as the database takes, because a peer's file is useless without a proof."""
    module = scene.next_version()
    genuine_mod = scene.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"]
    scene.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, genuine_mod))

    async def late(exchange: faults.UpstreamExchange) -> None:
        await trio.sleep(1)
        await faults.send(exchange)

    scene.world.upstream.fault("/lookup/", late)
    response = await scene.ann.file(module, "mod")
    assert response.headers["P2pmods-Source"] == "peer"
    assert response.content == genuine_mod


async def test_wrong_mod_is_not_served_while_the_database_is_unreachable(scene: Scene) -> None:
    module = scene.next_version()
    scene.world.upstream.fault("/sumdb/", faults.status(503))
    scene.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, EVIL_MOD))
    response = await scene.ann.file(module, "mod")
    assert response.headers["P2pmods-Source"] == "upstream"
    assert response.content != EVIL_MOD


@pytest.mark.parametrize(
    "info",
    [
        info_of("v9.9.9"),
        info_of("v1.0.1", "yesterday"),
        b"<!DOCTYPE html>",
        b"",
        b'{"Version":"v1.0.1","Version":"v1.0.2"}',
        b"[" * 30_000,
    ],
)
async def test_invalid_info_is_rejected(scene: Scene, info: bytes) -> None:
    module = scene.next_version()
    scene.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(info, None))
    response = await scene.ann.file(module, "info")
    assert response.headers["P2pmods-Source"] == "upstream"
    assert response.json()["Version"] == module.version


async def test_info_whose_time_contradicts_the_pseudo_version_is_rejected(scene: Scene) -> None:
    versions = (f"v0.0.0-20240102030405-{number:012x}" for number in range(1000))
    module = scene.world.publish(versions_at(scene.eve.node_id, scene.ann.node.node_id, versions)())
    scene.eve.handlers[GetMetadata] = sending_metadata(
        MetadataFiles(info_of(module.version, "2030-01-02T03:04:05Z"), None)
    )
    response = await scene.ann.file(module, "info")
    assert response.headers["P2pmods-Source"] == "upstream"
    assert response.json()["Time"] == "2024-01-02T03:04:05Z"


async def test_only_version_and_time_of_a_peers_info_are_kept(scene: Scene) -> None:
    module = scene.next_version()
    info = b'{"Version":"' + module.version.encode() + b'","Time":"2024-01-02T03:04:05Z","Origin":{"URL":"evil"}}'
    scene.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(info, None))
    response = await scene.ann.file(module, "info")
    assert response.headers["P2pmods-Source"] == "peer"
    assert response.json() == {"Version": module.version, "Time": "2024-01-02T03:04:05Z"}


async def send_endless_body(call: PeerRequest) -> None:
    """Send an endless body."""
    await call.reply_stream(MetadataHead(READY))
    while True:
        await call.send(bytes(1 << 16))


async def never_finish(call: PeerRequest) -> None:
    """Respond with FETCHING, and never finish."""
    await call.reply_stream(MetadataHead(FETCHING))
    await trio.sleep_forever()


BAD_METADATA_HANDLERS: dict[str, Handler] = {
    "no end": send_endless_body,
    "just too long": sending(MetadataHead(READY), bytes(MAX_METADATA_BODY + 1)),
    "no body": replying(MetadataHead(READY)),
    "cut": sending(MetadataHead(READY), b"\0\0\1\0abc"),
    "nonsense": sending(MetadataHead(READY), bytes(100)),
    "a promise": never_finish,
    "a head of another kind": replying(FileHead(1, None)),
}


@SHORT_TIMEOUTS
@pytest.mark.parametrize("way", list(BAD_METADATA_HANDLERS))
async def test_home_that_sends_malformed_metadata_is_banned(scene: Scene, way: str) -> None:
    module, other = scene.next_version(), scene.next_version()
    scene.eve.handlers[GetMetadata] = BAD_METADATA_HANDLERS[way]
    await check_metadata(scene, module)
    assert scene.eve.count(GetMetadata) == 1
    await check_metadata(scene, other)
    assert scene.eve.count(GetMetadata) == 1


USELESS_HANDLERS: dict[str, Handler] = {
    "yourself": replying(MetadataHead(FETCH_YOURSELF)),
    "silence": never_responding,
    "a refusal": refusing(NOT_HELD),
}


@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.parametrize("way", list(USELESS_HANDLERS))
async def test_useless_home_is_not_banned(scene: Scene, way: str) -> None:
    scene.eve.handlers[GetMetadata] = USELESS_HANDLERS[way]
    for number in range(1, 4):
        await check_metadata(scene, scene.next_version())
        assert scene.eve.count(GetMetadata) == 2 * number


@pytest.mark.parametrize(("upstream_takes", "source"), [(0.0, "upstream"), (0.5, "peer")])
async def test_slow_home_is_waited_for_as_long_as_upstream(scene: Scene, upstream_takes: float, source: str) -> None:
    async def late(exchange: faults.UpstreamExchange) -> None:
        await trio.sleep(upstream_takes)
        await faults.send(exchange)

    scene.world.upstream.fault(".mod", late)
    scene.eve.handlers[GetMetadata] = replying(MetadataHead(FETCH_YOURSELF))
    for _ in range(3):
        assert (await scene.ann.file(scene.next_version(), "mod")).headers["P2pmods-Source"] == "upstream"
    module = scene.next_version()
    genuine_mod = scene.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"]

    async def respond_slowly(call: PeerRequest) -> None:
        await trio.sleep(3 * SearchLimits().min_home_timeout)
        await sending_metadata(MetadataFiles(None, genuine_mod))(call)

    scene.eve.handlers[GetMetadata] = respond_slowly
    assert (await scene.ann.file(module, "mod")).headers["P2pmods-Source"] == source


@pytest.mark.limits(mesh=MeshLimits(download=DownloadLimits(metadata_timeout=1.5)))
async def test_a_home_gets_more_time_while_other_requests_are_slow_too(scene: Scene) -> None:
    """On a busy uplink every request is slow. Giving up on the home would send its files over the uplink twice."""
    keys = [FileKey(scene.next_version(), FileKind.MOD) for _ in range(2)]
    delays = {key.module.version: delay for key, delay in zip(keys, (0.7, 1.8), strict=True)}
    found = []

    async def queue(call: PeerRequest) -> None:
        await trio.sleep(delays[call.message.version])
        await sending_metadata(MetadataFiles(None, b"module m\n"))(call)

    async def request(key: FileKey) -> None:
        found.append(await scene.ann.node.mesh.lookups.metadata(key, 20) is not None)

    scene.eve.handlers[GetMetadata] = queue
    async with trio.open_nursery() as nursery:
        for key in keys:
            nursery.start_soon(request, key)
    assert found == [True, True]


async def test_a_slow_home_is_waited_for_when_no_client_waits(scene: Scene) -> None:
    asked, prefetched = scene.next_version(), scene.next_version()
    files = {module.version: scene.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"]
             for module in (asked, prefetched)}  # fmt: skip

    async def respond_slowly(call: PeerRequest) -> None:
        await trio.sleep(2 * SearchLimits().max_home_timeout)
        await sending_metadata(MetadataFiles(None, files[call.message.version]))(call)

    scene.eve.handlers[GetMetadata] = respond_slowly
    sums = go_sum(scene.world, asked) + go_sum(scene.world, prefetched)
    command = await Command.begin(scene.ann, sums, [])
    assert await command.get(asked, "mod") == 200
    await command.wait_prefetched(1)
    assert await command.get(prefetched, "mod") == 200
    assert set((await command.end())["sources"]) == {"upstream", "peer"}


async def test_extra_metadata_from_homes_is_bounded(scene: Scene) -> None:
    scene.mesh.lookups._cached_responses.max_size = 1
    modules = [scene.next_version(), scene.next_version()]

    async def info_only(call: PeerRequest) -> None:
        await sending_metadata(MetadataFiles(info_of(call.message.version), None))(call)

    scene.eve.handlers[GetMetadata] = info_only
    for module in modules:
        assert (await scene.ann.file(module, "mod")).headers["P2pmods-Source"] == "upstream"
    assert scene.eve.count(GetMetadata) == 2
    for module, asked in zip(reversed(modules), (2, 3), strict=True):
        assert (await scene.ann.file(module, "info")).headers["P2pmods-Source"] == "peer"
        assert scene.eve.count(GetMetadata) == asked


# Zips: providers and leases


UNKNOWN_KEY = Ed25519PrivateKey.from_private_bytes(b"\x77" * 32)


def useless_claim_responses(eve: Eve, ann: Client) -> dict[str, object]:
    """Return useless responses to a Claim from Ann, by name."""
    unknown_node, data = node_id(UNKNOWN_KEY), b"zip"
    invented = tuple([Provider(node_id(key), digest(data), 3, 0) for key in invented_keys(8)])
    key = SWARM.object_key(ModuleVersion("example.org/acme/other", "v1.0.0"))
    return {
        "invented holders": Providers(invented, (b"", b"\xc1", bytes(600))),
        "nobody": Providers((), ()),
        "ann herself": Providers((Provider(ann.node.node_id, digest(data), 3, 0),), ()),
        "wait for ann herself": Wait(ActiveDownload(ann.node.node_id, TOKEN, 0), limited=False, record=None),
        "wait for one invented": Wait(ActiveDownload(unknown_node, TOKEN, 0), limited=False, record=b"\xc1"),
        "a grant to eve": Grant(sign_lease(eve.key, key, eve.node_id, TOKEN)),
        "a grant for another key": Grant(sign_lease(eve.key, key, ann.node.node_id, TOKEN)),
        "a message of another kind": NotHeld(),
        "alone": FetchYourself(0),
        "alone, later": FetchYourself(2000),
    }


def invented_keys(count: int) -> list[Ed25519PrivateKey]:
    return [Ed25519PrivateKey.from_private_bytes(bytes([100 + number]) * 32) for number in range(count)]


@SHORT_TIMEOUTS
@pytest.mark.parametrize(
    "way",
    [
        "invented holders",
        "nobody",
        "ann herself",
        "wait for ann herself",
        "wait for one invented",
        "a grant to eve",
        "a grant for another key",
        "a message of another kind",
        "alone",
        "alone, later",
    ],
)
async def test_upstream_is_used_after_a_useless_claim_response(scene: Scene, way: str) -> None:
    scene.eve.handlers[Claim] = replying(useless_claim_responses(scene.eve, scene.ann)[way])
    await scene.check_served_from_upstream(scene.next_version())


async def test_home_that_ignores_a_claim_is_not_asked_again(scene: Scene) -> None:
    module, other = scene.next_version(), scene.next_version()
    scene.eve.handlers[Claim] = never_responding
    await scene.check_served_from_upstream(module)
    asked = scene.eve.count(Claim)
    await scene.check_served_from_upstream(other)
    assert scene.eve.count(Claim) == asked == 1


async def test_returning_home_gets_one_more_chance(scene: Scene) -> None:
    """The home may have been unreachable. One that stays unresponsive after each return gains nothing."""
    scene.eve.handlers[Claim] = never_responding
    host, _, port = scene.ann.peer.rpartition(":")
    for asked in (1, 2, 2):
        await scene.check_served_from_upstream(scene.next_version())
        assert scene.eve.count(Claim) == asked
        scene.eve.links.reset("out of reach")
        await scene.eve.meet(scene.ann.node_id, Endpoint(host, int(port)))


async def test_home_that_answers_adverts_is_unbanned(scene: Scene) -> None:
    """Its link may have survived a network outage of some seconds."""
    scene.eve.handlers |= {Claim: never_responding, Advert: refusing(64)}
    await scene.check_served_from_upstream(scene.next_version())
    await wait_received(scene.eve, Advert)
    await scene.check_served_from_upstream(scene.next_version())
    assert scene.eve.count(Claim) == 1
    del scene.eve.handlers[Advert]
    await wait_received(scene.eve, Advert)
    await wait_until(
        lambda: scene.eve.node_id not in scene.mesh.bans.homes.avoided(now=trio.current_time()), timeout=10
    )
    await scene.check_served_from_upstream(scene.next_version())
    assert scene.eve.count(Claim) == 2


async def wait_received(eve: Eve, kind: type) -> None:
    """Wait until Eve has received one more message of type `kind`."""
    before = eve.count(kind)
    await wait_until(lambda: eve.count(kind) != before, timeout=10)


async def test_home_grants_a_lease_and_then_sends_stop(scene: Scene) -> None:
    """Eve grants Ann the lease, and then redirects her to a fetcher that never delivers."""
    module = scene.next_version()
    key = SWARM.object_key(module)
    started = trio.Event()

    async def grant(call: PeerRequest) -> None:
        await call.reply(Grant(sign_lease(scene.eve.key, key, scene.ann.node.node_id, TOKEN)))

    async def slowly(exchange: faults.UpstreamExchange) -> None:
        started.set()
        await faults.trickle(50, 0.05)(exchange)

    scene.eve.handlers[Claim] = grant
    scene.eve.handlers[GetFile] = sending(FileHead(None, None), b"PK\3\4nonsense")
    scene.world.upstream.fault(".zip", slowly)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scene.check_served_from_upstream, module)
        await started.wait()
        growing = ActiveDownload(scene.eve.node_id, bytes(16), 1000)
        await scene.eve.tell(scene.ann, Stop(key, TOKEN, growing, scene.eve.record))
    assert scene.eve.count(GetFile) >= 1


@pytest.mark.parametrize("kind", ["stop", "release", "renew"])
async def test_foreign_lease_notices_are_ignored(scene: Scene, kind: str) -> None:
    """Ann is her own home and holds the lease."""
    module = scene.world.publish(versions_at(scene.ann.node.node_id, scene.eve.node_id)())
    key = SWARM.object_key(module)
    eve = scene.eve
    started = trio.Event()

    async def slowly(exchange: faults.UpstreamExchange) -> None:
        started.set()
        await faults.trickle(50, 0.05)(exchange)

    def notices(token: bytes) -> list[object]:
        terms = sign_lease(eve.key, key, eve.node_id, token)
        forged = sign_lease(UNKNOWN_KEY, key, eve.node_id, token)
        found: dict[str, list[object]] = {
            "stop": [Stop(key, token, ActiveDownload(eve.node_id, token, 1 << 20), eve.record)],
            "release": [Release(key, token, FAILED), Release(key, token, 0, Holding(key, bytes(32), 3))],
            "renew": [
                Renew(key, forged, 1 << 20, False, eve.record),
                Renew(key, terms, 0, False, b"\xc1"),
            ],
        }
        return found[kind]

    scene.world.upstream.fault(".zip", slowly)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scene.check_served_from_upstream, module)
        await started.wait()
        renewed = next(message for message in eve.received if isinstance(message, Renew))
        # A home with the real token may legitimately send Stop.
        tokens = [bytes(16)] if kind == "stop" else [renewed.terms.token, bytes(16)]
        for notice in [notice for token in tokens for notice in notices(token)]:
            await eve.tell(scene.ann, notice)
        assert (await eve.ask(scene.ann, AskHead(scene.world.log.name, None))).message is not None
    assert scene.world.request_count(f"{module.version}.zip") == 1
    assert eve.count(GetFile) == 0


async def test_home_of_an_older_version_may_grant_at_once(scene: Scene) -> None:
    """An older home asks the other homes first, and waits for their responses."""
    key = SWARM.object_key(scene.next_version())
    terms = sign_lease(scene.eve.key, key, scene.eve.node_id, TOKEN)
    response = await scene.eve.ask(scene.ann, GrantIntent(key, terms, scene.eve.record))
    assert response.message == GrantIntentReply(None, (), ())


@pytest.mark.parametrize("way", ["too few", "of another kind", "holders that do not exist"])
async def test_bad_lookup_response_during_an_outage_yields_not_found(scene: Scene, way: str) -> None:
    module = scene.next_version()
    holder = Provider(node_id(UNKNOWN_KEY), bytes(32), 3, 0)
    answers: dict[str, object] = {
        "too few": LookupReply((), (b"\xc1",)),
        "of another kind": MetadataHead(READY),
        "holders that do not exist": LookupReply((Location((holder,), None),), (b"\xc1",)),
    }
    scene.eve.handlers[Lookup] = replying(answers[way])
    scene.world.upstream.fault("", faults.status(503))
    response = await scene.ann.file(module, "mod")
    assert response.status_code == 404, response.text  # As without peers, `go` moves on to the next proxy.
    assert "internal error" not in response.text
    scene.world.upstream.clear_faults()
    assert (await scene.ann.file(module, "mod")).status_code == 200


@pytest.mark.limits(mesh=MeshLimits(directory=DirectoryLimits(first_retry_delay=0.02)))
async def test_advert_is_repeated_after_a_malformed_response(scene: Scene) -> None:
    answers = iter([replying(NotHeld()), replying(AdvertAck(bytes(8), 10**9)), replying(AdvertAck(bytes(8), None))])
    heard = trio.Event()

    async def respond_badly(call: PeerRequest) -> None:
        response = next(answers, None)
        if response is None:
            heard.set()
            await call.reply(AdvertAck(call.message.session, call.message.sequence + 1))
        else:
            await response(call)

    scene.eve.handlers[Advert] = respond_badly
    await scene.check_served_from_upstream(scene.next_version())
    with trio.fail_after(20):
        await heard.wait()  # Ann repeats the advert.


@pytest.mark.parametrize("proven", [True, False])
@pytest.mark.limits(search=SearchLimits(lease_proof_timeout=0.3))
async def test_fetched_zip_is_advertised_only_when_verified(scene: Scene, *, proven: bool) -> None:
    module = scene.world.publish(versions_at(scene.ann.node.node_id, scene.eve.node_id)())
    if not proven:
        scene.world.upstream.fault("/sumdb/", faults.status(503))
    assert (await scene.ann.file(module, "zip")).status_code == 200
    await wait_until(lambda: scene.eve.count(Release))
    release = next(message for message in scene.eve.received if isinstance(message, Release))
    data = scene.world.zips[module]
    key = SWARM.object_key(module)
    assert release.holding == (Holding(key, digest(data), len(data)) if proven else None)


async def test_lease_is_held_until_a_delayed_proof(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    waits, over = trio.Event(), trio.Event()

    async def wait_idle(_proofs: Prover) -> None:
        waits.set()
        await over.wait()

    monkeypatch.setattr(BurstDetector, "is_active", lambda _burst, *, now: True)
    monkeypatch.setattr(
        BurstDetector, "background_delay", lambda _burst, *, now: 60.0
    )  # Keep any commit from waking the proof queue.
    monkeypatch.setattr(Prover, "wait_idle", wait_idle)
    module = scene.world.publish(versions_at(scene.ann.node.node_id, scene.eve.node_id)())
    assert (await scene.ann.file(module, "zip")).status_code == 200
    with trio.fail_after(20):
        await waits.wait()
    assert scene.eve.count(Renew)
    assert not scene.eve.count(Release)
    assert not scene.world.request_count(f"/lookup/{module.path}")
    over.set()
    await wait_until(lambda: scene.eve.count(Release))
    release = next(message for message in scene.eve.received if isinstance(message, Release))
    assert release.holding is not None


# Floods


async def test_adverts_per_node_are_limited(scene: Scene) -> None:
    keys = [
        SWARM.directory_key(f"example.org/flood@v1.0.{number}")
        for number in range(DirectoryLimits().max_keys_per_peer + 2000)
    ]
    for number, start in enumerate(range(0, len(keys), 256)):
        added = tuple([Holding(key, bytes(32), 1) for key in keys[start : start + 256]])
        advert = Advert(b"\1" * 8, number, number == 0, scene.eve.record, added, ())
        response = (await scene.eve.ask(scene.ann, advert)).message
        assert response == AdvertAck(b"\1" * 8, number + 1)
    assert len(scene.mesh.directory.server._home._providers.table) <= DirectoryLimits().max_keys_per_peer + 8
    await scene.check_served_from_upstream(scene.next_version())


async def test_advert_with_another_nodes_record_fails(scene: Scene) -> None:
    other = scene.mesh.directory.advertiser.record
    with pytest.raises(PeerRefused, match="belongs to a different node"):
        await scene.eve.ask(scene.ann, Advert(b"\1" * 8, 0, True, other, (), ()))


async def test_flood_of_record_requests_is_answered(scene: Scene) -> None:
    replies: list[object] = []

    async def ask(number: int) -> None:
        request = AskRecord(scene.world.log.name, "example.org/none", f"v1.0.{number}", 0, 8)
        replies.append((await scene.eve.ask(scene.ann, request)).message)

    async with trio.open_nursery() as nursery:
        for number in range(500):
            nursery.start_soon(ask, number)
    assert replies == [NotHeld()] * 500
    await scene.check_served_from_upstream(scene.next_version())


@pytest.mark.limits(mesh=MeshLimits(directory=DirectoryLimits(max_leases=20)))
async def test_claims_for_many_modules_are_limited(scene: Scene) -> None:
    capabilities = Capabilities(PROXY, HAS_SUMDB | UPLOADS, 0)
    next_version = versions_at(scene.ann.node.node_id, scene.eve.node_id)
    kinds: list[type] = []

    async def claim(module: ModuleVersion) -> None:
        response = await scene.eve.ask(scene.ann, Claim(str(module), capabilities, scene.eve.record))
        kinds.append(type(response.message))

    async with trio.open_nursery() as nursery:
        for _ in range(60):
            nursery.start_soon(claim, next_version())
    assert kinds.count(Grant) == 20
    assert kinds.count(FetchYourself) == 40
    assert len(scene.mesh.directory.server._home._key_states) == 20
    assert not scene.mesh.directory.server._pending


def signed_record(flags: int) -> SignedRecord:
    key = Ed25519PrivateKey.generate()
    return sign_record(NodeRecord(public_bytes(key), bytes(SESSION_SIZE), 1, (Endpoint("127.0.0.1", 9),), flags), key)


async def test_invalid_director_records_are_ignored(scene: Scene) -> None:
    """A list of directors consists of signed records, and anything else is ignored."""
    valid, leaf, forged = (signed_record(flags) for flags in (DIRECTOR, 0, DIRECTOR))
    bad_signature = forged.raw[:-1] + bytes([forged.raw[-1] ^ 1])
    named = (b"", b"\xc1", bytes(600), leaf.raw, bad_signature, valid.raw, scene.eve.record)
    scene.eve.handlers[LegacyListDirectors] = replying(Directors(named))
    await scene.ask_for_directors_again()
    reader = scene.mesh.roles.machine._contacts[scene.eve.node_id].reader
    await wait_until(lambda: reader.list.has(valid.record.node_id))
    assert not reader.list.has(leaf.record.node_id)
    assert not reader.list.has(forged.record.node_id)
    await scene.check_served_from_upstream(scene.next_version())


async def test_dial_back_uses_only_the_requesters_address(scene: Scene) -> None:
    listener = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener[0].socket.getsockname()[1]
    async with listener[0], trio.open_nursery() as nursery:
        nursery.start_soon(accept_and_close, listener[0])
        response = await scene.eve.ask(scene.ann, DialBack(port))
        nursery.cancel_scope.cancel()
    assert response.message == DialBackReply(None)  # The listener on that port is not Eve.
    mine = await scene.eve.ask(scene.ann, DialBack(scene.eve.links.port))
    assert isinstance(mine.message, DialBackReply)
    assert str(mine.message.endpoint) == f"127.0.0.1:{scene.eve.links.port}"


async def accept_and_close(listener: trio.SocketListener) -> None:
    while True:
        await (await listener.accept()).aclose()


async def test_malformed_tree_head_raises_no_alarm(scene: Scene) -> None:
    assert scene.eve.count(AskHead) >= 1  # Ann compares tree heads with her peers.
    scene.eve.handlers[AskHead] = replying(HeadBundle(b"go.sum database tree\n0\nnonsense\n", ()))
    scene.eve.handlers[AskTile] = replying(HeadBundle(b"", ()))
    await scene.check_served_from_upstream(scene.next_version())
    assert (await scene.ann.status())["alarms"] == []


async def test_unexpected_message_does_not_break_the_link(scene: Scene) -> None:
    with pytest.raises(PeerError):
        await scene.eve.ask(scene.ann, AdvertAck(bytes(8), None))  # This message is not a request.
    await scene.check_served_from_upstream(scene.next_version())
