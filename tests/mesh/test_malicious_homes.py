"""A malicious home sends false metadata, providers and leases."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.concurrency.foreground import Foreground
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
from p2pmods.proxy.ingest.prover import Prover
from simulations import upstream_faults as faults
from simulations.upstream_exchange import UpstreamExchange, send
from tests.mesh.hostile_pair import SHORT_TIMEOUTS
from tests.mesh.hostile_peer import TOKEN, Eve, digest, never_responding, refusing, replying, sending, versions_at
from tests.mesh.limits import QUICK_FAILURE
from tests.polling import wait_until
from tests.sessions import Command, go_sum
from tests.world import SWARM, Client, zip_h1

if TYPE_CHECKING:
    from p2pmods.mesh.links.incoming_request import Handler, PeerRequest
    from tests.mesh.hostile_pair import HostilePair

pytestmark = pytest.mark.slow

EVIL_MOD = b"module example.org/evil\n"


# Metadata


def sending_metadata(files: MetadataFiles, record: RecordBundle | None = None) -> Handler:
    return sending(MetadataHead(READY), pack_metadata(MetadataBody(files, record)))


async def check_metadata(pair: HostilePair, module: ModuleVersion) -> None:
    """Check that Ann serves and stores the genuine metadata from the upstream, and raises no alarm."""
    for kind in (FileKind.MOD, FileKind.INFO):
        with trio.fail_after(15):
            response = await pair.ann.get(FileKey(module, kind))
        assert response.status_code == 200, response.text
        assert response.content == pair.world.upstream.files[f"/{FileKey(module, kind).url_path}"]
        assert response.headers["P2pmods-Source"] == "upstream"
    await pair.ann.wait_proven()
    assert (await pair.ann.status())["alarms"] == []


async def record_of(pair: HostilePair, module: ModuleVersion) -> RecordBundle:
    """Return the genuine record, as Ann sends it."""
    assert (await pair.ann.get(f"/sumdb/{pair.world.log.name}/lookup/{module}")).status_code == 200
    request = AskRecord(pair.world.log.name, module.path, module.version, 0, 8)
    bundle = (await pair.eve.ask(pair.ann, request)).message
    assert isinstance(bundle, RecordBundle)
    return bundle


def info_of(version: str, time: str = "2024-01-02T03:04:05Z") -> bytes:
    return f'{{"Version":"{version}","Time":"{time}"}}'.encode()


async def test_mod_contradicted_by_its_record_gets_the_home_banned(pair: HostilePair) -> None:
    module, other = pair.next_version(), pair.next_version()
    record = await record_of(pair, module)
    pair.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, EVIL_MOD), record)
    await check_metadata(pair, module)
    assert pair.eve.count(GetMetadata) == 1
    await check_metadata(pair, other)
    assert pair.eve.count(GetMetadata) == 1  # Eve is banned, so she is not asked again.


async def test_mod_with_the_record_of_another_module_gets_the_home_banned(pair: HostilePair) -> None:
    module, other = pair.next_version(), pair.next_version()
    record = await record_of(pair, other)
    genuine_mod = pair.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"]
    pair.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, genuine_mod), record)
    await check_metadata(pair, module)
    assert pair.eve.count(GetMetadata) == 1
    await check_metadata(pair, other)
    assert pair.eve.count(GetMetadata) == 1


async def test_mod_with_a_forged_record_gets_the_home_banned(pair: HostilePair) -> None:
    module, other = pair.next_version(), pair.next_version()
    genuine = await record_of(pair, other)
    evil = zip_h1(module, pair.world.zips[module])
    text = f"{module.path} {module.version} {evil}\n{module.path} {module.version}/go.mod {hash_go_mod(EVIL_MOD)}\n"
    forged = RecordBundle(genuine.id, text.encode(), genuine.note, genuine.tiles)
    pair.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(info_of(module.version), EVIL_MOD), forged)
    await check_metadata(pair, module)
    await check_metadata(pair, other)
    assert pair.eve.count(GetMetadata) == 1


async def test_wrong_mod_without_a_record_gets_the_home_banned(pair: HostilePair) -> None:
    module, other = pair.next_version(), pair.next_version()
    pair.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, EVIL_MOD))
    await check_metadata(pair, module)
    await check_metadata(pair, other)
    assert pair.eve.count(GetMetadata) == 1


async def test_mod_without_record_waits_for_the_database(pair: HostilePair) -> None:
    """The wait lasts as long as the database takes, because a peer's file is useless without a proof."""
    module = pair.next_version()
    genuine_mod = pair.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"]
    pair.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, genuine_mod))

    async def late(exchange: UpstreamExchange) -> None:
        await trio.sleep(1)
        await send(exchange)

    pair.world.upstream.fault("/lookup/", late)
    response = await pair.ann.file(module, "mod")
    assert response.headers["P2pmods-Source"] == "peer"
    assert response.content == genuine_mod


