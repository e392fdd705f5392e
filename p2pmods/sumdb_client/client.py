"""The caching client of one checksum database. It serves lookups and tiles to the `go` command, and proves records.

Every response is built from parts that were verified against one signed tree head, the current head: a record is
served with that head's note, and tiles are cut to the requested width. Missing parts are fetched once for all
concurrent requests, and verified before use.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.concurrency.backoff import Backoff, FailureLog, Retry
from p2pmods.errors import MalformedData, NotFound, PeerError, SourceError, StoreError, SumdbError
from p2pmods.store.files.sumdb import BothDirectories, ChecksumFiles
from p2pmods.sumdb.note import parse_verifier
from p2pmods.sumdb.records import Proof, format_lookup
from p2pmods.sumdb.tiles import parse_tile_path
from p2pmods.sumdb.tlog import HASH_SIZE, leaf_hash, open_head
from p2pmods.sumdb_client.interface import ChecksumStatistics, DatabaseAlarm
from p2pmods.sumdb_client.limits import ChecksumLimits
from p2pmods.sumdb_client.local_go_state import LocalClients
from p2pmods.sumdb_client.log import CheckedLog
from p2pmods.sumdb_client.peer_heads import SeenHeads
from p2pmods.sumdb_client.peer_replies import PeerReplies
from p2pmods.sumdb_client.peer_source import NoPeers, PeerChecksumSource, levels_wanted
from p2pmods.sumdb_client.records import ChecksumRecords, ProvenRecord
from p2pmods.sumdb_client.sources import LogSources
from p2pmods.sumdb_client.tree_heads import TreeHeads
from p2pmods.sumdb_client.upstream_source import LogSource, RemoteLog, SumdbSource

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.protocol.wire.sumdb_messages import Question, RecordBundle, Reply
    from p2pmods.store.files.sumdb import SumdbDirectory
    from p2pmods.sumdb.growth import LogGrowth
    from p2pmods.sumdb.tiles import Tile
    from p2pmods.sumdb_client.peer_heads import PeerHead


class DatabaseChecksums:
    """The SumdbClient for a real checksum database. See SumdbClient for the methods.

    Arguments:

    - `key`: the database's verifier key, `name+hash+key`.
    - `data`: the node's data directory.
    - `source`: the way to reach the database.
    - `nursery`: runs the shared fetches, and must outlive this object.
    - `url`: the URL from GOSUMDB, if it has one. No other URL is then used.
    - `gopath`, `module_cache`: the local `go` command's GOPATH and GOMODCACHE.
    - `on_alarm`: called once if the database contradicts itself.
    - `peers`: returns the mesh, which is asked for whatever `source` cannot deliver.
    - `may_share_path`: says whether a module path may be sent to peers.
    - `files`, `go_state`: replace the objects that are otherwise built from the paths.
    - `memory_cache`: an extra cache, which is read and verified like the `go` command's.
    - `source_for_heads`: replaces `source` when a peer's tree head is checked.
    - `track_growth`: fetch a tree head every day, so that `growth` can date records.
    """

    def __init__(
        self,
        key: str,
        *,
        data: Path,
        source: SumdbSource,
        nursery: Tasks,
        url: str | None = None,
        gopath: Path | None = None,
        module_cache: Path | None = None,
        on_alarm: Callable[[DatabaseAlarm], None] = lambda _: None,
        peers: Callable[[], PeerChecksumSource] = NoPeers,
        may_name: Callable[[str], bool] = lambda _: False,
        files: ChecksumFiles | None = None,
        clients: LocalClients | None = None,
        fetched: SumdbDirectory | None = None,
        source_for_heads: SumdbSource | None = None,
        is_dating: bool = False,
        limits: ChecksumLimits | None = None,
    ) -> None:
        verifier = parse_verifier(key)
        files = files or ChecksumFiles(data, verifier.name)
        remote = RemoteLog(verifier.name, source, url)
        clients = clients or LocalClients(verifier, gopath, module_cache)
        cache = clients.directory
        if fetched is not None:
            cache = fetched if cache is None else BothDirectories(fetched, cache)
        log = CheckedLog(
            verifier, files, cache, nursery=nursery, on_alarm=on_alarm, limits=limits or ChecksumLimits()
        )
        sources = LogSources(log, remote, peers, may_name, nursery)
        head_sources = sources
        if source_for_heads is not None:
            head_sources = LogSources(
                log, RemoteLog(verifier.name, source_for_heads, url), NoPeers, may_name, nursery
            )
        checker = SeenHeads(verifier, log, sources, head_sources, nursery=nursery)
        heads = TreeHeads(log, checker, sources, clients, nursery=nursery)
        self.name = verifier.name
        self._files = files
        self._is_dating = is_dating
        self._dating_log = FailureLog("failed to fetch today's tree head of the checksum database; will retry")
        self._remote = remote
        self._log = log
        self._seen = checker
        self._heads = heads
        self._sources = sources
        self._for_heads = head_sources
        self._records = ChecksumRecords(verifier, files, sources, cache, log, checker, heads, nursery=nursery)
        self._replies = PeerReplies(log, self._records, may_name)

    @property
    def limits(self) -> ChecksumLimits:
        return self._log.limits

    @property
    def growth(self) -> LogGrowth:
        return self._files.growth

    async def supported(self) -> None:
        await self._heads.need()

    async def latest(self) -> bytes:
        return (await self._heads.need()).note

    async def lookup(self, module: ModuleVersion) -> bytes:
        proven = await self._records.get(module)
        return format_lookup(proven.record, (await self._heads.need()).note)

    async def prove(self, module: ModuleVersion) -> Proof:
        return self._proof(await self._records.get(module))

    def held_proof(self, module: ModuleVersion) -> Proof | None:
        cached = self._records.held(module)
        return None if cached is None else self._proof(cached)

    async def prove_from(self, module: ModuleVersion, source: LogSource) -> Proof:
        return self._proof(await self._records.get_from(module, source))

    async def tile(self, path: str) -> bytes:
        is_data = path.startswith("8/data/")
        try:
            tile = parse_tile_path(path.replace("8/data/", "8/0/", 1) if is_data else path)
        except MalformedData as error:
            raise NotFound(self.name, str(error)) from error
        await self._heads.reach(tile)
        hashes = (await self._sources.use(partial(self._log.tile, tile.position)))[: tile.size]
        return await self._data_tile(tile, hashes) if is_data else hashes

    async def receive(self, module: ModuleVersion, bundle: RecordBundle | None, node_id: str) -> Proof:
        return self._proof(await self._records.receive(module, bundle, node_id))

    def reply(self, question: Question) -> Reply:
        return self._replies.reply(question)

    def oldest_head(self, record: int) -> bytes:
        head = self._log.oldest_with(record)
        return b"" if head is None else head.note

    def tree_state(self) -> tuple[int, int]:
        return self._log.head.size if self._log.head else 0, levels_wanted(self._log)

    async def note_peer_head(self, note: bytes, node_id: str) -> PeerHead:
        try:
            head = open_head(note, self._log.verifier)
        except MalformedData as error:
            raise PeerError(node_id, f"sent an invalid tree head: {error}") from error
        with contextlib.suppress(SourceError, SumdbError):
            if self._log.head is None:
                await self._heads.find_first(self._for_heads)
            await self._heads.need()
        return await self._seen.meet(head, node_id)

    def freeze(self, alarm: DatabaseAlarm) -> None:
        """Stop accepting new data, because another client of the same database has raised an alarm."""
        self._log.alarm = self._log.alarm or alarm

    async def follow_clients(self) -> None:
        """Merge the local `go` command's tree head into the log. On failure, `statistics().problem` says why."""
        await self._heads.follow_clients()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        await self._records.count_held()
        await self._heads.follow_clients(local_only=True)
        task_status.started()
        await trio.to_thread.run_sync(self._files.remove_replaced_tiles)
        backoff = Backoff(self.limits.again)
        go_retry = Retry("check the local go command's tree head of the checksum database", backoff)
        peers_retry = Retry("check new tree heads of the checksum database", backoff)
        while True:
            if go_retry.is_due or self._heads.problem is None:
                await self.follow_clients()
                go_retry.record(self._heads.problem)
            if peers_retry.is_due or self._seen.problem is None:
                await self._seen.try_again()
                peers_retry.record(self._seen.problem)
            if self._is_dating:
                await self._see_head_of_day()
            with contextlib.suppress(StoreError):
                await trio.to_thread.run_sync(self._files.flush)
            await trio.sleep(self.limits.again)

    async def _see_head_of_day(self) -> None:
        """Fetch the latest tree head if none has been recorded today, at most once per `growth_interval`."""
        is_recent = trio.current_time() < self._seen.refreshed + self.limits.dating
        if is_recent or self._files.today in self.growth.sizes:
            return
        try:
            await self._sources.with_upstream(self._seen.refresh)
        except (SourceError, SumdbError) as error:
            self._dating_log.failed(str(error), retry_in_s=self.limits.dating)

    def statistics(self) -> ChecksumStatistics:
        head, alarm = self._log.head, self._log.alarm
        return ChecksumStatistics(
            self.name,
            "frozen" if alarm else "ok" if head else "unreached",
            head.size if head else None,
            self._records.count,
            len(self._log.heads),
            alarm,
            self._files.problem or self._heads.problem or self._seen.problem,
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
