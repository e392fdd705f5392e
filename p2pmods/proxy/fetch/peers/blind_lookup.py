"""Find out from the public swarm whether a module path is public, without sending the path.

A path that has its project's owner may be private, so untrusted peers must not see it. Yet many such paths are
public, and in an outage those peers may be their only source. The node therefore sends only 12 bits of the path's
hash, and peers answer with the checksum records of their paths that have the same bits. A verified record shows that
its path is public.

The node verifies every record before it compares the path. Otherwise a peer could make up a record for a name that it
has guessed, and tell from the node's reaction whether the guess was right.
"""

from __future__ import annotations

import math
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.race import Attempt, NoResult, race
from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.base.errors import InvalidPath, InvalidVersion, PeerError, SourceError, SumdbError
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.protocol.wire.sumdb_messages import (
    MAX_PATHS_PER_PREFIX,
    AskRecord,
    AskRecordByPrefix,
    NotHeld,
    RecordBundle,
    path_prefix,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.proxy.ingest.peer_sumdb import PeerSumdbClient
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.store.store import Store

PEER_HEAD_START: Final = 0.02  # seconds before the next peer is asked too; all 128 directors are asked within 3 s
RESPONSE_TIMEOUT: Final = 2.0  # seconds for one response
LOOKUP_TIMEOUT: Final = 5.0  # seconds for all peers
INDEX_TTL: Final = 1.0  # seconds between two scans of the store's index, however many requests arrive
MAX_VERSIONS_TRIED: Final = 4  # of one path, to find a version whose record is cached


class BlindLookups:
    """Asks peers for the records that have a path's prefix. `peer_sumdb` keeps those out of the node's files."""

    def __init__(self, sumdb: SumdbClient, peer_sumdb: PeerSumdbClient, privacy: Privacy, nursery: Tasks) -> None:
        self._privacy = privacy
        self._sumdb = sumdb
        self._peer_sumdb = peer_sumdb
        self._singleflight: Singleflight[bool] = Singleflight(nursery, ())
        self._last_helpful = ""  # This peer probably has the project's other modules too.

    def is_only_suspected(self, path: str) -> bool:
        """Return whether only a suspicion keeps `path` from the public swarm."""
        return self._privacy.is_only_suspected(path)

    async def is_public(self, mesh: Mesh, path: str) -> bool:
        """Return whether a peer has proved that the checksum database lists `path`, which ends its suspicion."""
        return await self._singleflight.get(path, partial(self._ask_peers, mesh, path))

    async def _ask_peers(self, mesh: Mesh, path: str) -> bool:
        nodes = await self._peers(mesh)
        attempts = (Attempt(partial(self._ask_peer, mesh, node, path), PEER_HEAD_START) for node in nodes)
        with lag_tolerant_timeout(LOOKUP_TIMEOUT):
            try:
                self._last_helpful = await race(attempts, recoverable=(PeerError, SourceError, SumdbError))
            except (NoResult, PeerError, SourceError, SumdbError):
                return False
            self._privacy.record_verified(path)
            return True
        return False

    async def _peers(self, mesh: Mesh) -> list[str]:
        """Return the peers that this node knows to be online, the most promising first."""
        clients = await mesh.directory.forwarding.fellow_clients()
        nodes = dict.fromkeys([*mesh.holders.neighbors(), *mesh.holders.online(), *clients])
        banned = mesh.directory.forwarding.avoided(mesh.bans.homes)
        return sorted((node for node in nodes if node not in banned), key=lambda node: node != self._last_helpful)

    async def _ask_peer(self, mesh: Mesh, node: str, path: str) -> str:
        """Return `node` if it sends a valid record of `path`. Raises NoResult, and the errors of `receive`."""
        for position in range(MAX_PATHS_PER_PREFIX):
            request = AskRecordByPrefix(self._sumdb.name, path_prefix(path), position, *self._sumdb.tree_state())
            bundle = await mesh.directory.forwarding.ask(node, request, RESPONSE_TIMEOUT)
            module = _subject(bundle) if isinstance(bundle, RecordBundle) else None
            if module is None or path_prefix(module.path) != request.prefix:
                break
            await self._peer_sumdb.receive(module, bundle, node)
            if module.path == path:
                return node
        raise NoResult


def _subject(bundle: RecordBundle) -> ModuleVersion | None:
    """Return the version that an unverified record claims to be about, or None if the record is malformed."""
    path, _, rest = bundle.text.decode("latin-1").partition(" ")
    try:
        return ModuleVersion(path, rest.partition(" ")[0].removesuffix("/go.mod"))
    except (InvalidPath, InvalidVersion):
        return None


class BlindLookupServer:
    """Answers peers' requests by prefix with the records of the `.mod` files that they may download."""

    def __init__(self, store: Store, peer_sumdb: PeerSumdbClient) -> None:
        self._store = store
        self._peer_sumdb = peer_sumdb
        self._index: dict[int, dict[str, list[str]]] = {}  # the versions of each path, by prefix
        self._indexed_at = -math.inf
        self._indexing = trio.Lock()

    def serve(self, mesh: Mesh) -> None:
        if mesh.policy.is_public:
            mesh.links.on(AskRecordByPrefix, partial(self._handle_request, mesh))

    async def _handle_request(self, mesh: Mesh, call: PeerRequest) -> None:
        request: AskRecordByPrefix = call.message
        if not mesh.policy.is_serving_over(call.local_host):
            await call.reply(NotHeld())
            return
        async with self._indexing:
            if trio.current_time() >= self._indexed_at + INDEX_TTL:
                with trio.CancelScope(shield=True):  # A peer that cancels its requests must not cause more scans.
                    self._index = await trio.to_thread.run_sync(self._read_index)
                self._indexed_at = trio.current_time()
        paths = self._index.get(request.prefix, {})
        bundles = (islice(self._bundles(mesh, request, *entry), 1) for entry in paths.items())
        await call.reply(next(islice(chain.from_iterable(bundles), request.position, None), NotHeld()))

    def _read_index(self) -> dict[int, dict[str, list[str]]]:
        index: dict[int, dict[str, list[str]]] = {}
        for path, versions in self._store.file_rows.proven_mods_by_path().items():
            index.setdefault(path_prefix(path), {})[path] = versions[-MAX_VERSIONS_TRIED:]
        return index

    def _bundles(
        self, mesh: Mesh, request: AskRecordByPrefix, path: str, versions: list[str]
    ) -> Iterator[RecordBundle]:
        for version in versions:
            copies = self._store.indexed_copies(FileKey(ModuleVersion(path, version), FileKind.MOD))
            if any(map(mesh.policy.may_upload, copies)):
                by_name = AskRecord(request.database, path, version, request.size, request.levels)
                if isinstance(reply := self._peer_sumdb.reply(by_name), RecordBundle):
                    yield reply
