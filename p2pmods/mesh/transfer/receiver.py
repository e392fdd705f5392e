"""Downloads zips from providers, or from a fetcher that is still downloading them. Large zips come in pieces.

A claim is this node's search for a source of one zip; see `directory/zip_claim.py`.
"""

from __future__ import annotations

import math
from contextlib import nullcontext
from typing import TYPE_CHECKING, Protocol

import trio

from p2pmods.base.errors import PeerError, PeerNotReached, PeerRefused
from p2pmods.mesh.transfer.piece_client import PieceClient, retry_while_busy
from p2pmods.mesh.transfer.slow_transfer import abort_if_slow
from p2pmods.protocol.directory.messages import PIECE_THRESHOLD, ActiveDownload, Provider
from p2pmods.protocol.identity.key import public_key_from_id
from p2pmods.protocol.transfer.messages import IN_PIECES, KINDS, MAX_METADATA_BODY, FileHead, GetFile, ZipName

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from contextlib import AbstractContextManager

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.mesh.transfer.byte_counts import ByteCounts
    from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
    from p2pmods.mesh.transfer.relay import ZipRelay
    from p2pmods.protocol.directory.slow_peer import ReceiveRate
    from p2pmods.protocol.transfer.limits import DownloadLimits


class ByteSink(Protocol):
    """A destination that receives a file's bytes in order."""

    @property
    def size(self) -> int: ...
    def write(self, data: bytes, /) -> None: ...


class ZipReceiver:
    """Downloads zips from peers, choosing between whole files, pieces and relays.

    The methods take a callback, `received(count)`, that reports arriving bytes to the zip's claim. It is None for a
    download without a claim.
    """

    def __init__(self, links: Links, piece_client: PieceClient, relay: ZipRelay, rate: ReceiveRate) -> None:
        self._limits = piece_client.limits
        self._rate = rate
        self._links = links
        self._piece_client = piece_client
        self._relay = relay
        self.by_peer = piece_client.by_peer

    async def from_holders(
        self, key: FileKey, holders: Iterable[Provider], buffer: PieceBuffer, received: Callable[[int], None] | None
    ) -> list[str]:
        """Download the zip from the largest group of providers that advertise identical bytes.

        Return the IDs of the senders. The first one is to blame if the zip turns out to be wrong. Raise PeerError if
        the download is incomplete, and StoreError if it cannot be written.
        """
        chosen = holders_of_most_common(holders)
        if chosen and chosen[0].size >= PIECE_THRESHOLD and not self._need_relay(chosen):
            name = ZipName(key.module.path, key.module.version, chosen[0].sha256, None)
            try:
                with self._track_progress(received, "") as count:
                    return await self._piece_client.download(name, [holder.node for holder in chosen], buffer, count)
            except PeerError:
                if not self._need_relay(chosen):  # Only a failed attempt reveals that they are unreachable.
                    raise
        return await self._from_each_holder(key, chosen[: self._limits.max_providers], buffer, received)

    def _track_progress(
        self, received: Callable[[int], None] | None, node: str, *, is_growing: bool = False
    ) -> AbstractContextManager[Callable[[int], None]]:
        """Return a context that yields the progress callback.

        Without a claim, it enforces the slow-peer rule itself. The exception is the relay of a zip that `is_growing`:
        its fetcher may have reason to pause, which only the claims of the waiting nodes can tell.
        """
        if received is not None:
            return nullcontext(received)
        return nullcontext(lambda _count: None) if is_growing else abort_if_slow(self._rate, node)

    def _need_relay(self, holders: list[Provider]) -> bool:
        """Return whether all of the providers are unreachable, so that a director must relay the whole file."""
        return all(self._relay.is_needed(holder.node) for holder in holders)

    async def _from_each_holder(
        self, key: FileKey, holders: list[Provider], buffer: PieceBuffer, received: Callable[[int], None] | None
    ) -> list[str]:
        """Download from each provider in turn, resuming where the previous one stopped."""
        failure = PeerError("", "no peer has it")
        senders: list[str] = []
        buffer.restart()
        for holder in holders:
            wanted = GetFile(key.module.path, key.module.version, KINDS.index(key.kind), buffer.size, holder.sha256)
            before, buffer.provider = buffer.size, holder.node
            try:
                sender = await self._receive(holder.node, wanted, buffer, received)
            except PeerError as error:
                failure = error
                senders += [error.node_id or holder.node] * (buffer.size > before)
            else:
                assert sender is not None
                return [*senders, sender]
        raise failure

    async def from_fetcher(
        self, key: FileKey, fetch: ActiveDownload, buffer: PieceBuffer, received: Callable[[int], None]
    ) -> list[str]:
        """Download a file while its fetcher is still receiving it. The result and errors are as for `from_holders`.

        A large file continues in pieces, which all of the nodes downloading it share with each other.
        """
        needs_relay = self._relay.is_needed(fetch.fetcher)
        if needs_relay or (fetch.received < PIECE_THRESHOLD and not buffer.has_pieces):
            sender = await self._whole_from_fetcher(key, fetch, buffer, received)
            if sender is not None:
                return [sender]
        name = ZipName(key.module.path, key.module.version, None, fetch.token)
        signer = public_key_from_id(fetch.fetcher)
        return await self._piece_client.download(name, [fetch.fetcher], buffer, received, signer=signer)

    async def _whole_from_fetcher(
        self, key: FileKey, fetch: ActiveDownload, buffer: PieceBuffer, received: Callable[[int], None]
    ) -> str | None:
        """Download the whole file from its fetcher. Return the sender's ID, or None if the file is large."""
        buffer.restart()
        path, version, kind = key.module.path, key.module.version, KINDS.index(key.kind)
        wanted = GetFile(path, version, kind, 0, token=fetch.token, in_pieces=True)
        try:
            sender = await self._receive(fetch.fetcher, wanted, buffer, received, stop_after=PIECE_THRESHOLD)
        except PeerRefused as error:
            if error.code == IN_PIECES and error.node_id == fetch.fetcher:
                return None
            raise
        if sender is None:
            buffer.split_into_pieces()
        return sender

    async def download_whole(self, key: FileKey, source: Provider | ActiveDownload, sink: ByteSink) -> str:
        """Download a file in order from exactly this provider or fetcher, and return its ID. Raise PeerError."""
        path, version, kind = key.module.path, key.module.version, KINDS.index(key.kind)
        if isinstance(source, Provider):
            node, wanted = source.node, GetFile(path, version, kind, 0, source.sha256)
        else:
            node, wanted = source.fetcher, GetFile(path, version, kind, 0, token=source.token)
        await self._receive(node, wanted, sink, None, is_direct=True)
        return node

    async def _receive(
        self,
        target: str,
        wanted: GetFile,
        sink: ByteSink,
        received: Callable[[int], None] | None,
        *,
        stop_after: float = math.inf,
        is_direct: bool = False,
    ) -> str | None:
        """Download a file.

        Return the sender's ID, or None after stopping at `stop_after` bytes to switch to pieces.
        """
        response = await self._ask(target, wanted, is_direct=is_direct)
        head, node = response.message, response.node_id
        if not isinstance(head, FileHead) or not _is_wanted(head, wanted, may_grow=node != target):
            await response.discard()
            raise PeerError(node, "sent a different file than requested")
        module = f"{wanted.path}@{wanted.version}"
        stop_after = stop_after if node == target else math.inf
        with self._track_progress(received, node, is_growing=wanted.token is not None) as count:
            is_whole = await read_file(response, sink, self.by_peer, module, count, self._limits, stop_after)
        return node if is_whole else None

    async def _ask(self, node: str, wanted: GetFile, *, is_direct: bool) -> PeerResponse:
        """Send the request, retrying while the node is busy. Use a relay if the node is unreachable."""
        deadline = trio.current_time() + self._limits.request_timeout
        use_relay = not is_direct and self._relay.is_needed(node)

        async def ask() -> PeerResponse:
            nonlocal use_relay
            if not use_relay:
                try:
                    return await self._links.request(node, wanted, deadline=deadline)
                except PeerNotReached:
                    if is_direct:
                        raise
                    use_relay = True
            return await self._relay.ask(node, wanted, deadline=deadline)

        return await retry_while_busy(node, ask, self._limits)


