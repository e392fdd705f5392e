"""A signed head that reaches a node is of one log with ours, or raises an alarm, or waits until that can be told."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest
import trio
import trio.testing

from p2pmods.errors import NotFound, SumdbError, SumdbSecurityError, Unavailable
from p2pmods.gomod.module import ModuleVersion
from p2pmods.protocol.wire.codec import evolve
from p2pmods.protocol.wire.sumdb_messages import AskRecord, RecordBundle
from p2pmods.sumdb.database import Advance
from p2pmods.sumdb.note import parse_verifier
from p2pmods.sumdb.records import lookup_path
from p2pmods.sumdb.tiles import parse_tile_path
from p2pmods.sumdb.tlog import open_head
from p2pmods.sumdb_client.limits import ChecksumLimits
from p2pmods.sumdb_client.peer_heads import PeerHead
from p2pmods.testing.sumdb import ForkableLog
from tests.sumdb.reference import GoClient
from tests.sumdb_client.cluster import Room
from tests.sumdb_client.test_growth import base
from tests.sumdb_client.world import H1, LIMITS, TOML, LogSource, client_of, install_client, open_node, until

if TYPE_CHECKING:
    from pathlib import Path

LAST = ModuleVersion("example.com/filler", "v0.550.0")  # its tile is on the right edge
EARLY = ModuleVersion("example.com/filler", "v0.290.0")


def fork_of(log: ForkableLog, at: int, size: int) -> ForkableLog:
    fork = log.fork(at)
    fork.grow(size - at)
    return fork


def show(log: ForkableLog, head: bytes) -> None:
    """Every lookup answer comes with `head` from now on."""
    honest = log.head()
    log.change("lookup/", lambda answer: (answer[0], answer[1].replace(honest, head)))


def tiles_asked(source: LogSource) -> int:
    return sum(request.startswith("tile/") for request in source.requests)


def assert_evidence_convinces(data: Path, log: ForkableLog) -> None:
    """Whoever has the evidence and the public key, and nothing else, sees that the database signed two logs."""
    evidence = data / "evidence"
    verifier = parse_verifier(log.verifier_key)
    older, newer = sorted(
        (open_head(path.read_bytes(), verifier) for path in evidence.glob("*.note")), key=lambda head: head.size
    )
    if older.size == newer.size:
        assert older.tree != newer.tree
        return
    tiles = json.loads(next(evidence.glob("*-tiles.json")).read_text())
    shown = {parse_tile_path(path): bytes.fromhex(text) for path, text in tiles.items()}
    with pytest.raises(SumdbSecurityError, match="does not contain"):
        Advance(log.name, older, newer).check(shown)


# On another branch.


@pytest.mark.parametrize("size", [101, 255, 256, 300, 600, 601, 602, 850])
async def test_a_forked_head_beside_a_record_is_a_contradiction(data: Path, source: LogSource, size: int) -> None:
    """Whatever tiles are held, and although the record itself is in our tree."""
    async with open_node(data, source) as node:
        await node.prove(LAST)
        source.log.grow(300)
        show(source.log, fork_of(source.log, 100, size).head())
        with pytest.raises(SumdbSecurityError):
            await node.prove(EARLY)
        assert node.statistics().state == "frozen"
    assert_evidence_convinces(data, source.log)


async def test_a_forked_head_beside_the_record_that_moves_the_tree_is_a_contradiction(
    data: Path, source: LogSource
) -> None:
    """The node goes to the newest head then, and not to the one of the answer."""
    async with open_node(data, source) as node:
        await node.prove(LAST)
        newest = source.log.grow(300)[-1]
        source.log.grow(1)
        show(source.log, fork_of(source.log, 650, 901).head())
        with pytest.raises(SumdbSecurityError):
            await node.prove(newest)
    assert_evidence_convinces(data, source.log)


async def test_a_forked_head_beside_the_first_record_is_a_contradiction(data: Path, source: LogSource) -> None:
    show(source.log, fork_of(source.log, 100, 400).head())
    async with open_node(data, source) as node:
        with pytest.raises(SumdbSecurityError):
            await node.prove(EARLY)
    assert_evidence_convinces(data, source.log)


async def test_a_forked_head_beside_a_record_that_no_tree_has_is_a_contradiction(
    data: Path, source: LogSource
) -> None:
    async with open_node(data, source) as node:
        await node.prove(LAST)
        fork = fork_of(source.log, 100, 200)
        source.log.change("lookup/", lambda answer: (200, answer[1].replace(source.log.head(), fork.head())))
        source.log.change("lookup/example.com/filler@v0.290.0", lambda answer: (200, b"99" + answer[1]))
        with pytest.raises(SumdbSecurityError):
            await node.prove(EARLY)


@pytest.mark.parametrize("size", [290, 601, 700])
async def test_a_forked_newest_head_is_a_contradiction(
    data: Path, source: LogSource, mock_clock: trio.testing.MockClock, size: int
) -> None:
    async with open_node(data, source) as node:
        await node.prove(LAST)
        mock_clock.jump(LIMITS.fresh)
        fork = fork_of(source.log, 100, size)
        source.log.replace("latest", fork.head())
        if size > source.log.size:
            source.log.change("tile/", lambda _: fork.answer(source.log.requests[-1]))
        with pytest.raises(SumdbSecurityError):
            await node.tile("8/0/002.p/200")  # which is not there yet: the node asks for the newest head
    assert_evidence_convinces(data, source.log)


@pytest.mark.parametrize("size", [290, 601, 700])
async def test_a_local_clients_forked_head_is_a_contradiction(
    data: Path, source: LogSource, tmp_path: Path, size: int
) -> None:
    alarms = []
    async with open_node(data, source, gopath=tmp_path, alarms=alarms) as node:
        await node.prove(LAST)
        source.log.grow(300)
        fork = fork_of(source.log, 100, size)
        install_client(GoClient(fork.verifier_key, NotImplemented, latest=fork.head()), tmp_path, tmp_path / "mod")
        await node.follow_clients()
        assert len(alarms) == 1
    assert_evidence_convinces(data, source.log)


async def test_a_forked_head_in_a_module_cache_is_a_contradiction_offline(
    data: Path, source: LogSource, tmp_path: Path
) -> None:
    """A go command was shown the other branch once, and left its lookup answers."""
    fork = fork_of(source.log, 350, 500)
    install_client(await client_of(fork, EARLY), tmp_path / "unread", tmp_path)
    async with open_node(data, source) as node:
        await node.prove(TOML)
        await node.prove(ModuleVersion("example.com/filler", "v0.500.0"))
    source.online = False
    async with open_node(data, source, module_cache=tmp_path) as node:
        with pytest.raises(SumdbSecurityError):
            await node.prove(EARLY)


@pytest.mark.parametrize("size", [290, 601, 700])
async def test_a_forked_head_beside_a_peers_record_is_a_contradiction(
    tmp_path: Path, source: LogSource, size: int
) -> None:
    room = Room()
    async with (
        room.open("giver", tmp_path / "giver", source) as giver,
        room.open("asker", tmp_path / "asker", source) as asker,
    ):
        await giver.prove(EARLY)
        await asker.prove(LAST)
        source.log.grow(300)
        bundle = giver.reply(AskRecord(source.log.name, EARLY.path, EARLY.version, 601, 8))
        assert isinstance(bundle, RecordBundle)
        forked = evolve(bundle, note=fork_of(source.log, 100, size).head())
        with pytest.raises(SumdbSecurityError):
            await asker.receive(EARLY, forked, "giver")
        assert len(room.alarms) == 1
        assert not room.blamed  # it cannot make such a head
    assert_evidence_convinces(tmp_path / "asker", source.log)


# What cannot be judged.


def unreachable(log: ForkableLog) -> None:
    log.omit("tile/8/0/000")


def broken(log: ForkableLog) -> None:
    log.fail("tile/8/0/000", 503)


def forged(log: ForkableLog) -> None:
    log.flip("tile/8/0/000", bit=9)


def another_branchs(log: ForkableLog) -> None:
    log.replace("tile/8/0/000", fork_of(log, 100, 300).answer("tile/8/0/000")[1])


@pytest.mark.parametrize("trouble", [unreachable, broken, forged, another_branchs])
@pytest.mark.parametrize("is_forked", [False, True])
async def test_a_head_whose_tiles_cannot_be_had_waits_for_them(
    data: Path, source: LogSource, mock_clock: trio.testing.MockClock, trouble: object, *, is_forked: bool
) -> None:
    alarms = []
    async with open_node(data, source, alarms=alarms) as node, trio.open_nursery() as nursery:
        await node.prove(LAST)
        show(source.log, (fork_of(source.log, 100, 200) if is_forked else source.log).head(200))
        trouble(source.log)
        assert (await node.prove(TOML)).zip_h1 == H1  # which our own tree proves
        statistics = node.statistics()
        assert (statistics.state, statistics.tree_size, statistics.heads) == ("ok", 601, 1)
        assert "1 signed tree head " in str(statistics.problem)
        source.requests.clear()
        await nursery.start(node.run)
        await until(lambda: bool(source.requests))  # it tries at once, and again in a minute
        assert not alarms
        source.log.behave()
        await until(lambda: node.statistics().problem is None, lambda: mock_clock.jump(LIMITS.again))
        assert len(alarms) == is_forked
        nursery.cancel_scope.cancel()


async def test_a_newest_head_that_its_tiles_do_not_prove_is_judged_when_the_log_has_grown_past_it(
    data: Path, source: LogSource, mock_clock: trio.testing.MockClock
) -> None:
    alarms = []
    async with open_node(data, source, alarms=alarms) as node, trio.open_nursery() as nursery:
        await node.prove(LAST)
        source.log.grow(99)
        source.log.replace("latest", fork_of(source.log, 100, 700).head())
        mock_clock.jump(LIMITS.fresh)
        with pytest.raises(SumdbError, match="do not match the root"):
            await node.tile("8/0/002.p/150")
        assert (node.statistics().tree_size, alarms) == (601, [])
        source.log.behave()
        source.log.grow(100)
        await nursery.start(node.run)
        await until(lambda: bool(alarms), lambda: mock_clock.jump(LIMITS.again))
        nursery.cancel_scope.cancel()
    assert_evidence_convinces(data, source.log)


async def test_a_peers_head_that_was_seen_offline_is_judged_when_there_is_an_upstream_again(
    data: Path, source: LogSource
) -> None:
    alarms = []
    async with open_node(data, source, alarms=alarms) as node, trio.open_nursery() as nursery:
        await node.prove(LAST)
        source.online = False
        assert await node.note_peer_head(fork_of(source.log, 100, 200).head(), "ann") == PeerHead.LATER
        source.online = True
        await nursery.start(node.run)
        await until(lambda: bool(alarms))
        nursery.cancel_scope.cancel()


async def test_the_tiles_of_a_go_command_judge_the_heads_in_its_cache_at_no_cost(
    data: Path, source: LogSource, tmp_path: Path
) -> None:
    source.log.roll_back(450)
    client = await client_of(source.log, EARLY)
    source.log.behave()
    await client.lookup(lookup_path(LAST))
    install_client(client, tmp_path / "unread", tmp_path)
    async with open_node(data, source, limits=ChecksumLimits(checks=(0, 0))) as node:
        await node.prove(LAST)
    source.online = False
    async with open_node(data, source, module_cache=tmp_path, limits=ChecksumLimits(checks=(0, 0))) as node:
        await node.prove(EARLY)
        assert node.statistics().problem is None


async def test_only_so_many_heads_are_remembered(data: Path, source: LogSource) -> None:
    async with open_node(data, source, limits=ChecksumLimits(unchecked=3)) as node:
        await node.prove(LAST)
        source.online = False
        for number in range(9):
            await node.note_peer_head(source.log.head(100 + number), f"peer{number}")
        assert "3 signed tree heads" in str(node.statistics().problem)


async def test_the_heads_beside_the_records_of_one_peer_cost_one_try(tmp_path: Path, source: LogSource) -> None:
    room, upstream = Room(), LogSource(source.log)
    async with (
        room.open("giver", tmp_path / "giver", source) as giver,
        room.open("asker", tmp_path / "asker", upstream) as asker,
    ):
        await asker.prove(LAST)
        upstream.requests.clear()
        source.log.fail("tile/8/0/000", 503)
        for number in range(301, 321):
            module = ModuleVersion("example.com/filler", f"v0.{number}.0")
            await giver.prove(module)
            bundle = giver.reply(AskRecord(source.log.name, module.path, module.version, 601, 8))
            assert isinstance(bundle, RecordBundle)
            await asker.receive(module, evolve(bundle, note=source.log.head(number - 200)), "giver")
        assert upstream.requests == ["tile/8/0/000"]


class Hanging(LogSource):
    """Never answers for the first tile."""

    async def fetch_sumdb(self, name: str, endpoint: str, *, url: str | None = None) -> bytes:
        if endpoint.startswith("tile/8/0/000"):
            self.requests.append(endpoint)
            await trio.sleep_forever()
        return await super().fetch_sumdb(name, endpoint, url=url)


async def test_a_build_waits_once_for_a_tile_that_does_not_come(data: Path, log: ForkableLog) -> None:
    source = Hanging(log)
    async with open_node(data, source, limits=ChecksumLimits(patience=0.5)) as node:
        await node.prove(LAST)
        started = trio.current_time()
        for number in range(301, 341):
            show(log, log.head(number - 200))
            await node.prove(ModuleVersion("example.com/filler", f"v0.{number}.0"))
        assert trio.current_time() - started < 40 * 0.5 / 2
        assert source.requests.count("tile/8/0/000") == 1


class Waiting(LogSource):
    """Answers for the record's tile only once the one that judges the head is asked for."""

    async def fetch_sumdb(self, name: str, endpoint: str, *, url: str | None = None) -> bytes:
        if endpoint == "tile/8/0/001":
            await until(lambda: "tile/8/0/000" in self.requests)
        return await super().fetch_sumdb(name, endpoint, url=url)