@QUICK_FAILURE
async def test_wrong_mod_is_not_served_while_the_database_is_unreachable(pair: HostilePair) -> None:
    module = pair.next_version()
    pair.world.upstream.fault("/sumdb/", faults.status(503))
    pair.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(None, EVIL_MOD))
    response = await pair.ann.file(module, "mod")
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
async def test_invalid_info_is_rejected(pair: HostilePair, info: bytes) -> None:
    module = pair.next_version()
    pair.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(info, None))
    response = await pair.ann.file(module, "info")
    assert response.headers["P2pmods-Source"] == "upstream"
    assert response.json()["Version"] == module.version


async def test_info_whose_time_contradicts_the_pseudo_version_is_rejected(pair: HostilePair) -> None:
    versions = (f"v0.0.0-20240102030405-{number:012x}" for number in range(1000))
    module = pair.world.publish(versions_at(pair.eve.node_id, pair.ann.node.node_id, versions)())
    pair.eve.handlers[GetMetadata] = sending_metadata(
        MetadataFiles(info_of(module.version, "2030-01-02T03:04:05Z"), None)
    )
    response = await pair.ann.file(module, "info")
    assert response.headers["P2pmods-Source"] == "upstream"
    assert response.json()["Time"] == "2024-01-02T03:04:05Z"


async def test_only_version_and_time_of_a_public_peers_info_are_kept(pair: HostilePair) -> None:
    pair.ann.node.mesh.policy.is_public = True
    module = pair.next_version()
    info = b'{"Version":"' + module.version.encode() + b'","Time":"2024-01-02T03:04:05Z","Origin":{"URL":"evil"}}'
    pair.eve.handlers[GetMetadata] = sending_metadata(MetadataFiles(info, None))
    response = await pair.ann.file(module, "info")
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
async def test_home_that_sends_malformed_metadata_is_banned(pair: HostilePair, way: str) -> None:
    module, other = pair.next_version(), pair.next_version()
    pair.eve.handlers[GetMetadata] = BAD_METADATA_HANDLERS[way]
    await check_metadata(pair, module)
    assert pair.eve.count(GetMetadata) == 1
    await check_metadata(pair, other)
    assert pair.eve.count(GetMetadata) == 1


USELESS_HANDLERS: dict[str, Handler] = {
    "yourself": replying(MetadataHead(FETCH_YOURSELF)),
    "silence": never_responding,
    "a refusal": refusing(NOT_HELD),
}


@pytest.mark.usefixtures("no_prefetch")
@pytest.mark.parametrize("way", list(USELESS_HANDLERS))
async def test_useless_home_is_not_banned(pair: HostilePair, way: str) -> None:
    pair.eve.handlers[GetMetadata] = USELESS_HANDLERS[way]
    for number in range(1, 4):
        await check_metadata(pair, pair.next_version())
        assert pair.eve.count(GetMetadata) == 2 * number


@pytest.mark.limits(mesh=MeshLimits(download=DownloadLimits(metadata_timeout=1.5)))
async def test_a_home_gets_more_time_while_other_requests_are_slow_too(pair: HostilePair) -> None:
    """On a busy uplink every request is slow. Giving up on the home would send its files over the uplink twice."""
    keys = [FileKey(pair.next_version(), FileKind.MOD) for _ in range(2)]
    delays = {key.module.version: delay for key, delay in zip(keys, (0.7, 1.8), strict=True)}
    found = []

    async def queue(call: PeerRequest) -> None:
        await trio.sleep(delays[call.message.version])
        await sending_metadata(MetadataFiles(None, b"module m\n"))(call)

    async def request(key: FileKey) -> None:
        found.append(await pair.ann.node.mesh.lookups.metadata(key, 20) is not None)

    pair.eve.handlers[GetMetadata] = queue
    async with trio.open_nursery() as nursery:
        for key in keys:
            nursery.start_soon(request, key)
    assert found == [True, True]


