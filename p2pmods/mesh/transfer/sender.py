"""Sends files to peers: proven files, files that it is still receiving, and small files as their home."""

from __future__ import annotations

import os
from collections import Counter
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Protocol, Self

import structlog
import trio

from p2pmods.errors import P2pmodsError, StoreError
from p2pmods.gomod.h1 import h1_text
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.transfer.byte_counts import ByteCounts
from p2pmods.mesh.transfer.incoming_files import WINDOW, FetchStopped, IncomingFile, IncomingFiles
from p2pmods.protocol.transfer import bitfield
from p2pmods.protocol.transfer.limits import GivingLimits
from p2pmods.protocol.transfer.messages import (
    BUSY,
    FETCHING,
    IN_PIECES,
    NOT_HELD,
    READY,
    STOPPED,
    YOURSELF,
    FileHead,
    GetByHash,
    GetFile,
    GetSmall,
    Have,
    SmallFilesBody,
    SmallHead,
    Vouched,
    WhichByHash,
    pack_small,
)
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.upload_policy import UploadRate


log = structlog.get_logger()


class OpenFile:
    """A file to send, open or in memory. Close it after use."""

    __slots__ = ("_body", "_descriptor", "sha256", "size")

    def __init__(self, size: int, sha256: str, descriptor: int | None, body: bytes = b"") -> None:
        """`sha256` is hex."""
        self.size = size
        self.sha256 = sha256
        self._descriptor = descriptor
        self._body = body

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Call it once only."""
        if self._descriptor is not None:
            os.close(self._descriptor)

    def detach(self) -> int | bytes:
        """The descriptor, which is the caller's from now on, or the bytes of a file in memory."""
        return self._body if self._descriptor is None else self._descriptor

    def read(self, offset: int, length: int) -> bytes:
        """Exactly `length` bytes. Raises OSError."""
        if self._descriptor is None:
            return self._body[offset : offset + length]
        piece = fs.pread(self._descriptor, offset, length)
        if len(piece) != length:
            raise OSError("file was truncated")
        return piece


class FilesForPeers(Protocol):
    """The files that this node shares: all proven, and none with a private path."""

    def open_file(self, key: FileKey, sha256: str | None) -> OpenFile | None:
        """A complete file with this hash (hex), None for any. The caller closes it."""

    async def open_by_hash(self, key: FileKey, h1: str) -> OpenFile | None:
        """A `.mod` or zip with this hash, looked for wherever this node may have it. The caller closes it."""

    async def vouch(self, module: ModuleVersion) -> Vouched | None:
        """A signed manifest of a private module version; None when this node has none and cannot sign one."""

    async def warned(self, peer: str, module: ModuleVersion, first: bytes, second: bytes) -> bool:
        """A notice of `peer`: two signed manifests differ. Whether to pass it on."""

    def has_by_hash(self, key: FileKey, h1: str) -> bool:
        """Whether `open_by_hash` would probably find it. Blocks a little."""

    async def look_again(self, module: ModuleVersion) -> bool:
        """Verify files again that changed (were copied or restored) since; False if there are none."""

    def versions(self, path: str) -> list[str]:
        """The versions of a module whose `.mod` and zip can be shared."""

    def held_small(self, question: GetSmall) -> SmallFilesBody | None:
        """The stored small files of the requested version; None if the requested kind is missing or not shared."""

    async def fetch_small(self, question: GetSmall) -> SmallFilesBody | None:
        """The same, fetched from upstream proxies if needed: without this user's credentials, never from version
        control. None if that fails."""


@dataclass(frozen=True, slots=True)
class SentStatistics:
    """Files and bytes sent since the start, and the number of uploads `now`."""

    files: int
    bytes: int
    now: int


