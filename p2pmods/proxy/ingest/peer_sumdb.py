"""Checksum database lookups on behalf of peers, sent without credentials and cached only in memory.

Peers choose what is looked up for them, and the database has gigabytes of tiles, so their lookups must not fill the
disk. They use a second client of the same database, which reads this node's files but writes to a bounded in-memory
cache. The node's main client reads that cache too. It verifies the entries just as it does those in Go's module
cache, and stores the ones that local builds need.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.singleflight import SharedWork, Singleflight
from p2pmods.base.errors import SourceError, SumdbError
from p2pmods.go.sumdb.note import parse_verifier
from p2pmods.go.sumdb.tlog import TreeHead, open_head
from p2pmods.protocol.wire.sumdb_messages import AskHead, HeadBundle, NotHeld
from p2pmods.proxy.ingest.prover import REQUIRED_PROOF_TIMEOUT, expected_hash_for
from p2pmods.sources.sumdb_client.client import CachingSumdbClient, SumdbPeering, SumdbStorage
from p2pmods.sources.sumdb_client.local_go_state import LocalGoState
from p2pmods.store.files.sumdb import SumdbDirectory, SumdbFiles

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.base.errors import SumdbSecurityError
    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.go.sumdb.tiles import Tile
    from p2pmods.protocol.wire.sumdb_messages import RecordBundle, SumdbReply, SumdbRequest
    from p2pmods.proxy.ingest.limits import PeerFetchLimits
    from p2pmods.sources.sumdb_client.interface import DatabaseAlarm, Proof
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.trust.file_verification import ExpectedHash


class MemorySumdbCache(SumdbDirectory):
    """An in-memory LRU cache of checksum database files, keyed by their paths below `root`. Thread-safe."""

    def __init__(self, root: Path, max_bytes: int) -> None:
        super().__init__(root)
        self._max_bytes = max_bytes
        self._files: OrderedDict[Path, bytes] = OrderedDict()
        self._lock = threading.Lock()
        self.bytes = 0

    def read(self, path: Path | str, limit: int) -> bytes | None:
        if not self._files:
            return None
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
            while self.bytes > self._max_bytes:
                self.bytes -= len(self._files.popitem(last=False)[1])


class _MemoryFiles(SumdbFiles):
    """Reads this node's checksum database files, but writes to an in-memory cache.

    Only the evidence for an alarm is written to disk, because it must survive a restart.
    """

    def __init__(self, data: Path, name: str, memory_cache: MemorySumdbCache) -> None:
        super().__init__(data, name)
        self._disk = SumdbFiles(data, name)
        self._memory_cache = memory_cache

    def read(self, path: Path | str, limit: int) -> bytes | None:
        found = self._memory_cache.read(path, limit)
        return self._disk.read(path, limit) if found is None else found

    def load_heads(self, _verifier: object) -> list[TreeHead]:
        return []  # The second client starts from the main client's tree head instead.

    def freeze(self, error: SumdbSecurityError, tiles: Mapping[Tile, bytes]) -> DatabaseAlarm:
        return self._disk.freeze(error, tiles)

    def _save(self, files: Mapping[Path, bytes]) -> None:
        for path, data in files.items():
            self._memory_cache.put(path, data)


class _MainClientTiles(SumdbDirectory):
    """The tiles that the main client can read, including those that it has not saved yet and the `go` command's.

    It has no records, because `go` may have needed this user's credentials for those in its cache.
    """

    def __init__(self, sumdb: CachingSumdbClient) -> None:
        self._sumdb = sumdb

    def tiles(self, tile: Tile) -> Iterator[bytes]:
        if (data := self._sumdb.unverified_tile(tile)) is not None:
            yield data

    def lookup(self, _module: ModuleVersion) -> None:
        return None


class _MainClientState(LocalGoState):
    """Presents the main client's tree head and tiles to the second client as if they were the `go` command's."""

    def __init__(self, sumdb: CachingSumdbClient, key: str) -> None:
        self.directory = _MainClientTiles(sumdb)
        self._request = AskHead(sumdb.name, None)
        self._reply = sumdb.reply
        self._verifier = parse_verifier(key)
        self._head: TreeHead | None = None

    def latest(self) -> TreeHead | None:
        reply = self._reply(self._request)
        if isinstance(reply, HeadBundle) and (self._head is None or self._head.note != reply.note):
            self._head = open_head(reply.note, self._verifier)
        return self._head

    def newest_in_cache(self) -> TreeHead | None:
        return None


class AnonymousUpstream:
    """Wraps the upstream so that requests use neither this user's credentials nor private sources."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream

    async def fetch_sumdb(self, name: str, endpoint: str, *, url: str | None = None) -> bytes:
        return await self._upstream.fetch_sumdb(name, endpoint, url=url, anonymous=True)


