"""Lookups on behalf of peers are anonymous, cached only in memory, and verified like any other."""

from __future__ import annotations

import math
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.concurrency.deferred_writes import DeferredWrites
from p2pmods.base.errors import SumdbError, SumdbSecurityError
from p2pmods.protocol.wire.sumdb_messages import AskRecord, AskTile, NotHeld, RecordBundle, TileBytes
from p2pmods.proxy.ingest import peer_sumdb
from p2pmods.proxy.ingest.limits import PeerFetchLimits
from p2pmods.proxy.ingest.peer_sumdb import MemorySumdbCache, PeerSumdbClient
from p2pmods.sources.sumdb_client.client import CachingSumdbClient, SumdbPeering, SumdbStorage
from p2pmods.sources.sumdb_client.fork_detection import PeerHeadResult
from p2pmods.sources.sumdb_client.peer_source import NoPeers
from p2pmods.store.files.sumdb import SumdbFiles
from tests.privacy import FixedPrivacy
from tests.sources.sumdb_client.world import LIMITS, TOML, LogSource, direct_client, install_client, tiles_on_disk

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from p2pmods.sources.sumdb_client.interface import DatabaseAlarm


@dataclass
class Upstream:
    """An upstream with separate sources for requests with this user's credentials and for anonymous ones."""

    authenticated: LogSource
    public: LogSource

    async def fetch_sumdb(
        self, name: str, endpoint: str, *, url: str | None = None, anonymous: bool = False
    ) -> bytes:
        return await (self.public if anonymous else self.authenticated).fetch_sumdb(name, endpoint, url=url)


@dataclass
class Clients:
    """A node's main checksum database client, and its client for peers."""

    upstream: Upstream
    main: CachingSumdbClient
    for_peers: PeerSumdbClient
    memory_cache: MemorySumdbCache
    alarms: list[DatabaseAlarm] = field(default_factory=list)


@asynccontextmanager
async def open_clients(
    data: Path, source: LogSource, *, module_cache: Path | None = None, write_delay: float = 0.0, **overrides: int
) -> AsyncIterator[Clients]:
    data.mkdir(parents=True, exist_ok=True)
    limits = PeerFetchLimits(**overrides)
    upstream: Any = Upstream(source, LogSource(source.log))
    key, alarms = source.log.verifier_key, []
    memory_cache = MemorySumdbCache(SumdbFiles(data, source.log.name).root, limits.max_cache_bytes)
    async with trio.open_nursery() as nursery:
        writes = DeferredWrites(nursery, lambda: write_delay)
        main = CachingSumdbClient(
            key,
            storage=SumdbStorage(data=data, module_cache=module_cache, writes=writes, memory_cache=memory_cache),
            source=upstream,
            nursery=nursery,
            on_alarm=alarms.append,
            peering=SumdbPeering(source_for_heads=peer_sumdb.AnonymousUpstream(upstream)),
            limits=LIMITS,
        )
        for_peers = PeerSumdbClient(
            main,
            key,
            memory_cache,
            data=data,
            upstream=upstream,
            url=None,
            nursery=nursery,
            on_alarm=alarms.append,
            peering=SumdbPeering(peers=NoPeers, privacy=FixedPrivacy()),
            limits=limits,
        )
        yield Clients(upstream, main, for_peers, memory_cache, alarms)
        nursery.cancel_scope.cancel()


async def test_proof_for_peers_stays_in_memory_and_is_reused_by_the_main_client(
    data: Path, source: LogSource
) -> None:
    async with open_clients(data, source) as clients:
        proof = await clients.for_peers.start(TOML).wait()
        request = AskRecord(source.log.name, TOML.path, TOML.version, 0, 8)
        assert isinstance(clients.for_peers.reply(request), RecordBundle)
        assert isinstance(clients.for_peers.reply(AskTile(source.log.name, 0, 1, 256)), TileBytes)
        assert clients.main.reply(request) == NotHeld()
        assert tiles_on_disk(data) == 0
        assert source.requests == []
        request_count = len(clients.upstream.public.requests)
        assert await clients.main.prove(TOML) == proof  # Now a local build needs the record.
        assert tiles_on_disk(data) > 0
        assert source.requests == []
        assert len(clients.upstream.public.requests) == request_count
    async with open_clients(data, source) as clients:
        assert clients.main.cached_proof(TOML) == proof


async def test_peer_client_starts_from_the_main_clients_head(data: Path, source: LogSource) -> None:
    async with open_clients(data, source) as clients:
        first, second = source.log.grow(2)
        await clients.main.prove(first)
        assert (await clients.for_peers.start(second).wait()).tree == source.log.size
        assert [path.partition("/")[0] for path in clients.upstream.public.requests] == ["lookup"]


