"""The zips that this node uploads in pieces: stored files, incoming files and its own piece downloads.

The package docstring explains objects and followers.
"""

from __future__ import annotations

import hashlib
import os
from collections import OrderedDict
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from p2pmods.base.concurrency.supervision import error_boundary, open_tasks
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import StoreError
from p2pmods.base.util.listeners import Listeners
from p2pmods.mesh.transfer.incoming_files import FetchStopped, IncomingFile, IncomingFiles
from p2pmods.mesh.transfer.sender import FilesForPeers, OpenFile, find_incoming, open_verified
from p2pmods.mesh.transfer.streaming_gate import StreamingGate
from p2pmods.protocol.identity.key import public_bytes
from p2pmods.protocol.transfer.messages import BATCH_SIZE, PIECE_SIZE, Announcement, GetPieces, ZipName
from p2pmods.protocol.transfer.piece_announcements import ANNOUNCE_DELAY, EARLY_ANNOUNCE_DELAY, PieceOffer
from p2pmods.protocol.transfer.piece_list import PieceList
from p2pmods.protocol.transfer.super_seeding import PieceDistribution
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.sharing_policy import SharingPolicy


T = TypeVar("T")

MAX_SOURCES: Final = 64
IDLE_TIMEOUT: Final = 30.0  # seconds without followers after which a source may be dropped


class PieceSourceStopped(Exception):
    """This node will upload no more of the object. The message gives the reason."""


class PieceSource:
    """The bytes behind a piece `offer`, and the tasks waiting to announce its changes.

    Nothing is sent unless `gate` is open. `read_at(offset, length)` reads the bytes until `use_descriptor` is called;
    it may raise OSError, StoreError or PieceSourceStopped. `on_follower`, if set, is called for each new follower.
    """

    def __init__(self, offer: PieceOffer, read_at: Callable[[int, int], bytes], gate: StreamingGate) -> None:
        self.offer = offer
        self.pieces = offer.pieces
        self.last_used = trio.current_time()
        self.is_arriving = True  # whether the object is still arriving
        self.on_follower: Listeners[[str]] = Listeners()
        self._read_at: Callable[[int, int], bytes] | None = read_at
        self._gate = gate
        self._descriptor: int | None = None
        self._stop_reason: str | None = None
        self._waiters = trio.lowlevel.ParkingLot()
        self._is_urgent = trio.Event()  # set once announcements may no longer wait for EARLY_ANNOUNCE_DELAY
        gate.watch(self.changed)

    @property
    def name(self) -> ZipName:
        return self.pieces.name

    @property
    def is_stopped(self) -> bool:
        return self._reason is not None

    @property
    def _reason(self) -> str | None:
        return self._stop_reason or self._gate.refusal

    def grew(self) -> None:
        """Announce that the piece list has grown, and that all of its pieces are available."""
        self.offer.grew(now=trio.current_time())
        self.changed()

    def announcements(self, node: str) -> list[Announcement]:
        """Return the pending announcements for a follower. Raise PieceSourceStopped."""
        self.check()
        return self.offer.announcements(node, is_open=self._gate.is_open, now=trio.current_time())

    def changed(self) -> None:
        """Wake the followers' tasks, because there may be something to announce."""
        self._waiters.unpark_all()
        if not self.offer.is_early or self._stop_reason is not None:
            self._is_urgent.set()

    def stop(self, reason: str) -> None:
        """Stop uploading, and notify the followers. This is idempotent."""
        self._stop_reason = self._stop_reason or reason
        self._read_at = None  # It may keep a file open.
        self.close()
        self.changed()

    async def wait(self) -> None:
        """Wait until there may be something to announce. Raise PieceSourceStopped."""
        self.check()
        with trio.move_on_at(self.offer.next_timer()):
            await self._waiters.park()
        self.check()

    async def collect(self) -> None:
        """Wait briefly for further changes, so that they can be announced together."""
        if self.offer.is_early:
            with trio.move_on_after(EARLY_ANNOUNCE_DELAY):
                await self._is_urgent.wait()
        else:
            await trio.sleep(ANNOUNCE_DELAY)

    def check(self) -> None:
        """Raise PieceSourceStopped if the source has stopped or its gate is permanently closed."""
        if (reason := self._reason) is not None:
            raise PieceSourceStopped(reason)

    def has_announced(self, node: str, wanted: GetPieces) -> bool:
        """Return whether `node` is a follower to which all of the requested pieces have been announced."""
        return self._gate.is_open and self.offer.has_shown(node, wanted, now=trio.current_time())

    def read(self, piece: int) -> bytes:
        """Read one available piece. Raise OSError, StoreError or PieceSourceStopped."""
        self.check()
        if not self._gate.is_open:
            raise PieceSourceStopped("not available yet")
        if self._descriptor is not None:
            return fs.pread(self._descriptor, piece * PIECE_SIZE, PIECE_SIZE)
        assert self._read_at is not None
        return self._read_at(piece * PIECE_SIZE, PIECE_SIZE)

    def use_descriptor(self, descriptor: int | None) -> None:
        """Read the complete file from `descriptor` from now on, even if it is moved.

        Take ownership of `descriptor`.
        """
        self.close()
        self._descriptor = descriptor
        if self._stop_reason is not None:
            self.close()
        self.stop_if_deleted()

    def stop_if_deleted(self) -> None:
        """Stop if the file was deleted and no peer is reading it, because an open file still takes up disk space."""
        if self._descriptor is not None and not self.offer.is_followed and not os.fstat(self._descriptor).st_nlink:
            self.stop("file is not cached")

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