@pytest.mark.limits(mesh=MeshLimits(download=DownloadLimits(metadata_timeout=0.5)))
async def test_home_is_not_blamed_for_the_requesters_own_lag(pair: HostilePair) -> None:
    async def respond_after_lag(call: PeerRequest) -> None:
        time.sleep(0.6)  # noqa: ASYNC251 - both nodes share the event loop
        await sending_metadata(MetadataFiles(None, b"module m\n"))(call)

    pair.eve.handlers[GetMetadata] = respond_after_lag
    assert await pair.mesh.lookups.metadata(FileKey(pair.next_version(), FileKind.MOD), 20) is not None


async def test_a_slow_home_is_waited_for_when_no_client_waits(pair: HostilePair) -> None:
    asked, prefetched = pair.next_version(), pair.next_version()
    files = {module.version: pair.world.upstream.files[f"/{FileKey(module, FileKind.MOD).url_path}"]
             for module in (asked, prefetched)}  # fmt: skip

    async def respond_slowly(call: PeerRequest) -> None:
        await trio.sleep(2 * SearchLimits().max_home_timeout)
        await sending_metadata(MetadataFiles(None, files[call.message.version]))(call)

    pair.eve.handlers[GetMetadata] = respond_slowly
    sums = go_sum(pair.world, asked) + go_sum(pair.world, prefetched)
    command = await Command.begin(pair.ann, sums, [])
    assert await command.get(asked, "mod") == 200
    await command.wait_prefetched(1)
    assert await command.get(prefetched, "mod") == 200
    assert set((await command.end())["sources"]) == {"upstream", "peer"}


async def test_extra_metadata_from_homes_is_bounded(pair: HostilePair) -> None:
    pair.mesh.lookups._cached_responses.max_size = 1
    modules = [pair.next_version(), pair.next_version()]

    async def info_only(call: PeerRequest) -> None:
        await sending_metadata(MetadataFiles(info_of(call.message.version), None))(call)

    pair.eve.handlers[GetMetadata] = info_only
    for module in modules:
        assert (await pair.ann.file(module, "mod")).headers["P2pmods-Source"] == "upstream"
    assert pair.eve.count(GetMetadata) == 2
    for module, asked in zip(reversed(modules), (2, 3), strict=True):
        assert (await pair.ann.file(module, "info")).headers["P2pmods-Source"] == "peer"
        assert pair.eve.count(GetMetadata) == asked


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
async def test_upstream_is_used_after_a_useless_claim_response(pair: HostilePair, way: str) -> None:
    pair.eve.handlers[Claim] = replying(useless_claim_responses(pair.eve, pair.ann)[way])
    await pair.check_served_from_upstream(pair.next_version())


async def test_home_that_ignores_a_claim_is_not_asked_again(pair: HostilePair) -> None:
    module, other = pair.next_version(), pair.next_version()
    pair.eve.handlers[Claim] = never_responding
    await pair.check_served_from_upstream(module)
    asked = pair.eve.count(Claim)
    await pair.check_served_from_upstream(other)
    assert pair.eve.count(Claim) == asked == 1


async def test_returning_home_gets_one_more_chance(pair: HostilePair) -> None:
    """The home may have been unreachable. One that stays unresponsive after each return gains nothing."""
    pair.eve.handlers[Claim] = never_responding
    host, _, port = pair.ann.peer.rpartition(":")
    for asked in (1, 2, 2):
        await pair.check_served_from_upstream(pair.next_version())
        assert pair.eve.count(Claim) == asked
        pair.eve.links.reset("out of reach")
        await pair.eve.meet(pair.ann.node_id, Endpoint(host, int(port)))


@pytest.mark.limits(mesh=MeshLimits(directory=DirectoryLimits(first_retry_delay=0.2, max_retry_delay=0.2)))
async def test_home_that_answers_adverts_is_unbanned(pair: HostilePair) -> None:
    """Its link may have survived a network outage of some seconds."""
    pair.eve.handlers |= {Claim: never_responding, Advert: refusing(64)}
    await pair.check_served_from_upstream(pair.next_version())
    await wait_received(pair.eve, Advert)
    await pair.check_served_from_upstream(pair.next_version())
    assert pair.eve.count(Claim) == 1
    del pair.eve.handlers[Advert]
    await wait_received(pair.eve, Advert)
    await wait_until(
        lambda: pair.eve.node_id not in pair.mesh.bans.homes.avoided(now=trio.current_time()), timeout=10
    )
    await pair.check_served_from_upstream(pair.next_version())
    assert pair.eve.count(Claim) == 2


