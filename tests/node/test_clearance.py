"""Each client withholds a private path by itself. The callers here consult no `Privacy`, as a new one might not."""

from __future__ import annotations

import math
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest
import trio

from p2pmods.base.concurrency.request_context import GuestBudget, RequestContext, using_context
from p2pmods.base.errors import PeerError
from p2pmods.cli.client.stopped_node import _DirectoryState
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.settings.load import load_config
from p2pmods.config.values.private_lists import lists_from_go_env
from p2pmods.features.buckets.client import Bucket, KeyWithheld
from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.links.clearance import MessageWithheld, path_fields
from p2pmods.mesh.links.pool import Links
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.mesh.transfer.hash_requests import requests_for
from p2pmods.node.builders import bucket as build_bucket
from p2pmods.protocol.directory.messages import ForwardToHome, Lookup, LookupReply, Replicate
from p2pmods.protocol.transfer.messages import GetVersions, WhichByHash
from p2pmods.protocol.transfer.survey_messages import Survey
from p2pmods.protocol.wire.codec import encode, part, registered
from p2pmods.sources.upstream.clearance import may_request
from p2pmods.sources.upstream.errors import Withheld
from p2pmods.sources.upstream.limits import ResourceKind, UpstreamLimits
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.net.streams import ConnectionLost
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.proxy.http1 import UpstreamConnection
from p2pmods.sources.upstream.proxy.pool import ConnectionPool
from p2pmods.sources.upstream.sink import BytesSink
from tests.leaks import Secrets, sending_as
from tests.loop_io import blocking_allowed
from tests.mesh.link_pools import OTHER_SWARM, Echo, GetBytes, open_link_pools, read_all, soon
from tests.polling import TIMEOUT
from tests.privacy import FixedPrivacy, allow_all
from tests.world import WIDGET, World, open_cluster, wait_until_connected, zip_h1

PATTERN = "corp.example/Team"
SECRET = ModuleVersion("corp.example/Team/secret", "v1.0.0")
PROXY = "https://proxy.example"
REFUSALS = {"proxy": Withheld, "database": Withheld, "peer": MessageWithheld, "bucket": KeyWithheld}
GUEST = RequestContext(guests=GuestBudget(math.inf, 100))


@dataclass
class ForgetfulCaller:
    world: World
    node: Any
    peer_id: str
    bucket: Bucket

    async def send(self, recipient, module):
        path = FileKey(module, FileKind.MOD).url_path
        if recipient == "proxy":
            await self.node.upstream._client.get(self.world.upstream.url, path, ResourceKind.MOD)
        elif recipient == "database":
            await self.node.sumdb.lookup(module)
        elif recipient == "peer":
            await self.node.mesh.links.ask(self.peer_id, GetVersions(module.path), TIMEOUT)
        else:
            await self.bucket.put(path, b"")

    def add_pattern(self):
        with blocking_allowed():
            self.node.upstream._privacy.remember([lists_from_go_env({"GOPRIVATE": PATTERN})])


@pytest.fixture
async def start(world, tmp_path, monkeypatch):
    """A function that starts a node with a peer and a bucket, and returns a ForgetfulCaller in it."""
    buckets = []

    def open_bucket(*arguments, **options):
        buckets.append(Bucket(*arguments, **options))
        return buckets[-1]

    async def start(**settings):
        peer = await cluster.start("peer")
        client = await cluster.start("node", peer, bucket=(tmp_path / "bucket").as_uri(), **settings)
        await wait_until_connected(client, peer)
        return ForgetfulCaller(world, client.node, peer.node_id, buckets[0])

    monkeypatch.setattr(build_bucket, "Bucket", open_bucket)
    (tmp_path / "bucket").mkdir()
    world.publish()
    world.publish(SECRET)
    async with open_cluster(world) as cluster:
        yield start


def record_requests(monkeypatch):
    """Return a list that gets each request to which a peer has responded."""
    sent, request = [], Links.request

    async def record(links, node, message, **options):
        response = await request(links, node, message, **options)
        sent.append(message)
        return response

    monkeypatch.setattr(Links, "request", record)
    return sent