async def test_peer_client_uses_tiles_that_are_not_saved_yet(data: Path, source: LogSource) -> None:
    first, second, *_ = source.log.grow(256)
    async with open_clients(data, source, write_delay=math.inf) as clients:
        await clients.main.prove(first)
        await clients.for_peers.start(second).wait()
        assert clients.upstream.public.requests == [f"lookup/{second}"]


@pytest.mark.parametrize("damaged", [[], ["tile/8/0/002"]])
async def test_peer_client_uses_only_the_valid_tiles_of_the_module_cache(
    tmp_path: Path, data: Path, source: LogSource, damaged: list[str]
) -> None:
    module = source.log.grow(256)[0]
    go = await direct_client(source.log, module)
    for path in damaged:
        go.cache[path] = go.cache[path][::-1]
    install_client(go, tmp_path / "gopath", tmp_path / "cache")
    async with open_clients(data, source, module_cache=tmp_path / "cache") as clients:
        await clients.main.supported()
        stored = tiles_on_disk(data)
        await clients.for_peers.start(module).wait()
        assert clients.upstream.public.requests == [f"lookup/{module}", *damaged]
        assert tiles_on_disk(data) == stored


async def test_memory_cache_evicts_the_least_recently_used(data: Path, source: LogSource) -> None:
    memory_cache = MemorySumdbCache(data, max_bytes=100)
    for number in range(10):
        memory_cache.put(data / str(number), bytes(30))
        assert memory_cache.read(data / "0", 30) is not None  # Reading it keeps it in the cache.
    assert memory_cache.bytes == 90
    assert [number for number in range(10) if memory_cache.read(data / str(number), 30)] == [0, 8, 9]
    assert memory_cache.read(data / "9", 29) is None


async def test_peer_client_is_replaced_after_many_advances(data: Path, source: LogSource) -> None:
    async with open_clients(data, source, max_tree_heads=3) as clients:
        for _ in range(10):
            await clients.for_peers.start(source.log.grow(1)[0]).wait()
            assert clients.for_peers._client is not None
            assert clients.for_peers._client.statistics().heads <= 4


async def test_public_peers_heads_are_checked_anonymously(data: Path, source: LogSource) -> None:
    async with open_clients(data, source) as clients:
        assert await clients.main.check_peer_head(source.log.head(), "ann") == PeerHeadResult.KNOWN
        source.log.grow(300)
        assert await clients.main.check_peer_head(source.log.head(), "ben") == PeerHeadResult.ADVANCED
        assert await clients.main.check_peer_head(source.log.head(200), "carl") == PeerHeadResult.JOINED
        assert source.requests == []


async def test_fork_found_by_the_peer_client_freezes_both_clients(data: Path, source: LogSource) -> None:
    async with open_clients(data, source) as clients:
        await clients.main.prove(TOML)
        fork = source.log.fork(at=100)
        clients.upstream.public.log = fork
        with pytest.raises(SumdbSecurityError):
            await clients.for_peers.start(fork.grow(700)[-1]).wait()
        assert len(clients.alarms) == 1
        assert clients.main.statistics().state == "frozen"
        with pytest.raises(SumdbSecurityError):
            await clients.main.prove(source.log.grow(1)[0])
        with pytest.raises(SumdbError, match="frozen"):
            await clients.for_peers.start(source.log.grow(1)[0]).wait()
        assert list((data / "evidence").iterdir())


async def test_fork_found_by_the_main_client_stops_lookups_for_peers(data: Path, source: LogSource) -> None:
    fork = source.log.fork(at=100)
    fork.grow(10)
    async with open_clients(data, source) as clients:
        await clients.main.prove(TOML)
        await clients.for_peers.start(source.log.grow(1)[0]).wait()
        assert await clients.main.check_peer_head(fork.head(), "ann") == PeerHeadResult.FROZEN
        with pytest.raises(SumdbError, match="frozen"):
            await clients.for_peers.start(source.log.grow(1)[0]).wait()


async def test_lookup_beyond_the_concurrency_limit_fails_at_once(data: Path, source: LogSource) -> None:
    async with open_clients(data, source, max_in_flight=1) as clients:
        first, second = clients.for_peers.start(TOML), clients.for_peers.start(source.log.grow(1)[0])
        with pytest.raises(SumdbError, match="too many lookups"):
            await second.wait()
        assert (await first.wait()).record_id == 300
