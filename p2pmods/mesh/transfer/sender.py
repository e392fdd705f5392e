"""Uploads files to peers: verified files, files that are still being downloaded, and metadata as a module's home."""

from __future__ import annotations

import os
from collections import Counter
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Literal, Protocol, Self

import trio

from p2pmods.base.errors import P2pmodsError, StoreError
from p2pmods.go.gomod.h1 import h1_text
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.transfer.byte_counts import ByteCounts
from p2pmods.mesh.transfer.incoming_files import CHUNK_SIZE, FetchStopped, IncomingFile, IncomingFiles
from p2pmods.mesh.upload_rate import UploadRateLimiter
from p2pmods.protocol.transfer import bitfield
from p2pmods.protocol.transfer.messages import (
    BUSY,
    FETCH_YOURSELF,
    FETCHING,
    IN_PIECES,
    NOT_HELD,
    READY,
    STOPPED,
    FileHead,
    GetByHash,
    GetFile,
    GetMetadata,
    Have,
    ManifestReply,
    MetadataBody,
    MetadataHead,
    WhichByHash,
    pack_metadata,
)
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.transfer.limits import UploadLimits
    from p2pmods.protocol.transfer.messages import UnsignedReply
    from p2pmods.protocol.transfer.witness_messages import Witnesses


class OpenFile:
    """A file to upload, either open on disk or in memory. `sha256` is in hex. Close it after use."""

    __slots__ = ("_body", "_descriptor", "sha256", "size")

    def __init__(self, size: int, sha256: str, descriptor: int | None, body: bytes = b"") -> None:
        self.size = size
        self.sha256 = sha256
        self._descriptor = descriptor
        self._body = body

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the file. Call this only once."""
        if self._descriptor is not None:
            os.close(self._descriptor)

    def detach(self) -> int | bytes:
        """Return the descriptor, which the caller now owns, or the bytes of an in-memory file."""
        return self._body if self._descriptor is None else self._descriptor

    def read(self, offset: int, length: int) -> bytes:
        """Read exactly `length` bytes. Raise OSError on failure."""
        if self._descriptor is None:
            return self._body[offset : offset + length]
        data = fs.pread(self._descriptor, offset, length)
        if len(data) != length:
            raise OSError("file was truncated")
        return data


class FilesForPeers(Protocol):
    """The files that this node shares with one swarm.

    Only verified files of public modules are shared, except that a teammate that requests a file by hash also gets
    unverified files and the team's private modules. The methods that open a file return None if it is missing or is
    not shared.
    """

    def open_file(self, key: FileKey, sha256: str | None) -> OpenFile | None:
        """Open a complete file with this SHA-256 (in hex), or with any hash if it is None. The caller closes it."""

    async def open_by_hash(self, key: FileKey, h1: str) -> OpenFile | None:
        """Open the `.mod` or zip with this `h1:` hash, wherever this node has it. The caller closes it."""

    async def signed_manifest(self, module: ModuleVersion, *, or_copy: bool = False) -> ManifestReply | None:
        """Return a signed manifest of a private module version, or None if this node has none and cannot sign one."""

    async def describe_unsigned(self, module: ModuleVersion) -> UnsignedReply | None:
        """Return the unsigned hashes and the `.info` of a private module version, or None if there are none."""

    async def witnesses(self, key: FileKey, h1: str) -> Witnesses | None:
        """Return the statements about where an unsigned private file came from, or None if there are none."""

    async def handle_conflict(self, peer: str, module: ModuleVersion, first: bytes, second: bytes) -> bool:
        """Handle `peer`'s report that two signed manifests conflict. Return whether to forward the report."""

    def has_by_hash(self, key: FileKey, h1: str) -> bool:
        """Return whether `open_by_hash` would probably find the file. This blocks briefly."""

    def is_personal(self, module: ModuleVersion) -> bool:
        """Return whether the version came from Git with this user's login, and is neither public nor the team's."""

    async def reverify(self, module: ModuleVersion) -> bool:
        """Verify again the module's files that have changed, for example by a restore. Return False if none has."""

    def versions(self, path: str) -> list[str]:
        """Return the versions of a module whose `.mod` and zip can both be shared."""

    def cached_metadata(self, request: GetMetadata) -> MetadataBody | None:
        """Return the version's cached metadata, or None if the requested file is missing or is not shared."""

    async def fetch_metadata(self, request: GetMetadata) -> MetadataBody | None:
        """Return the version's metadata, downloading it from upstream proxies if necessary, or None on failure.

        The download never uses this user's credentials or version control.
        """


