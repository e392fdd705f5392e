"""Looks up checksum-database records for other nodes: anonymously, and kept in memory only.

Other nodes choose what is looked up for them, and the database has gigabytes of tiles. So there is a second client of
the same database. It reads what this node holds on disk, and keeps what it fetches in a bounded cache. The node's own
client reads that cache too, verifies it as it does go's own cache, and stores what the user's builds need.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from p2pmods.concurrency.singleflight import SharedWork, Singleflight
from p2pmods.errors import SourceError, SumdbError
from p2pmods.ingest.prover import NEEDED_WAIT, statement_for
from p2pmods.protocol.wire.sumdb_messages import AskHead, HeadBundle, NotHeld
from p2pmods.store.files.sumdb import ChecksumFiles, SumdbDirectory
from p2pmods.sumdb.note import parse_verifier
from p2pmods.sumdb.tlog import TreeHead, open_head
from p2pmods.sumdb_client.client import DatabaseChecksums
from p2pmods.sumdb_client.local_go_state import LocalClients

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.errors import SumdbSecurityError
    from p2pmods.gomod.module import FileKey, ModuleVersion
    from p2pmods.ingest.limits import ForPeersLimits
    from p2pmods.protocol.wire.sumdb_messages import Question, RecordBundle, Reply
    from p2pmods.sumdb.tiles import Tile
    from p2pmods.sumdb_client.interface import Checksums, DatabaseAlarm, Proof
    from p2pmods.sumdb_client.peer_source import PeerChecksumSource
    from p2pmods.trust.files import Statement
    from p2pmods.upstream.goproxy_list import Upstream


class FetchedFiles(SumdbDirectory):
    """Files below `root` that exist in memory only, in an LRU cache. Thread-safe."""

    def __init__(self, root: Path, most: int) -> None:
        super().__init__(root)
        self._most = most
        self._files: OrderedDict[Path, bytes] = OrderedDict()
        self._lock = threading.Lock()
        self.bytes = 0

    def read(self, path: Path | str, limit: int) -> bytes | None:
        path = Path(path)
        with self._lock:
            data = self._files.get(path)
            if data is None or len(data) > limit:
                return None
            self._files.move_to_end(path)
            return data

    def put(self, path: Path, data: bytes) -> None:
        with self._lock:
            self.bytes += len(data) - len(self._files.pop(path, b""))
            self._files[path] = data
            while self.bytes > self._most:
                self.bytes -= len(self._files.popitem(last=False)[1])


class _MemoryFiles(ChecksumFiles):
    """This node's files on disk, but writes go to `fetched`. Only evidence is written to disk, as it must last."""

    def __init__(self, data: Path, name: str, fetched: FetchedFiles) -> None:
        super().__init__(data, name)
        self._disk = ChecksumFiles(data, name)
        self._fetched = fetched

    def read(self, path: Path | str, limit: int) -> bytes | None:
        found = self._fetched.read(path, limit)
        return self._disk.read(path, limit) if found is None else found

    def load_heads(self, _verifier: object) -> list[TreeHead]:
        return []  # the second client starts with the head of the node's own

    def freeze(self, error: SumdbSecurityError, tiles: Mapping[Tile, bytes]) -> DatabaseAlarm:
        return self._disk.freeze(error, tiles)

    def _save(self, files: Mapping[Path, bytes]) -> None:
        for path, data in files.items():
            self._fetched.put(path, data)


class _OwnHead(LocalClients):
    """Stands in for the local go commands: its head is that of the node's own client."""

    def __init__(self, checksums: Checksums, key: str) -> None:
        self.directory = None
        self._question = AskHead(checksums.name, None)
        self._reply = checksums.reply
        self._verifier = parse_verifier(key)
        self._opened: TreeHead | None = None

    def latest(self) -> TreeHead | None:
        reply = self._reply(self._question)
        if isinstance(reply, HeadBundle) and (self._opened is None or self._opened.note != reply.note):
            self._opened = open_head(reply.note, self._verifier)
        return self._opened

    def newest_in_cache(self) -> TreeHead | None:
        return None