class PieceSources:
    """All piece sources of this node, indexed by object name."""

    def __init__(self) -> None:
        self._sources: OrderedDict[ZipName, PieceSource] = OrderedDict()

    def find(self, name: ZipName) -> PieceSource | None:
        source = self._sources.get(name)
        return None if source is None or source.is_stopped else source

    def add(self, source: PieceSource) -> None:
        """Add a source, replacing any with the same name. This may drop idle sources."""
        self.remove(source.name, "download restarted")
        self._sources[source.name] = source
        self.sweep()

    def remove(self, name: ZipName, reason: str) -> None:
        """Stop and drop the source with this name, if there is one."""
        source = self._sources.pop(name, None)
        if source is not None:
            source.stop(reason)

    def sweep(self) -> None:
        """Drop stopped sources, and unused ones after IDLE_TIMEOUT or whenever there are more than MAX_SOURCES."""
        idle = trio.current_time() - IDLE_TIMEOUT
        for name, source in list(self._sources.items()):
            source.stop_if_deleted()
            unused = not source.is_arriving and not source.offer.is_followed
            if source.is_stopped or (unused and (source.last_used < idle or len(self._sources) > MAX_SOURCES)):
                self.remove(name, "no longer offered")

    def close(self) -> None:
        """Stop all sources at shutdown."""
        for name in list(self._sources):
            self.remove(name, "the node is shutting down")


HASH_BATCH_SIZE: Final = 64  # pieces of a stored file that are hashed in one batch
MAX_BATCH_DELAY: Final = 0.2  # seconds after which an incomplete batch of an incoming file is listed
SWEEP_INTERVAL: Final = 20.0  # seconds between checks for unused sources