async def wait_received(eve: Eve, kind: type) -> None:
    """Wait until Eve has received one more message of type `kind`."""
    before = eve.count(kind)
    await wait_until(lambda: eve.count(kind) != before, timeout=10)


async def test_home_grants_a_lease_and_then_sends_stop(pair: HostilePair) -> None:
    """Eve grants Ann the lease, and then redirects her to a fetcher that never delivers."""
    module = pair.next_version()
    key = SWARM.object_key(module)
    started = trio.Event()

    async def grant(call: PeerRequest) -> None:
        await call.reply(Grant(sign_lease(pair.eve.key, key, pair.ann.node.node_id, TOKEN)))

    async def slowly(exchange: UpstreamExchange) -> None:
        started.set()
        await faults.trickle(50, 0.05)(exchange)

    pair.eve.handlers[Claim] = grant
    pair.eve.handlers[GetFile] = sending(FileHead(None, None), b"PK\3\4nonsense")
    pair.world.upstream.fault(".zip", slowly)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pair.check_served_from_upstream, module)
        await started.wait()
        growing = ActiveDownload(pair.eve.node_id, bytes(16), 1000)
        await pair.eve.tell(pair.ann, Stop(key, TOKEN, growing, pair.eve.record))
    assert pair.eve.count(GetFile) >= 1


@pytest.mark.parametrize("kind", ["stop", "release", "renew"])
async def test_foreign_lease_notices_are_ignored(pair: HostilePair, kind: str) -> None:
    """Ann is her own home and holds the lease."""
    module = pair.world.publish(versions_at(pair.ann.node.node_id, pair.eve.node_id)())
    key = SWARM.object_key(module)
    eve = pair.eve
    started = trio.Event()

    async def slowly(exchange: UpstreamExchange) -> None:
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

    pair.world.upstream.fault(".zip", slowly)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pair.check_served_from_upstream, module)
        await started.wait()
        renewed = next(message for message in eve.received if isinstance(message, Renew))
        # A home with the real token may legitimately send Stop.
        tokens = [bytes(16)] if kind == "stop" else [renewed.terms.token, bytes(16)]
        for notice in [notice for token in tokens for notice in notices(token)]:
            await eve.tell(pair.ann, notice)
        assert (await eve.ask(pair.ann, AskHead(pair.world.log.name, None))).message is not None
    assert pair.world.request_count(f"{module.version}.zip") == 1
    assert eve.count(GetFile) == 0


async def test_home_of_an_older_version_may_grant_at_once(pair: HostilePair) -> None:
    """An older home asks the other homes first, and waits for their responses."""
    key = SWARM.object_key(pair.next_version())
    terms = sign_lease(pair.eve.key, key, pair.eve.node_id, TOKEN)
    response = await pair.eve.ask(pair.ann, GrantIntent(key, terms, pair.eve.record))
    assert response.message == GrantIntentReply(None, (), ())


@QUICK_FAILURE
@pytest.mark.parametrize("way", ["too few", "of another kind", "holders that do not exist"])
async def test_bad_lookup_response_during_an_outage_yields_not_found(pair: HostilePair, way: str) -> None:
    module = pair.next_version()
    holder = Provider(node_id(UNKNOWN_KEY), bytes(32), 3, 0)
    answers: dict[str, object] = {
        "too few": LookupReply((), (b"\xc1",)),
        "of another kind": MetadataHead(READY),
        "holders that do not exist": LookupReply((Location((holder,), None),), (b"\xc1",)),
    }
    pair.eve.handlers[Lookup] = replying(answers[way])
    pair.world.upstream.fault("", faults.status(503))
    response = await pair.ann.file(module, "mod")
    assert response.status_code == 404, response.text  # As without peers, `go` moves on to the next proxy.
    assert "internal error" not in response.text
    pair.world.upstream.clear_faults()
    assert (await pair.ann.file(module, "mod")).status_code == 200