class PeerSumdbClient:
    """Answers peers' checksum database requests, and looks up missing records for them.

    `sumdb` is the node's main client. The other arguments are passed to the second CachingSumdbClient.
    """

    def __init__(
        self,
        sumdb: CachingSumdbClient,
        key: str,
        memory_cache: MemorySumdbCache,
        *,
        data: Path,
        upstream: Upstream,
        url: str | None,
        nursery: Tasks,
        on_alarm: Callable[[DatabaseAlarm], None],
        peering: SumdbPeering,
        limits: PeerFetchLimits,
    ) -> None:
        self.limits = limits
        self.name = sumdb.name
        self._sumdb = sumdb
        self._singleflight: Singleflight[Proof] = Singleflight(nursery, (SourceError, SumdbError))

        def freeze_both(alarm: DatabaseAlarm) -> None:
            sumdb.freeze(alarm)
            on_alarm(alarm)

        go_state = _MainClientState(sumdb, key)
        self._new_client: Callable[[], CachingSumdbClient] = lambda: CachingSumdbClient(
            key,
            storage=SumdbStorage(data=data, files=_MemoryFiles(data, sumdb.name, memory_cache), go_state=go_state),
            source=AnonymousUpstream(upstream),
            url=url,
            nursery=nursery,
            on_alarm=freeze_both,
            peering=peering,
            limits=sumdb.limits,
        )
        self._client: CachingSumdbClient | None = None

    def cached_proof(self, module: ModuleVersion) -> Proof | None:
        """Return the proof for `module` if either client has it cached."""
        found = self._sumdb.cached_proof(module)
        return found if found is not None or self._client is None else self._client.cached_proof(module)

    def reply(self, request: SumdbRequest) -> SumdbReply:
        """Answer a peer's request from the cache of either client. See `SumdbClient.reply`."""
        reply = self._sumdb.reply(request)
        return self._client.reply(request) if isinstance(reply, NotHeld) and self._client is not None else reply

    def start(self, module: ModuleVersion) -> SharedWork[Proof]:
        """Start or join the lookup of a version's record. The lookup fails at once if too many are in flight."""
        if len(self._singleflight) < self.limits.max_in_flight:
            return self._singleflight.start(module, partial(self._prove, module))
        refused: SharedWork[Proof] = SharedWork()
        refused.fail(SumdbError(f"{self.name}: too many lookups on behalf of peers"))
        return refused

    async def receive(self, module: ModuleVersion, bundle: RecordBundle | None, node_id: str) -> Proof:
        """Verify a peer's record like `SumdbClient.receive`, but cache it only in memory."""
        return self.cached_proof(module) or await (await self._current_client()).receive(module, bundle, node_id)

    async def expected_hashes(self, key: FileKey, *, is_required: bool = False) -> list[ExpectedHash]:
        """Return the expected hashes of a file that will be sent to a peer, or an empty list if the lookup fails.

        Unlike `Prover.expected_hashes`, this always waits up to REQUIRED_PROOF_TIMEOUT, so `is_required` is ignored.
        """
        try:
            with trio.move_on_after(REQUIRED_PROOF_TIMEOUT):
                expected = expected_hash_for(key, await self.start(key.module).wait())
                return [] if expected is None else [expected]
        except (SourceError, SumdbError):
            pass
        return []

    async def _prove(self, module: ModuleVersion) -> Proof:
        return self.cached_proof(module) or await (await self._current_client()).prove(module)

    async def _current_client(self) -> CachingSumdbClient:
        """Return the second client, with a tree head at least as new as the main client's. Raises SumdbError."""
        if self._sumdb.statistics().alarm is not None:
            raise SumdbError(f"{self.name} is frozen, so no new records are accepted")
        if self._client is None or self._client.statistics().heads > self.limits.max_tree_heads:
            self._client = self._new_client()
        client = self._client
        await client.sync_with_go()
        return client