async def test_a_head_is_judged_while_the_record_is_proven(data: Path, log: ForkableLog) -> None:
    async with open_node(data, Waiting(log)) as node:
        await node.prove(LAST)
        show(log, log.head(200))
        assert (await node.prove(TOML)).zip_h1 == H1


# What it costs.


async def prove_all(log: ForkableLog, data: Path, heads: list[int], *, unjudged: bool) -> int:
    """How many tiles are asked for to prove as many records, each of which comes with another head."""
    source, newest, sizes = LogSource(log), log.head(), iter(heads)
    log.change("lookup/", lambda answer: (answer[0], answer[1].replace(newest, log.head(next(sizes)))))
    async with open_node(data, source, limits=ChecksumLimits(patience=60)) as node:  # however busy this machine is
        await node.supported()
        source.requests.clear()
        async with trio.open_nursery() as nursery:
            for number in range(len(heads)):
                nursery.start_soon(node.prove, ModuleVersion("example.com/filler", f"v0.{number}.0"))
        assert node.statistics().state == "ok"
        assert (node.statistics().problem is not None) == unjudged
        return tiles_asked(source)


async def test_a_build_with_another_older_head_for_each_record_costs_the_tiles_that_they_end_in(data: Path) -> None:
    log = base(65_400).fork()
    asked = await prove_all(log, data, [65_000 - 3 * number for number in range(512)], unjudged=False)
    assert asked <= 2 + 7  # two hold the records