async def test_each_client_stops_a_caller_that_forgets_to_check(world, start):
    caller = await start(
        private=PATTERN, sumdb=f"{world.log.verifier_key} {world.upstream.url}/sumdb/{world.log.name}"
    )
    for recipient, refusal in REFUSALS.items():
        with sending_as(Secrets({"private": PATTERN}, {})), pytest.raises(refusal):
            await caller.send(recipient, SECRET)
        await caller.send(recipient, WIDGET)
    assert world.request_count("secret") == 0


@pytest.mark.parametrize(
    ("recipient", "owner", "wait"),
    [
        ("proxy", ConnectionPool, "acquire"),
        ("database", ConnectionPool, "acquire"),
        ("peer", Links, "request"),
        ("bucket", Bucket, "_call"),
    ],
)
async def test_pattern_stops_work_that_is_already_waiting(world, start, monkeypatch, recipient, owner, wait):
    caller = await start()
    await caller.send(recipient, WIDGET)
    original = getattr(owner, wait)

    async def add_pattern_meanwhile(*arguments, **options):
        caller.add_pattern()
        return await original(*arguments, **options)

    monkeypatch.setattr(owner, wait, add_pattern_meanwhile)
    with pytest.raises(REFUSALS[recipient]):
        await caller.send(recipient, SECRET)
    assert world.request_count("secret") == 0


async def test_withheld_request_opens_no_connection(start, monkeypatch):
    caller = await start(private=PATTERN)
    monkeypatch.setattr(ConnectionPool, "acquire", lambda *_: pytest.fail("the client asked for a connection"))
    with pytest.raises(Withheld):
        await caller.send("proxy", SECRET)


async def test_pattern_stops_a_retry_and_the_download_takes_the_new_route(world, start, monkeypatch):
    caller = await start()
    sent = []

    async def lose_connection(connection, request):
        sent.append(request)
        caller.add_pattern()
        connection.close()
        raise ConnectionLost

    async def list_tags(_path):
        return b"v2.0.0\n"

    await caller.send("proxy", WIDGET)
    monkeypatch.setattr(UpstreamConnection, "send_request", lose_connection)
    monkeypatch.setattr(caller.node.upstream._vcs, "versions", list_tags)
    assert (await caller.node.upstream.fetch_list(SECRET.path))[0] == b"v2.0.0\n"
    assert sum(b"secret" in request for request in sent) == 1


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("kind", [Lookup, WhichByHash, Survey])
async def test_private_path_does_not_cost_the_rest_of_its_batch(start, monkeypatch, kind, is_late):
    caller = await start()
    mesh, sent = caller.node.mesh, record_requests(monkeypatch)
    modules = [ModuleVersion(path, f"v1.0.{patch}") for patch in range(40) for path in (SECRET.path, WIDGET.path)]
    keys = [FileKey(module, FileKind.ZIP) for module in modules]
    request = Links.request

    async def add_pattern_meanwhile(links, node, message, **options):
        if isinstance(message, kind):
            caller.add_pattern()
        return await request(links, node, message, **options)

    monkeypatch.setattr(Links, "request", add_pattern_meanwhile)
    if not is_late:
        caller.add_pattern()
    if kind is Lookup:
        await mesh.lookups.locate_all(keys)
    elif kind is WhichByHash:
        await mesh.by_hash.locate(requests_for(dict.fromkeys(keys, f"h1:{'A' * 43}=")), [caller.peer_id])
    else:
        for channel in [mesh.by_hash._surveys.ask(GetVersions(module.path)) for module in (SECRET, WIDGET)]:
            assert [answer async for answer in channel] == []
    assert any(isinstance(message, kind) and WIDGET.path in str(message) for message in sent)
    assert "secret" not in str(sent)
    assert not mesh.bans.homes.avoided(now=trio.current_time())


async def test_message_is_checked_after_dialing(tmp_path):
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start(may_send=lambda _message: not ann.linked())
        bob = await pools.start()
        with pytest.raises(MessageWithheld):
            await ann.request(bob.node_id, Echo("secret"), deadline=soon())


async def test_notices_and_responses_are_checked_too(tmp_path):
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start(may_send=lambda message: message != Echo("secret"))
        bob = await pools.start()
        await ann.notify(bob.node_id, Echo("secret"))
        ann.notify_nowait(bob.node_id, Echo("secret"))
        await ann.ask(bob.node_id, Echo("public"), TIMEOUT)
        assert [link.requests_handled for link in bob.table] == [1]
        with pytest.raises(PeerError):
            await bob.ask(ann.node_id, Echo("secret"), TIMEOUT)


