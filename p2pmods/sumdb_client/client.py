"""A client and cache of one checksum database: it answers lookups and tiles for go, and proves records.

Every answer is made of parts that were proven against one signed tree head S: a record comes with the note of S, and
tiles are cut to the requested width. What is missing is fetched once for all requests, and proven before it is used.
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
    """The database with the verifier key `key` (`name+hash+key`), kept below `data`, reached through `source`.

    With a `url`, which GOSUMDB may contain, it is asked there and nowhere else.
    `gopath` and `module_cache` (GOMODCACHE) are those of the local go commands; `nursery` runs the shared fetches and
    must outlive this object. `on_alarm` is called once when the database contradicts itself.
    `peers` returns the mesh, which is asked for what the source cannot deliver, but only about module paths that
    `may_name` allows. `source_for_heads`, if given, replaces `source` when heads of peers are connected. `fetched`
    is a second cache, read and verified like go's. `files` and `clients` replace those made from the paths.
    `is_dating`: see a tree head every day, as `growth` dates the records by them.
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
        for_heads = sources
        if source_for_heads is not None:
            for_heads = LogSources(log, RemoteLog(verifier.name, source_for_heads, url), NoPeers, may_name, nursery)
        seen = SeenHeads(verifier, log, sources, for_heads, nursery=nursery)
        heads = TreeHeads(log, seen, sources, clients, nursery=nursery)
        self.name = verifier.name
        self._files = files
        self._is_dating = is_dating
        self._dating_log = FailureLog("failed to fetch today's tree head of the checksum database; will retry")
        self._remote = remote
        self._log = log
        self._seen = seen
        self._heads = heads
        self._sources = sources
        self._for_heads = for_heads
        self._records = ChecksumRecords(verifier, files, sources, cache, log, seen, heads, nursery=nursery)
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
        held = self._records.held(module)
        return None if held is None else self._proof(held)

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
        """Another client of the database raised an alarm: accept nothing new here either."""
        self._log.alarm = self._log.alarm or alarm

    async def follow_clients(self) -> None:
        """Connect with the head that a local go command holds now; if that fails, `statistics().problem` says why."""
        await self._heads.follow_clients()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        await self._records.count_held()
        await self._heads.follow_clients(local_only=True)
        task_status.started()
        await trio.to_thread.run_sync(self._files.remove_replaced_tiles)
        backoff = Backoff(self.limits.again)
        clients = Retry("check the local go command's tree head of the checksum database", backoff)
        peers = Retry("check new tree heads of the checksum database", backoff)
        while True:
            if clients.is_due or self._heads.problem is None:
                await self.follow_clients()
                clients.record(self._heads.problem)
            if peers.is_due or self._seen.problem is None:
                await self._seen.try_again()
                peers.record(self._seen.problem)
            if self._is_dating:
                await self._see_head_of_day()
            with contextlib.suppress(StoreError):
                await trio.to_thread.run_sync(self._files.flush)
            await trio.sleep(self.limits.again)

    async def _see_head_of_day(self) -> None:
        is_asked = trio.current_time() < self._seen.refreshed + self.limits.dating
        if is_asked or self._files.today in self.growth.sizes:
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
        """The texts of the records under `tile`, from upstream, verified against their hashes in the log."""
        try:
            data = await self._remote.data_tile(tile)
        except MalformedData as error:
            raise SumdbError(f"{self.name}: {error}") from error
        texts = data.removesuffix(b"\n\n").split(b"\n\n")
        leaves = b"".join(leaf_hash(text + b"\n") for text in texts)
        if len(leaves) != tile.width * HASH_SIZE or leaves != hashes:
            raise SumdbError(f"{self.name}: the records of tile/{tile.path} do not match the log")
        return data
