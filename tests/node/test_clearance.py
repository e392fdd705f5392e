"""Each client withholds a private path by itself. The callers here consult no `Privacy`, as a new one might not."""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest
import trio

from p2pmods.base.concurrency.request_context import GuestBudget, RequestContext, using_context
from p2pmods.base.errors import PeerError
from p2pmods.config.privacy import Privacy
from p2pmods.config.private_lists import lists_from_go_env
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.links.clearance import MessageWithheld, path_fields
from p2pmods.mesh.links.pool import Links
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.mesh.transfer.by_hash import requests_for
from p2pmods.node import build_bucket
from p2pmods.protocol.directory.messages import ForwardToHome, Lookup, LookupReply, Replicate
from p2pmods.protocol.transfer.messages import GetVersions, WhichByHash
from p2pmods.protocol.transfer.survey_messages import Survey
from p2pmods.protocol.wire.codec import encode, part, registered
from p2pmods.sources.bucket.client import Bucket, KeyWithheld
from p2pmods.sources.upstream.clearance import may_request
from p2pmods.sources.upstream.errors import Withheld
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.net.streams import ConnectionLost
from p2pmods.sources.upstream.proxy.http1 import UpstreamConnection
from p2pmods.sources.upstream.proxy.pool import ConnectionPool
from tests.leaks import Secrets, sending_as
from tests.mesh.link_pools import Echo, open_link_pools, soon
from tests.polling import TIMEOUT
from tests.privacy import FixedPrivacy
from tests.world import WIDGET, World, open_cluster, wait_until_connected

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
    mesh, sent = caller.node.mesh, []
    modules = [ModuleVersion(path, f"v1.0.{patch}") for patch in range(40) for path in (SECRET.path, WIDGET.path)]
    keys = [FileKey(module, FileKind.ZIP) for module in modules]
    request = Links.request

    async def add_pattern_meanwhile(links, node, message, **options):
        if isinstance(message, kind):
            caller.add_pattern()
        response = await request(links, node, message, **options)
        sent.append(message)
        return response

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


async def test_fixture_reports_a_leak_to_each_recipient(start, leaks, monkeypatch):
    caller = await start(private=PATTERN)
    monkeypatch.setattr(Privacy, "_hides", lambda *_: False)
    monkeypatch.setattr(Privacy, "_is_listed", lambda *_, **__: False)
    names = {"proxy": "a proxy", "database": "the checksum database", "peer": "a team", "bucket": "the bucket"}
    for recipient, name in names.items():
        async with trio.open_nursery() as nursery:
            caller.node.mesh.links._context.run(nursery.start_soon, caller.send, recipient, SECRET)  # as the node
        with pytest.raises(AssertionError, match=f"{SECRET.path} to {name}"):
            leaks.assert_none()
