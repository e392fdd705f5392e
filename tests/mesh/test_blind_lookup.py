"""A node learns from the public swarm that a path is public, and sends only a prefix of the path's hash."""

from __future__ import annotations

from itertools import count, islice

import pytest
import trio

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.sumdb.records import lookup_path, parse_lookup
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.sumdb_messages import (
    MAX_PATHS_PER_PREFIX,
    AskRecordByPrefix,
    NotHeld,
    RecordBundle,
    path_prefix,
)
from p2pmods.proxy.fetch.peers import blind_lookup
from p2pmods.proxy.fetch.peers.blind_lookup import BlindLookups, BlindLookupServer
from p2pmods.store.index.files_table import FileRows
from tests.mesh.file_requests import cache_module
from tests.mesh.hostile_peer import never_responding, replying
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_prefetch")]

PREFIX = path_prefix(WIDGET.path)
_PATHS = (path for number in count() if path_prefix(path := f"example.org/m{number}") == PREFIX)
TWIN, SECRET = (ModuleVersion(path, "v1.0.0") for path in islice(_PATHS, 2))  # They have WIDGET's prefix.


def genuine(world, module):
    record, note = parse_lookup(world.log.respond(f"lookup/{lookup_path(module)}")[1])
    return RecordBundle(record.id, record.text, note, ())


@pytest.fixture
def parts(pair):
    return pair.ann.node.swarms._parts()


@pytest.fixture
async def is_public(pair, parts, nursery):
    """A function with which Ann asks Eve about a path. Eve answers with `handler`."""
    pair.world.publish()
    pair.world.publish(TWIN)
    await pair.ann.node.sumdb.latest()
    pair.eve.links.on(AskRecordByPrefix, pair.eve._recorded(AskRecordByPrefix, replying(NotHeld())))
    lookups = BlindLookups(parts.sumdb, parts.peer_sumdb, pair.ann.node.commands.privacy, nursery)

    async def ask(module, handler):
        pair.eve.handlers[AskRecordByPrefix] = handler
        found = await lookups.is_public(pair.mesh, module.path)
        assert not any(module.path.encode() in encode(message) for message in pair.eve.received)
        assert not pair.world.request_count(module.path)
        return found

    return ask


def is_banned(pair):
    return pair.eve.node_id in pair.mesh.bans.homes.avoided(now=trio.current_time())


async def test_record_that_follows_another_with_the_same_prefix_is_found(pair, is_public):
    async def answer(call):
        await call.reply(genuine(pair.world, (TWIN, WIDGET)[call.message.position]))

    assert await is_public(WIDGET, answer)
    assert not is_banned(pair)
    assert not list(pair.ann.node.config.data.glob("sumdb/**/lookup/**/*@*"))


@pytest.mark.parametrize("guess", [SECRET, TWIN], ids=["right", "wrong"])
async def test_made_up_record_does_not_show_whether_its_name_was_guessed(pair, is_public, guess):
    real = genuine(pair.world, WIDGET)
    forged = RecordBundle(real.id, real.text.replace(WIDGET.path.encode(), guess.path.encode()), real.note, ())
    assert not await is_public(SECRET, replying(forged))
    assert is_banned(pair)
    assert pair.eve.count(AskRecordByPrefix) == 1


async def test_peer_with_endless_records_is_asked_only_so_often(pair, is_public):
    assert not await is_public(SECRET, replying(genuine(pair.world, TWIN)))
    assert pair.eve.count(AskRecordByPrefix) == MAX_PATHS_PER_PREFIX


async def test_useless_response_ends_the_lookup(pair, is_public, monkeypatch):
    other = genuine(pair.world, pair.world.publish(ModuleVersion("example.org/other", "v1.0.0")))
    garbage = [RecordBundle(0, text, b"", ()) for text in (b"", b"\xff \xff", f"{SECRET.path} latest h1:".encode())]
    for asked, response in enumerate([NotHeld(), AskRecordByPrefix("", 0, 0, 0, 0), other, *garbage], 1):
        assert not await is_public(SECRET, replying(response))
        assert pair.eve.count(AskRecordByPrefix) == asked
    monkeypatch.setattr(blind_lookup, "LOOKUP_TIMEOUT", 0.05)
    assert not await is_public(SECRET, never_responding)


async def test_older_peer_is_neither_banned_nor_reported_as_outdated(pair, parts, nursery):
    lookups = BlindLookups(parts.sumdb, parts.peer_sumdb, pair.ann.node.commands.privacy, nursery)
    assert not await lookups.is_public(pair.mesh, WIDGET.path)
    assert pair.mesh.links.outdated[pair.eve.node_id] >= {AskRecordByPrefix}
    assert not is_banned(pair)
    pair.mesh.links.outdated[pair.eve.node_id] = {AskRecordByPrefix}  # Eve refuses other requests too.
    assert not pair.mesh.outdated()


@pytest.fixture
async def listed(pair, parts):
    """A function that returns the paths whose records Eve gets from Ann for WIDGET's prefix."""
    for module in (WIDGET, ModuleVersion(WIDGET.path, "v1.1.0"), TWIN, ModuleVersion("example.org/other", "v1.0.0")):
        await cache_module(pair, pair.world.publish(module))
    assert (await pair.ann.file(pair.world.publish(SECRET, recorded=False), "mod")).is_success
    pair.mesh.policy.is_public = True
    BlindLookupServer(parts.store, parts.peer_sumdb).serve(pair.mesh)

    async def ask(database=pair.world.log.name):
        requests = (AskRecordByPrefix(database, PREFIX, position, 0, 8) for position in range(4))
        replies = [(await pair.eve.ask(pair.ann, request)).message for request in requests]
        return [reply.text.split()[0].decode() for reply in replies if reply != NotHeld()]

    return ask


async def test_node_sends_one_record_for_each_verified_path_that_it_may_upload(pair, listed, monkeypatch):
    assert await listed() == [WIDGET.path, TWIN.path]
    assert await listed("sum.example.com") == []
    monkeypatch.setattr(pair.mesh.policy, "may_upload", lambda stored: stored.key.module == TWIN)
    assert await listed() == [TWIN.path]
    pair.mesh.policy.vpn_addresses = frozenset({"127.0.0.1"})
    assert await listed() == []


async def test_many_requests_share_one_scan_of_the_index(listed, monkeypatch):
    scans, scan = [], FileRows.proven_mods_by_path
    monkeypatch.setattr(blind_lookup, "INDEX_TTL", 3600)
    monkeypatch.setattr(FileRows, "proven_mods_by_path", lambda table: scans.append(table) or scan(table))
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(listed)
    assert len(scans) == 1