class PieceLists:
    """Creates a PieceSource for each incoming or stored object that peers request, and computes its piece list.

    `signing_key` signs the lists.
    """

    def __init__(
        self,
        incoming: IncomingFiles,
        peer_files: FilesForPeers,
        policy: SharingPolicy,
        signing_key: Ed25519PrivateKey,
    ) -> None:
        self.piece_sources = PieceSources()
        self._policy = policy
        self._incoming_files = incoming
        self._peer_files = peer_files
        self._signing_key = signing_key
        self._nursery: Tasks

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the hashing tasks and drop unused sources until canceled."""
        try:
            async with open_tasks() as self._nursery:
                task_status.started()
                while True:
                    await trio.sleep_until(next_tick(SWEEP_INTERVAL))
                    self.piece_sources.sweep()
        finally:
            self.piece_sources.close()

    async def find_or_create(self, name: ZipName, key: FileKey) -> PieceSource | None:
        """Return the object's source, creating it if necessary, or None if this node does not have the object."""
        source = self.piece_sources.find(name)
        if source is not None:
            return source
        if name.token is not None:
            incoming = await find_incoming(self._incoming_files, self._peer_files, key, name.token)
            found = self.piece_sources.find(name)
            if found is not None:
                return found
            if incoming is not None:
                return self._add_incoming(name, incoming)
        file = await open_verified(self._peer_files, key, name.sha256)
        if file is None:
            return None
        existing = self.piece_sources.find(name)
        if existing is None:
            return self._add_stored(name, file)
        file.close()
        return existing

    def _new_offer(self, name: ZipName, distribution: PieceDistribution | None = None) -> PieceOffer:
        return PieceOffer(PieceList(name, public_bytes(self._signing_key)), self._signing_key, distribution)

    def _add_incoming(self, name: ZipName, incoming: IncomingFile) -> PieceSource:
        source = PieceSource(self._new_offer(name, PieceDistribution()), incoming.read_function(), incoming.gate)
        self.piece_sources.add(source)
        self._nursery.start_soon(_make_list, source, self._hash_incoming, incoming)
        return source

    async def _hash_incoming(self, source: PieceSource, incoming: IncomingFile) -> None:
        """Extend the piece list as an incoming file grows, a batch at a time."""
        rest = b""
        size = 0
        try:
            with incoming.reader(0) as reader:
                async for data in reader:
                    size += len(data)
                    rest += data
                    while len(rest) >= PIECE_SIZE:
                        source.pieces.append(hashlib.sha256(rest[:PIECE_SIZE]).digest())
                        rest = rest[PIECE_SIZE:]
                    source.grew()
                    with trio.move_on_after(MAX_BATCH_DELAY):
                        await reader.wait_for_multiple(BATCH_SIZE * PIECE_SIZE)
            source.use_descriptor(incoming.open())  # Open the file before it is moved into the store.
        except (FetchStopped, StoreError) as error:
            source.stop(str(error))
            return
        if rest:
            source.pieces.append(hashlib.sha256(rest).digest())
        source.pieces.finish(size)
        source.is_arriving = False
        source.grew()

    def _add_stored(self, name: ZipName, file: OpenFile) -> PieceSource:
        source = PieceSource(
            self._new_offer(name),
            lambda at, length: file.read(at, min(length, file.size - at)),
            StreamingGate.for_verified_file(name.path, self._policy),
        )
        self.piece_sources.add(source)
        self._nursery.start_soon(_make_list, source, self._hash_stored, file)
        return source

    async def _hash_stored(self, source: PieceSource, file: OpenFile) -> None:
        """Compute the piece list of a stored file, and keep the file open until the source stops."""

        def hash_batch(offset: int) -> list[bytes]:
            starts = range(offset, min(file.size, offset + HASH_BATCH_SIZE * PIECE_SIZE), PIECE_SIZE)
            return [hashlib.sha256(file.read(at, min(PIECE_SIZE, file.size - at))).digest() for at in starts]

        with file:
            try:
                for offset in range(0, file.size, HASH_BATCH_SIZE * PIECE_SIZE):
                    for digest in await trio.to_thread.run_sync(hash_batch, offset):
                        source.pieces.append(digest)
                    source.grew()
                source.pieces.finish(file.size)
                source.is_arriving = False
                source.grew()
                while True:
                    await source.wait()
            except (PieceSourceStopped, OSError) as error:
                source.stop(str(error))


async def _make_list(source: PieceSource, work: Callable[[PieceSource, T], Awaitable[None]], content: T) -> None:
    """Run `work`, and stop the source if it fails. Otherwise, its followers would wait forever."""
    with error_boundary("piece hashing") as boundary:
        await work(source, content)
    if boundary.internal_error is not None:
        source.stop("failed to read the file")
