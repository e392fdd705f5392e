"""The caching client of one checksum database. It serves lookups and tiles to the `go` command, and proves records.

Every response is built from parts that were verified against one signed tree head, the current head: a record is
served with that head's note, and tiles are cut to the requested width. Missing parts are fetched once for all
concurrent requests, and verified before use.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.backoff import Backoff, FailureLog, Retry
from p2pmods.base.concurrency.deferred_writes import DeferredWrites
from p2pmods.base.errors import MalformedData, NotFound, PeerError, SourceError, StoreError, SumdbError
from p2pmods.config.settings.network_policy import NetworkPolicy, Purpose
from p2pmods.go.sumdb.note import has_only_other_signers, parse_verifier
from p2pmods.go.sumdb.records import Proof, format_lookup
from p2pmods.go.sumdb.tiles import parse_tile_path
from p2pmods.go.sumdb.tlog import HASH_SIZE, leaf_hash, open_head
from p2pmods.sources.sumdb_client.fork_detection import HeadChecker, PeerHeadResult
from p2pmods.sources.sumdb_client.interface import DatabaseAlarm, SumdbStatistics
from p2pmods.sources.sumdb_client.local_go_state import LocalGoState
from p2pmods.sources.sumdb_client.log import VerifiedLog
from p2pmods.sources.sumdb_client.peer_replies import PeerReplies
from p2pmods.sources.sumdb_client.peer_source import NoPeers, PeerSumdbSource, incomplete_levels
from p2pmods.sources.sumdb_client.records import ProvenRecord, RecordCache
from p2pmods.sources.sumdb_client.sources import LogSources
from p2pmods.sources.sumdb_client.tree_heads import TreeHeads
from p2pmods.sources.sumdb_client.upstream_source import LogSource, RemoteLog, SumdbSource
from p2pmods.store.files.sumdb import LayeredSumdbDirectory, SumdbFiles

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.sumdb.record_dating import LogGrowth
    from p2pmods.go.sumdb.tiles import Tile
    from p2pmods.protocol.wire.sumdb_messages import RecordBundle, SumdbReply, SumdbRequest
    from p2pmods.sources.sumdb_client.limits import SumdbLimits
    from p2pmods.sources.sumdb_client.upstream_source import LogCopy
    from p2pmods.store.files.sumdb import SumdbDirectory


@dataclass(frozen=True, slots=True, kw_only=True)
class SumdbStorage:
    """Where a client keeps its records and tiles, and where else it may read them from."""

    data: Path  # the node's data directory
    gopath: Path | None = None  # the local `go` command's GOPATH
    module_cache: Path | None = None  # the local `go` command's GOMODCACHE
    files: SumdbFiles | None = None  # replaces the files in `data`
    writes: DeferredWrites | None = None  # without it, records and tiles are saved at once
    go_state: LocalGoState | None = None  # replaces the state in `gopath` and `module_cache`
    memory_cache: SumdbDirectory | None = None  # an extra cache, which is read and verified like the `go` command's
    copy: LogCopy | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SumdbPeering:
    """How a client works with peers. By default it has none."""

    peers: Callable[[], PeerSumdbSource] = NoPeers  # returns the peers to ask for what the upstream cannot deliver
    privacy: Privacy | None = None  # without it, no module path is sent to peers
    # Replaces the client's source when a peer's tree head is checked, while `public_peers()` is true.
    source_for_heads: SumdbSource | None = None
    public_peers: Callable[[], bool] = lambda: True
    has_many_downloaders: Callable[[], bool] = bool  # While this is true, peers are asked before the upstream.


NO_PEERING: Final = SumdbPeering()


class CachingSumdbClient:
    """The SumdbClient for a real checksum database. See SumdbClient for the methods.

    Arguments:

    - `key`: the database's verifier key, `name+hash+key`.
    - `source`: the way to reach the database.
    - `nursery`: runs the shared fetches, and must outlive this object.
    - `url`: the URL from GOSUMDB, if it has one. No other URL is then used.
    - `on_alarm`: called once if the database contradicts itself.
    - `track_growth`: returns whether to fetch a tree head every day, so that `growth` can date records.
    """

    def __init__(
        self,
        key: str,
        *,
        storage: SumdbStorage,
        source: SumdbSource,
        nursery: Tasks,
        url: str | None = None,
        on_alarm: Callable[[DatabaseAlarm], None] = lambda _: None,
        peering: SumdbPeering = NO_PEERING,
        track_growth: Callable[[], bool] = bool,
        network: NetworkPolicy | None = None,
        limits: SumdbLimits,
    ) -> None:
        verifier, privacy = parse_verifier(key), peering.privacy
        files = storage.files or SumdbFiles(storage.data, verifier.name)
        remote = RemoteLog(verifier.name, source, url)
        go_state = storage.go_state or LocalGoState(verifier, storage.gopath, storage.module_cache)
        cache = go_state.directory
        if (memory_cache := storage.memory_cache) is not None:
            cache = memory_cache if cache is None else LayeredSumdbDirectory(memory_cache, cache)
        writes = storage.writes or DeferredWrites(nursery)
        log = VerifiedLog(verifier, files, cache, writes, nursery=nursery, on_alarm=on_alarm, limits=limits)
        sources = LogSources(log, remote, peering.peers, privacy, nursery, storage.copy, peering.has_many_downloaders)
        anonymous = sources
        if peering.source_for_heads is not None:
            anonymous = LogSources(
                log, RemoteLog(verifier.name, peering.source_for_heads, url), NoPeers, privacy, nursery
            )

        def head_sources() -> LogSources:
            return anonymous if peering.public_peers() else sources

        checker = HeadChecker(log, sources, head_sources, nursery=nursery)
        heads = TreeHeads(log, checker, sources, go_state, nursery=nursery)
        self.name = verifier.name
        self._files = files
        self._track_growth = track_growth
        self._network = network or NetworkPolicy()
        self._growth_log = FailureLog("failed to fetch today's tree head of the checksum database; will retry")
        self._remote = remote
        self._log = log
        self._checker = checker
        self._heads = heads
        self._sources = sources
        self._head_sources = head_sources
        self._records = RecordCache(files, sources, cache, log, checker, heads, nursery=nursery)
        self._replies = PeerReplies(log, self._records, privacy)

    @property
    def limits(self) -> SumdbLimits:
        return self._log.limits

    @property
    def growth(self) -> LogGrowth:
        return self._files.growth

    async def supported(self) -> None:
        await self._heads.ensure_head()

    async def latest(self) -> bytes:
        return (await self._heads.ensure_head()).note

    async def lookup(self, module: ModuleVersion) -> bytes:
        proven = await self._records.get(module)
        return format_lookup(proven.record, (await self._heads.ensure_head()).note)

    async def prove(self, module: ModuleVersion) -> Proof:
        return self._proof(await self._records.get(module))

    def cached_proof(self, module: ModuleVersion) -> Proof | None:
        cached = self._records.cached(module)
        return None if cached is None else self._proof(cached)

    async def prove_from(self, module: ModuleVersion, source: LogSource) -> Proof:
        return self._proof(await self._records.get_from(module, source))

    async def tile(self, path: str) -> bytes:
        is_data = path.startswith("8/data/")
        try:
            tile = parse_tile_path(path.replace("8/data/", "8/0/", 1) if is_data else path)
        except MalformedData as error:
            raise NotFound(self.name, str(error)) from error
        await self._heads.advance_to_tile(tile)
        hashes = (await self._sources.tile(tile.position))[: tile.size]
        return await self._data_tile(tile, hashes) if is_data else hashes

    def unverified_tile(self, tile: Tile) -> bytes | None:
        """Return this machine's copy of `tile`, if it has one, for another client of the same database to verify."""
        return self._log.unverified_tile(tile)

    async def receive(self, module: ModuleVersion, bundle: RecordBundle | None, node_id: str) -> Proof:
        return self._proof(await self._records.receive(module, bundle, node_id))

    def reply(self, request: SumdbRequest) -> SumdbReply:
        return self._replies.reply(request)

    def oldest_head(self, record: int) -> bytes:
        head = self._log.oldest_with(record)
        return b"" if head is None else head.note

    def tree_state(self) -> tuple[int, int]:
        return self._log.head.size if self._log.head else 0, incomplete_levels(self._log)

    async def check_peer_head(self, note: bytes, node_id: str) -> PeerHeadResult:
        if has_only_other_signers(note, self._log.verifier):
            return PeerHeadResult.OTHER_KEY
        try:
            head = open_head(note, self._log.verifier)
        except MalformedData as error:
            raise PeerError(node_id, f"sent an invalid tree head: {error}") from error
        if not await self._network.may_download(Purpose.BACKGROUND):
            return await self._checker.check_peer_head(head, node_id, local_only=True)
        with contextlib.suppress(SourceError, SumdbError):
            if self._log.head is None:
                await self._heads.find_first(self._head_sources())
            await self._heads.ensure_head()
        return await self._checker.check_peer_head(head, node_id)

    def freeze(self, alarm: DatabaseAlarm) -> None:
        """Stop accepting new data, because another client of the same database has raised an alarm."""
        self._log.alarm = self._log.alarm or alarm

    async def sync_with_go(self) -> None:
        await self._heads.sync_with_go()

    async def add_head(self, note: bytes) -> None:
        with contextlib.suppress(MalformedData, SourceError, SumdbError):
            head = open_head(note, self._log.verifier)
            if all(head.tree != stored.tree for stored in self._log.heads):
                await self._sources.fetch(partial(self._checker.merge_head, head))

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        await self._records.count_stored()
        await self._heads.sync_with_go(local_only=True)
        task_status.started()
        await trio.to_thread.run_sync(self._files.remove_replaced_tiles)
        backoff = Backoff(self.limits.retry_interval)
        go_retry = Retry("check the local go command's tree head of the checksum database", backoff)
        peers_retry = Retry("check new tree heads of the checksum database", backoff)
        while True:
            await self._network.while_allowed(Purpose.BACKGROUND, partial(self._check_heads, go_retry, peers_retry))
            with contextlib.suppress(StoreError):
                await trio.to_thread.run_sync(self._files.flush)
            await trio.sleep(self.limits.retry_interval)

    async def _check_heads(self, go_retry: Retry, peers_retry: Retry) -> None:
        if go_retry.is_due or self._heads.problem is None:
            await self.sync_with_go()
            go_retry.record(self._heads.problem)
        if peers_retry.is_due or self._checker.problem is None:
            await self._checker.retry_unchecked()
            peers_retry.record(self._checker.problem)
        if self._track_growth():
            await self._fetch_daily_head()

    async def _fetch_daily_head(self) -> None:
        """Fetch the latest tree head if none has been recorded today, at most once per `growth_interval`."""
        is_recent = trio.current_time() < self._checker.refreshed_at + self.limits.growth_interval
        if is_recent or self._files.today in self.growth.sizes:
            return
        try:
            await self._sources.with_upstream(self._checker.refresh)
        except (SourceError, SumdbError) as error:
            self._growth_log.failed(str(error), retry_in_s=self.limits.growth_interval)

    def statistics(self) -> SumdbStatistics:
        head, alarm = self._log.head, self._log.alarm
        return SumdbStatistics(
            self.name,
            "frozen" if alarm else "ok" if head else "unreached",
            head.size if head else None,
            self._records.count,
            len(self._log.heads),
            alarm,
            self._files.write_error or self._heads.problem or self._checker.problem,
            None if head else self._sources.upstream_failure,
        )

    def _proof(self, proven: ProvenRecord) -> Proof:
        head = self._log.head
        assert head is not None
        return Proof(self.name, proven.record.id, head.size, proven.hashes.mod_h1, proven.hashes.zip_h1)

    async def _data_tile(self, tile: Tile, hashes: bytes) -> bytes:
        """Fetch the record texts under `tile` from the upstream, and verify them against their hashes in the log."""
        try:
            data = await self._remote.data_tile(tile)
        except MalformedData as error:
            raise SumdbError(f"{self.name}: {error}") from error
        texts = data.removesuffix(b"\n\n").split(b"\n\n")
        leaves = b"".join(leaf_hash(text + b"\n") for text in texts)
        if len(leaves) != tile.width * HASH_SIZE or leaves != hashes:
            raise SumdbError(f"{self.name}: the records of tile/{tile.path} do not match the log")
        return data