async def test_heads_from_everywhere_cost_no_more_than_the_allowance(data: Path) -> None:
    log = base(65_400).fork()
    asked = await prove_all(log, data, [2_000 + 256 * number for number in range(240)], unjudged=True)
    assert asked <= 1 + LIMITS.checks[1]


async def test_tiles_that_cannot_be_had_are_not_asked_for_again_and_again(data: Path) -> None:
    log = base(65_400).fork()
    log.omit("tile/8/0/100")
    asked = await prove_all(log, data, [25_601 + number % 200 for number in range(256)], unjudged=True)
    assert asked <= 1 + 2 * LIMITS.checks[1]


async def test_newer_heads_cost_one_step_to_the_newest(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        await node.prove(LAST)
        source.log.grow(300)
        newest, sizes = source.log.head(), iter(range(602, 702))
        source.log.change("lookup/", lambda answer: (200, answer[1].replace(newest, source.log.head(next(sizes)))))
        source.requests.clear()
        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(node.prove, ModuleVersion("example.com/filler", f"v0.{number}.0"))
        assert source.requests.count("latest") == 1
        assert node.statistics().heads == 2


async def test_a_fork_among_many_heads_is_found(data: Path, source: LogSource) -> None:
    async with open_node(data, source) as node:
        await node.prove(LAST)
        for number in range(50):
            show(source.log, source.log.head(599 - 10 * number))
            await node.prove(ModuleVersion("example.com/filler", f"v0.{number}.0"))
        show(source.log, fork_of(source.log, 100, 200).head())
        with pytest.raises(SumdbSecurityError):
            await node.prove(EARLY)


# What only looks like a contradiction.


async def test_an_older_newest_head_is_compared_and_changes_nothing(
    data: Path, source: LogSource, mock_clock: trio.testing.MockClock
) -> None:
    async with open_node(data, source) as node:
        await node.prove(LAST)
        mock_clock.jump(LIMITS.fresh)
        source.log.replace("latest", source.log.head(200))
        with pytest.raises((NotFound, Unavailable)):
            await node.tile("8/0/002.p/200")
        assert (node.statistics().state, node.statistics().tree_size) == ("ok", 601)
        assert node.statistics().problem is None


async def test_a_head_that_nobody_signed_is_no_contradiction(data: Path, source: LogSource) -> None:
    alarms = []
    stranger = ForkableLog(source.log.name, seed="a stranger")
    stranger.grow(400)
    async with open_node(data, source, alarms=alarms) as node:
        await node.prove(LAST)
        show(source.log, stranger.head())
        with pytest.raises(SumdbError):
            await node.prove(EARLY)
        assert not alarms
        assert node.statistics().state == "ok"
