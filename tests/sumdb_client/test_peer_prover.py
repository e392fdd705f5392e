"""What a node proves for other nodes: asked as anybody could, in memory alone, and judged like everything else."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.errors import SumdbError, SumdbSecurityError
from p2pmods.ingest import peer_prover
from p2pmods.ingest.limits import ForPeersLimits
from p2pmods.ingest.peer_prover import ChecksumsForPeers, FetchedFiles
from p2pmods.protocol.wire.sumdb_messages import AskRecord, AskTile, NotHeld, RecordBundle, TileBytes
from p2pmods.store.files.sumdb import ChecksumFiles
from p2pmods.sumdb_client.client import DatabaseChecksums
from p2pmods.sumdb_client.peer_heads import PeerHead
from p2pmods.sumdb_client.peer_source import NoPeers
from tests.sumdb_client.test_peer_heads import tiles_on_disk
from tests.sumdb_client.world import TOML, LogSource

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from p2pmods.sumdb_client.interface import DatabaseAlarm


@dataclass
class Upstream:
    """`own` is asked with this user's credentials, `anybody` without."""

    own: LogSource
    anybody: LogSource

    async def fetch_sumdb(
        self, name: str, endpoint: str, *, url: str | None = None, anonymous: bool = False
    ) -> bytes:
        return await (self.anybody if anonymous else self.own).fetch_sumdb(name, endpoint, url=url)


@dataclass
class Views:
    """A node's own view of the log, and the one for others."""

    upstream: Upstream
    own: DatabaseChecksums
    others: ChecksumsForPeers
    fetched: FetchedFiles
    alarms: list[DatabaseAlarm] = field(default_factory=list)


@asynccontextmanager
async def open_views(data: Path, source: LogSource, **smaller: int) -> AsyncIterator[Views]:
    limits = ForPeersLimits(**smaller)
    upstream: Any = Upstream(source, LogSource(source.log))
    key, alarms = source.log.verifier_key, []
    fetched = FetchedFiles(ChecksumFiles(data, source.log.name).root, limits.memory)
    async with trio.open_nursery() as nursery:
        own = DatabaseChecksums(
            key,
            data=data,
            source=upstream,
            nursery=nursery,
            on_alarm=alarms.append,
            fetched=fetched,
            source_for_heads=peer_prover.AnonymousUpstream(upstream),
        )
        others = ChecksumsForPeers(
            own,
            key,
            fetched,
            data=data,
            upstream=upstream,
            url=None,
            nursery=nursery,
            on_alarm=alarms.append,
            peers=NoPeers,
            may_name=lambda _path: True,
            limits=limits,
        )
        yield Views(upstream, own, others, fetched, alarms)
        nursery.cancel_scope.cancel()


async def test_a_proof_for_others_is_given_from_memory_and_taken_from_there(data: Path, source: LogSource) -> None:
    async with open_views(data, source) as views:
        proof = await views.others.start(TOML).wait()
        question = AskRecord(source.log.name, TOML.path, TOML.version, 0, 8)
        assert isinstance(views.others.reply(question), RecordBundle)
        assert isinstance(views.others.reply(AskTile(source.log.name, 0, 1, 256)), TileBytes)
        assert views.own.reply(question) == NotHeld()
        assert tiles_on_disk(data) == 0
        assert source.requests == []
        asked = len(views.upstream.anybody.requests)
        assert await views.own.prove(TOML) == proof  # this machine's go wants it now
        assert tiles_on_disk(data) > 0
        assert source.requests == []
        assert len(views.upstream.anybody.requests) == asked
    async with open_views(data, source) as views:
        assert views.own.held_proof(TOML) == proof


async def test_the_view_for_others_begins_where_the_own_one_stands(data: Path, source: LogSource) -> None:
    async with open_views(data, source) as views:
        first, second = source.log.grow(2)
        await views.own.prove(first)
        assert (await views.others.start(second).wait()).tree == source.log.size
        assert [path.partition("/")[0] for path in views.upstream.anybody.requests] == ["lookup"]


async def test_the_memory_has_a_bound(data: Path, source: LogSource) -> None:
    fetched = FetchedFiles(data, most=100)
    for number in range(10):
        fetched.put(data / str(number), bytes(30))
        assert fetched.read(data / "0", 30) is not None  # it is asked for again and again
    assert fetched.bytes == 90
    assert [number for number in range(10) if fetched.read(data / str(number), 30)] == [0, 8, 9]
    assert fetched.read(data / "9", 29) is None


async def test_after_many_steps_forward_the_view_is_made_anew(data: Path, source: LogSource) -> None:
    async with open_views(data, source, heads=3) as views:
        for _ in range(10):
            await views.others.start(source.log.grow(1)[0]).wait()
            assert views.others._client is not None
            assert views.others._client.statistics().heads <= 4


async def test_heads_of_strangers_are_connected_as_anybody_could(data: Path, source: LogSource) -> None:
    async with open_views(data, source) as views:
        assert await views.own.note_peer_head(source.log.head(), "ann") == PeerHead.KNOWN
        source.log.grow(300)
        assert await views.own.note_peer_head(source.log.head(), "ben") == PeerHead.ADVANCED
        assert await views.own.note_peer_head(source.log.head(200), "carl") == PeerHead.JOINED
        assert source.requests == []


async def test_a_database_that_is_caught_with_others_is_believed_nowhere(data: Path, source: LogSource) -> None:
    async with open_views(data, source) as views:
        await views.own.prove(TOML)
        fork = source.log.fork(at=100)
        views.upstream.anybody.log = fork
        with pytest.raises(SumdbSecurityError):
            await views.others.start(fork.grow(700)[-1]).wait()
        assert len(views.alarms) == 1
        assert views.own.statistics().state == "frozen"
        with pytest.raises(SumdbSecurityError):
            await views.own.prove(source.log.grow(1)[0])
        with pytest.raises(SumdbError, match="frozen"):
            await views.others.start(source.log.grow(1)[0]).wait()
        assert list((data / "evidence").iterdir())


async def test_one_search_too_many_fails_at_once(data: Path, source: LogSource) -> None:
    async with open_views(data, source, under_way=1) as views:
        first, second = views.others.start(TOML), views.others.start(source.log.grow(1)[0])
        with pytest.raises(SumdbError, match="too many lookups"):
            await second.wait()
        assert (await first.wait()).record_id == 300