async def test_head_of_a_streamed_response_is_checked(tmp_path):
    async with open_link_pools(tmp_path) as pools:
        ann = await pools.start(may_send=lambda message: message != GetBytes(13))
        bob = await pools.start()
        assert await read_all(await bob.request(ann.node_id, GetBytes(12), deadline=soon())) == 12
        with pytest.raises(PeerError):
            await bob.request(ann.node_id, GetBytes(13), deadline=soon())


async def test_clients_without_privacy_rules_send_no_module_path(world, tmp_path):
    client = ProxyClient(HostReachability(), limits=UpstreamLimits(), environ={})
    with closing(client), pytest.raises(Withheld):
        await client.get(world.upstream.url, FileKey(WIDGET, FileKind.MOD).url_path, ResourceKind.MOD)
    async with open_link_pools(tmp_path) as pools:
        entrance = (await pools.start()).for_entrance(OTHER_SWARM)
        assert not entrance.may_send(GetVersions(WIDGET.path))


async def test_client_of_a_stopped_node_withholds_private_paths(world, tmp_path, monkeypatch):
    monkeypatch.setenv("GOENV", "off")
    config = load_config(
        {"data": str(tmp_path), "upstream": world.upstream.url, "private": PATTERN}, {}, lambda: None
    )
    with ExitStack() as opened:
        client = _DirectoryState(tmp_path, opened, None)._open_upstream(config)._client
        with pytest.raises(Withheld):
            await client.get(world.upstream.url, FileKey(SECRET, FileKind.MOD).url_path, ResourceKind.MOD)
    assert world.request_count("secret") == 0


async def test_every_operation_of_the_bucket_is_checked(start):
    bucket, key = (await start(private=PATTERN)).bucket, FileKey(SECRET, FileKind.MOD).url_path
    prefix = key.rpartition("/")[0]
    for operation in (
        lambda: bucket.get(key, 100),
        lambda: bucket.head(key),
        lambda: bucket.delete(key),
        lambda: anext(bucket.pages(prefix)),
        lambda: bucket.head(f"Unknown/{WIDGET.path}"),
    ):
        with pytest.raises(KeyWithheld):
            await operation()


async def test_survey_applies_the_patterns_of_the_work_that_asked(start, monkeypatch):
    """The survey is sent by another task, which does not know the project."""
    caller = await start()
    sent = record_requests(monkeypatch)
    surveys = caller.node.mesh.by_hash._surveys
    decision = caller.node.upstream._privacy.for_project([lists_from_go_env({"GOPRIVATE": PATTERN})], SECRET.path)
    with using_context(RequestContext(privacy=decision)):
        channels = [surveys.ask(GetVersions(module.path)) for module in (SECRET, WIDGET)]
    for channel in channels:
        assert [answer async for answer in channel] == []
    assert WIDGET.path in str(sent)
    assert "secret" not in str(sent)


async def test_director_forwards_a_path_that_is_private_only_for_itself(world):
    async with open_cluster(world) as cluster:
        director = await cluster.start("director", private=PATTERN)
        home = await cluster.start("home", director)
        await wait_until_connected(director, home)
        request = ForwardToHome(home.node_id, encode(Lookup((str(SECRET),))))
        assert isinstance(await home.node.mesh.links.ask(director.node_id, request, TIMEOUT), LookupReply)


async def test_guest_gets_neither_the_bucket_nor_a_private_module_from_a_corporate_proxy(start):
    caller = await start(private=PATTERN, no_proxy="none")
    await caller.send("proxy", SECRET)
    with using_context(GUEST):
        await caller.send("proxy", WIDGET)
        with pytest.raises(Withheld):
            await caller.send("proxy", SECRET)
        with pytest.raises(KeyWithheld):
            await caller.send("bucket", WIDGET)


async def test_private_path_goes_only_to_the_current_proxies(world):
    async with world.node(private=PATTERN, no_proxy="none") as client:
        may_send = partial(may_request, client.node.upstream._privacy, is_for_others=False)
        assert not may_send(PROXY, FileKey(SECRET, FileKind.MOD).url_path)
        assert may_send(PROXY, FileKey(WIDGET, FileKind.MOD).url_path)
        assert not may_send(world.upstream.url, f"search/{WIDGET.path}")  # an unknown form