@dataclass(frozen=True, slots=True)
class UploadStatistics:
    """The files and bytes uploaded since the start, and the number of uploads in flight."""

    files: int
    bytes: int
    in_flight: int


class FileSender:
    """Handles peers' requests for whole files, files by hash, and metadata.

    `on_uploaded(peer, key, size, files)` is called before each chunk is sent, because a peer that disconnects keeps
    the bytes that it has received. It is called with `files` set to 1 when the file is complete.

    If `vpn_rate_limiter` has a rate, uploads to teammates over a VPN are *throttled*: they use that limiter and have
    their own limits on concurrency, so that they never hold up the LAN. So have the uploads between a hub and its
    isolated clients, for which `is_hub_link` is true.
    """

    def __init__(
        self,
        incoming_files: IncomingFiles,
        peer_files: FilesForPeers,
        policy: SharingPolicy,
        is_over_vpn: Callable[[str], bool],
        is_hub_link: Callable[[str], bool],
        rate_limiter: UploadRateLimiter,
        on_uploaded: Callable[[str, FileKey, int, int], None],
        limits: UploadLimits,
    ) -> None:
        self._limits = limits
        self.incoming_files = incoming_files
        self.peer_files = peer_files
        self.policy = policy
        self._is_over_vpn = is_over_vpn
        self.is_hub_link = is_hub_link
        self.rate_limiter = rate_limiter
        self.vpn_rate_limiter = UploadRateLimiter(None)
        self.on_uploaded = on_uploaded
        self.by_peer = ByteCounts()
        self._uploads: Counter[str] = Counter()  # the number of uploads in flight to each peer
        self._failed_fetch_duration = 0.0  # seconds that the upstream last took to fail a metadata request
        self._busy = 0  # the number of active `busy` blocks
        self._idle = trio.lowlevel.ParkingLot()

    def serve(self, links: Links) -> None:
        """Register the request handlers."""
        links.on(GetFile, self.send_file)
        links.on(GetByHash, self.send_by_hash)
        links.on(WhichByHash, self.which_by_hash)
        links.on(GetMetadata, self.send_metadata)

    def statistics(self) -> UploadStatistics:
        total = self.by_peer.total
        return UploadStatistics(total.files, total.bytes, self._uploads.total())

    def is_throttled(self, peer: str) -> bool:
        """Return whether uploads to `peer` have the rate for VPNs."""
        return self.vpn_rate_limiter.rate is not None and self._is_over_vpn(peer)

    def rate_limiter_for(self, peer: str) -> UploadRateLimiter:
        return self.vpn_rate_limiter if self.is_throttled(peer) else self.rate_limiter

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Count the block as an upload for `wait_for_uploads`."""
        self._busy += 1
        try:
            yield
        finally:
            self._busy -= 1
            if not self._busy:
                self._idle.unpark_all()

    async def wait_for_uploads(self) -> None:
        """Wait until no upload is in flight."""
        while self._busy:
            await self._idle.park()

    async def refuse_if_not_uploading(self, call: PeerRequest) -> bool:
        """Refuse the request if the node is not uploading over this link. Return whether it was refused."""
        if isinstance(call.message, GetByHash) and self.policy.is_serving_over(call.local_host):
            return False
        if not self.policy.is_uploading:
            await call.refuse(BUSY, "uploads are paused")
        elif not self.policy.is_uploading_over(call.local_host):
            # The code is not BUSY, because a retry would not help.
            await call.refuse(NOT_HELD, "uploads over a VPN are disabled")
        else:
            return False
        return True

    async def send_file(self, call: PeerRequest) -> None:
        """Answer a GetFile request."""
        if call.message.token is None:
            await self._upload(call, self._send_cached)
        elif await self._wait_ready(call):
            await self._upload(call, self._send_leased)

    async def _wait_ready(self, call: PeerRequest) -> bool:
        """Wait until a file being downloaded under a lease may be sent. Return False if the request was refused.

        The wait does not count as an upload, because many peers may be waiting for a zip that is sent only when it is
        complete.
        """
        wanted: GetFile = call.message
        assert wanted.token is not None
        if await self.refuse_if_not_uploading(call):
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

    async def send_by_hash(self, call: PeerRequest) -> None:
        """Answer a GetByHash request."""
        await self._upload(call, self._send_by_hash)

    async def which_by_hash(self, call: PeerRequest) -> None:
        """Answer a WhichByHash request, which is allowed only in a team."""
        if self.policy.is_public or not self.policy.is_serving_over(call.local_host):
            await call.refuse(NOT_HELD, "not available")
        else:
            await call.reply(await trio.to_thread.run_sync(self._which, call.message.files))

    def _which(self, files: Sequence[GetByHash]) -> Have:
        available = 0
        for number, file in enumerate(files):
            with suppress(P2pmodsError):  # The file name is invalid.
                available |= self.peer_files.has_by_hash(file.key, h1_text(file.h1)) << number
        return Have(bitfield.pack(available, len(files)))

    async def _upload(self, call: PeerRequest, send: Callable[[PeerRequest, FileKey], Awaitable[None]]) -> None:
        """Like `upload`, but first parse the file name in the request."""
        try:
            key: FileKey = call.message.key
        except P2pmodsError as error:
            await call.refuse(NOT_HELD, str(error))
            return
        await self.upload(call, partial(send, call, key))

    async def upload(self, call: PeerRequest, send: Callable[[], Awaitable[None]]) -> None:
        """Call `send` to respond, unless the node is not uploading or has reached its limit of concurrent uploads."""
        if await self.refuse_if_not_uploading(call):
            return
        if not self._has_slot(call.peer):
            await call.refuse(BUSY, "too many uploads in progress")
            return
        self._uploads[call.peer] += 1
        try:
            with self.busy():
                await send()
        finally:
            self._uploads[call.peer] -= 1
            self._uploads += Counter()  # Drop the counts that are zero.

    def _has_slot(self, peer: str) -> bool:
        limits, kind = self._limits, self._kind_of(peer)
        competing = sum(count for other, count in self._uploads.items() if self._kind_of(other) == kind)
        if kind == "hub":
            return competing < limits.max_hub_files and self._uploads[peer] < limits.max_hub_files_per_peer
        return competing < limits.max_files and self._uploads[peer] < limits.max_files_per_peer

    def _kind_of(self, peer: str) -> Literal["throttled", "hub", "ordinary"]:
        """Return the group of peers with which `peer` shares the limit on concurrent uploads."""
        if self.is_throttled(peer):
            return "throttled"
        return "hub" if self.is_hub_link(peer) else "ordinary"

    async def _send_cached(self, call: PeerRequest, key: FileKey) -> None:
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
            for offset in range(start, file.size, CHUNK_SIZE):
                await self._send(call, key, file.read(offset, min(CHUNK_SIZE, file.size - offset)))
            await call.end()
        self.by_peer.add(call.peer, 0, files=1)
        self.on_uploaded(call.peer, key, 0, 1)

    async def _send_leased(self, call: PeerRequest, key: FileKey) -> None:
        """Send a file as it arrives, or send the cached file if the download has already ended."""
        wanted: GetFile = call.message
        assert wanted.token is not None
        incoming = self.incoming_files.get(key, wanted.token)
        if incoming is None:
            await self._send_cached(call, key)
            return
        try:
            with incoming.reader(wanted.offset) as reader:
                await call.reply_stream(FileHead(None, None))
                async for chunk in reader:
                    await self._send(call, key, chunk)
                await call.end()
        except (FetchStopped, StoreError) as error:
            await call.refuse(STOPPED, str(error))
            return
        self.by_peer.add(call.peer, 0, files=1)
        self.on_uploaded(call.peer, key, 0, 1)

    async def _send(self, call: PeerRequest, key: FileKey, chunk: bytes) -> None:
        await self.rate_limiter_for(call.peer).acquire(len(chunk))
        self.on_uploaded(call.peer, key, len(chunk), 0)
        await call.send(chunk)
        self.by_peer.add(call.peer, len(chunk), module=f"{call.message.path}@{call.message.version}")

    async def send_metadata(self, call: PeerRequest) -> None:
        """Answer a metadata request from the cache or the upstream, or tell the peer to use its own upstream.

        A private path gets the same response as a module that the upstream does not know, after the same delay, so
        that the peer cannot tell them apart.
        """
        request: GetMetadata = call.message
        try:
            path = request.key.module.path
        except P2pmodsError as error:
            await call.refuse(NOT_HELD, str(error))
            return
        may_share = self.policy.is_serving_over(call.local_host) and self.policy.may_look_up(path)
        metadata = self.peer_files.cached_metadata(request) if may_share else None
        if may_share and metadata is None and await self.peer_files.reverify(request.key.module):
            metadata = self.peer_files.cached_metadata(request)
        if metadata is not None:
            await self._send_metadata_body(call, MetadataHead(READY), metadata)
        elif request.cached_only or not self.policy.is_uploading_over(call.local_host):
            await call.reply(MetadataHead(FETCH_YOURSELF))
        else:
            await call.reply_stream(MetadataHead(FETCHING))
            started_at = trio.current_time()
            with trio.move_on_after(self._limits.metadata_fetch_timeout):
                if may_share:
                    metadata = await self.peer_files.fetch_metadata(request)
                else:
                    await trio.sleep(self._failed_fetch_duration)
            if may_share and metadata is None:
                self._failed_fetch_duration = trio.current_time() - started_at
            if metadata is None:
                await call.refuse(NOT_HELD, "the peer's upstream request failed")
            else:
                await self._send_metadata_body(call, None, metadata)

    async def _send_metadata_body(self, call: PeerRequest, head: MetadataHead | None, metadata: MetadataBody) -> None:
        body = pack_metadata(metadata)
        if head is not None:
            await call.reply_stream(head, len(body))
        await self.rate_limiter.acquire(len(body))
        await call.send(body)
        await call.end()
        module = call.message.key.module
        for kind, data in ((FileKind.INFO, metadata.files.info), (FileKind.MOD, metadata.files.mod)):
            if data is not None:
                self.by_peer.add(call.peer, len(data), files=1)
                self.on_uploaded(call.peer, FileKey(module, kind), len(data), 1)


async def find_incoming(
    incoming_files: IncomingFiles, peer_files: FilesForPeers, key: FileKey, token: bytes
) -> IncomingFile | None:
    """Return the file being downloaded under this lease, or None if it is already cached or is not here.

    A fetcher may finish before a peer that was directed to it sends its request.
    """
    cached = None if incoming_files.get(key, token) is not None else peer_files.open_file(key, None)
    if cached is None:
        return await incoming_files.find(key, token)
    cached.close()
    return None


async def open_verified(peer_files: FilesForPeers, key: FileKey, sha256: bytes | None) -> OpenFile | None:
    """Open a complete file, verifying it again first if it has changed."""
    wanted = sha256.hex() if sha256 is not None else None
    file = peer_files.open_file(key, wanted)
    if file is None and await peer_files.reverify(key.module):
        file = peer_files.open_file(key, wanted)
    return file