@pytest.mark.limits(mesh=MeshLimits(directory=DirectoryLimits(first_retry_delay=0.02)))
async def test_advert_is_repeated_after_a_malformed_response(pair: HostilePair) -> None:
    answers = iter([replying(NotHeld()), replying(AdvertAck(bytes(8), 10**9)), replying(AdvertAck(bytes(8), None))])
    heard = trio.Event()

    async def respond_badly(call: PeerRequest) -> None:
        response = next(answers, None)
        if response is None:
            heard.set()
            await call.reply(AdvertAck(call.message.session, call.message.sequence + 1))
        else:
            await response(call)

    pair.eve.handlers[Advert] = respond_badly
    await pair.check_served_from_upstream(pair.next_version())
    with trio.fail_after(20):
        await heard.wait()  # Ann repeats the advert.


@pytest.mark.parametrize("proven", [True, False])
@pytest.mark.limits(search=SearchLimits(lease_proof_timeout=0.3))
async def test_fetched_zip_is_advertised_only_when_verified(pair: HostilePair, *, proven: bool) -> None:
    module = pair.world.publish(versions_at(pair.ann.node.node_id, pair.eve.node_id)())
    if not proven:
        pair.world.upstream.fault("/sumdb/", faults.status(503))
    assert (await pair.ann.file(module, "zip")).status_code == 200
    await wait_until(lambda: pair.eve.count(Release))
    release = next(message for message in pair.eve.received if isinstance(message, Release))
    data = pair.world.zips[module]
    key = SWARM.object_key(module)
    assert release.holding == (Holding(key, digest(data), len(data)) if proven else None)


async def test_lease_is_held_until_a_delayed_proof(pair: HostilePair, monkeypatch: pytest.MonkeyPatch) -> None:
    waits, over = trio.Event(), trio.Event()

    async def wait_burst_end(_proofs: Prover) -> None:
        waits.set()
        await over.wait()

    monkeypatch.setattr(Foreground, "is_burst", True)
    monkeypatch.setattr(Foreground, "burst_delay", lambda _self: 60.0)  # Keep any commit from waking the proof queue.
    monkeypatch.setattr(Prover, "wait_burst_end", wait_burst_end)
    module = pair.world.publish(versions_at(pair.ann.node.node_id, pair.eve.node_id)())
    assert (await pair.ann.file(module, "zip")).status_code == 200
    with trio.fail_after(20):
        await waits.wait()
    assert pair.eve.count(Renew)
    assert not pair.eve.count(Release)
    assert not pair.world.request_count(f"/lookup/{module.path}")
    over.set()
    await wait_until(lambda: pair.eve.count(Release))
    release = next(message for message in pair.eve.received if isinstance(message, Release))
    assert release.holding is not None