async def test_proxy_gets_no_lookup_of_a_path_that_is_kept_only_from_the_database(world):
    async with world.node(no_sumdb=PATTERN) as client:
        may_send = partial(may_request, client.node.upstream._privacy, world.upstream.url, is_for_others=False)
        assert may_send(FileKey(SECRET, FileKind.MOD).url_path)
        assert may_send(f"sumdb/{world.log.name}/lookup/{WIDGET}")
        assert not may_send(f"sumdb/{world.log.name}/lookup/corp.example/!team/secret@v1.0.0")


@part
class NewMessage:
    wishes: tuple[GetVersions, ...]
    favorite: str | None


def test_team_module_is_named_only_in_the_team_messages_and_never_for_a_guest():
    policy = SharingPolicy(
        "sum.example.org", FixedPrivacy(PATTERN), OPEN_ACCESS, is_public=False, is_team_module=SECRET.path.__eq__
    )
    question, lookup = GetVersions(SECRET.path), Lookup((str(WIDGET), f"{SECRET}/go.mod"))
    survey = Survey((encode(question),), forward=True)
    forbidden = [
        lookup,
        ForwardToHome("a" * 52, encode(lookup)),
        Survey((encode(GetVersions(f"{PATTERN}/other")),), forward=True),
        ForwardToHome("a" * 52, b"not a message"),
        Replicate((str(SECRET),)),
        NewMessage((question,), None),
        NewMessage((), SECRET.path),
    ]
    assert list(filter(policy.may_send, [question, survey, *forbidden])) == [question, survey]
    with using_context(GUEST):
        assert not any(map(policy.may_send, [question, survey]))


def test_only_module_paths_are_taken_for_paths():
    """With GOPRIVATE=*, any other text would stop its message. List such a field in `mesh/links/clearance.py`."""
    messages = [kind for kind in registered().values() if kind.__module__.startswith("p2pmods.")]
    fields = {name for kind in messages for name in path_fields(kind)}
    assert fields == {"path", "module", "modules", "files", "name", "compiled", "first", "second"}


@pytest.fixture
def break_privacy(monkeypatch):
    """A function that makes every node treat all paths as public."""

    def break_privacy():
        monkeypatch.setattr(Privacy, "_hides", lambda *_: False)
        monkeypatch.setattr(Privacy, "_is_listed", lambda *_, **__: False)
        monkeypatch.setattr(Privacy, "may_send_to_proxy", allow_all)

    return break_privacy


@pytest.mark.parametrize("origin", ["settings", "env file", "command"])
async def test_fixture_reports_a_leak_to_each_recipient(start, leaks, break_privacy, tmp_path, origin):
    env_file = tmp_path / "go.env"
    caller = await start(
        private={"settings": PATTERN, "env file": None, "command": ""}[origin], environ={"GOENV": str(env_file)}
    )
    as_node = caller.node.mesh.links._context.run
    if origin == "env file":
        env_file.write_text(f"GOPRIVATE={PATTERN}\n")
    elif origin == "command":
        as_node(caller.add_pattern)
    break_privacy()
    names = {"proxy": "a proxy", "database": "the checksum database", "peer": "a team", "bucket": "the bucket"}
    for recipient, name in names.items():
        async with trio.open_nursery() as nursery:
            as_node(nursery.start_soon, caller.send, recipient, SECRET)
        with pytest.raises(AssertionError, match=f"{SECRET.path} to {name}"):
            leaks.assert_none()


async def test_fixture_reports_a_private_zip_that_a_peer_has_requested(world, leaks, break_privacy):
    world.publish(SECRET)
    async with open_cluster(world) as cluster:
        holder = await cluster.start("holder", private=PATTERN, no_proxy="none", no_sumdb="none")
        await holder.file(SECRET, "zip")
        peer = await cluster.start("peer", holder, upstream="off")
        await wait_until_connected(holder, peer)
        leaks.assert_none()
        break_privacy()
        digest = h1_digest(zip_h1(SECRET, world.zips[SECRET]))
        await peer.node.mesh.by_hash.fetch(FileKey(SECRET, FileKind.ZIP), digest, BytesSink())
    with pytest.raises(AssertionError, match=f"{SECRET.path} to a team"):
        leaks.assert_none()