async def read_file(
    response: PeerResponse,
    sink: ByteSink,
    by_peer: ByteCounts,
    module: str,
    received: Callable[[int], None],
    limits: DownloadLimits,
    stop_after: float = math.inf,
) -> bool:
    """Write the body that follows a FileHead to `sink`.

    Return False if it stopped early after `stop_after` bytes. Raise PeerError if the body is interrupted or has the
    wrong length.
    """
    node, length = response.node_id, response.message.length
    max_size = limits.max_size if length is None else length
    async for chunk in response:
        if sink.size + len(chunk) > max_size:
            await response.discard()
            raise PeerError(node, f"response exceeds {max_size} bytes")
        sink.write(chunk)
        by_peer.add(node, len(chunk), module=module)
        received(len(chunk))
        if sink.size >= stop_after:
            await response.discard()
            return False
    if length is not None and sink.size != length:
        raise PeerError(node, f"wrong length: got {sink.size} bytes, expected {length}")
    by_peer.add(node, 0, files=1)
    return True


def _is_wanted(head: FileHead, wanted: GetFile, *, may_grow: bool) -> bool:
    """Return whether `head` describes the requested object. A growing file has no hash yet, and is checked later."""
    return wanted.sha256 in (None, head.sha256) or (may_grow and head.sha256 is None)


def holders_of_most_common(holders: Iterable[Provider]) -> list[Provider]:
    """Return the largest group of providers with the same SHA-256 and size. Different bytes must never be mixed."""
    by_object: dict[tuple[bytes, int], list[Provider]] = {}
    for holder in holders:
        by_object.setdefault((holder.sha256, holder.size), []).append(holder)
    return max(by_object.values(), key=len, default=[])


async def read_metadata(response: PeerResponse) -> bytes:
    """Read the body of a metadata response. Raise PeerError if it is too long or is interrupted."""
    data = b""
    async for chunk in response:
        data += chunk
        if len(data) > MAX_METADATA_BODY:
            await response.discard()
            raise PeerError(response.node_id, f"metadata response exceeds {MAX_METADATA_BODY} bytes")
    return data