@pytest.fixture
def one_deferred_zip(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2pmods.proxy.fetch.peers.client.MAX_DEFERRED_IN_MEMORY", 1)


async def test_zips_beyond_the_limit_are_proven_during_a_burst(one_deferred_zip, pair, monkeypatch) -> None:
    monkeypatch.setattr(Foreground, "is_burst", True)
    monkeypatch.setattr(Foreground, "burst_delay", lambda _self: 60.0)
    monkeypatch.setattr(Prover, "wait_burst_end", staticmethod(trio.sleep_forever))
    next_version = versions_at(pair.ann.node.node_id, pair.eve.node_id)
    modules = [pair.world.publish(next_version()) for _ in range(3)]
    for module in modules:
        assert (await pair.ann.file(module, "zip")).status_code == 200
    await wait_until(lambda: pair.eve.count(Release) == 2)
    assert pair.world.request_count(f"/lookup/{modules[0].path}") == 2


# Floods


async def test_adverts_per_node_are_limited(pair: HostilePair) -> None:
    keys = [
        SWARM.directory_key(f"example.org/flood@v1.0.{number}")
        for number in range(DirectoryLimits().max_keys_per_peer + 2000)
    ]
    for number, start in enumerate(range(0, len(keys), 256)):
        added = tuple([Holding(key, bytes(32), 1) for key in keys[start : start + 256]])
        advert = Advert(b"\1" * 8, number, number == 0, pair.eve.record, added, ())
        response = (await pair.eve.ask(pair.ann, advert)).message
        assert response == AdvertAck(b"\1" * 8, number + 1)
    assert len(pair.mesh.directory.server._home._providers.table) <= DirectoryLimits().max_keys_per_peer + 8
    await pair.check_served_from_upstream(pair.next_version())


async def test_advert_with_another_nodes_record_fails(pair: HostilePair) -> None:
    other = pair.mesh.directory.advertiser.record
    with pytest.raises(PeerRefused, match="belongs to a different node"):
        await pair.eve.ask(pair.ann, Advert(b"\1" * 8, 0, True, other, (), ()))


async def test_flood_of_record_requests_is_answered(pair: HostilePair) -> None:
    replies: list[object] = []

    async def ask(number: int) -> None:
        request = AskRecord(pair.world.log.name, "example.org/none", f"v1.0.{number}", 0, 8)
        replies.append((await pair.eve.ask(pair.ann, request)).message)

    async with trio.open_nursery() as nursery:
        for number in range(500):
            nursery.start_soon(ask, number)
    assert replies == [NotHeld()] * 500
    await pair.check_served_from_upstream(pair.next_version())


@pytest.mark.limits(mesh=MeshLimits(directory=DirectoryLimits(max_leases=20)))
async def test_claims_for_many_modules_are_limited(pair: HostilePair) -> None:
    capabilities = Capabilities(PROXY, HAS_SUMDB | UPLOADS, 0)
    next_version = versions_at(pair.ann.node.node_id, pair.eve.node_id)
    kinds: list[type] = []

    async def claim(module: ModuleVersion) -> None:
        response = await pair.eve.ask(pair.ann, Claim(str(module), capabilities, pair.eve.record))
        kinds.append(type(response.message))

    async with trio.open_nursery() as nursery:
        for _ in range(60):
            nursery.start_soon(claim, next_version())
    assert kinds.count(Grant) == 20
    assert kinds.count(FetchYourself) == 40
    assert len(pair.mesh.directory.server._home._key_states) == 20
    assert not pair.mesh.directory.server._pending


def signed_record(flags: int) -> SignedRecord:
    key = Ed25519PrivateKey.generate()
    return sign_record(NodeRecord(public_bytes(key), bytes(SESSION_SIZE), 1, (Endpoint("127.0.0.1", 9),), flags), key)


async def test_invalid_director_records_are_ignored(pair: HostilePair) -> None:
    """A list of directors consists of signed records, and anything else is ignored."""
    valid, leaf, forged = (signed_record(flags) for flags in (DIRECTOR, 0, DIRECTOR))
    bad_signature = forged.raw[:-1] + bytes([forged.raw[-1] ^ 1])
    named = (b"", b"\xc1", bytes(600), leaf.raw, bad_signature, valid.raw, pair.eve.record)
    pair.eve.handlers[LegacyListDirectors] = replying(Directors(named))
    await pair.ask_for_directors_again()
    reader = pair.mesh.roles.machine._contacts[pair.eve.node_id].reader
    await wait_until(lambda: reader.list.has(valid.record.node_id))
    assert not reader.list.has(leaf.record.node_id)
    assert not reader.list.has(forged.record.node_id)
    await pair.check_served_from_upstream(pair.next_version())


async def test_dial_back_uses_only_the_requesters_address(pair: HostilePair) -> None:
    listener = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener[0].socket.getsockname()[1]
    async with listener[0], trio.open_nursery() as nursery:
        nursery.start_soon(accept_and_close, listener[0])
        response = await pair.eve.ask(pair.ann, DialBack(port))
        nursery.cancel_scope.cancel()
    assert response.message == DialBackReply(None)  # The listener on that port is not Eve.
    mine = await pair.eve.ask(pair.ann, DialBack(pair.eve.links.port))
    assert isinstance(mine.message, DialBackReply)
    assert str(mine.message.endpoint) == f"127.0.0.1:{pair.eve.links.port}"


async def accept_and_close(listener: trio.SocketListener) -> None:
    while True:
        await (await listener.accept()).aclose()


async def test_malformed_tree_head_raises_no_alarm(pair: HostilePair) -> None:
    assert pair.eve.count(AskHead) >= 1  # Ann compares tree heads with her peers.
    pair.eve.handlers[AskHead] = replying(HeadBundle(b"go.sum database tree\n0\nnonsense\n", ()))
    pair.eve.handlers[AskTile] = replying(HeadBundle(b"", ()))
    await pair.check_served_from_upstream(pair.next_version())
    assert (await pair.ann.status())["alarms"] == []


async def test_unexpected_message_does_not_break_the_link(pair: HostilePair) -> None:
    with pytest.raises(PeerError):
        await pair.eve.ask(pair.ann, AdvertAck(bytes(8), None))  # This message is not a request.
    await pair.check_served_from_upstream(pair.next_version())
