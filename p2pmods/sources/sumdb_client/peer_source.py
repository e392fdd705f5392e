"""A peer as a source of the checksum database's log. Its responses are verified before use, like the upstream's."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from p2pmods.base.errors import PeerError, Unavailable
from p2pmods.go.sumdb.note import has_only_other_signers
from p2pmods.go.sumdb.records import Record, format_lookup
from p2pmods.go.sumdb.tile_bundle import MAX_LEVELS
from p2pmods.protocol.wire.sumdb_messages import (
    AskHead,
    AskRecord,
    AskTile,
    HeadBundle,
    NotHeld,
    RecordBundle,
    SumdbRequest,
    TileBytes,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.sumdb.tiles import Position, Tile
    from p2pmods.sources.sumdb_client.log import VerifiedLog

_MAX_TILES_TO_CHECK: Final = 8  # A level with more tiles than this counts as incomplete, without checking each.

T = TypeVar("T")


class PeerSumdbSource(Protocol):
    """The part of the mesh that the checksum database client uses."""

    async def candidates(self, module: ModuleVersion | None) -> Sequence[str]:
        """Return the peers to ask, best first, for the record of `module`, or for heads and tiles if it is None."""

    async def ask(self, node_id: str, request: SumdbRequest) -> object:
        """Send `request` to a peer and return its decoded reply. Raises PeerTimeout if none arrives in time."""

    def ban(self, error: PeerError) -> None:
        """Ban the peer named in `error`, whose reply was invalid or late."""


class NoPeers:
    """The PeerSumdbSource of a node that has no mesh."""

    async def candidates(self, module: ModuleVersion | None) -> Sequence[str]:
        return ()

    async def ask(self, node_id: str, request: SumdbRequest) -> object:
        raise PeerError(node_id, "unreachable because this node is not in a swarm")

    def ban(self, error: PeerError) -> None:
        return


class PeerLog:
    """A LogSource that reads from one peer for one lookup. It caches the tiles that come with the peer's replies."""

    def __init__(
        self,
        log: VerifiedLog,
        peers: Callable[[], PeerSumdbSource],
        node_id: str,
        bundle: RecordBundle | None = None,
    ) -> None:
        self.node_id = node_id
        self._log = log
        self._peers = peers
        self._bundle = bundle
        self._note: bytes | None = None
        self._is_key_checked = False
        self._bundled_tiles: dict[Position, bytes] = {}

    async def latest(self) -> bytes:
        if self._note is None:
            request = AskHead(self._log.name, _tree_size(self._log))
            return self._unpack(await self._ask(request, HeadBundle, "a tree head"))
        return self._note

    async def lookup(self, module: ModuleVersion) -> bytes:
        if self._bundle is None:
            self._bundle = await self._ask(self._record_request(module), RecordBundle, f"the record of {module}")
        bundle = self._bundle
        return format_lookup(Record(bundle.id, bundle.text), self._unpack(bundle))

    async def tile(self, tile: Tile) -> bytes:
        bundled = self._bundled_tiles.get(tile.position, b"")
        if len(bundled) >= tile.size:
            return bundled[: tile.size]
        if not self._is_key_checked:  # A tile does not say which log it belongs to.
            head = await self._ask(AskHead(self._log.name, None), HeadBundle, "a tree head")
            self._check_key(head.note)
        request = AskTile(self._log.name, tile.level, tile.index, tile.width)
        reply = await self._ask(request, TileBytes, f"tile/{tile.path}")
        if len(reply.hashes) != tile.size:
            raise PeerError(self.node_id, f"sent {len(reply.hashes)} bytes for tile/{tile.path}")
        return reply.hashes

    def _record_request(self, module: ModuleVersion) -> AskRecord:
        try:
            return AskRecord(
                self._log.name, module.path, module.version, _tree_size(self._log), incomplete_levels(self._log)
            )
        except ValueError as error:
            raise Unavailable(self.node_id, f"cannot request {module}: {error}") from error

    def _unpack(self, bundle: RecordBundle | HeadBundle) -> bytes:
        """Remember the tiles and the note in `bundle`, and return the note."""
        self._check_key(bundle.note)
        self._note = bundle.note
        self._bundled_tiles |= {(tile.level, tile.index): tile.hashes for tile in bundle.tiles}
        return self._note

    def _check_key(self, note: bytes) -> None:
        """Raise Unavailable if the peer has another key for the database. Its data would look tampered with."""
        if has_only_other_signers(note, self._log.verifier):
            raise Unavailable(self.node_id, f"uses another key for {self._log.name}")
        self._is_key_checked = True

    async def _ask(self, request: SumdbRequest, reply_type: type[T], what: str) -> T:
        reply = await self._peers().ask(self.node_id, request)
        if isinstance(reply, NotHeld):
            raise Unavailable(self.node_id, f"does not have {what}")
        if not isinstance(reply, reply_type):
            raise PeerError(
                self.node_id, f"sent an unexpected {type(reply).__name__} in response to a request for {what}"
            )
        return reply


def incomplete_levels(log: VerifiedLog) -> int:
    """Return how many of the lowest tile levels may be incomplete locally. All higher levels are fully cached."""
    size = _tree_size(log)
    if not size:
        return MAX_LEVELS
    for level in reversed(range((size.bit_length() + 7) // 8)):
        count = -(-(size >> 8 * level) // 256)
        if count > _MAX_TILES_TO_CHECK or any(log.cached_tile((level, index)) is None for index in range(count)):
            return level + 1
    return 0


def _tree_size(log: VerifiedLog) -> int:
    return log.head.size if log.head else 0
