"""Relays files between two nodes that cannot connect to each other, through a director that has a link to both.

The director downloads the zip as if for itself, and stores it once it is verified. The requester reads the zip while
it arrives, and verifies the complete file like any other from a peer. A file that is requested by its go.sum hash is
sent only after the director has downloaded and verified it.
"""

from __future__ import annotations

import secrets
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.errors import P2pmodsError, PeerError, PeerRefused
from p2pmods.go.gomod.h1 import h1_text
from p2pmods.mesh.messages import FetchFor, FindFor
from p2pmods.protocol.directory.messages import ActiveDownload, Provider
from p2pmods.protocol.transfer.messages import BUSY, NOT_HELD, TOKEN_SIZE, ZIP, GetFile

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.mesh.membership.introductions import Introductions
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.sender import FileSender, FilesForPeers
    from p2pmods.protocol.transfer.limits import UploadLimits


log = structlog.get_logger()


@dataclass(slots=True)
class RelayJob:
    """A download on behalf of other nodes. Once `started` is set, they can read the growing zip using `token`."""

    token: bytes
    started: trio.Event = field(default_factory=trio.Event)


class ZipRelay:
    """Both sides of relaying: it asks directors to relay files, and relays files for other nodes.

    `download` gets a zip from one peer, verifies it and stores it, while sharing it under the job's token.
    `download_by_hash` stores the file with a given `h1:` hash, if a neighbor has it. Both raise P2pmodsError.
    """

    def __init__(
        self,
        links: Links,
        introductions: Introductions,
        policy: SharingPolicy,
        peer_files: FilesForPeers,
        sender: FileSender,
        limits: UploadLimits,
        download: Callable[[FileKey, Provider | ActiveDownload, RelayJob], Awaitable[None]],
        download_by_hash: Callable[[FileKey, str], Awaitable[None]],
    ) -> None:
        self._limits = limits
        self.download = download
        self.download_by_hash = download_by_hash
        # Each hash maps to one lock, so that a file that many peers request is downloaded once.
        self._hash_locks = [trio.Lock() for _ in range(self._limits.max_relayed)]
        self._links = links
        self._introductions = introductions
        self._policy = policy
        self._peer_files = peer_files
        self._sender = sender
        self._in_flight: dict[tuple[FileKey, bytes], RelayJob] = {}
        self._jobs_per_peer: Counter[str] = Counter()
        self._nursery: trio.Nursery | None = None
        links.on(FetchFor, self._handle_fetch_for)
        links.on(FindFor, self._handle_find_for)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    def is_needed(self, node: str) -> bool:
        """Return whether this node and `node` are known to be unable to connect to each other."""
        return self._introductions.needs_relay(node)

    async def ask(self, node: str, wanted: GetFile, *, deadline: float) -> PeerResponse:
        """Request a file from `node` through a director.

        Raise PeerRefused with the code BUSY if a retry may help, and PeerError for other failures.
        """
        request = FetchFor(node, wanted.path, wanted.version, wanted.offset, wanted.sha256, wanted.token)
        failure = PeerError(node, "unreachable, and no peer can relay the file")
        for director in self._introductions.directors_for(node):
            try:
                return await self._links.request(director, request, deadline=deadline)
            except PeerError as error:
                if isinstance(error, PeerRefused) and error.code == BUSY:
                    failure = error
        raise failure

    # Handlers for peers' requests

    async def _handle_fetch_for(self, call: PeerRequest) -> None:
        request: FetchFor = call.message
        try:
            key = GetFile(request.path, request.version, ZIP, 0).key
        except P2pmodsError as error:
            await call.refuse(NOT_HELD, str(error))
            return
        if not self._policy.may_look_up(key.module.path):
            await call.refuse(NOT_HELD, "not available")
        elif self._is_cached(key, request.sha256):
            await self._send(call, request, None)
        elif request.node == call.peer or request.node not in self._links.linked():
            await call.refuse(NOT_HELD, "not connected to that node")
        else:
            await self._start_and_send(call, key, request)

    async def _handle_find_for(self, call: PeerRequest) -> None:
        """Relay a file by hash. The director asks its neighbors with GetByHash, which is never forwarded again."""
        request: FindFor = call.message
        with suppress(P2pmodsError), trio.move_on_after(self._limits.relay_timeout):
            key, h1 = request.key, h1_text(request.h1)
            may_ask = self._policy.may_ask(key.module.path) and not self._policy.is_public
            if may_ask and self._policy.is_uploading_over(call.local_host):
                async with self._hash_locks[request.h1[0] % self._limits.max_relayed]:
                    if not await trio.to_thread.run_sync(self._peer_files.has_by_hash, key, h1):
                        await self.download_by_hash(key, h1)
        await self._sender.send_by_hash(call)

    def _is_cached(self, key: FileKey, sha256: bytes | None) -> bool:
        opened = self._peer_files.open_file(key, sha256.hex()) if sha256 is not None else None
        if opened is None:
            return False
        with opened:
            return True

    async def _start_and_send(self, call: PeerRequest, key: FileKey, request: FetchFor) -> None:
        job = self._find_or_start(key, request, call.peer)
        if job is None:
            await call.refuse(BUSY, "too many relays in progress")
            return
        await job.started.wait()
        await self._send(call, request, job.token)

    async def _send(self, call: PeerRequest, request: FetchFor, token: bytes | None) -> None:
        """Respond as if the request were a GetFile for a local file."""
        sha256 = request.sha256 if token is None else None
        call.message = GetFile(request.path, request.version, ZIP, request.offset, sha256, token)
        await self._sender.send_file(call)

    def _find_or_start(self, key: FileKey, request: FetchFor, peer: str) -> RelayJob | None:
        """Return the running job for the same zip, or start a new one. Return None if this node cannot take more."""
        name = (key, request.sha256 or request.token or b"")
        job = self._in_flight.get(name)
        if job is not None:
            return job
        if not self._policy.is_uploading or self._nursery is None or not self._has_slot(peer):
            return None
        job = self._in_flight[name] = RelayJob(secrets.token_bytes(TOKEN_SIZE))
        self._jobs_per_peer[peer] += 1
        self._nursery.start_soon(self._run, job, name, request, peer)
        return job

    def _has_slot(self, peer: str) -> bool:
        limits, total, own = self._limits, len(self._in_flight), self._jobs_per_peer[peer]
        if self._sender.is_hub_link(peer):
            return total < limits.max_hub_relayed and own < limits.max_hub_relayed_per_peer
        return total < limits.max_relayed and own < limits.max_relayed_per_peer

    async def _run(self, job: RelayJob, name: tuple[FileKey, bytes], request: FetchFor, peer: str) -> None:
        key, _ = name
        try:
            with (
                error_boundary("relay", file=str(key)),
                suppress(P2pmodsError),
                trio.move_on_after(self._limits.relay_timeout),
            ):
                await self._fetch(key, request, job)
        finally:
            del self._in_flight[name]
            self._jobs_per_peer[peer] -= 1
            self._jobs_per_peer += Counter()  # Drop the counts that are zero.
            job.started.set()

    async def _fetch(self, key: FileKey, request: FetchFor, job: RelayJob) -> None:
        source: Provider | ActiveDownload
        if request.sha256 is not None:
            source = Provider(request.node, request.sha256, 0, 0)
        else:
            assert request.token is not None
            source = ActiveDownload(request.node, request.token, 0)
        log.debug("relaying zip", file=str(key), node=request.node)
        await self.download(key, source, job)