class AnonymousUpstream:
    """The upstream without this user's credentials and private sources."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream

    async def fetch_sumdb(self, name: str, endpoint: str, *, url: str | None = None) -> bytes:
        return await self._upstream.fetch_sumdb(name, endpoint, url=url, anonymous=True)


class ChecksumsForPeers:
    """Answers other nodes from the database `checksums`, and looks up records for them. The other arguments are those
    of DatabaseChecksums."""

    def __init__(
        self,
        checksums: DatabaseChecksums,
        key: str,
        fetched: FetchedFiles,
        *,
        data: Path,
        upstream: Upstream,
        url: str | None,
        nursery: Tasks,
        on_alarm: Callable[[DatabaseAlarm], None],
        peers: Callable[[], PeerChecksumSource],
        may_name: Callable[[str], bool],
        limits: ForPeersLimits,
    ) -> None:
        self.limits = limits
        self.name = checksums.name
        self._checksums = checksums
        self._singleflight: Singleflight[Proof] = Singleflight(nursery, (SourceError, SumdbError))

        def caught(alarm: DatabaseAlarm) -> None:
            checksums.freeze(alarm)
            on_alarm(alarm)

        clients = _OwnHead(checksums, key)
        self._new_client: Callable[[], DatabaseChecksums] = lambda: DatabaseChecksums(
            key,
            data=data,
            source=AnonymousUpstream(upstream),
            url=url,
            nursery=nursery,
            on_alarm=caught,
            peers=peers,
            may_name=may_name,
            files=_MemoryFiles(data, checksums.name, fetched),
            clients=clients,
            limits=checksums.limits,
        )
        self._client: DatabaseChecksums | None = None

    def held_proof(self, module: ModuleVersion) -> Proof | None:
        """The proof that is held, whoever it was fetched for."""
        found = self._checksums.held_proof(module)
        return found if found is not None or self._client is None else self._client.held_proof(module)

    def reply(self, question: Question) -> Reply:
        """As `Checksums.reply`."""
        reply = self._checksums.reply(question)
        return self._client.reply(question) if isinstance(reply, NotHeld) and self._client is not None else reply

    def start(self, module: ModuleVersion) -> SharedWork[Proof]:
        """Start or join the lookup of this module version's record. One too many fails at once."""
        if len(self._singleflight) < self.limits.under_way:
            return self._singleflight.start(module, partial(self._prove, module))
        refused: SharedWork[Proof] = SharedWork()
        refused.fail(SumdbError(f"{self.name}: too many lookups on behalf of peers"))
        return refused

    async def tile(self, path: str) -> bytes:
        """As `Checksums.tile`, but asked for anonymously and kept in memory."""
        return await (await self._current()).tile(path)

    async def receive(self, module: ModuleVersion, bundle: RecordBundle | None, node_id: str) -> Proof:
        """As `Checksums.receive`, but kept in memory."""
        return self.held_proof(module) or await (await self._current()).receive(module, bundle, node_id)

    async def statements(self, key: FileKey, *, is_needed: bool = False) -> list[Statement]:
        """As `Proofs.statements`, for a file that another node is to get: always wait for the proof."""
        try:
            with trio.move_on_after(NEEDED_WAIT):
                statement = statement_for(key, await self.start(key.module).wait())
                return [] if statement is None else [statement]
        except (SourceError, SumdbError):
            pass
        return []

    async def _prove(self, module: ModuleVersion) -> Proof:
        return self.held_proof(module) or await (await self._current()).prove(module)

    async def _current(self) -> DatabaseChecksums:
        """The second client, with a tree head no older than the node's own. Raises SumdbError."""
        if self._checksums.statistics().alarm is not None:
            raise SumdbError(f"{self.name} is frozen, so no new records are accepted")
        if self._client is None or self._client.statistics().heads > self.limits.heads:
            self._client = self._new_client()
        view = self._client
        await view.follow_clients()
        return view