class FileSender:
    """Handles GetFile, GetByHash, WhichByHash and GetSmall.

    `on_given(peer, key, size, files)` is called before each part of a file is sent, as who breaks off keeps what
    came, and with `files` 1 when the file is complete.
    """

    def __init__(
        self,
        incoming_files: IncomingFiles,
        peer_files: FilesForPeers,
        policy: SharingPolicy,
        rate_cap: UploadRate,
        on_given: Callable[[str, FileKey, int, int], None],
        limits: GivingLimits | None = None,
    ) -> None:
        self._limits = limits or GivingLimits()
        self.incoming_files = incoming_files
        self.peer_files = peer_files
        self.policy = policy
        self.rate_cap = rate_cap
        self.on_given = on_given
        self.by_peer = ByteCounts()
        self._uploads: Counter[str] = Counter()  # uploads under way, by peer
        self._vain_fetch = 0.0  # seconds that the upstream last took to say that it has no such small file
        self._busy = 0  # running `busy` blocks
        self._idle = trio.lowlevel.ParkingLot()

    def serve(self, links: Links) -> None:
        """Register the handlers."""
        links.on(GetFile, self.file)
        links.on(GetByHash, self.by_hash)
        links.on(WhichByHash, self.which_by_hash)
        links.on(GetSmall, self.small)

    def statistics(self) -> SentStatistics:
        total = self.by_peer.total
        return SentStatistics(total.files, total.bytes, self._uploads.total())

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Counts as an upload for `wait_idle` while the block runs."""
        self._busy += 1
        try:
            yield
        finally:
            self._busy -= 1
            if not self._busy:
                self._idle.unpark_all()

    async def wait_idle(self) -> None:
        while self._busy:
            await self._idle.park()

    async def refuse_if_not_giving(self, call: PeerRequest) -> bool:
        """Refuse the request if nothing is shared now, or not over this link. Returns whether it did."""
        if not self.policy.gives:
            await call.refuse(BUSY, "uploads are paused")
        elif not self.policy.gives_over(call.here):
            await call.refuse(NOT_HELD, "uploads over a VPN are disabled")  # not BUSY, as a retry would not help
        else:
            return False
        return True

    async def file(self, call: PeerRequest) -> None:
        """Answer a GetFile."""
        if call.message.token is None:
            await self._upload(call, self._send_held)
        elif await self._wait_ready(call):
            await self._upload(call, self._send_leased)

    async def _wait_ready(self, call: PeerRequest) -> bool:
        """Wait until a file that is fetched under a lease may be given. False when the request was refused.

        That is no upload yet: many may wait for a zip that is given only when it is whole.
        """
        wanted: GetFile = call.message
        assert wanted.token is not None
        if await self.refuse_if_not_giving(call):
            return False
        try:
            incoming = await find_incoming(self.incoming_files, self.peer_files, wanted.key, wanted.token)
            if incoming is None or not await incoming.is_large() or not wanted.in_pieces:
                return True
            await call.refuse(IN_PIECES, "large file must be requested in pieces")
        except FetchStopped as error:
            await call.refuse(STOPPED, str(error))
        except P2pmodsError as error:
            await call.refuse(NOT_HELD, str(error))
        return False

    async def by_hash(self, call: PeerRequest) -> None:
        """Answer a GetByHash."""
        await self._upload(call, self._send_by_hash)

    async def which_by_hash(self, call: PeerRequest) -> None:
        """Answer a WhichByHash, in a swarm of the user's own."""
        if self.policy.is_public or not self.policy.gives_over(call.here):
            await call.refuse(NOT_HELD, "not available")
        else:
            await call.reply(await trio.to_thread.run_sync(self._which, call.message.files))

    def _which(self, files: Sequence[GetByHash]) -> Have:
        held = 0
        for number, file in enumerate(files):
            with suppress(P2pmodsError):  # an invalid name
                held |= self.peer_files.has_by_hash(file.key, h1_text(file.h1)) << number
        return Have(bitfield.pack(held, len(files)))

    async def _upload(self, call: PeerRequest, send: Callable[[PeerRequest, FileKey], Awaitable[None]]) -> None:
        """The same as `upload`, for a request that names a file."""
        try:
            key: FileKey = call.message.key
        except P2pmodsError as error:
            await call.refuse(NOT_HELD, str(error))
            return
        await self.upload(call, partial(send, call, key))

    async def upload(self, call: PeerRequest, send: Callable[[], Awaitable[None]]) -> None:
        """Let `send` answer, unless this node gives nothing now, or enough already."""
        if await self.refuse_if_not_giving(call):
            return
        if self._uploads.total() >= self._limits.files or self._uploads[call.peer] >= self._limits.files_of_peer:
            await call.refuse(BUSY, "too many uploads in progress")
            return
        self._uploads[call.peer] += 1
        try:
            with self.busy():
                await send()
        finally:
            self._uploads[call.peer] -= 1
            self._uploads += Counter()  # drop counters that are zero

    async def _send_held(self, call: PeerRequest, key: FileKey) -> None:
        wanted: GetFile = call.message
        await self._send_open(call, key, await open_verified(self.peer_files, key, wanted.sha256), wanted.offset)

    async def _send_by_hash(self, call: PeerRequest, key: FileKey) -> None:
        await self._send_open(call, key, await self.peer_files.open_by_hash(key, h1_text(call.message.h1)), 0)

    async def _send_open(self, call: PeerRequest, key: FileKey, file: OpenFile | None, start: int) -> None:
        if file is None:
            await call.refuse(NOT_HELD, "not cached")
            return
        with file:
            if start > file.size:
                await call.refuse(NOT_HELD, "offset is beyond the end of the file")
                return
            await call.reply_stream(FileHead(file.size, bytes.fromhex(file.sha256)), file.size - start)
            for offset in range(start, file.size, WINDOW):
                await self._send(call, key, file.read(offset, min(WINDOW, file.size - offset)))
            await call.end()
        self.by_peer.add(call.peer, 0, files=1)
        self.on_given(call.peer, key, 0, 1)

    async def _send_leased(self, call: PeerRequest, key: FileKey) -> None:
        """Send a file as it arrives, or once the lease is over the one that is held."""
        wanted: GetFile = call.message
        assert wanted.token is not None
        incoming = self.incoming_files.get(key, wanted.token)
        if incoming is None:
            await self._send_held(call, key)
            return
        try:
            with incoming.reader(wanted.offset) as reader:
                await call.reply_stream(FileHead(None, None))
                async for piece in reader:
                    await self._send(call, key, piece)
                await call.end()
        except (FetchStopped, StoreError) as error:
            await call.refuse(STOPPED, str(error))
            return
        self.by_peer.add(call.peer, 0, files=1)
        self.on_given(call.peer, key, 0, 1)

    async def _send(self, call: PeerRequest, key: FileKey, piece: bytes) -> None:
        await self.rate_cap.take(len(piece))
        self.on_given(call.peer, key, len(piece), 0)
        await call.send(piece)
        self.by_peer.add(call.peer, len(piece), module=f"{call.message.path}@{call.message.version}")

    async def small(self, call: PeerRequest) -> None:
        """Answer a GetSmall: with the files, with FETCHING while they are fetched, or with YOURSELF.

        A private path is answered as one that the upstream does not know, and after as long a time.
        """
        question: GetSmall = call.message
        try:
            path = question.key.module.path
        except P2pmodsError as error:
            await call.refuse(NOT_HELD, str(error))
            return
        gives = self.policy.gives_over(call.here)
        may = gives and self.policy.may_look_up(path)
        small = self.peer_files.held_small(question) if may else None
        if may and small is None and await self.peer_files.look_again(question.key.module):
            small = self.peer_files.held_small(question)
        if small is not None:
            await self._send_small(call, SmallHead(READY), small)
        elif question.held_only or not gives:
            await call.reply(SmallHead(YOURSELF))
        else:
            await call.reply_stream(SmallHead(FETCHING))
            began = trio.current_time()
            with trio.move_on_after(self._limits.fetching):
                if may:
                    small = await self.peer_files.fetch_small(question)
                else:
                    await trio.sleep(self._vain_fetch)
            if may and small is None:
                self._vain_fetch = trio.current_time() - began
            if small is None:
                await call.refuse(NOT_HELD, "the peer's upstream request failed")
            else:
                await self._send_small(call, None, small)

    async def _send_small(self, call: PeerRequest, head: SmallHead | None, small: SmallFilesBody) -> None:
        body = pack_small(small)
        if head is not None:
            await call.reply_stream(head, len(body))
        await self.rate_cap.take(len(body))
        await call.send(body)
        await call.end()
        module = call.message.key.module
        for kind, data in ((FileKind.INFO, small.files.info), (FileKind.MOD, small.files.mod)):
            if data is not None:
                self.by_peer.add(call.peer, len(data), files=1)
                self.on_given(call.peer, FileKey(module, kind), len(data), 1)


async def find_incoming(
    incoming_files: IncomingFiles, peer_files: FilesForPeers, key: FileKey, token: bytes
) -> IncomingFile | None:
    """The file that is fetched here under this lease; None when it is held already, or not here.

    A fetcher may be done before a peer that was sent to it asks.
    """
    held = None if incoming_files.get(key, token) is not None else peer_files.open_file(key, None)
    if held is None:
        return await incoming_files.find(key, token)
    held.close()
    return None


async def open_verified(peer_files: FilesForPeers, key: FileKey, sha256: bytes | None) -> OpenFile | None:
    """Open a complete file, after verifying it again if it has changed."""
    wanted = sha256.hex() if sha256 is not None else None
    file = peer_files.open_file(key, wanted)
    if file is None and await peer_files.look_again(key.module):
        file = peer_files.open_file(key, wanted)
    return file
